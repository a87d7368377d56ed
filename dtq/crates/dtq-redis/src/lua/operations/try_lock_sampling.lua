-- try_lock_sampling.lua: selects the process that samples the queues in this minute.
-- KEYS   1 root, `dtq:{@fleet}:`
-- Reply  time of the store for the first caller in a minute, else nil
--
--   sampled   string: the number of the latest minute that had a caller

local queue = require('queue')

return function(KEYS)
  local q = queue.open(KEYS[1])
  local minute = tostring(math.floor(q.now / 60000))
  if redis.call('GET', q.root .. 'sampled') == minute then return nil end
  redis.call('SET', q.root .. 'sampled', minute)
  return q.now
end
