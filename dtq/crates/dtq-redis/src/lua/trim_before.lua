-- trim_before.lua: deletes the entries of a stream that are older than an id, and returns their number.
--
-- Before Redis 6.2.7, an exact `XTRIM MINID` also deletes newer entries if the ids within a node of the stream are more
-- than 2^31 ms (25 days) apart: https://github.com/redis/redis/issues/9410. So MINID deletes only whole nodes here, and
-- MAXLEN deletes the rest.

return function(stream, id)
  local before = '(' .. id
  if not redis.call('XRANGE', stream, '-', before, 'COUNT', 1)[1] then return 0 end
  local deleted = redis.call('XTRIM', stream, 'MINID', '~', id, 'LIMIT', 0)
  local remaining = redis.call('XLEN', stream) - #redis.call('XRANGE', stream, '-', before)
  return deleted + redis.call('XTRIM', stream, 'MAXLEN', remaining)
end
