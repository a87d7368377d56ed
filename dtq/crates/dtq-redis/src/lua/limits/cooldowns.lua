-- limits/cooldowns.lua: after a task has returned `rate_limited`, no task of its lane starts for a while.
-- Of several cooldowns, the latest end applies.
--
--   cooldowns:<scope>  sorted set: the groups of a scope (see config.lua), by the end of their cooldown
--   cooldown:<lane>    string: the length of a cooldown in ms, for ../clock_changes.lua. It expires with the cooldown.
--
-- The end of a task name's cooldown is in the `cooldown_until` field of the configuration, and in `due` as `~<name>`. A
-- call keeps no state.

local config = require('limits/config')
local due = require('due')
local queue = require('queue')

local cooldowns = {}

local function groups_key(q, name) return q.root .. 'cooldowns:' .. config.scope(q, name) end
local function length_key(q, lane) return q.root .. 'cooldown:' .. lane end

-- Returns the end of a task name's cooldown, or 0.
function cooldowns.name_until(q, name)
  local cooldown_until = config.read(q).cooldown_until
  return cooldown_until and cooldown_until[name] or 0
end

-- Returns the end of a group's cooldown, or 0.
function cooldowns.group_until(q, name, group)
  return tonumber(redis.call('ZSCORE', groups_key(q, name), group) or 0)
end

-- Returns the end of a lane's cooldown: the stored `time`, or an earlier one if the cooldown began in the future and so
-- begins again now.
local function restarted(q, lane, time)
  local length = redis.call('GET', length_key(q, lane))
  if not length then return time end
  return math.min(time, q.now + length)
end

-- Returns whether a task name has groups in a cooldown.
function cooldowns.has_groups(q, name)
  return redis.call('EXISTS', groups_key(q, name)) == 1
end

-- Like `group_until`, but first restarts the cooldown if the clock was set back.
function cooldowns.restart_group(q, name, group)
  local stored = cooldowns.group_until(q, name, group)
  if stored <= q.now then return stored end
  local time = restarted(q, config.counted_in(q, name, group), stored)
  if time < stored then redis.call('ZADD', groups_key(q, name), time, group) end
  return time
end

-- Stores the length of a lane's cooldown until it ends.
local function write_length(q, lane, delay)
  queue.record_time(q)
  redis.call('SET', length_key(q, lane), delay, 'PX', queue.digits(math.min(delay + 1, queue.MAX_TTL)))
end

-- Lets the set of groups expire with its last cooldown.
local function expire_groups(q, name)
  local _, last_end = unpack(redis.call('ZRANGE', groups_key(q, name), -1, -1, 'WITHSCORES'))
  if last_end then redis.call('PEXPIREAT', groups_key(q, name), last_end) end
end

-- Starts a cooldown of `delay` ms for a task name.
function cooldowns.start_for_name(q, name, delay)
  local all = config.read(q)
  if q.now + delay > cooldowns.name_until(q, name) then
    write_length(q, name, delay)
    all.cooldown_until = all.cooldown_until or {}
    all.cooldown_until[name] = q.now + delay
  end
  due.set(q, due.limit(name), all.cooldown_until[name])
  config.write(q)
end

-- Starts a cooldown of `delay` ms for a group. Returns false if its current one lasts at least as long.
function cooldowns.start_for_group(q, name, group, delay)
  if q.now + delay <= cooldowns.group_until(q, name, group) then return false end
  write_length(q, config.counted_in(q, name, group), delay)
  redis.call('ZREMRANGEBYSCORE', groups_key(q, name), '-inf', q.now)
  redis.call('ZADD', groups_key(q, name), q.now + delay, group)
  expire_groups(q, name)
  return true
end

-- Removes the cooldown of a task name if it has ended, and otherwise sets its due time again. Returns whether the name
-- is now without a cooldown.
function cooldowns.expire_name(q, name)
  local all = config.read(q)
  local time = all.cooldown_until and all.cooldown_until[name]
  if not time then return true end
  if time > q.now then
    due.set(q, due.limit(name), time)
    return false
  end

  all.cooldown_until[name] = nil
  all.has_parked = true
  config.write(q)
  return true
end

-- Drops the cooldowns of task names that have ended from the call's copy of the configuration.
function cooldowns.drop_ended(q)
  local cooldown_until = config.read(q).cooldown_until or {}
  for name, time in pairs(cooldown_until) do
    if time <= q.now then cooldown_until[name] = nil end
  end
end

-- Returns whether any task name or group is in a cooldown.
function cooldowns.any(q)
  cooldowns.drop_ended(q)
  local all = config.read(q)
  for name in pairs(config.names(q)) do
    if redis.call('ZCOUNT', groups_key(q, name), '(' .. q.now_text, '+inf') > 0 then return true end
  end
  return all.cooldown_until and next(all.cooldown_until) ~= nil
end

-- Ends the cooldowns of all task names, and returns these names as the keys of a table. The caller writes the
-- configuration.
function cooldowns.end_for_names(q)
  local all = config.read(q)
  local names = all.cooldown_until or {}
  for name in pairs(names) do
    due.remove(q, due.limit(name))
    all.has_parked = true
  end
  all.cooldown_until = nil
  return names
end

-- Ends the cooldowns of a task name's groups.
function cooldowns.end_for_groups(q, name)
  redis.call('UNLINK', groups_key(q, name))
end

-- Ends the cooldown of one group. Returns false if it had none.
function cooldowns.end_for_group(q, name, group)
  if cooldowns.group_until(q, name, group) <= q.now then return false end
  redis.call('ZREM', groups_key(q, name), group)
  return true
end

-- Restarts the cooldowns of task names after the clock was set back.
function cooldowns.restart(q)
  local all = config.read(q)
  for name, time in pairs(all.cooldown_until or {}) do
    all.cooldown_until[name] = restarted(q, name, time)
    due.set(q, due.limit(name), all.cooldown_until[name])
  end
  config.write(q)
end

return cooldowns
