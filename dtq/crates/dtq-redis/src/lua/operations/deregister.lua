-- deregister.lua: removes a worker or a relay that stops.
-- Request  id

local protocol = require('protocol')
local queue = require('queue')
local registry = require('registry')

return protocol.operation(function(q, request)
  registry.remove(q, 'relays', request.id)
  if registry.remove(q, 'workers', request.id) then queue.event(q, 'worker_stopped', request.id, 1) end
  queue.close(q)
end)
