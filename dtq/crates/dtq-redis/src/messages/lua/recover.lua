-- Returns the values of a consumer that is gone to their list, where they are read next, oldest first.
-- KEYS: list, processing list of that consumer, consumers, deliveries of that consumer (see take.lua).
-- ARGV: the consumer, time without a heartbeat after which a consumer is gone (ms), then pairs, oldest first: value on
-- the processing list, copy to push.
-- Returns the number of values.
local now = redis.call('TIME')
local seen = redis.call('ZSCORE', KEYS[3], ARGV[1])
if seen and tonumber(seen) >= now[1] * 1000 + math.floor(now[2] / 1000) - tonumber(ARGV[2]) then return 0 end

-- All deliveries end at once. If the consumer returns, it receives the remaining values as new deliveries.
local last = redis.call('HGET', KEYS[4], 'last')
redis.call('DEL', KEYS[4])
if last then redis.call('HSET', KEYS[4], 'last', last) end

local put = 0
for n = #ARGV - 1, 3, -2 do
  if redis.call('LPOS', KEYS[2], ARGV[n]) then
    redis.call('RPUSH', KEYS[1], ARGV[n + 1])
    redis.call('LREM', KEYS[2], -1, ARGV[n])
    put = put + 1
  end
end
return put
