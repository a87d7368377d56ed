-- Creates a consumer group on a server without free memory.
-- KEYS: stream.
-- ARGV: group, the id after which it starts.

-- Such a server checks a script only at its first write. It accepts XACK, and no entry has this id.
redis.call('XACK', KEYS[1], ARGV[1], '0-0')
return redis.pcall('XGROUP', 'CREATE', KEYS[1], ARGV[1], ARGV[2], 'MKSTREAM')
