-- workers.lua: the heartbeats of workers. A call only knows the keys of one queue, so each queue has its own set.
--
--   owners    sorted set: workers that own tasks, by the end of their heartbeat timeout
--   timeouts  hash: the length of that timeout for each of them
--   alerted   number of idle claims in the last ALERT_PERIOD ms that found a timeout near its end
--
-- The name of a worker in the consumer groups is `<worker>~<lease in ms>`.

local queue = require('queue')
local ready = require('ready')

local ALERT_PERIOD = 500
local MAX_ALERTED = 100

local workers = {}

-- Returns the worker and the lease in a consumer name.
function workers.parse(name)
  local worker, lease = string.match(name, '^(.*)~(%d+)$')
  return worker or name, tonumber(lease)
end

-- Returns whether a worker holds the lease of an entry. That the entry exists is not enough: a server that has lost its last
-- writes may have delivered it to another worker, or may even have given its name to a new task.
function workers.holds(q, entry, worker)
  local holder = ready.holder(q, entry)
  return holder ~= nil and workers.parse(holder) == worker
end

-- Returns the set of positions in a sorted list of ids whose entries a worker does not hold.
function workers.not_held(stream, ids, worker)
  local missing = {}
  local own_name
  local at = 1
  local count = #ids
  while at <= #ids do
    local first = at
    local page = redis.pcall('XPENDING', stream, ready.GROUP, ids[at], ids[#ids], queue.integer(count))
    for i = 1, #page do
      local pending = page[i]
      if pending[1] == ids[at] then
        if pending[2] == own_name or workers.parse(pending[2]) == worker then own_name = pending[2] else missing[at] = true end
        at = at + 1
      end
    end
    if at == first then missing[at], at = true, at + 1 end
    -- Any number of other tasks may be running between these, so the next page is small if this one had few of them.
    count = 2 * (at - first)
  end
  return missing
end

-- Restarts the heartbeat timeout of a worker. `current`: the present end of the timeout, if known. Does nothing if the
-- timeout has just begun.
function workers.heartbeat(q, worker, timeout, current)
  if current and current > q.now + timeout * 0.95 then return end
  queue.record_time(q)
  local is_new = redis.call('ZADD', q.root .. 'owners', q.now + timeout, worker) == 1
  if is_new then redis.call('HSET', q.root .. 'timeouts', worker, timeout) end
end

-- Removes a list of workers that own no tasks any more.
function workers.remove(q, list)
  redis.call('ZREM', q.root .. 'owners', unpack(list))
  redis.call('HDEL', q.root .. 'timeouts', unpack(list))
end

-- Restarts the heartbeat timeouts that began in the future.
function workers.restart_timeouts(q)
  local timeouts = redis.call('HGETALL', q.root .. 'timeouts')
  for i = 1, #timeouts, 2 do redis.call('ZADD', q.root .. 'owners', 'XX', 'LT', q.now + timeouts[i + 1], timeouts[i]) end
end

-- Returns the workers whose timeout has ended, except for one: as a list and as a set.
function workers.timed_out(q, except)
  local list = {}
  local set = {}
  for _, worker in ipairs(redis.call('ZRANGEBYSCORE', q.root .. 'owners', '-inf', q.now, 'LIMIT', 0, queue.BATCH)) do
    if worker ~= except then
      list[#list + 1] = worker
      set[worker] = true
    end
  end
  return list, set
end

-- Returns the ms until the timeout of another worker ends; nil if there is none. Also returns the end of this worker's
-- timeout if it is one of the first two.
function workers.next_timeout(q, worker)
  local first = redis.call('ZRANGE', q.root .. 'owners', '0', '1', 'WITHSCORES')
  local other = first[1] == worker and 4 or 2
  local own = first[1] == worker and first[2] or first[3] == worker and first[4]
  return first[other] and math.max(0, first[other] - q.now), tonumber(own or nil)
end

-- Returns whether an idle worker claims again when a timeout ends in `left` ms. In a large fleet one is always about to end,
-- because a worker stays in `owners` after its last task. Only some of the idle workers claim then.
function workers.should_watch(q, left, timeout)
  if left > timeout / 2 then return true end
  local alerted = redis.call('INCR', q.root .. 'alerted')
  if alerted == 1 then redis.call('PEXPIRE', q.root .. 'alerted', ALERT_PERIOD) end
  return alerted <= MAX_ALERTED
end

return workers
