-- identity.lua: returns the id by which outboxes know this store.
-- Request  proposed (optional: the id to take if the store has none)
-- Reply    id, if the store has one
--
--   identity   string

local protocol = require('protocol')

return protocol.operation(function(q, request)
  local id = redis.call('GET', q.root .. 'identity')
  if not id and request.proposed then redis.call('SET', q.root .. 'identity', request.proposed) end
  return { id = id or request.proposed }
end)
