-- with_unreadable_signals.lua: returns workflows that have unreadable signals. See ../workflows.lua.
-- Request  limit
-- Reply    ids

local protocol = require('protocol')
local queue = require('queue')

return protocol.operation(function(q, request)
  return { ids = redis.call('ZRANGEBYSCORE', q.root .. 'unreadable', '-inf', '+inf', 'LIMIT', 0, queue.digits(request.limit)) }
end)
