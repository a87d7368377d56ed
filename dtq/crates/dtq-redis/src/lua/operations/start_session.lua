-- start_session.lua: stores a login session of the dashboard, and deletes its owner's expired and surplus ones.
-- KEYS   1 root, `dtq:{@fleet}:`
-- ARGV   1 owner, 2 hash of the token, 3 time to live in ms, 4 maximum number of the owner's sessions
--
--   sessions:<owner>   sorted set: hashes by the time at which they expire. It expires with the last one.

local queue = require('queue')

return function(KEYS, ARGV)
  local q, owner, hash, ttl, max = queue.open(KEYS[1]), unpack(ARGV)
  local key = q.root .. 'sessions:' .. owner
  redis.call('ZREMRANGEBYSCORE', key, '-inf', q.now_text)
  redis.call('ZREM', key, hash) -- an earlier copy of this call
  redis.call('ZREMRANGEBYRANK', key, 0, '-' .. max)
  redis.call('ZADD', key, string.format('%d', q.now + ttl), hash)
  if redis.call('PTTL', key) < tonumber(ttl) then redis.call('PEXPIRE', key, ttl) end
end
