-- release_receipts.lua: shortens the retention of receipts (see relay.lua).
-- KEYS   1 root
-- ARGV   1 the retention in ms, then the tokens

return function(KEYS, ARGV)
  local receipts = KEYS[1] .. 'receipts'
  for i = 2, #ARGV do
    local applied_at = redis.call('ZSCORE', receipts, ARGV[i])
    if applied_at then
      redis.call('SET', KEYS[1] .. 'released:' .. ARGV[i], applied_at, 'PX', ARGV[1])
      redis.call('ZREM', receipts, ARGV[i])
    end
  end
end
