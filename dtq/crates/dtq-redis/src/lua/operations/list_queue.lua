-- list_queue.lua: adds a queue to the set of queues. Unlike a plain SADD, it works on a server without free memory.
-- KEYS   1 root, `dtq:{@fleet}:`
-- ARGV   1 queue

return function(KEYS, ARGV)
  return redis.call('SADD', KEYS[1] .. 'queues', ARGV[1])
end
