-- ready.lua: the streams of ready and running tasks.
--
--   p9 .. p0     a stream for each priority, with one consumer group. Its pending list is the set of running tasks.
--   p10          reclaimed tasks, with or without a group, and rate-limited ones. They start before all others.
--   p11          reclaimed tasks that start one at a time, see suspects.lua
--   p12, p13     workflows to resume; in p13 if their cancellation was requested. See resumptions.lua.
--   p30 .. p20   the tasks that were parked when they became ready, by priority. Claims find their entries in the lanes
--                (see limits.lua). Their ids are reserved in p10 .. p0, so that no two tasks get the same one.
--   priorities   the streams that exist, in the order in which a claim reads them, such as `10 5`
--   sizes        sorted set: the ready entries whose payload is above LARGE bytes, by its size
--   large        the largest of these sizes
--   large_ids    sorted set: the same entries in the order of their streams, so that a claim need not read past them
--
-- An entry is named after its stream and its id in it, such as `5-1796025140123-7`. The *head* of a task is its name,
-- and if it has options (see tasks.lua), a space and their JSON. An entry has one of three forms, which tell a claim
-- how much work it needs:
--
--   <head> <payload>                         The claim starts the task without reading anything else.
--   <head> <payload> id <id> attempt <n>     The claim checks whether the record has changed. This form is for a task's
--                                            later entries, and with an empty id for the first entry of a task that
--                                            merges calls.
--   <name> <payload> options <JSON>          The claim decodes the options, because the task has a time to live.
--
-- Throughout the library, `priority` often means the number of any of these streams, as text.

local due = require('due')
local queue = require('queue')

local ready = {
  GROUP = queue.GROUP,
  -- The numbers of the special streams.
  FRONT = 10,
  SUSPECTS = 11,
  RESUMED = 12,
  CANCELLED = 13,
  LARGE = 8192,
  BYTES = 524288, -- The approximate limit for the payloads of one call. The server runs no other command during a call.
}

-- PARKED: by priority, its stream for parked tasks. UNPARKED: the reverse. STREAMS: all streams, the most urgent first.
ready.PARKED = {}
ready.UNPARKED = {}
ready.STREAMS = {}
for number = ready.CANCELLED, 0, -1 do
  local priority = '' .. number
  local parked = '' .. number + 20
  ready.STREAMS[#ready.STREAMS + 1] = priority
  if number <= ready.FRONT then
    ready.PARKED[priority] = parked
    ready.UNPARKED[parked] = priority
    ready.STREAMS[#ready.STREAMS + 1] = parked
  end
end

-- The pattern that finds the streams for parked tasks in a list.
ready.PARKED_PATTERN = '[23]%d'

-- The positions in an entry, as XRANGE returns it.
local ID, FIELDS = 1, 2

-- How far an id may be ahead of the time at which the call began, in ms.
local CLOCK_TOLERANCE = 1000

-- Returns the key of a stream.
function ready.key(q, priority) return q.root .. 'p' .. priority end

-- Returns an iterator over a list of streams, such as `10 5`.
function ready.each(priorities) return string.gmatch(priorities, '%d+') end

-- Returns the key of an entry's stream, and the id in it.
function ready.locate(q, entry)
  local priority_end = string.find(entry, '-', 1, true) - 1
  return q.root .. 'p' .. string.sub(entry, 1, priority_end), string.sub(entry, priority_end + 2)
end

-- Numbers sort as text if they begin with their length. Adding 10 gives each length two digits.
local LENGTHS = {}
for length = 1, 20 do LENGTHS[length] = '' .. 10 + length end

-- Returns a text that sorts in the order of the ids, and names the entry. It begins with `prefixes[stream]`, two
-- digits. With the prefix `15`, the entry `5-1796025140123-7` becomes `15` `23` `1796025140123` `-` `11` `7` ` 5`.
function ready.sortable(entry, prefixes)
  local priority, time, number = string.match(entry, '^(%d+)%-(%d+)%-(%d+)$')
  return prefixes[priority] .. LENGTHS[#time] .. time .. '-' .. LENGTHS[#number] .. number .. ' ' .. priority
end

-- Returns the stream that such a text names, and the id in it; nil if the text is damaged.
function ready.parse_sortable(text)
  local time, number, priority = string.match(text, '^....(%d+%-)..(%d+) (%d+)$')
  if not priority then return nil end
  return priority, time .. number
end

-- The prefixes in `large_ids`.
local BY_STREAM = {}
for i = 1, #ready.STREAMS do BY_STREAM[ready.STREAMS[i]] = '' .. 10 + i end

-- Returns the id of the task whose first entry this is.
function ready.first_id(entry)
  -- The parked entry `25-..` belongs to the task `5-..`.
  if string.find(entry, '^2%d') then return string.sub(entry, 2) end
  return entry
end

-- Like `first_id`, for a list of ids in one stream.
function ready.first_ids(priority, stream_ids)
  local prefix = (ready.UNPARKED[priority] or priority) .. '-'
  local ids = { unpack(stream_ids) } -- A copy has the right size at once.
  for i = 1, #ids do ids[i] = prefix .. ids[i] end
  return ids
end

-- Returns the time at which an entry was added.
function ready.time(entry)
  return tonumber(string.match(entry, '^%d+%-(%d+)'))
end

-- Returns whether the time in the name of a new entry is in the future. After the clock was set back, a stream keeps
-- the time of its last id and only raises the sequence number. So the usual id, which ends in 0, needs no look at the
-- clock.
function ready.is_ahead(q, priority, entry)
  -- The time of a stream cannot get ahead during a call.
  if q.checked_stream == priority or string.sub(entry, -2) == '-0' then return false end
  if ready.time(entry) > q.now + CLOCK_TOLERANCE then return true end
  q.checked_stream = priority
  return false
end

-- Stores and returns the list of the streams that exist. It includes the priorities that have only parked tasks,
-- because a claim must visit them.
function ready.refresh(q)
  local found = {}
  for _, priority in ipairs(ready.STREAMS) do
    local stream = ready.key(q, priority)
    local parked = ready.key(q, ready.PARKED[priority] or priority)
    if redis.call('EXISTS', stream, parked) > 0 then found[#found + 1] = priority end
  end
  local priorities = table.concat(found, ' ')
  if #found > 0 then redis.call('SET', q.root .. 'priorities', priorities) end
  return priorities
end

-- Matches the streams of resumptions at the start of a list, and the others after them.
local RESUMPTIONS_AND_OTHERS = '^(.*1[23]) ?(.*)$'

-- Returns a list of streams without those of resumptions: `10 5` for `13 12 10 5`.
function ready.task_streams(priorities)
  local _, others = string.match(priorities, RESUMPTIONS_AND_OTHERS)
  return others or priorities
end

-- Returns the streams of resumptions in a list: `13 12` for `13 12 10 5`.
function ready.resumption_streams(priorities)
  local resumptions = string.match(priorities, RESUMPTIONS_AND_OTHERS)
  return resumptions or ''
end

-- Returns a list of streams without those for parked tasks.
function ready.without_parked(priorities)
  return (string.gsub(priorities, ' ?' .. ready.PARKED_PATTERN, ''))
end

-- Creates a stream unless it exists.
function ready.create(q, priority)
  local stream = ready.key(q, priority)
  if redis.call('EXISTS', stream) == 1 then return end
  redis.call('XGROUP', 'CREATE', stream, ready.GROUP, '0', 'MKSTREAM')
  ready.refresh(q)
end

-- Adds an entry to the end of a stream, and returns its id in it. `wanted`: that id, or `*`. `...` are its fields.
local function append(q, priority, wanted, ...)
  local stream = ready.key(q, priority)
  local id = redis.pcall('XADD', stream, 'NOMKSTREAM', wanted, ...)
  if type(id) == 'string' then return id end
  local is_stream_missing = not id
  if is_stream_missing then
    ready.create(q, priority)
    return redis.call('XADD', stream, wanted, ...)
  end
  -- XADD has failed. A reserved id can be too low if another program has changed a stream.
  return redis.call('XADD', stream, '*', ...)
end

-- Uses up an id of a stream, and returns it.
local function skip_id(q, priority, wanted)
  local id = append(q, priority, wanted, '', '') -- XADD needs a field and a value.
  redis.call('XDEL', ready.key(q, priority), id)
  return id
end

-- Uses up the last reserved id of each stream, so that no later call gets it.
local function write_reservations(q)
  for priority, sequence in pairs(q.sequences) do
    if sequence.unwritten then skip_id(q, priority, sequence.unwritten) end
  end
  q.sequences = false
end

-- Advances a sequence, and returns its new id.
local function next_id(sequence)
  sequence.number = sequence.number + 1
  return sequence.time .. '-' .. queue.integer(sequence.number)
end

-- Reserves and returns an id of a stream. Only the first reservation of a call needs a command. From then on the call
-- numbers the entries of that stream itself, with a *sequence* in `q.sequences`: the `time` and `number` of the last
-- id, and in `unwritten` that id if the stream has not seen it yet.
local function reserve_id(q, priority)
  if not q.sequences then
    q.sequences = {}
    queue.defer(q, write_reservations)
  end
  local sequence = q.sequences[priority]
  if sequence then
    sequence.unwritten = next_id(sequence)
    return sequence.unwritten
  end

  local id = skip_id(q, priority, '*')
  local time, number = string.match(id, '^(%d+)%-(%d+)$')
  q.sequences[priority] = { time = time, number = tonumber(number), unwritten = false }
  return id
end

-- Returns the id with which to add an entry to a stream: the next of its sequence, or `*` to let the server choose.
local function wanted_id(q, priority)
  local sequence = q.sequences and q.sequences[priority]
  if not sequence then return '*' end
  sequence.unwritten = false
  return next_id(sequence)
end

-- Sets `large` to the largest of the `sizes`.
local function update_largest(q)
  local _, size = unpack(redis.call('ZRANGE', q.root .. 'sizes', -1, -1, 'WITHSCORES'))
  if size then
    redis.call('SET', q.root .. 'large', size)
  else
    redis.call('DEL', q.root .. 'large')
  end
end

-- Records the size of an entry's payload if it is large.
function ready.record_size(q, entry, payload)
  if #payload <= ready.LARGE then return end
  redis.call('ZADD', q.root .. 'sizes', 'GT', #payload, entry)
  redis.call('ZADD', q.root .. 'large_ids', '0', ready.sortable(entry, BY_STREAM))
  update_largest(q)
end

-- Called when an entry starts or is removed. Claims then no longer have to expect its payload.
function ready.forget_size(q, entry, payload)
  if #payload <= ready.LARGE then return end
  local was_recorded = redis.call('ZREM', q.root .. 'sizes', entry) == 1
  if not was_recorded then return end
  redis.call('ZREM', q.root .. 'large_ids', ready.sortable(entry, BY_STREAM))
  update_largest(q)
end

-- Adds up the large payloads of a list of sortable texts. Returns the position at which the sum reaches `bytes`, or
-- nil if it stays below.
function ready.position_reaching(q, texts, bytes)
  if #texts == 0 then return nil end
  local entries = {}
  for i, text in ipairs(texts) do entries[i] = table.concat({ ready.parse_sortable(text) }, '-') end
  local sizes = redis.call('ZMSCORE', q.root .. 'sizes', unpack(entries))
  for i = 1, #entries do
    bytes = bytes - (sizes[i] or 0) -- A small payload has no recorded size.
    if bytes <= 0 then return i end
  end
  return nil
end

-- Adds an entry with these fields, and returns its name.
function ready.add(q, priority, name, payload, ...)
  local entry = priority .. '-' .. append(q, priority, wanted_id(q, priority), name, payload, ...)
  ready.record_size(q, entry, payload)
  return entry
end

-- Like `ready.add`, for a task that the caller parks. Also returns the id of the task, if this is its first entry.
function ready.add_parked(q, priority, name, payload, ...)
  local parked = ready.PARKED[priority]
  local id = append(q, parked, reserve_id(q, priority), name, payload, ...)
  local entry = parked .. '-' .. id
  ready.record_size(q, entry, payload)
  return entry, priority .. '-' .. id
end

-- Adds an entry with this head for each of `payloads[first]` to `payloads[last]`, and appends their names to a list.
-- The stream must exist.
function ready.add_simple(q, priority, head, payloads, first, last, entries)
  local call = redis.call
  local stream = ready.key(q, priority)
  local prefix = priority .. '-'
  local offset = #entries + 1 - first
  for i = first, last do
    local payload = payloads[i]
    local wanted = '*'
    if q.sequences then wanted = wanted_id(q, priority) end
    local entry = prefix .. call('XADD', stream, wanted, head, payload)
    entries[offset + i] = entry
    if #payload > ready.LARGE then ready.record_size(q, entry, payload) end
  end
end

-- Returns the name of a new entry without adding it, as the id of a task that is not ready yet.
function ready.reserve(q, priority)
  return priority .. '-' .. reserve_id(q, priority)
end

-- Acknowledges and deletes an entry at the end of the call.
function ready.remove(q, entry)
  local stream, id = ready.locate(q, entry)
  local ids = q.ended and q.ended[stream]
  if ids then
    ids[#ids + 1] = id
  else
    queue.acknowledge(q, stream, { id })
  end
end

-- Returns the fields of an entry; nil if it is gone.
function ready.read(q, entry)
  local stream, id = ready.locate(q, entry)
  local found = redis.call('XRANGE', stream, id, id)[1]
  return found and found[FIELDS]
end

-- Returns the name and the fields of the first entry of a task; no fields if it is gone.
function ready.read_first(q, id)
  local is_valid_id = string.find(id, '^%d%-%d+%-%d+$')
  if not is_valid_id then return id, nil end
  local fields = ready.read(q, id)
  if fields then return id, fields end
  local priority, rest = string.sub(id, 1, 1), string.sub(id, 2)
  local parked = ready.PARKED[priority] .. rest
  return parked, ready.read(q, parked)
end

-- Returns the position of the last entry in a list that follows `entries[first]` without a gap in the ids.
local function last_consecutive(entries, first)
  local prefix, number = string.match(entries[first], '^(.*%-)(%d+)$')
  local last = first
  while entries[last + 1] == prefix .. queue.integer(number + last + 1 - first) do last = last + 1 end
  return last
end

-- Returns the fields of entries in the given order, and false for deleted ones. Consecutive entries are read with one
-- command.
function ready.read_many(q, entries)
  local found = {}
  local first = 1
  while first <= #entries do
    local last = last_consecutive(entries, first)
    local stream, first_id = ready.locate(q, entries[first])
    local _, last_id = ready.locate(q, entries[last])
    local page = redis.call('XRANGE', stream, first_id, last_id)

    if #page == last - first + 1 then
      for i = 1, #page do found[first + i - 1] = page[i][FIELDS] end
    else
      -- Some entries were deleted, so the others must be matched by their ids.
      local fields_by_id = {}
      for _, item in ipairs(page) do fields_by_id[item[ID]] = item[FIELDS] end
      for i = first, last do
        local _, id = ready.locate(q, entries[i])
        found[i] = fields_by_id[id] or false
      end
    end
    first = last + 1
  end
  return found
end

-- Returns the name in the consumer group of the worker that owns an entry, and the ms since its lease began. Returns
-- nil if the entry is not pending.
function ready.owner(q, entry)
  local stream, id = ready.locate(q, entry)
  -- Fails if the stream or its consumer group is missing, in which case no entry is pending.
  local pending = redis.pcall('XPENDING', stream, ready.GROUP, id, id, '1')[1]
  if not pending then return nil end
  local _, consumer, idle = unpack(pending)
  return consumer, idle
end

-- Returns the consumer group of a stream, with the fields of XINFO GROUPS; nil if there is none.
function ready.group(stream)
  -- Fails if the stream is missing.
  local groups = redis.pcall('XINFO', 'GROUPS', stream)
  if groups.err then return nil end
  for _, fields in ipairs(groups) do
    local group = queue.by_name(fields)
    if group.name == ready.GROUP then return group end
  end
end

-- Adds up the payloads of the first `count` large entries after an id of a stream. Returns the id at which the sum
-- reaches `bytes`, or nil if it stays below.
local function id_reaching(q, priority, after, count, bytes)
  local from = ready.sortable(priority .. '-' .. after, BY_STREAM)
  local to = BY_STREAM[priority] .. '9' -- Sorts after all entries of this stream.
  local large =
    redis.call('ZRANGEBYLEX', q.root .. 'large_ids', '(' .. from, '(' .. to, 'LIMIT', '0', queue.integer(count))
  local position = ready.position_reaching(q, large, bytes)
  if not position then return nil end
  local _, id = ready.parse_sortable(large[position])
  return id
end

-- Returns the names of the first `count` entries of a stream that were never delivered. `bytes`: if set, the list ends
-- with the entry at which its large payloads reach this size.
function ready.peek(q, priority, count, bytes)
  local stream = ready.key(q, priority)
  local group = redis.call('XLEN', stream) > 0 and ready.group(stream)
  if not group then return {} end

  local after = group['last-delivered-id']
  local last_id = bytes and id_reaching(q, priority, after, count, bytes)
  -- That last entry is large, so it is listed without being read.
  local range_end = last_id and '(' .. last_id or '+'
  local entries = redis.call('XRANGE', stream, '(' .. after, range_end, 'COUNT', queue.integer(count))
  for i, found in ipairs(entries) do entries[i] = priority .. '-' .. found[ID] end
  if last_id and #entries < count then entries[#entries + 1] = priority .. '-' .. last_id end
  return entries
end

-- Returns the numbers of ready and of running tasks.
function ready.count(q, priorities)
  local total = 0
  local running = 0
  for priority in ready.each(priorities) do
    local stream = ready.key(q, priority)
    total = total + redis.call('XLEN', stream)
    local group = ready.group(stream)
    if group then running = running + group.pending end
  end
  return total - running, running
end

-- Returns the number of tasks in the backlog, and the number of running ones.
function ready.depth(q, priorities)
  local queued, running = ready.count(q, priorities)
  for _, count in pairs(due.count(q)) do queued = queued + count end
  return queued, running
end

-- Returns whether there are tasks that were never delivered. `last_read`: the entry that this call has read last, if
-- any.
function ready.has_unread(q, priorities, last_read)
  local read_stream, read_id
  if last_read then read_stream, read_id = ready.locate(q, last_read) end
  for priority in ready.each(ready.without_parked(priorities)) do
    local stream = ready.key(q, priority)
    local last_delivered = read_id
    if stream ~= read_stream then
      local group = ready.group(stream)
      last_delivered = group and group['last-delivered-id']
    end
    local from = '-' -- Without a consumer group, no entry counts as delivered.
    if last_delivered then from = '(' .. last_delivered end
    local unread = redis.call('XRANGE', stream, from, '+', 'COUNT', '1')
    if #unread > 0 then return true end
  end
  return false
end

return ready
