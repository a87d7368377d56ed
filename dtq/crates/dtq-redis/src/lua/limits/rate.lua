-- limits/rate.lua: rate limits, with the generic cell rate algorithm (GCRA).
--
-- A rate is `[starts, seconds, burst]`. GCRA stores one number for each lane, its theoretical arrival time (TAT): when the
-- next task would start if all starts were evenly spaced. Each start moves it by one interval. A task may start earlier than
-- the TAT by the burst tolerance, which is `burst - 1` intervals.
--
--   rate:<lane>   string: the TAT in ms. It expires when that time has passed. The whole queue uses `rate:`.
--
-- A call keeps no state. `lanes` is a result of `config.lanes`, and `limit` is their rate, or nil if they have none.

local queue = require('queue')

-- QUEUE: the lanes of the whole queue.
local rate = { QUEUE = { '' } }

local function key(q, lane) return q.root .. 'rate:' .. lane end

-- Returns the time between two evenly spaced starts, in ms.
local function interval(limit)
  return limit[2] * 1000 / limit[1] -- seconds / starts
end

local function tolerance(limit)
  return (limit[3] - 1) * interval(limit)
end

-- Returns the TAT. A stored TAT that is further ahead than a full burst is ignored: the rate was lower when it was written, or
-- the clock was set back.
local function read_tat(q, lanes, limit)
  local tat = 0
  for i = 1, #lanes do tat = math.max(tat, redis.call('GET', key(q, lanes[i])) or 0) end
  if tat > q.now + tolerance(limit) + interval(limit) + 1 then return 0 end
  return tat
end

local function write_tat(q, lanes, tat)
  local ttl = math.min(math.max(0, math.ceil(tat - q.now)) + 1, queue.MAX_TTL)
  for i = 1, #lanes do redis.call('SET', key(q, lanes[i]), string.format('%.3f', tat), 'PX', queue.digits(ttl)) end
end

-- Returns the time from which the next task may start.
function rate.next_start(q, lanes, limit)
  if not limit then return 0 end
  return read_tat(q, lanes, limit) - tolerance(limit)
end

-- Returns how many tasks may start now.
function rate.available(q, lanes, limit)
  if not limit then return math.huge end
  local slack = q.now + tolerance(limit) - math.max(q.now, read_tat(q, lanes, limit))
  return math.max(0, math.floor((slack + 0.001) / interval(limit)) + 1) -- Stored times have three decimals.
end

-- Counts tasks that start now.
function rate.count_starts(q, lanes, limit, count)
  if not limit or count == 0 then return end
  write_tat(q, lanes, math.max(q.now, read_tat(q, lanes, limit)) + count * interval(limit))
end

-- Lets no task start before a time, and no burst follow it.
function rate.defer(q, lanes, limit, time)
  if limit then write_tat(q, lanes, math.max(read_tat(q, lanes, limit), time + tolerance(limit))) end
end

-- Returns whether recent starts still count.
function rate.is_in_use(q, lanes, limit)
  return limit and read_tat(q, lanes, limit) > q.now
end

return rate
