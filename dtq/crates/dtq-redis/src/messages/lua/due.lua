-- Returns due delayed copies to their stream or list.
-- KEYS[1] sorted set, KEYS[2] stream or list. ARGV[1] 'XADD' or 'LPUSH', ARGV[2] maximum number of copies.
-- A member consists of netstrings: a random id, then the arguments of the command. Returns the members that have too
-- many arguments for a script, and does not move them.

-- Lua's `unpack` fails at about 8,000 values.
local MAX_WORDS = 7000

-- Splits netstrings: `2:id,5:hello,` becomes `{ 'id', 'hello' }`.
local function split_netstrings(member)
  local words = {}
  local at = 1
  while at <= #member do
    local colon = string.find(member, ':', at, true)
    local size = tonumber(string.sub(member, at, colon - 1))
    words[#words + 1] = string.sub(member, colon + 1, colon + size)
    at = colon + size + 2
  end
  return words
end

local delayed = KEYS[1]
local target = KEYS[2]
local command = ARGV[1]
local max_count = ARGV[2]

local now = redis.call('TIME')
local due = string.format('%.0f', now[1] * 1000 + math.floor(now[2] / 1000))
local too_long = {}
local members = redis.call('ZRANGEBYSCORE', delayed, '-inf', due, 'LIMIT', 0, max_count)
-- A server without free memory checks a script only at its first write, and never rejects PERSIST.
if #members > 0 then redis.call('PERSIST', delayed) end
for _, member in ipairs(members) do
  local words = split_netstrings(member)
  if #words > MAX_WORDS then
    too_long[#too_long + 1] = member
  else
    if command == 'XADD' then
      redis.call('XADD', target, '*', unpack(words, 2))
    else
      redis.call('LPUSH', target, words[2])
    end
    redis.call('ZREM', delayed, member)
  end
end
return too_long
