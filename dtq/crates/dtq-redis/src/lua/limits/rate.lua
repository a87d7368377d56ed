-- limits/rate.lua: rate limits, with the generic cell rate algorithm (GCRA).
--
-- A rate is `[starts, seconds, burst]`. GCRA gives each lane a theoretical arrival time (TAT): when the
-- next task would start if all starts were evenly spaced. Each start moves it by one interval. A task may start earlier
-- than the TAT by the burst tolerance, which is `burst - 1` intervals.
--
--   rate:<lane>   string: the time of the last start, the TAT after it, and the interval that applied then, all in ms.
--                 The key expires when the TAT has passed. The whole queue uses `rate:`.
--
-- A call keeps no state. `limit` is the rate of a lane, or nil if it has none.

local queue = require('queue')

-- The positions in a rate.
local STARTS, SECONDS, BURST = 1, 2, 3

-- QUEUE: the lane of the whole queue.
local rate = { QUEUE = '' }

local function key(q, lane) return q.root .. 'rate:' .. lane end

-- Returns the time between two evenly spaced starts, in ms.
local function interval_of(limit)
  return limit[SECONDS] * 1000 / limit[STARTS]
end

-- Returns the time of the last start in a lane, its TAT and its interval. Returns nothing if no start counts any more.
local function read_usage(q, lane)
  local text = redis.call('GET', key(q, lane))
  if not text then return end
  local used_at, tat, interval = string.match(text, '(%S+) (%S+) (%S+)')
  return tonumber(used_at), tonumber(tat), tonumber(interval)
end

-- Describes a lane as a bucket of starts that refills over time. Returns, each in ms of refill time: one start, the
-- whole burst, and the part of it that is used. After a change, the burst refills at the faster of the two rates until
-- the next start: see `Rate::bucket` in dtq-core.
local function bucket(q, lane, limit)
  local used_at, tat, old_interval = read_usage(q, lane)
  local interval = interval_of(limit)
  if not old_interval then return interval, limit[BURST] * interval, 0 end

  interval = math.min(old_interval, interval)
  local size = limit[BURST] * interval
  local used_at_last_start = math.min((tat - used_at) * (interval / old_interval), size)
  local refilled_since = q.now - used_at
  local used = used_at_last_start - refilled_since
  local was_clock_set_back = used > size + 1
  if used < 0 or was_clock_set_back then used = 0 end
  return interval, size, used
end

-- Returns the time from which the next task may start, or 0 if it need not wait.
function rate.next_start(q, lane, limit)
  if not limit then return 0 end
  local interval, size, used = bucket(q, lane, limit)
  local wait = used + interval - size
  if wait <= 0 then return 0 end
  return q.now + wait
end

-- Returns how many tasks may start now.
function rate.available(q, lane, limit)
  if not limit then return math.huge end
  local interval, size, used = bucket(q, lane, limit)
  local count = math.floor((size - used + 0.001) / interval) -- Stored times have three decimals.
  return math.max(0, math.min(count, limit[BURST]))
end

-- Counts tasks that start now.
function rate.count_starts(q, lane, limit, count)
  if not limit or count == 0 then return end
  local refill_interval, _, used_before = bucket(q, lane, limit)
  local interval = interval_of(limit)
  local used = used_before * (interval / refill_interval) + count * interval

  local text = string.format('%s %.3f %.17g', q.now_text, q.now + used, interval)
  local ttl = queue.digits(math.min(math.ceil(used) + 1, queue.MAX_TTL))
  redis.call('SET', key(q, lane), text, 'PX', ttl)
end

-- Returns whether recent starts still count.
function rate.is_in_use(q, lane, limit)
  if not limit then return false end
  local _, _, used = bucket(q, lane, limit)
  return used > 0
end

return rate
