-- Renews entries that this consumer still owns. Entries that another consumer has claimed are not changed.
-- KEYS[1] stream. ARGV: group, consumer, ids. Returns the ids that this consumer no longer owns.

-- An entry with a longer idle time (ms) was released while this call was on its way.
local RELEASED = 1e12

local lost = {}
for n = 3, #ARGV do
  local held = redis.pcall('XPENDING', KEYS[1], ARGV[1], ARGV[n], ARGV[n], 1, ARGV[2])
  if held.err or #held == 0 then
    lost[#lost + 1] = ARGV[n]
  elseif held[1][3] < RELEASED then
    redis.call('XCLAIM', KEYS[1], ARGV[1], ARGV[2], 0, ARGV[n], 'IDLE', 0, 'JUSTID')
  end
end
return lost
