-- Returns due delayed copies to their stream or list.
-- KEYS[1] sorted set, KEYS[2] stream or list. ARGV[1] 'XADD' or 'LPUSH', ARGV[2] maximum number of copies.
-- A member consists of netstrings: a random id, then the arguments of the command. Returns the members that have too
-- many arguments for a script, and does not move them.
local most_words = 7000
local function parts(member)
  local out, at = {}, 1
  while at <= #member do
    local colon = string.find(member, ':', at, true)
    local size = tonumber(string.sub(member, at, colon - 1))
    out[#out + 1] = string.sub(member, colon + 1, colon + size)
    at = colon + size + 2
  end
  return out
end

local now = redis.call('TIME')
local due = string.format('%.0f', now[1] * 1000 + math.floor(now[2] / 1000))
local left = {}
local members = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', due, 'LIMIT', 0, ARGV[2])
-- A server without free memory checks a script only at its first write, and never rejects PERSIST.
if #members > 0 then redis.call('PERSIST', KEYS[1]) end
for _, member in ipairs(members) do
  local sent = parts(member)
  if #sent > most_words then
    left[#left + 1] = member
  else
    if ARGV[1] == 'XADD' then
      redis.call('XADD', KEYS[2], '*', unpack(sent, 2))
    else
      redis.call('LPUSH', KEYS[2], sent[2])
    end
    redis.call('ZREM', KEYS[1], member)
  end
end
return left
