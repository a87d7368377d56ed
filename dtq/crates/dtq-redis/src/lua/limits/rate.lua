-- limits/rate.lua: rate limits, with the generic cell rate algorithm (GCRA).
--
-- A rate is `[starts, seconds, burst]`. GCRA gives each lane a theoretical arrival time (TAT): when the
-- next task would start if all starts were evenly spaced. Each start moves it by one interval. A task may start earlier than
-- the TAT by the burst tolerance, which is `burst - 1` intervals.
--
--   rate:<lane>   string: `<TAT> <used at>`, both in ms. `used at` is the time of the last start, or the end of a cooldown
--                 if that is later. The key expires when the TAT has passed. The whole queue uses `rate:`.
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

-- Returns the TAT under `limit`, which may differ from the rate that wrote it.
local function read_tat(q, lanes, limit)
  local tat, used_at = 0, 0
  for i = 1, #lanes do
    local text = redis.call('GET', key(q, lanes[i]))
    if text then
      local lane_tat, lane_used_at = string.match(text, '(%S+) (%S+)')
      tat = math.max(tat, lane_tat)
      used_at = math.max(used_at, lane_used_at)
    end
  end

  -- The starts under a slower rate count as one full burst at most, so that a raised rate applies at once.
  local full_burst = tolerance(limit) + interval(limit)
  tat = math.min(tat, used_at + full_burst)
  -- Ignore a time that is still too far ahead: the clock was set back, or a cooldown was ended early.
  if tat > q.now + full_burst + 1 then return 0 end
  return tat
end

local function write_tat(q, lanes, tat, used_at)
  local ttl = math.min(math.max(0, math.ceil(tat - q.now)) + 1, queue.MAX_TTL)
  local text = string.format('%.3f %s', tat, queue.digits(used_at))
  for i = 1, #lanes do redis.call('SET', key(q, lanes[i]), text, 'PX', queue.digits(ttl)) end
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
  write_tat(q, lanes, math.max(q.now, read_tat(q, lanes, limit)) + count * interval(limit), q.now)
end

-- Lets no task start before a time, and no burst follow it.
function rate.defer(q, lanes, limit, time)
  if limit then write_tat(q, lanes, math.max(read_tat(q, lanes, limit), time + tolerance(limit)), time) end
end

-- Returns whether recent starts still count.
function rate.is_in_use(q, lanes, limit)
  return limit and read_tat(q, lanes, limit) > q.now
end

return rate
