-- Removes consumers that are gone and own nothing, and deletes entries that no group needs.
-- KEYS[1] stream.
-- ARGV: group, this consumer (or '' to include it), prefix of dtq's consumers, idle time after which a consumer is gone
-- (ms; 0: any), 'trim' or ''.
-- Returns the number of removed consumers and of deleted entries.
-- scripts.rs prepends the function `trim_before`.
-- luacheck: read globals trim_before
local key = KEYS[1]
local group = ARGV[1]
local own_name = ARGV[2]
local prefix = ARGV[3]
local max_idle = tonumber(ARGV[4])

-- Converts a list of names and values to a table.
local function by_name(fields)
  local values = {}
  for n = 1, #fields, 2 do values[fields[n]] = fields[n + 1] end
  return values
end

-- Compares digits, because large ids are not exact as Lua numbers.
local function is_less(a, b) return #a < #b or (#a == #b and a < b) end

local function is_before(a, b)
  local a_ms, a_seq = string.match(a, '^(%d+)-(%d+)$')
  local b_ms, b_seq = string.match(b, '^(%d+)-(%d+)$')
  return is_less(a_ms, b_ms) or (a_ms == b_ms and is_less(a_seq, b_seq))
end

local function next_id(id)
  local ms, seq = string.match(id, '^(%d+)-(%d+)$')
  if tonumber(seq) >= 2 ^ 52 then return id end -- The number may not be exact, so one more entry stays.
  return string.format('%s-%.0f', ms, tonumber(seq) + 1)
end

-- Removes the consumers that are gone, and returns their number.
local function remove_gone(consumers)
  local removed = 0
  for _, fields in ipairs(consumers) do
    local consumer = by_name(fields)
    local is_candidate = string.sub(consumer.name, 1, #prefix) == prefix and consumer.name ~= own_name
    -- The idle time is not compared with 0, because rounding on the server can make it slightly negative.
    local is_gone = max_idle == 0 or consumer.idle >= max_idle
    -- Deleting a consumer would lose its pending entries, so they must be claimed first.
    if is_candidate and is_gone and consumer.pending == 0 then
      redis.call('XGROUP', 'DELCONSUMER', key, group, consumer.name)
      removed = removed + 1
    end
  end
  return removed
end

-- After the clock was set back, entries that were delivered in the future have no idle time. This makes it count from
-- now.
local function restart_idle_times()
  for _, pending in ipairs(redis.call('XPENDING', key, group, '-', '+', 1000)) do
    local id, consumer, idle = unpack(pending)
    -- Claiming an entry resets its idle time. 0 is the minimum idle time, and JUSTID omits the fields from the reply.
    if idle <= 0 then redis.call('XCLAIM', key, group, consumer, 0, id, 'JUSTID') end
  end
end

-- Deletes the entries that no group needs, and returns their number.
local function trim()
  local oldest_needed
  for _, fields in ipairs(redis.call('XINFO', 'GROUPS', key)) do
    local info = by_name(fields)
    local pending_count, first_pending = unpack(redis.call('XPENDING', key, info.name))
    local needed = pending_count > 0 and first_pending or next_id(info['last-delivered-id'])
    if not oldest_needed or is_before(needed, oldest_needed) then oldest_needed = needed end
  end
  if not oldest_needed then return 0 end
  return trim_before(key, oldest_needed)
end

-- Fails if the stream or its consumer group is missing.
local consumers = redis.pcall('XINFO', 'CONSUMERS', key, group)
if consumers.err then return { 0, 0 } end
local removed = remove_gone(consumers)
restart_idle_times()
local trimmed = 0
if ARGV[5] == 'trim' then trimmed = trim() end
return { removed, trimmed }
