-- identity.lua: returns the id by which outboxes know this store.
-- KEYS   1 root, `dtq:{@fleet}:`
-- ARGV   1 the id to take if the store has none
--
--   identity   string

return function(KEYS, ARGV)
  local id = redis.call('GET', KEYS[1] .. 'identity')
  if not id then redis.call('SET', KEYS[1] .. 'identity', ARGV[1]) end
  return id or ARGV[1]
end
