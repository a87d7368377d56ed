-- limits/holds.lua: holds. When a task reports that a service has rate-limited it, no task of its lane starts for a while.
-- Of several holds, the latest end applies.
--
--   held:<name>   sorted set: the held groups of a task name, by the end of their hold
--   hold:<lane>   string: the length of a hold in ms, to restart it if the clock is set back. It expires with the hold.
--
-- The end of a task name's hold is in the `held` field of the configuration, and in `due` as `~<name>`. A call keeps no state.

local config = require('limits/config')
local due = require('due')
local queue = require('queue')

local holds = {}

local function groups_key(q, name) return q.root .. 'held:' .. name end
local function length_key(q, lane) return q.root .. 'hold:' .. lane end

-- Returns the end of a task name's hold, or 0.
function holds.name_until(q, name)
  local held = config.read(q).held
  return held and held[name] or 0
end

local function stored_until(q, name, group)
  return tonumber(redis.call('ZSCORE', groups_key(q, name), group) or 0)
end

-- Returns the latest time that `read(q, name, group)` finds under any name of a task.
local function latest(q, name, group, read)
  local time = 0
  for _, one in ipairs(config.rules(q, name).names) do time = math.max(time, read(q, one, group)) end
  return time
end

-- Returns the end of a group's hold, or 0.
function holds.group_until(q, name, group)
  return latest(q, name, group, stored_until)
end

-- Returns the end of a lane's hold, which begins again if it began in the future.
local function restarted(q, lane, time)
  local delay = redis.call('GET', length_key(q, lane))
  return delay and math.min(time, q.now + delay) or time
end

-- Returns whether a task name has held groups.
function holds.has_groups(q, name)
  for _, one in ipairs(config.rules(q, name).names) do
    if redis.call('EXISTS', groups_key(q, one)) == 1 then return true end
  end
  return false
end

local function restart_stored(q, name, group)
  local stored = stored_until(q, name, group)
  if stored <= q.now then return stored end
  local time = restarted(q, config.lane(name, group), stored)
  if time < stored then redis.call('ZADD', groups_key(q, name), time, group) end
  return time
end

-- Like `group_until`, but first restarts the hold if the clock was set back.
function holds.restart_group(q, name, group)
  return latest(q, name, group, restart_stored)
end

local function write_length(q, lane, delay)
  queue.record_time(q)
  redis.call('SET', length_key(q, lane), delay, 'PX', queue.digits(math.min(delay + 1, queue.MAX_TTL)))
end

-- Lets the set of held groups expire with its last hold.
local function expire_groups(q, name)
  local last = redis.call('ZRANGE', groups_key(q, name), -1, -1, 'WITHSCORES')[2]
  if last then redis.call('PEXPIREAT', groups_key(q, name), last) end
end

-- Holds a task name for `delay` ms.
function holds.hold_name(q, name, delay)
  local all = config.read(q)
  if q.now + delay > holds.name_until(q, name) then
    write_length(q, name, delay)
    all.held = all.held or {}
    all.held[name] = q.now + delay
  end
  due.set(q, due.limit(name), all.held[name])
  config.write(q)
end

-- Holds a group for `delay` ms. Returns false if it is already held for that long.
function holds.hold_group(q, name, group, delay)
  if q.now + delay <= stored_until(q, name, group) then return false end
  write_length(q, config.lane(name, group), delay)
  redis.call('ZREMRANGEBYSCORE', groups_key(q, name), '-inf', q.now)
  redis.call('ZADD', groups_key(q, name), q.now + delay, group)
  expire_groups(q, name)
  return true
end

-- Removes the hold of a task name if it has ended. Otherwise sets its due time again, and returns false.
function holds.expire_name(q, name)
  local all = config.read(q)
  local time = all.held and all.held[name]
  if not time then return true end
  if time > q.now then
    due.set(q, due.limit(name), time)
    return false
  end

  all.held[name] = nil
  all.has_parked = true
  config.write(q)
  return true
end

-- Drops the holds of task names that have ended from the call's copy of the configuration.
function holds.drop_ended(q)
  local held = config.read(q).held or {}
  for name, time in pairs(held) do
    if time <= q.now then held[name] = nil end
  end
end

-- Returns whether any task name or group is held.
function holds.any(q)
  holds.drop_ended(q)
  local all = config.read(q)
  for name in pairs(config.names(q)) do
    if redis.call('ZCOUNT', groups_key(q, name), '(' .. q.now_text, '+inf') > 0 then return true end
  end
  return all.held and next(all.held) ~= nil
end

-- Releases all held task names, and returns them as the keys of a table. The caller writes the configuration.
function holds.release_names(q)
  local all = config.read(q)
  local released = all.held or {}
  for name in pairs(released) do
    due.remove(q, due.limit(name))
    all.has_parked = true
  end
  all.held = nil
  return released
end

-- Releases the held groups of a task name.
function holds.release_groups(q, name)
  for _, one in ipairs(config.rules(q, name).names) do redis.call('UNLINK', groups_key(q, one)) end
end

-- Releases one group. Returns false if it was not held.
function holds.release_group(q, name, group)
  if holds.group_until(q, name, group) <= q.now then return false end
  for _, one in ipairs(config.rules(q, name).names) do redis.call('ZREM', groups_key(q, one), group) end
  return true
end

-- Restarts the holds of task names after the clock was set back.
function holds.restart(q)
  local all = config.read(q)
  for name, time in pairs(all.held or {}) do
    all.held[name] = restarted(q, name, time)
    due.set(q, due.limit(name), all.held[name])
  end
  config.write(q)
end

return holds
