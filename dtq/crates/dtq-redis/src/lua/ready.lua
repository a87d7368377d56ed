-- ready.lua: the streams of ready and running tasks.
--
--   p9 .. p0     a stream for each priority, with one consumer group. Its pending list is the set of running tasks.
--   p10          reclaimed tasks, which start before all others
--   p11          reclaimed tasks that start one at a time, see suspects.lua
--   p12, p13     workflows to resume; in p13 if their cancellation was requested. See resumptions.lua.
--   priorities   the streams that exist, in the order in which a claim reads them, such as `10 5`
--   large        exists while a payload in these streams may be larger than LARGE bytes. Then entries are read one by
--                one.
--
-- An entry is named after its priority and its id in the stream, such as `5-1796025140123-7`. Its fields are the task
-- name with the payload, and `options` with a JSON object if there are options (see tasks.lua).
--
-- A claim need not read the options of a simple task (see successes.lua), so its entry has only the first field. The name of that
-- field is the task's *head*: its name, and if it has options, a space and the JSON object.

local queue = require('queue')

-- BYTES: approximate size of the payloads in one call. The server runs no other command during a call.
local ready = { GROUP = queue.GROUP, FRONT = 10, SUSPECTS = 11, RESUMED = 12, CANCELLED = 13, LARGE = 8192, BYTES = 524288 }

-- How far an id may be ahead of the time at which the call began, in ms.
local CLOCK_TOLERANCE = 1000

-- Returns the stream of an entry, and the id in it.
function ready.locate(q, entry)
  local priority_end = string.find(entry, '-', 1, true) - 1
  return q.root .. 'p' .. string.sub(entry, 1, priority_end), string.sub(entry, priority_end + 2)
end

-- Returns the time at which an entry was added.
function ready.time(entry)
  return tonumber(string.match(entry, '^%d+%-(%d+)'))
end

-- Returns whether the time in the name of a new entry is in the future. After the clock was set back, a stream keeps the time
-- of its last id and only raises the sequence number. So the usual id, which ends in 0, needs no look at the clock.
function ready.is_ahead(q, entry)
  return string.sub(entry, -2) ~= '-0' and ready.time(entry) > q.now + CLOCK_TOLERANCE
end

-- Finds the streams that exist. A queue has at most 14.
function ready.refresh(q)
  local found = {}
  for priority = ready.CANCELLED, 0, -1 do
    if redis.call('EXISTS', q.root .. 'p' .. priority) == 1 then found[#found + 1] = priority end
  end
  local priorities = table.concat(found, ' ')
  if found[1] then redis.call('SET', q.root .. 'priorities', priorities) end
  return priorities
end

-- Divides a list of streams into those of ordinary tasks and those of resumptions.
function ready.split(priorities)
  local resumptions, others = string.match(priorities, '^(.*1[23]) ?(.*)$')
  return others or priorities, resumptions or ''
end

-- Adds an entry to the end of a stream, and returns its id in it. `...` are its fields.
local function append(q, priority, ...)
  local stream = q.root .. 'p' .. priority
  local id = redis.call('XADD', stream, 'NOMKSTREAM', '*', ...)
  if not id then
    redis.call('XGROUP', 'CREATE', stream, ready.GROUP, '0', 'MKSTREAM')
    ready.refresh(q)
    id = redis.call('XADD', stream, '*', ...)
  end
  return id
end

-- Notes that there may be a large payload.
function ready.record_size(q, payload)
  if #payload > ready.LARGE then redis.call('SET', q.root .. 'large', 1) end
end

-- Adds a task, and returns the name of its entry. `options`: JSON, or nil.
function ready.add(q, priority, name, payload, options)
  ready.record_size(q, payload)
  if options then return priority .. '-' .. append(q, priority, name, payload, 'options', options) end
  return priority .. '-' .. append(q, priority, name, payload)
end

-- Adds an entry with this head for each of `payloads[first]` to `payloads[last]`, and appends their names to a list. The stream
-- must exist.
function ready.add_simple(q, priority, head, payloads, first, last, entries)
  local call = redis.call
  local stream = q.root .. 'p' .. priority
  local prefix = priority .. '-'
  local offset = #entries + 1 - first
  for i = first, last do
    local payload = payloads[i]
    if #payload > ready.LARGE then ready.record_size(q, payload) end
    entries[offset + i] = prefix .. call('XADD', stream, '*', head, payload)
  end
end

-- Returns the name of a new entry without adding it, as the id of a task that is not ready yet.
function ready.reserve(q, priority)
  local id = append(q, priority, '', '')
  redis.call('XDEL', q.root .. 'p' .. priority, id)
  return priority .. '-' .. id
end

-- Acknowledges and deletes an entry at the end of the call.
function ready.remove(q, entry)
  local stream, id = ready.locate(q, entry)
  queue.acknowledge(q, stream, { id })
end

-- Returns the fields of an entry; nil if it is gone.
function ready.read(q, entry)
  local stream, id = ready.locate(q, entry)
  local found = redis.call('XRANGE', stream, id, id)[1]
  return found and found[2]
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
    while entries[last + 1] == prefix .. number + last + 1 - i do last = last + 1 end
    local page = redis.call('XRANGE', stream, first, select(2, ready.locate(q, entries[last])))
    local at = 1
    for j = i, last do
      -- Some entries may be deleted.
      if page[at] and (#page > last - i or page[at][1] == select(2, ready.locate(q, entries[j]))) then
        found[j], at = page[at][2], at + 1
      else
        found[j] = false
      end
    end
    i = last + 1
  end
  return found
end

-- Returns the name in the consumer group of the worker that owns an entry, and the ms since its lease began. Returns nil if the
-- entry is not pending.
function ready.holder(q, entry)
  local stream, id = ready.locate(q, entry)
  local pending = redis.pcall('XPENDING', stream, ready.GROUP, id, id, '1')[1]
  if pending then return pending[2], pending[3] end
end

-- Returns the group of a stream as a table; nil if there is none.
function ready.group(stream)
  local groups = redis.pcall('XINFO', 'GROUPS', stream)
  for _, fields in ipairs(groups.err and {} or groups) do
    local group = {}
    for i = 1, #fields, 2 do group[fields[i]] = fields[i + 1] end
    if group.name == ready.GROUP then return group end
  end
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
  local counters = redis.call('HMGET', q.root .. 'counters', 'delayed', 'retrying', 'waiting')
  for i = 1, #counters do queued = queued + (tonumber(counters[i]) or 0) end
  return queued, running
end

-- Returns whether there are tasks that were never delivered. `last_read`: the entry that this call has read last, if any.
function ready.has_unread(q, priorities, last_read)
  local read_stream, read_id
  if last_read then read_stream, read_id = ready.locate(q, last_read) end
  for priority in string.gmatch(priorities, '%d+') do
    local stream = q.root .. 'p' .. priority
    local last = stream == read_stream and read_id or (ready.group(stream) or {})['last-delivered-id']
    if redis.call('XRANGE', stream, last and '(' .. last or '-', '+', 'COUNT', '1')[1] then return true end
  end
  return false
end

return ready
