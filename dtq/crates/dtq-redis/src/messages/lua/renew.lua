-- Renews entries that this consumer still owns. Entries that another consumer has claimed are not changed.
-- KEYS[1] stream. ARGV: group, consumer, ids. Returns the ids that this consumer no longer owns.

-- A release sets an entry's delivery time to 1970, see stream/mod.rs. So an entry whose idle time exceeds this many ms
-- was released while this call was on its way, and must not be renewed.
local RELEASED = 1e12

local stream = KEYS[1]
local group = ARGV[1]
local consumer = ARGV[2]

local lost = {}
for n = 3, #ARGV do
  -- Fails if the stream or its consumer group is missing, in which case no entry is pending.
  local pending = redis.pcall('XPENDING', stream, group, ARGV[n], ARGV[n], 1, consumer)
  if pending.err or #pending == 0 then
    lost[#lost + 1] = ARGV[n]
  elseif pending[1][3] < RELEASED then
    -- Claiming an entry resets its idle time. 0 is the minimum idle time, and JUSTID omits the fields from the reply.
    redis.call('XCLAIM', stream, group, consumer, 0, ARGV[n], 'IDLE', 0, 'JUSTID')
  end
end
return lost
