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

-- How far an id may be ahead of the time at which the call began, in ms.
local CLOCK_TOLERANCE = 1000

-- Returns the stream of an entry, and the id in it.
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

-- Returns the stream that such a text names, and the id in it.
function ready.parse_sortable(text)
  local time, number, priority = string.match(text, '^....(%d+%-)..(%d+) (%d+)$')
  return priority, priority and time .. number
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

-- Finds the streams that exist. A claim must also visit the priorities that have only parked tasks.
function ready.refresh(q)
  local found = {}
  for _, priority in ipairs(ready.STREAMS) do
    local stream = q.root .. 'p' .. priority
    local parked = q.root .. 'p' .. (ready.PARKED[priority] or priority)
    if redis.call('EXISTS', stream, parked) > 0 then found[#found + 1] = priority end
  end
  local priorities = table.concat(found, ' ')
  if #found > 0 then redis.call('SET', q.root .. 'priorities', priorities) end
  return priorities
end

-- Divides a list of streams into those of ordinary tasks and those of resumptions: `13 12 10 5` into `10 5` and
-- `13 12`.
function ready.split(priorities)
  local resumptions, others = string.match(priorities, '^(.*1[23]) ?(.*)$')
  return others or priorities, resumptions or ''
end

-- Returns a list of streams without those for parked tasks.
function ready.without_parked(priorities)
  return (string.gsub(priorities, ' ?' .. ready.PARKED_PATTERN, ''))
end

-- Creates a stream unless it exists.
function ready.create(q, priority)
  local stream = q.root .. 'p' .. priority
  if redis.call('EXISTS', stream) == 1 then return end
  redis.call('XGROUP', 'CREATE', stream, ready.GROUP, '0', 'MKSTREAM')
  ready.refresh(q)
end

-- Adds an entry to the end of a stream, and returns its id in it. `wanted`: that id, or `*`. `...` are its fields.
local function append(q, priority, wanted, ...)
  local stream = q.root .. 'p' .. priority
  local id = redis.pcall('XADD', stream, 'NOMKSTREAM', wanted, ...)
  if not id then
    ready.create(q, priority)
    return redis.call('XADD', stream, wanted, ...)
  end
  if type(id) == 'string' then return id end
  -- XADD has failed. A reserved id can be too low if another program has changed a stream.
  return redis.call('XADD', stream, '*', ...)
end

-- Uses up an id of a stream, and returns it.
local function skip_id(q, priority, wanted)
  local id = append(q, priority, wanted, '', '') -- XADD needs a field and a value.
  redis.call('XDEL', q.root .. 'p' .. priority, id)
  return id
end

local function write_reservations(q)
  for priority, sequence in pairs(q.sequences) do
    if sequence.unwritten then skip_id(q, priority, sequence.unwritten) end
  end
  q.sequences = false
end

local function next_id(sequence)
  sequence.number = sequence.number + 1
  return sequence.time .. '-' .. queue.integer(sequence.number)
end

-- Reserves an id of a stream. From then on the call numbers the entries of that stream itself, so that further
-- reservations need no command. `q.sequences[priority]` has the `time` and `number` of the last id. `unwritten` is that
-- id if the stream has not seen it yet. `write_reservations` then uses it up, so that no later call gets it.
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

-- Returns the id with which to add an entry to a stream.
local function wanted_id(q, priority)
  local sequence = q.sequences and q.sequences[priority]
  if not sequence then return '*' end
  sequence.unwritten = false
  return next_id(sequence)
end

local function update_largest(q)
  local size = redis.call('ZRANGE', q.root .. 'sizes', -1, -1, 'WITHSCORES')[2]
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
  if #payload <= ready.LARGE or redis.call('ZREM', q.root .. 'sizes', entry) == 0 then return end
  redis.call('ZREM', q.root .. 'large_ids', ready.sortable(entry, BY_STREAM))
  update_largest(q)
end

-- Adds up the large payloads of a list of sortable texts. Returns the position at which the sum reaches `bytes`, or
-- nil.
function ready.position_reaching(q, texts, bytes)
  if #texts == 0 then return nil end
  local entries = {}
  for i, text in ipairs(texts) do entries[i] = table.concat({ ready.parse_sortable(text) }, '-') end
  local sizes = redis.call('ZMSCORE', q.root .. 'sizes', unpack(entries))
  for i = 1, #entries do
    bytes = bytes - (sizes[i] or 0)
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
  local stream = q.root .. 'p' .. priority
  local prefix = priority .. '-'
  local offset = #entries + 1 - first
  for i = first, last do
    local payload = payloads[i]
    entries[offset + i] = prefix .. call('XADD', stream, q.sequences and wanted_id(q, priority) or '*', head, payload)
    if #payload > ready.LARGE then ready.record_size(q, entries[offset + i], payload) end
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
  return found and found[2]
end

-- Returns the name and the fields of the first entry of a task; no fields if it is gone.
function ready.read_first(q, id)
  if not string.find(id, '^%d%-%d+%-%d+$') then return id end
  local fields = ready.read(q, id)
  if fields then return id, fields end
  local parked = ready.PARKED[string.sub(id, 1, 1)] .. string.sub(id, 2)
  return parked, ready.read(q, parked)
end

-- Returns the fields of entries in the given order, and false for deleted ones. Consecutive entries are read with one
-- command.
function ready.read_many(q, entries)
  local found = {}
  local i = 1
  while i <= #entries do
    local stream, first = ready.locate(q, entries[i])
    local prefix, number = string.match(entries[i], '^(.*%-)(%d+)$')
    local last = i
    while entries[last + 1] == prefix .. queue.integer(number + last + 1 - i) do last = last + 1 end
    local page = redis.call('XRANGE', stream, first, select(2, ready.locate(q, entries[last])))
    local at = 1
    for j = i, last do
      -- The ids are compared only if the page is incomplete, because some entries were deleted.
      if page[at] and (#page > last - i or page[at][1] == select(2, ready.locate(q, entries[j]))) then
        found[j] = page[at][2]
        at = at + 1
      else
        found[j] = false
      end
    end
    i = last + 1
  end
  return found
end

-- Returns the name in the consumer group of the worker that owns an entry, and the ms since its lease began. Returns
-- nil if the entry is not pending.
function ready.owner(q, entry)
  local stream, id = ready.locate(q, entry)
  -- Fails if the stream or its consumer group is missing, in which case no entry is pending.
  local pending = redis.pcall('XPENDING', stream, ready.GROUP, id, id, '1')[1]
  if pending then return pending[2], pending[3] end
end

-- Returns the consumer group of a stream, with the fields of XINFO GROUPS; nil if there is none.
function ready.group(stream)
  -- Fails if the stream is missing.
  local groups = redis.pcall('XINFO', 'GROUPS', stream)
  if groups.err then return nil end
  for _, fields in ipairs(groups) do
    local group = {}
    for i = 1, #fields, 2 do group[fields[i]] = fields[i + 1] end
    if group.name == ready.GROUP then return group end
  end
end

-- Returns the names of the first `count` entries of a stream that were never delivered. `bytes`: if set, the list ends
-- where its large payloads reach this size.
function ready.peek(q, priority, count, bytes)
  local stream = q.root .. 'p' .. priority
  local group = redis.call('XLEN', stream) > 0 and ready.group(stream)
  if not group then return {} end

  local after = group['last-delivered-id']
  local last = '+'
  if bytes then
    local from = ready.sortable(priority .. '-' .. after, BY_STREAM)
    local to = BY_STREAM[priority] .. '9' -- Sorts after all entries of this stream.
    local large =
      redis.call('ZRANGEBYLEX', q.root .. 'large_ids', '(' .. from, '(' .. to, 'LIMIT', '0', queue.integer(count))
    local position = ready.position_reaching(q, large, bytes)
    if position then last = select(2, ready.parse_sortable(large[position])) end
  end

  -- The last entry is left unread, because it is large.
  local entries =
    redis.call('XRANGE', stream, '(' .. after, last == '+' and last or '(' .. last, 'COUNT', queue.integer(count))
  for i, found in ipairs(entries) do entries[i] = priority .. '-' .. found[1] end
  if last ~= '+' and #entries < count then entries[#entries + 1] = priority .. '-' .. last end
  return entries
end

-- Returns the numbers of ready and of running tasks.
function ready.count(q, priorities)
  local total = 0
  local running = 0
  for priority in string.gmatch(priorities, '%d+') do
    local stream = q.root .. 'p' .. priority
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
  for priority in string.gmatch(ready.without_parked(priorities), '%d+') do
    local stream = q.root .. 'p' .. priority
    local last = read_id
    if stream ~= read_stream then
      local group = ready.group(stream)
      last = group and group['last-delivered-id']
    end
    if redis.call('XRANGE', stream, last and '(' .. last or '-', '+', 'COUNT', '1')[1] then return true end
  end
  return false
end

return ready
