-- Renews a consumer's heartbeat, and delivers values of a reliable list to it.
-- KEYS: list, processing list, consumers, deliveries.
-- ARGV: consumer, maximum number of values, id of the last delivery that the consumer has received, number of its
-- unsettled deliveries, their ids separated by spaces.
-- Returns the id and the value of each delivery.
--
-- Values can be equal, so each delivery has an id, which fences its settlement. The hash `deliveries` maps the ids of
-- unsettled deliveries to their values, and `last` to the latest id. The newest values on the processing list may have
-- no id: a blocking read has moved them there, or a recovery was interrupted.
local list, processing, consumers, deliveries = unpack(KEYS)
local consumer = ARGV[1]
local max_count = tonumber(ARGV[2])
local received = tonumber(ARGV[3])

-- A server without free memory rejects a script only at its first write. It accepts ZREM, so the list can be drained.
local now = redis.call('TIME')
redis.call('ZREM', consumers, consumer)
redis.call('ZADD', consumers, string.format('%.0f', now[1] * 1000 + math.floor(now[2] / 1000)), consumer)
if max_count == 0 then return {} end

local stored_last = tonumber(redis.call('HGET', deliveries, 'last'))
local last = math.max(stored_last or 0, received)
local unsettled = redis.call('HLEN', deliveries) - (stored_last and 1 or 0)
local reply = {}

local function deliver(value)
  last = last + 1
  local id = string.format('%.0f', last)
  redis.call('HSET', deliveries, id, value, 'last', id)
  reply[#reply + 1] = { last, value }
end

-- Repeats the deliveries that the consumer does not know, because a reply was lost, or a failover lost their
-- settlement.
if unsettled > tonumber(ARGV[4]) then
  local is_known = { last = true }
  for id in string.gmatch(ARGV[5], '%d+') do is_known[id] = true end
  for _, id in ipairs(redis.call('HKEYS', deliveries)) do
    if #reply == max_count then return reply end
    if not is_known[id] then reply[#reply + 1] = { tonumber(id), redis.call('HGET', deliveries, id) } end
  end
end

-- Delivers the values without an id, oldest first. They are to the left of the `unsettled` ones.
for index = redis.call('LLEN', processing) - unsettled - 1, 0, -1 do
  if #reply == max_count then return reply end
  deliver(redis.call('LINDEX', processing, index))
end

while #reply < max_count do
  local value = redis.call('LMOVE', list, processing, 'RIGHT', 'LEFT')
  if not value then break end
  deliver(value)
end
return reply
