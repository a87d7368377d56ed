-- Removes consumers that are gone and own nothing, and deletes entries that no group needs.
-- KEYS[1] stream.
-- ARGV: group, this consumer (or '' to include it), prefix of dtq's consumers, idle time after which a consumer is gone
-- (ms; 0: any), 'trim' or ''.
-- Returns the number of removed consumers and of deleted entries.
-- scripts.rs prepends the function `trim_before`.
-- luacheck: read globals trim_before
local function map(pairs_of)
  local out = {}
  for n = 1, #pairs_of, 2 do out[pairs_of[n]] = pairs_of[n + 1] end
  return out
end

-- Compares digits, because large ids are not exact as Lua numbers.
local function less(a, b) return #a < #b or (#a == #b and a < b) end

local function before(a, b)
  local a_ms, a_seq = string.match(a, '^(%d+)-(%d+)$')
  local b_ms, b_seq = string.match(b, '^(%d+)-(%d+)$')
  return less(a_ms, b_ms) or (a_ms == b_ms and less(a_seq, b_seq))
end

local function after(id)
  local ms, seq = string.match(id, '^(%d+)-(%d+)$')
  -- If the number is not exact, one more entry is kept.
  return tonumber(seq) < 2 ^ 52 and string.format('%s-%.0f', ms, tonumber(seq) + 1) or id
end

local key, group, own, prefix, gone = KEYS[1], ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])
local forgotten, trimmed = 0, 0
local consumers = redis.pcall('XINFO', 'CONSUMERS', key, group)
if consumers.err then return { 0, 0 } end
for _, one in ipairs(consumers) do
  local is = map(one)
  local ours = string.sub(is.name, 1, #prefix) == prefix and is.name ~= own
  -- Deleting a consumer would lose its pending entries, so they must be claimed first. With `gone` = 0 the idle time is
  -- not compared, because rounding on the server can make it slightly negative.
  if ours and is.pending == 0 and (gone == 0 or is.idle >= gone) then
    redis.call('XGROUP', 'DELCONSUMER', key, group, is.name)
    forgotten = forgotten + 1
  end
end
-- After the clock was set back, entries that were delivered in the future have no idle time. It counts from now.
for _, pending in ipairs(redis.call('XPENDING', key, group, '-', '+', 1000)) do
  local id, consumer, idle = unpack(pending)
  if idle <= 0 then redis.call('XCLAIM', key, group, consumer, 0, id, 'JUSTID') end
end
if ARGV[5] == 'trim' then
  local least
  for _, one in ipairs(redis.call('XINFO', 'GROUPS', key)) do
    local is = map(one)
    local pending = redis.call('XPENDING', key, is.name)
    -- The oldest entry that the group needs: the first pending one, or the one after the last delivered entry.
    local needs = pending[1] > 0 and pending[2] or after(is['last-delivered-id'])
    if not least or before(needs, least) then least = needs end
  end
  if least then trimmed = trim_before(key, least) end
end
return { forgotten, trimmed }
