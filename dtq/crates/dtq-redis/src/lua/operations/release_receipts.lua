-- release_receipts.lua: shortens the retention of receipts (see relay.lua).
-- Request  tokens, retention

local protocol = require('protocol')

return protocol.operation(function(q, request)
  local receipts = q.root .. 'receipts'
  for _, token in ipairs(request.tokens) do
    local applied_at = redis.call('ZSCORE', receipts, token)
    if applied_at then
      redis.call('SET', q.root .. 'released:' .. token, applied_at, 'PX', request.retention)
      redis.call('ZREM', receipts, token)
    end
  end
end)
