-- Settles one message: checks that the caller still owns it, then runs the commands in order.
-- KEYS: all keys that are used; those of the fence come first.
-- ARGV: the fence ('', or 'pending' <group> <id> <consumer>, or 'delivered' <id> <value>), then for each command the
-- number of its words and the words. DELAY <zset> <member> <ms> is not a server command: it adds a delayed copy.
-- Returns 1, or 0 if another consumer owns the message and nothing changed.
local at = 0
local function next_argument()
  at = at + 1
  return ARGV[at]
end

local fence = next_argument()
if fence == 'pending' then
  local group = next_argument()
  local id = next_argument()
  local consumer = next_argument()
  -- Fails if the stream or its consumer group is missing, in which case no entry is pending.
  local pending = redis.pcall('XPENDING', KEYS[1], group, id, id, 1, consumer)
  if pending.err or #pending == 0 then return 0 end
  -- Fail now if an ACL forbids XACK, by acknowledging an id that no entry has. Otherwise the script would fail after
  -- writing the copy, and each repeated call would add another one.
  if not (redis.acl_check_cmd and redis.acl_check_cmd('XACK', KEYS[1], group, id)) then
    redis.call('XACK', KEYS[1], group, '0-0')
  end
elseif fence == 'delivered' then
  local id = next_argument()
  local value = next_argument()
  if redis.call('HEXISTS', KEYS[1], id) == 0 then return 0 end
  if not redis.call('LPOS', KEYS[2], value) then -- Another program has removed the value.
    redis.call('HDEL', KEYS[1], id)
    return 0
  end
end
while at < #ARGV do
  local words = {}
  for n = 1, tonumber(next_argument()) do words[n] = next_argument() end
  if words[1] == 'DELAY' then
    local now = redis.call('TIME')
    local due = now[1] * 1000 + math.floor(now[2] / 1000) + tonumber(words[4])
    redis.call('ZADD', words[2], string.format('%.0f', due), words[3])
  else
    redis.call(unpack(words))
  end
end
return 1
