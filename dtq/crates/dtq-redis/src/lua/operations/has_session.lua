-- has_session.lua: checks a login session of the dashboard (see set_session.lua).
-- Request  owner, hash (of the token)
-- Reply    whether it is valid

local protocol = require('protocol')

return protocol.operation(function(q, request)
  local expires_at = redis.call('ZSCORE', q.root .. 'sessions:' .. request.owner, request.hash)
  return expires_at and tonumber(expires_at) > q.now
end)
