-- Claims entries that were pending for too long, then reads new ones. Replaces XREADGROUP .. CLAIM on servers without
-- it.
-- KEYS[1] stream. ARGV: group, consumer, idle time (ms), maximum number of entries, cursor, 'new' or ''.
-- Returns the next cursor, and for each entry: id, fields, number of deliveries.
local key = KEYS[1]
local group = ARGV[1]
local consumer = ARGV[2]
local min_idle = ARGV[3]
local max_count = tonumber(ARGV[4])
local cursor = ARGV[5]

local claimed = redis.call('XAUTOCLAIM', key, group, consumer, min_idle, cursor, 'COUNT', max_count)
local entries = {}
for _, entry in ipairs(claimed[2]) do
  -- Before Redis 7.0, a deleted entry is returned as nil and stays pending.
  if entry and entry[2] then
    -- XAUTOCLAIM omits the number of deliveries, which is the fourth value in a row of XPENDING.
    local pending = redis.call('XPENDING', key, group, entry[1], entry[1], 1)
    entries[#entries + 1] = { entry[1], entry[2], pending[1] and pending[1][4] or 1 }
  end
end
if ARGV[6] == 'new' and #entries < max_count then
  local read = redis.call('XREADGROUP', 'GROUP', group, consumer, 'COUNT', max_count - #entries, 'STREAMS', key, '>')
  if read then
    for _, entry in ipairs(read[1][2]) do entries[#entries + 1] = { entry[1], entry[2], 1 } end
  end
end
return { claimed[1], entries }
