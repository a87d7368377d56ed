-- with_unreadable_signals.lua: returns workflows that have unreadable signals. See ../workflows.lua.
-- Request  limit
-- Reply    their ids

local protocol = require('protocol')
local queue = require('queue')

return protocol.operation(function(q, request)
  local ids =
    redis.call('ZRANGEBYSCORE', q.root .. 'unreadable', '-inf', '+inf', 'LIMIT', 0, queue.digits(request.limit))
  for i, id in ipairs(ids) do ids[i] = queue.full_id(q, id) end
  return ids
end)
