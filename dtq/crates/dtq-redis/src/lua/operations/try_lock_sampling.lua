-- try_lock_sampling.lua: selects the process that samples the queues in this minute.
-- Reply    the time, only for the first caller in a minute
--
--   sampled   string: the number of the latest minute that had a caller

local protocol = require('protocol')

return protocol.operation(function(q)
  local minute = tostring(math.floor(q.now / 60000))
  if redis.call('GET', q.root .. 'sampled') == minute then return nil end
  redis.call('SET', q.root .. 'sampled', minute)
  return q.now
end)
