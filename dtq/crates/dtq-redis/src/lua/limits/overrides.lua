-- limits/overrides.lua: what operators have set for single groups.
--
--   overrides       hash, by group: JSON with `paused` (as in config.lua), `concurrency` and `rate`. The last two have
--                   limits by task name. The empty name stands for every task, and -1 for no limit.
--   overridden      sorted set: the same groups, by name
--   paused_groups   sorted set: those that are paused, by the time of the pause
--
-- State of a call: `q.overrides`, the overrides that it has read, or false for a group without one.

local config = require('limits/config')
local parse = require('parse')

local overrides = {}

local function key(q) return q.root .. 'overrides' end

-- A damaged override pauses its group, as in override_text.rs.
local function decode(text)
  if not text then return false end
  return parse.override(text) or { paused = { since = 0, actor = 'dtq', reason = 'its stored override is damaged' } }
end

-- Returns the override of a group, or false.
function overrides.get(q, group)
  if not config.read(q).has_overrides then return false end
  q.overrides = q.overrides or {}
  if q.overrides[group] == nil then q.overrides[group] = decode(redis.call('HGET', key(q), group)) end
  return q.overrides[group]
end

-- Returns the first limit that exists: the override for the scope, the override for every task, the declared limit.
-- Returns nil or false if there is none, or if the override is -1, which removes the declared limit.
local function effective(by_task, scope, declared)
  if not by_task then return declared end
  local limit = by_task[scope] or by_task[''] or declared
  return limit ~= -1 and limit
end

-- Returns the concurrency limit and the rate of a task name in one group. A pause is a concurrency limit of zero. An
-- operator's limit counts whole batches, unless other tasks share it.
function overrides.limits_of(q, name, group)
  local rules = config.rules(q, name)
  local own = q.config.has_overrides and overrides.get(q, group)
  if not own then return rules.group_concurrency, rules.group_rate end

  local concurrency = 0
  if not own.paused then concurrency = effective(own.concurrency, rules.scope, rules.group_concurrency) end
  -- A batch task cannot declare `group_concurrency`, so this multiplies only an operator's limit.
  local batch_size = q.config.batch_size and q.config.batch_size[rules.scope]
  if concurrency and batch_size then concurrency = concurrency * batch_size end
  return concurrency, effective(own.rate, rules.scope, rules.group_rate)
end

-- Stores the override of a group, or deletes it if it is empty.
function overrides.write(q, group, own)
  for field, value in pairs(own) do
    if type(value) == 'table' and not next(value) then own[field] = nil end
  end
  if next(own) then
    redis.call('HSET', key(q), group, cjson.encode(own))
    redis.call('ZADD', q.root .. 'overridden', '0', group)
  else
    redis.call('HDEL', key(q), group)
    redis.call('ZREM', q.root .. 'overridden', group)
  end
  if own.paused then
    redis.call('ZADD', q.root .. 'paused_groups', own.paused.since, group)
  else
    redis.call('ZREM', q.root .. 'paused_groups', group)
  end

  q.overrides = nil
  config.read(q).has_overrides = overrides.count(q) > 0 or nil
  config.write(q)
end

-- Returns the number of groups with an override.
function overrides.count(q)
  return redis.call('HLEN', key(q))
end

-- Returns the number of paused groups, and up to `count` of them, oldest first.
function overrides.paused(q, count)
  return redis.call('ZCARD', q.root .. 'paused_groups'), redis.call('ZRANGE', q.root .. 'paused_groups', 0, count - 1)
end

-- Returns up to `count` overrides from a group on, each with its `group` and its `json`.
function overrides.page(q, from, count)
  local page = {}
  for i, group in ipairs(redis.call('ZRANGEBYLEX', q.root .. 'overridden', '[' .. from, '+', 'LIMIT', 0, count)) do
    page[i] = { group = group, json = redis.call('HGET', key(q), group) or '{}' }
  end
  return page
end

return overrides
