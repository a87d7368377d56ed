-- Finds the unsettled values of a consumer that is gone. Removes such consumers if they have none. A consumer that was
-- only paused may still receive a value from a blocked read, so it is removed a minute after its last heartbeat.
-- KEYS[1] consumers.
-- ARGV: this consumer, time without a heartbeat after which a consumer is gone (ms), prefix of the processing lists,
-- maximum number of values, prefix of the hashes of deliveries.
-- Returns the number of removed consumers, then the consumer and its oldest values if one was found.
local now = redis.call('TIME')
local time = now[1] * 1000 + math.floor(now[2] / 1000)
local since = string.format('(%.0f', time - ARGV[2])
local forgotten = 0
-- After the clock was set back, heartbeats that are in the future count from now.
local current = string.format('%.0f', time)
for _, consumer in ipairs(redis.call('ZRANGEBYSCORE', KEYS[1], '(' .. current, '+inf', 'LIMIT', 0, 1000)) do
  redis.call('ZADD', KEYS[1], current, consumer)
end
for _, consumer in ipairs(redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', since, 'LIMIT', 0, 1000)) do
  if consumer ~= ARGV[1] then
    local values = redis.call('LRANGE', ARGV[3] .. consumer, -tonumber(ARGV[4]), -1)
    if #values > 0 then return { forgotten, consumer, values } end
    if tonumber(redis.call('ZSCORE', KEYS[1], consumer)) < time - 60000 then
      redis.call('ZREM', KEYS[1], consumer)
      redis.call('DEL', ARGV[5] .. consumer)
      forgotten = forgotten + 1
    end
  end
end
return { forgotten }
