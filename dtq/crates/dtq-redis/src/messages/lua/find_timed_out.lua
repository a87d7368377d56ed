-- Finds the unsettled values of a consumer that is gone. Removes such consumers if they have none. A consumer that was
-- only paused may still receive a value from a blocked read, so it is removed a minute after its last heartbeat.
-- KEYS[1] consumers.
-- ARGV: this consumer, time without a heartbeat after which a consumer is gone (ms), prefix of the processing lists,
-- maximum number of values, prefix of the hashes of deliveries.
-- Returns the number of removed consumers, then the consumer and its oldest values if one was found.
local REMOVAL_DELAY = 60000
local MAX_CONSUMERS = 1000

local consumers = KEYS[1]
local own_name = ARGV[1]
local timeout = ARGV[2]
local processing_prefix = ARGV[3]
local max_count = tonumber(ARGV[4])
local deliveries_prefix = ARGV[5]

local now = redis.call('TIME')
local time = now[1] * 1000 + math.floor(now[2] / 1000)
local since = string.format('(%.0f', time - timeout)
local removed = 0
-- After the clock was set back, heartbeats that are in the future count from now.
local current = string.format('%.0f', time)
for _, consumer in ipairs(redis.call('ZRANGEBYSCORE', consumers, '(' .. current, '+inf', 'LIMIT', 0, MAX_CONSUMERS)) do
  redis.call('ZADD', consumers, current, consumer)
end
for _, consumer in ipairs(redis.call('ZRANGEBYSCORE', consumers, '-inf', since, 'LIMIT', 0, MAX_CONSUMERS)) do
  if consumer ~= own_name then
    local values = redis.call('LRANGE', processing_prefix .. consumer, -max_count, -1)
    if #values > 0 then return { removed, consumer, values } end
    if tonumber(redis.call('ZSCORE', consumers, consumer)) < time - REMOVAL_DELAY then
      redis.call('ZREM', consumers, consumer)
      redis.call('DEL', deliveries_prefix .. consumer)
      removed = removed + 1
    end
  end
end
return { removed }
