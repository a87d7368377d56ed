-- limits/rate.lua: rate limits, with the generic cell rate algorithm (GCRA).
--
-- A rate is `[starts, seconds, burst]`. GCRA stores one number for each lane, its theoretical arrival time (TAT): when the
-- next task would start if all starts were evenly spaced. Each start moves it by one interval. A task may start earlier than
-- the TAT by the burst tolerance, which is `burst - 1` intervals.
--
--   rate:<lane>   string: the TAT in ms. It expires when that time has passed. `rate:` is that of the whole queue.
--
-- A call keeps no state. The argument `limit` is the rate of the lane, or nil if it has none.

local queue = require('queue')

-- QUEUE: the lane that stands for the whole queue.
local rate = { QUEUE = '' }

local function key(q, lane) return q.root .. 'rate:' .. lane end

local function interval(limit)
  return limit[2] * 1000 / limit[1]
end

local function tolerance(limit)
  return (limit[3] - 1) * interval(limit)
end

-- Returns the TAT. If no starts at this rate can lead to the stored one, the rate was lower before or the clock was set back.
-- Such starts do not count.
local function read_tat(q, lane, limit)
  local tat = tonumber(redis.call('GET', key(q, lane)) or 0)
  return tat > q.now + tolerance(limit) + interval(limit) + 1 and 0 or tat
end

local function write_tat(q, lane, tat)
  local ttl = math.min(math.max(0, math.ceil(tat - q.now)) + 1, queue.MAX_TTL)
  redis.call('SET', key(q, lane), string.format('%.3f', tat), 'PX', queue.digits(ttl))
end

-- Returns the time from which the next task may start.
function rate.next_start(q, lane, limit)
  return limit and read_tat(q, lane, limit) - tolerance(limit) or 0
end

-- Returns how many tasks may start now.
function rate.available(q, lane, limit)
  if not limit then return math.huge end
  local slack = q.now + tolerance(limit) - math.max(q.now, read_tat(q, lane, limit))
  return math.max(0, math.floor((slack + 0.001) / interval(limit)) + 1) -- Stored times have three decimals.
end

-- Counts tasks that start now.
function rate.count_starts(q, lane, limit, count)
  if not limit or count == 0 then return end
  write_tat(q, lane, math.max(q.now, read_tat(q, lane, limit)) + count * interval(limit))
end

-- Lets no task start before a time, and no burst follow it.
function rate.defer(q, lane, limit, time)
  if limit then write_tat(q, lane, math.max(read_tat(q, lane, limit), time + tolerance(limit))) end
end

-- Returns whether recent starts still count.
function rate.is_in_use(q, lane, limit)
  return limit and read_tat(q, lane, limit) > q.now
end

return rate
