-- end_session.lua: deletes a login session of the dashboard (see start_session.lua).
-- KEYS   1 root, `dtq:{@fleet}:`
-- ARGV   1 owner, 2 hash of the token

return function(KEYS, ARGV)
  redis.call('ZREM', KEYS[1] .. 'sessions:' .. ARGV[1], ARGV[2])
end
