-- Returns the values of a consumer that is gone to their list, where they are read next, oldest first.
-- KEYS: list, processing list of that consumer, consumers, deliveries of that consumer (see take.lua).
-- ARGV: the consumer, time without a heartbeat after which a consumer is gone (ms), then pairs, oldest first: value on
-- the processing list, copy to push.
-- Returns the number of values.
local list = KEYS[1]
local processing = KEYS[2]
local consumers = KEYS[3]
local deliveries = KEYS[4]
local consumer = ARGV[1]
local timeout = tonumber(ARGV[2])

local now = redis.call('TIME')
local seen = redis.call('ZSCORE', consumers, consumer)
if seen and tonumber(seen) >= now[1] * 1000 + math.floor(now[2] / 1000) - timeout then return 0 end

-- All deliveries end at once. If the consumer returns, it receives the remaining values as new deliveries.
local last = redis.call('HGET', deliveries, 'last')
redis.call('DEL', deliveries)
if last then redis.call('HSET', deliveries, 'last', last) end

local recovered = 0
-- Consumers read from the right, so the oldest value is pushed last. A missing value was settled or recovered
-- meanwhile.
for n = #ARGV - 1, 3, -2 do
  if redis.call('LPOS', processing, ARGV[n]) then
    redis.call('RPUSH', list, ARGV[n + 1])
    redis.call('LREM', processing, -1, ARGV[n])
    recovered = recovered + 1
  end
end
return recovered
