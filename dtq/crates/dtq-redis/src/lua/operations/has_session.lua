-- has_session.lua: checks a login session of the dashboard (see start_session.lua).
-- KEYS   1 root, `dtq:{@fleet}:`
-- ARGV   1 owner, 2 hash of the token
-- Reply  1 if the session exists and has not expired, else 0

local queue = require('queue')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local expires_at = redis.call('ZSCORE', q.root .. 'sessions:' .. ARGV[1], ARGV[2])
  return expires_at and tonumber(expires_at) > q.now and 1 or 0
end
