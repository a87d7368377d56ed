-- stats.lua: counts the tasks of a queue.
-- KEYS   1 root
-- Reply  ready tasks, running tasks, dead letters, then names and values of the counters (see queue.lua)

local ready = require('ready')

return function(KEYS)
  local q = { root = KEYS[1] }
  local queued, running = ready.count(q, redis.call('GET', q.root .. 'priorities') or '')
  return { queued, running, redis.call('XLEN', q.root .. 'dead'), unpack(redis.call('HGETALL', q.root .. 'counters')) }
end
