-- limit_changes.lua: changes limits. Running tasks continue, and count towards the new limits.
--
-- A change has a `field` of limits/config.lua, a `task` if that field is by task name, and the new `limit`, or none to
-- remove it. For the whole queue, it has `is_declared` if it comes from a worker. An operator's -1 lifts the declared
-- limit.

local config = require('limits/config')
local cooldowns = require('limits/cooldowns')
local eligible = require('limits/eligible')
local limits = require('limits')
local overrides = require('limits/overrides')
local parked = require('limits/parked')
local permits = require('limits/permits')
local queue = require('queue')
local round_robin = require('limits/round_robin')

-- The limits of a queue that apply to each of its groups. They also decide the scope, see limits/config.lua.
local SHARED = { group_concurrency = true, group_rate = true }

local limit_changes = {}

-- Stores a limit in a table. Returns whether it differs from the former one.
local function assign(target, key, limit)
  local before = target[key]
  target[key] = limit
  return cjson.encode({ limit }) ~= cjson.encode({ before })
end

-- Changes a limit of the queue in memory. Returns whether it has changed, and whether running tasks need permits now.
local function set_for_queue(q, change)
  local all = config.read(q)
  local field = change.field
  local limit = change.limit
  local declared = all.queue_declared or {}
  local overridden = all.queue_overridden or {}
  all.queue_declared = declared
  all.queue_overridden = overridden

  local has_changed
  if change.is_declared then
    has_changed = assign(declared, field, limit)
    limit = all[field]
  else
    -- Lifting a limit is an override only if a limit is declared now. It must not lift one that is declared later.
    local is_override
    if limit and (limit ~= -1 or declared[field]) then is_override = true end
    has_changed = assign(overridden, field, is_override)
  end
  if not overridden[field] then
    limit = declared[field]
  elseif limit == -1 then
    limit = nil
  end

  local is_new = limit and not all[field]
  if assign(all, field, limit) then has_changed = true end
  return has_changed, field == 'concurrency' and is_new or SHARED[field] and has_changed
end

-- Like `set_for_queue`, for a limit of a task name.
local function set_for_name(q, change)
  local all = config.read(q)
  local field = change.field
  local limit = change.limit
  local name = change.task
  local had_limit = config.concurrency_of(q, name)
  all[field] = all[field] or {}
  local has_changed = assign(all[field], name, limit)
  -- For `groups`, `limit[1]` is the concurrency limit of each group, or 0 for none.
  local limits_groups = field == 'groups' and has_changed and limit and limit[1] > 0
  if limits_groups then return has_changed, true end
  local is_new = config.concurrency_of(q, name) and not had_limit
  return has_changed, is_new
end

-- Stores the configuration after these changes, and updates what depends on it.
local function write(q, changes)
  local all = config.read(q)
  for _, change in ipairs(changes) do
    local name = change.task
    if name and not config.concurrency_of(q, name) and parked.count(q, name) > 0 then all.has_parked = true end
    if change.field == 'groups' then round_robin.begin_rescoring(q, name) end
    for other in pairs(SHARED[change.field] and all.priorities or {}) do round_robin.begin_rescoring(q, other) end
  end
  config.write(q)
  limits.catch_up(q)

  for _, change in ipairs(changes) do
    local name = change.task
    if name and not config.concurrency_of(q, name) then permits.clear(q, name) end
    if name then eligible.invalidate(q, name) end
  end
  queue.notify(q)
end

-- Applies a list of changes. Returns whether any limit differs now.
function limit_changes.apply(q, changes)
  local effective = {}
  local needs_backfill = false
  for _, change in ipairs(changes) do
    local set = change.task and set_for_name or set_for_queue
    local has_changed, needs_permits = set(q, change)
    if has_changed then effective[#effective + 1] = change end
    needs_backfill = needs_backfill or needs_permits
  end
  if #effective == 0 then return false end

  if needs_backfill then permits.begin_backfill(q, { blocks = true }) end
  write(q, effective)
  return true
end

local function write_override(q, group, own)
  overrides.write(q, group, own)
  limits.catch_up(q)
  local is_rescored = {}
  for name in pairs(config.read(q).priorities or {}) do
    local scope = config.scope(q, name)
    if not is_rescored[scope] then round_robin.rescore(q, name, group) end
    is_rescored[scope] = true
    eligible.invalidate(q, name)
  end
  queue.notify(q)
end

-- The field of an override for each field of a change.
local OF_GROUP = {
  concurrency = 'concurrency', concurrency_override = 'concurrency', rate = 'rate', rate_override = 'rate',
}

-- Applies a list of an operator's changes to one group. Returns whether any limit differs now.
function limit_changes.apply_to_group(q, group, changes)
  local own = overrides.get(q, group) or {}
  local has_changed = false
  own.concurrency = own.concurrency or {}
  own.rate = own.rate or {}
  for _, change in ipairs(changes) do
    local field = OF_GROUP[change.field]
    if field and assign(own[field], change.task or '', change.limit) then
      has_changed = true
      if field == 'concurrency' then permits.begin_backfill(q, { blocks = false }) end
    end
  end
  if has_changed then write_override(q, group, own) end
  return has_changed
end

-- Pauses a group. Without a `pause`, resumes it and ends its cooldowns. Returns false if that changes nothing.
function limit_changes.pause_group(q, group, pause)
  local own = overrides.get(q, group) or {}
  local has_changed = (pause == nil) ~= (own.paused == nil)
  if not pause then
    for name in pairs(config.names(q)) do
      if cooldowns.end_for_group(q, name, group) then has_changed = true end
    end
  end
  if not has_changed then return false end

  own.paused = pause
  write_override(q, group, own)
  return true
end

return limit_changes
