-- limits/rate.lua: rate limits, with the generic cell rate algorithm (GCRA).
--
-- A rate is `[starts, seconds, burst]`. GCRA gives each lane a theoretical arrival time (TAT): when the
-- next task would start if all starts were evenly spaced. Each start moves it by one interval. A task may start earlier than
-- the TAT by the burst tolerance, which is `burst - 1` intervals.
--
--   rate:<lane>   string: the time of the last start, the TAT after it, and the interval that applied then, all in ms.
--                 The key expires when the TAT has passed. The whole queue uses `rate:`.
--
-- A call keeps no state. `lanes` is a result of `config.lanes`, and `limit` is their rate, or nil if they have none.

local queue = require('queue')

-- QUEUE: the lanes of the whole queue.
local rate = { QUEUE = { '' } }

local function key(q, lane) return q.root .. 'rate:' .. lane end

-- Returns the time between two evenly spaced starts, in ms.
local function interval_of(limit)
  return limit[2] * 1000 / limit[1] -- seconds / starts
end

-- Returns the three stored numbers of the lane with the latest TAT, or zeros and nil.
local function read_usage(q, lanes)
  local used_at, tat, interval = 0, 0, nil
  for i = 1, #lanes do
    local text = redis.call('GET', key(q, lanes[i]))
    if text then
      local lane_used_at, lane_tat, lane_interval = string.match(text, '(%S+) (%S+) (%S+)')
      if tonumber(lane_tat) > tat then
        used_at, tat, interval = tonumber(lane_used_at), tonumber(lane_tat), tonumber(lane_interval)
      end
    end
  end
  return used_at, tat, interval
end

-- Returns the TAT, and the interval that it is based on. After a change, that is the interval of the faster of the two rates
-- until the next start: see rate.rs in dtq-core.
local function read_tat(q, lanes, limit)
  local used_at, tat, old_interval = read_usage(q, lanes)
  if not old_interval then return 0, interval_of(limit) end

  local interval = math.min(old_interval, interval_of(limit))
  local full_burst = limit[3] * interval
  tat = used_at + math.min((tat - used_at) * (interval / old_interval), full_burst)
  local was_clock_set_back = tat > q.now + full_burst + 1
  return was_clock_set_back and 0 or tat, interval
end

local function tolerance(limit, interval)
  return (limit[3] - 1) * interval
end

-- Returns the time from which the next task may start.
function rate.next_start(q, lanes, limit)
  if not limit then return 0 end
  local tat, interval = read_tat(q, lanes, limit)
  return tat - tolerance(limit, interval)
end

-- Returns how many tasks may start now.
function rate.available(q, lanes, limit)
  if not limit then return math.huge end
  local tat, interval = read_tat(q, lanes, limit)
  local slack = q.now + tolerance(limit, interval) - math.max(q.now, tat)
  local count = math.floor((slack + 0.001) / interval) + 1 -- Stored times have three decimals.
  return math.max(0, math.min(count, limit[3]))
end

-- Counts tasks that start now.
function rate.count_starts(q, lanes, limit, count)
  if not limit or count == 0 then return end
  local old_tat, refill_interval = read_tat(q, lanes, limit)
  local interval = interval_of(limit)
  local used = math.max(0, old_tat - q.now) * (interval / refill_interval) + count * interval

  local text = string.format('%s %.3f %.17g', q.now_text, q.now + used, interval)
  local ttl = queue.digits(math.min(math.ceil(used) + 1, queue.MAX_TTL))
  for i = 1, #lanes do redis.call('SET', key(q, lanes[i]), text, 'PX', ttl) end
end

-- Returns whether recent starts still count.
function rate.is_in_use(q, lanes, limit)
  return limit and read_tat(q, lanes, limit) > q.now
end

return rate
