-- limits/config.lua: the configured limits of a queue.
--
--   limits   string, exists while any of these JSON fields does:
--              paused                    `since`, `actor` and `reason`
--              max_depth, concurrency,   of the queue. A rate is `[starts, seconds, burst]`.
--              rate
--              group_concurrency,        of each group, for all task names together. See `config.scope`.
--              group_rate
--              queue_declared            these five limits as the code of workers declares them
--              queue_overridden          the set of those that an operator has overridden
--              declared_concurrency,     by task name: the limits in the code of workers
--              declared_rate
--              concurrency_override,     by task name: an operator's limits. They take precedence, and -1 means
--              rate_override             no limit.
--              groups                    by task name, the limits of each of its groups:
--                                        `[concurrency, starts, seconds, burst]`, with 0 for no limit
--              batch_size                by task name, see `DeclaredLimits`
--              priorities                by task name: a digit for each priority at which it may have groups with
--                                        parked tasks
--              has_overrides             see overrides.lua
--              rescoring                 see round_robin.lua
--              cooldown_until            see cooldowns.lua
--              backfill, backfill_blocks see permits.lua
--              rebuilding                see ../consumer_groups.lua
--              has_parked                tasks may be parked although their name has no limit: it had one or will get
--                                        one, a worker did not know them, or they are begun work
--              manifests                 see ../declared_limits.lua
--
-- State of a call: `q.config`, the decoded JSON, and `q.rules`, the effective limits by task name.

-- An operator's limit that removes the declared one.
local NO_LIMIT = -1

-- QUEUE_SCOPE: the scope of all task names in a queue that has group limits.
local config = { QUEUE_SCOPE = '' }

-- The fields that make claims check a task name.
config.BY_NAME = {
  'declared_concurrency', 'concurrency_override', 'declared_rate', 'rate_override',
  'cooldown_until', 'groups', 'priorities',
}

-- Decodes the value of `limits`, for a call that has read it together with other keys. Returns the configuration.
function config.load(q, text)
  q.config = text and cjson.decode(text) or {}
  return q.config
end

-- Returns the configuration. A call reads it once.
function config.read(q)
  return q.config or config.load(q, redis.call('GET', q.root .. 'limits'))
end

-- Stores the configuration after the caller has changed it.
function config.write(q)
  local all = q.config
  for field, value in pairs(all) do
    if type(value) == 'table' and not next(value) then all[field] = nil end
  end
  q.rules = nil
  if not next(all) then return redis.call('DEL', q.root .. 'limits') end
  redis.call('SET', q.root .. 'limits', cjson.encode(all))
end

-- Returns the set of task names that have a limit, a cooldown or groups.
function config.names(q)
  local names = {}
  for _, field in ipairs(config.BY_NAME) do
    for name in pairs(config.read(q)[field] or {}) do names[name] = true end
  end
  return names
end

-- Returns whether claims must check task names, because tasks may be parked.
function config.is_by_name(q)
  local all = config.read(q)
  return all.declared_concurrency or all.concurrency_override or all.declared_rate or all.rate_override
    or all.cooldown_until or all.groups or all.priorities or all.has_parked
end

-- Sets `has_parked` to true or nil.
function config.set_has_parked(q, has_parked)
  if config.read(q).has_parked == has_parked then return end
  q.config.has_parked = has_parked
  config.write(q)
end

-- Returns the limit that applies to a task name, or nil. An operator's limit takes precedence.
local function effective(overrides, declared, name)
  local limit = overrides and overrides[name]
  if not limit and declared then limit = declared[name] end
  if limit == NO_LIMIT then return nil end
  return limit
end

-- Returns the concurrency limit of a task name; nil if there is none.
function config.concurrency_of(q, name)
  local all = config.read(q)
  return effective(all.concurrency_override, all.declared_concurrency, name)
end

-- Returns whether the queue has group limits, which all its task names share.
function config.shares_group_limits(q)
  local all = config.read(q)
  return all.group_concurrency or all.group_rate
end

-- Returns the scope in which the groups of a task name are counted: the name, or QUEUE_SCOPE.
function config.scope(q, name)
  if config.shares_group_limits(q) then return config.QUEUE_SCOPE end
  return name
end

-- Returns the task names with groups in the same scope as a name, in a cyclic order that ends with that name: for `b`,
-- this may be `c`, `a`, `b`.
function config.peers(q, name)
  if config.scope(q, name) == name then return { name } end
  local peers = {}
  for other in pairs(q.config.priorities or {}) do
    if other ~= name then peers[#peers + 1] = other end
  end
  table.sort(peers, function(one, other)
    local is_one_after, is_other_after = one > name, other > name
    if is_one_after ~= is_other_after then return is_one_after end
    return one < other
  end)
  peers[#peers + 1] = name
  return peers
end

-- Returns the concurrency limit and the rate of each group of a task name. Each is false or nil if there is none.
local function group_limits(all, name, scope)
  if scope ~= name then return all.group_concurrency, all.group_rate end
  local declared = all.groups and all.groups[name]
  if not declared then return false, false end
  local concurrency, starts, seconds, burst = unpack(declared)
  return concurrency > 0 and concurrency, starts > 0 and { starts, seconds, burst }
end

-- Returns the effective limits of a task name and of each of its groups. They are cached until the configuration is
-- written. `rotations` lists the rotations of the name, see round_robin.lua.
function config.rules(q, name)
  local rules = q.rules and q.rules[name]
  if rules then return rules end

  local all = config.read(q)
  local scope = config.scope(q, name)
  local group_concurrency, group_rate = group_limits(all, name, scope)
  rules = {
    concurrency = config.concurrency_of(q, name),
    rate = effective(all.rate_override, all.declared_rate, name),
    priorities = all.priorities and all.priorities[name] or '',
    rotations = {},
    group_concurrency = group_concurrency,
    group_rate = group_rate,
    scope = scope,
  }
  for i = 1, #rules.priorities do rules.rotations[i] = name .. ' ' .. string.sub(rules.priorities, i, i) end
  -- Whether a start is counted: towards these limits, or towards the concurrency limit of the queue.
  rules.counts_starts = rules.concurrency or rules.rate or group_concurrency or group_rate or all.concurrency
  q.rules = q.rules or {}
  q.rules[name] = rules
  return rules
end

-- Returns whether a task name may have groups with parked tasks at a priority.
function config.has_priority(q, name, priority)
  local is_special_stream = #priority > 1
  return not is_special_stream and string.find(config.rules(q, name).priorities, priority, 1, true) ~= nil
end

-- Stores the priorities at which a task name may have groups with parked tasks, as a text of digits such as `59`.
function config.set_priorities(q, name, priorities)
  local all = config.read(q)
  all.priorities = all.priorities or {}
  all.priorities[name] = priorities ~= '' and priorities or nil
  config.write(q)
end

-- Returns the lane of a group in a task name or in one of its rotations. Without a group, returns that of the name.
function config.lane(name, group)
  return group and name .. ' ' .. group or name
end

-- Returns the lane in which the permits, the starts and the cooldown of a group are counted.
function config.counted_in(q, name, group)
  return config.scope(q, name) .. ' ' .. group
end

-- Returns the task name of a lane, and its group if it has one.
function config.parse_lane(lane)
  local name, group = string.match(lane, '^([^ ]+) (.*)$')
  return name or lane, group
end

return config
