-- index_queue.lua: adds a queue to the index of all queues. Unlike a plain SADD, it works on a server without free
-- memory.
-- Request  name

local protocol = require('protocol')

return protocol.operation(function(q, request)
  redis.call('SADD', q.root .. 'queues', request.name)
end)
