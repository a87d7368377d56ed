-- release_receipts.lua: shortens the retention of receipts (see relay.lua).
-- KEYS   1 root
-- ARGV   1 the retention in ms, then the tokens

return function(KEYS, ARGV)
  for i = 2, #ARGV do redis.call('PEXPIRE', KEYS[1] .. 'receipt:' .. ARGV[i], ARGV[1]) end
end
