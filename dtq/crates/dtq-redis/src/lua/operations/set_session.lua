-- set_session.lua: starts or ends a login session of the dashboard. A start deletes the owner's expired and surplus
-- sessions.
-- Request  owner, hash (of the token), ttl_ms (unless it ends)
--
--   sessions:<owner>   sorted set: hashes by the time at which they expire. It expires with the last one.

local protocol = require('protocol')
local queue = require('queue')

-- As in sessions.rs.
local MAX_SESSIONS = 100

return protocol.operation(function(q, request)
  local key = q.root .. 'sessions:' .. request.owner
  local ttl = request.ttl_ms
  redis.call('ZREM', key, request.hash)
  if not ttl then return end
  redis.call('ZREMRANGEBYSCORE', key, '-inf', q.now_text)
  redis.call('ZREMRANGEBYRANK', key, 0, -MAX_SESSIONS)
  redis.call('ZADD', key, q.now + ttl, request.hash)
  if redis.call('PTTL', key) < ttl then redis.call('PEXPIRE', key, queue.digits(ttl)) end
end)
