-- with_unreadable_signals.lua: returns the ids of workflows that have unreadable signals. See ../workflows.lua.
-- KEYS   1 root
-- ARGV   1 the maximum number

return function(KEYS, ARGV)
  return redis.call('ZRANGEBYSCORE', KEYS[1] .. 'unreadable', '-inf', '+inf', 'LIMIT', 0, ARGV[1])
end
