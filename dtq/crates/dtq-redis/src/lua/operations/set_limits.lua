-- set_limits.lua: changes limits. Running tasks continue, and count.
-- KEYS   1 root
-- ARGV   1 target (empty: nothing for the audit log), 2 actor and 3 reason, then for each limit: `depth`,
--        `concurrency`, `rate`, `set`, `declared`, `set_rate`, `declared_rate` or `groups`, the task name (empty for the
--        first three), and the limit (-1: unlimited, empty: none of this kind; a rate: starts, seconds and burst; for
--        groups: a concurrency limit and a rate)

local config = require('limits/config')
local eligible = require('limits/eligible')
local limits = require('limits')
local parked = require('limits/parked')
local permits = require('limits/permits')
local queue = require('queue')
local round_robin = require('limits/round_robin')

local UNLIMITED_GROUPS = '0 0 0 0'

-- Parses a limit and stores it in a table. Returns whether it differs from the former one.
local function assign(target, key, text)
  local numbers = {}
  for number in string.gmatch(text, '%-?%d+') do numbers[#numbers + 1] = tonumber(number) end
  local before = target[key]
  target[key] = numbers[2] and numbers or numbers[1]
  return cjson.encode({ target[key] }) ~= cjson.encode({ before })
end

-- Changes a limit of the queue. Returns whether it has changed, and whether running tasks need permits now.
local function set_for_queue(q, field, text)
  local all = config.read(q)
  local had_limit = all[field]
  local has_changed = assign(all, field, text)
  return has_changed, field == 'concurrency' and all[field] and not had_limit
end

-- The same for a limit of a task name.
local function set_for_name(q, field, name, text)
  local all = config.read(q)
  local had_limit = config.concurrency_of(q, name)
  -- Groups with parked tasks lose their limits, but are still served round-robin. Workers repeat this declaration.
  if field == 'groups' and text == '' and round_robin.count(q, name) > 0 then text = UNLIMITED_GROUPS end

  all[field] = all[field] or {}
  local has_changed = assign(all[field], name, text)
  local limits_groups = field == 'groups' and has_changed and text ~= '' and all.groups[name][1] > 0
  return has_changed, limits_groups or config.concurrency_of(q, name) and not had_limit
end

-- Changes the configuration in memory. Returns what has changed.
local function apply_changes(q, ARGV)
  local changes = { names = {}, names_with_new_groups = {} }
  for i = 4, #ARGV, 3 do
    local field, name, text = unpack(ARGV, i, i + 2)
    local has_changed, needs_permits
    if name == '' then
      has_changed, needs_permits = set_for_queue(q, field, text)
    else
      has_changed, needs_permits = set_for_name(q, field, name, text)
      table.insert(changes.names, name)
      if field == 'groups' and has_changed then table.insert(changes.names_with_new_groups, name) end
    end
    changes.any = changes.any or has_changed
    changes.needs_permits = changes.needs_permits or needs_permits
  end
  return changes
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local all = config.read(q)
  local changes = apply_changes(q, ARGV)
  if not changes.any then return end

  if changes.needs_permits then permits.begin_backfill(q) end
  for _, name in ipairs(changes.names) do
    if not all.has_parked and not config.concurrency_of(q, name) and parked.count(q, name) > 0 then all.has_parked = true end
  end
  config.write(q)

  limits.backfill(q)
  for _, name in ipairs(changes.names_with_new_groups) do round_robin.rescore_blocked(q, name) end
  for _, name in ipairs(changes.names) do
    if not config.concurrency_of(q, name) then permits.clear(q, name) end
    eligible.invalidate(q, name)
  end

  if ARGV[1] ~= '' then queue.audit(q, 'set_limits', ARGV[1], 0, { ARGV[2], ARGV[3] }) end
  queue.notify(q)
  queue.close(q)
end
