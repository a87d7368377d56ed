-- deregister_worker.lua: removes a worker that stops.
-- KEYS   1 root, `dtq:{@fleet}:`
-- ARGV   1 bound of the event stream, 2 worker

local queue = require('queue')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  redis.call('ZREM', q.root .. 'alive', ARGV[2])
  if redis.call('HDEL', q.root .. 'workers', ARGV[2]) == 1 then queue.event(q, 'worker_stopped', ARGV[2], 1) end
  queue.close(q)
end
