#!lua name=dtq_previous
local modules = {}
local function require(name) return modules[name] end
modules['parse_options'] = (function(...)
-- parse_options.lua: parses the options of a stream entry, which another program may have written. A value of the wrong
-- type would raise an error in the middle of a call, and harm the other tasks in it. task.lua describes the options.

local function is_text(value) return type(value) == 'string' end

local function is_flag(value) return type(value) == 'boolean' end

-- cjson encodes up to 14 digits exactly.
local function is_millis(value) return type(value) == 'number' and value % 1 == 0 and value >= 0 and value < 1e14 end

local function is_count(value) return is_millis(value) and value < 2 ^ 32 end

local function is_id(value) return is_text(value) and string.find(value, '^%d%-%d%d%d+%-%d+$') end

local function is_requeued(list)
  return type(list) == 'table' and #list == 3 and is_count(list[1]) and is_count(list[2]) and is_millis(list[3])
end

local function is_step(list)
  return type(list) == 'table' and is_text(list[1]) and is_id(list[2]) and is_count(list[3])
    and (#list == 3 or #list == 5 and is_count(list[4]) and is_count(list[5]))
end

local function is_texts(list)
  if type(list) ~= 'table' or not list[1] then return false end
  for _, value in ipairs(list) do
    if not is_text(value) then return false end
  end
  return true
end

local CHECKS = {
  id = is_id, attempt = is_count, reclaimed = is_flag, suspect = is_flag, checkpoint = is_flag, ready = is_millis,
  max_attempts = is_count, timeout = is_millis, retention = is_millis, dead_letter = is_flag, ttl = is_millis,
  merged_at = is_millis, requeued = is_requeued, group = is_text, traceparent = is_text, step = is_step,
  idempotency_key = is_text, key_retention = is_millis, aliases = is_texts,
  unique_key = is_text, unique_until = is_text, unique_period = is_millis,
}

-- Returns the options as a table, or nil if they are invalid. Unknown options are kept, because a later version may
-- have written them.
return function(text)
  local is_json, options = pcall(cjson.decode, text)
  if not is_json or type(options) ~= 'table' or options[1] ~= nil then return nil end
  for name, value in pairs(options) do
    if CHECKS[name] and not CHECKS[name](value) then return nil end
  end
  return options
end
end)()
modules['trim_before'] = (function(...)
-- trim_before.lua: deletes the entries of a stream that are older than an id, and returns their number.
--
-- Before Redis 6.2.7, an exact `XTRIM MINID` also deletes newer entries if the ids within a node of the stream are more
-- than 2^31 ms (25 days) apart: https://github.com/redis/redis/issues/9410. So MINID deletes only whole nodes here, and
-- MAXLEN deletes the rest.

return function(stream, id)
  local before = '(' .. id
  if not redis.call('XRANGE', stream, '-', before, 'COUNT', 1)[1] then return 0 end
  local deleted = redis.call('XTRIM', stream, 'MINID', '~', id, 'LIMIT', 0)
  local kept = redis.call('XLEN', stream) - #redis.call('XRANGE', stream, '-', before)
  return deleted + redis.call('XTRIM', stream, 'MAXLEN', kept)
end
end)()
modules['queue'] = (function(...)
-- queue.lua: the state that a call reads from its queue, and the writes at the end of the call.
--
-- The end of a call writes in the order of the contract: records of finished tasks, events and counters, task keys and
-- due times, notification, acknowledgement. Functions of this library collect these in `q` for `queue.close`, and write
-- everything else immediately.
--
--   events     stream, an entry for each call: pairs of a kind of event and task ids. `/2` after an id is the
--              attempt, if not 1.
--   counters   hash: numbers of tasks by status, of retries, of missed schedule runs, and of bytes (see retained.lua)
--   wake       sorted set with at most one member: the notification for which idle workers wait. It wakes one of them.
--              `others`, `backlog` and `watch` limit who is woken: see claim.lua.
--   audit      stream of manual actions
--   clock      the time of a recent call that may have started a wait: see clock_steps.lua

-- BATCH: how many tasks a call promotes, reclaims or skips at most.
local queue = { GROUP = 'workers', BATCH = 128, AUDIT_ENTRIES = 10000 }

-- How often the time is recorded, in ms. A shorter step of the clock may go unnoticed.
local CLOCK_INTERVAL = 1000

-- Reads `now`, the time of the store in ms, when it is first needed.
local clock = {
  __index = function(q, field)
    if field ~= 'now' then return nil end
    local time = redis.call('TIME')
    q.now = time[1] * 1000 + math.floor(time[2] / 1000)
    return q.now
  end,
}

-- Returns the JSON object in the first line of a text, and the text after that line, if there is any.
function queue.decode(text)
  local line_end = string.find(text, '\n', 1, true)
  if not line_end then return cjson.decode(text) end
  return cjson.decode(string.sub(text, 1, line_end - 1)), string.sub(text, line_end + 1)
end

-- Starts a call. `max_events`: approximate maximum length of the stream of events.
function queue.open(root, max_events)
  return setmetatable({
    root = root,
    max_events = max_events,
    finished = {}, -- records of finished tasks: fields by key
    events = {}, -- kind, list of ids, kind, list of ids, ..
    counters = {},
    steps = {}, -- functions that run after the events
    ended = {}, -- entries to acknowledge and delete: lists of ids by stream
  }, clock)
end

-- Records the time of a call that may start a wait. `q.clock`: the recorded time, if the call has read it.
function queue.record_time(q)
  q.clock = q.clock or tonumber(redis.call('GET', q.root .. 'clock') or 0)
  if q.now < q.clock + CLOCK_INTERVAL then return end
  q.clock = q.now
  redis.call('SET', q.root .. 'clock', q.now)
end

-- Returns the name of the queue.
function queue.name(q)
  return string.match(q.root, '{(.*)}')
end

-- Adds an event of a task.
function queue.event(q, kind, id, attempt)
  local events = q.events
  if events[#events - 1] ~= kind then
    events[#events + 1] = kind
    events[#events + 1] = {}
  end
  local ids = events[#events]
  ids[#ids + 1] = attempt == 1 and id or id .. '/' .. attempt
end

-- Changes a counter.
function queue.count(q, name, by)
  q.counters[name] = (q.counters[name] or 0) + by
end

-- Runs a function after the events are written.
function queue.afterwards(q, step)
  q.steps[#q.steps + 1] = step
end

-- Notifies one idle worker at the end of the call.
function queue.notify(q)
  q.notified = true
end

-- Acknowledges and deletes an entry at the end of the call.
function queue.acknowledge(q, stream, id)
  local ids = q.ended[stream] or {}
  ids[#ids + 1] = id
  q.ended[stream] = ids
end

-- Adds a manual action to the audit log. `by`: the actor and the reason. `tasks`: the number of tasks that changed.
function queue.audit(q, action, target, tasks, by)
  redis.call('XADD', q.root .. 'audit', 'MAXLEN', '~', queue.AUDIT_ENTRIES, '*',
    'action', action, 'target', target, 'tasks', tasks, 'actor', by[1], 'reason', by[2])
end

local function write_events(q)
  local events = q.events
  if not events[1] then return end
  for i = 2, #events, 2 do events[i] = table.concat(events[i], ' ') end
  redis.call('XADD', q.root .. 'events', 'MAXLEN', '~', q.max_events, '*', unpack(events))
end

-- Writes everything that the call collected. Returns true if the call notifies a worker, but no worker has taken the
-- previous notification yet.
function queue.close(q)
  for key, fields in pairs(q.finished) do
    redis.call('HSET', key, unpack(fields))
    redis.call('PEXPIRE', key, q.finished_retention)
  end
  write_events(q)
  for name, by in pairs(q.counters) do
    if by ~= 0 then redis.call('HINCRBY', q.root .. 'counters', name, by) end
  end
  for _, step in ipairs(q.steps) do step() end
  local is_untaken = q.notified and redis.call('ZADD', q.root .. 'wake', 0, 'claim') == 0
  for stream, ids in pairs(q.ended) do
    redis.call('XACK', stream, queue.GROUP, unpack(ids))
    redis.call('XDEL', stream, unpack(ids))
  end
  return is_untaken
end

return queue
end)()
modules['ready'] = (function(...)
-- ready.lua: the streams of ready and running tasks.
--
--   p9 .. p0     a stream for each priority, with one consumer group. Its pending list is the set of running tasks.
--   p10          reclaimed tasks, which start before all others
--   p11          reclaimed tasks that start one at a time, see suspects.lua
--   priorities   the streams that exist, in the order in which a claim reads them, such as `10 5`
--   large        exists while a payload in these streams may be larger than LARGE bytes. Then entries are read one by
--                one.
--
-- An entry is named after its priority and its id in the stream, such as `5-1796025140123-7`. Its fields are the task
-- name with the payload, and `options` with a JSON object if there are options (see task.lua).

local queue = require('queue')

-- BYTES: approximate size of the payloads in one call. The server runs no other command during a call.
local ready = { GROUP = queue.GROUP, FRONT = 10, SUSPECTS = 11, LARGE = 8192, BYTES = 524288 }

-- Returns the stream of an entry, and the id in it.
function ready.locate(q, entry)
  local priority_end = string.find(entry, '-', 1, true) - 1
  return q.root .. 'p' .. string.sub(entry, 1, priority_end), string.sub(entry, priority_end + 2)
end

-- Returns the time at which an entry was added.
function ready.time(entry)
  return tonumber(string.match(entry, '^%d+%-(%d+)'))
end

-- Finds the streams that exist. A queue has at most 12.
function ready.refresh(q)
  local found = {}
  for priority = ready.SUSPECTS, 0, -1 do
    if redis.call('EXISTS', q.root .. 'p' .. priority) == 1 then found[#found + 1] = priority end
  end
  local priorities = table.concat(found, ' ')
  if found[1] then redis.call('SET', q.root .. 'priorities', priorities) end
  return priorities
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
function ready.note_size(q, payload)
  if #payload > ready.LARGE then redis.call('SET', q.root .. 'large', 1) end
end

-- Adds a task, and returns the name of its entry. `options`: JSON, or nil.
function ready.add(q, priority, name, payload, options)
  ready.note_size(q, payload)
  if options then return priority .. '-' .. append(q, priority, name, payload, 'options', options) end
  return priority .. '-' .. append(q, priority, name, payload)
end

-- Returns the name of a new entry without adding it, as the id of a task that is not ready yet.
function ready.reserve(q, priority)
  local id = append(q, priority, '', '')
  redis.call('XDEL', q.root .. 'p' .. priority, id)
  return priority .. '-' .. id
end

-- Acknowledges and deletes an entry at the end of the call.
function ready.remove(q, entry)
  queue.acknowledge(q, ready.locate(q, entry))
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
  local found, i = {}, 1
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

-- Returns the name in the consumer group of the worker that owns an entry; nil if the entry is not pending.
function ready.holder(q, entry)
  local stream, id = ready.locate(q, entry)
  local pending = redis.pcall('XPENDING', stream, ready.GROUP, id, id, 1)
  return not pending.err and pending[1] and pending[1][2] or nil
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
  local total, running = 0, 0
  for priority in string.gmatch(priorities, '%d+') do
    local stream = q.root .. 'p' .. priority
    total = total + redis.call('XLEN', stream)
    local group = ready.group(stream)
    if group then running = running + group.pending end
  end
  return total - running, running
end

-- Returns whether there are tasks that were never delivered.
function ready.has_unread(q, priorities)
  for priority in string.gmatch(priorities, '%d+') do
    local stream = q.root .. 'p' .. priority
    local group = ready.group(stream)
    local from = group and '(' .. group['last-delivered-id'] or '-'
    if redis.call('XRANGE', stream, from, '+', 'COUNT', 1)[1] then return true end
  end
  return false
end

return ready
end)()
modules['reports'] = (function(...)
-- reports.lua: progress, log lines and checkpoints of running tasks. The field `reports` in the record of a task has a
-- letter for each kind of data:
--
--   reports:<id>   `p`, always there. hash: `progress`, `checkpoint`, `lines` (how many log lines which attempt
--                  wrote)
--   log:<id>       `l`. list of log lines
--
-- The letter `c` means that there is a checkpoint, `f` that there are the keys of a workflow (see flow.lua). The keys
-- expire if and only if the task is finished.

local reports = { LINES = 100, OF_WORKFLOWS = { 'flow:', 'entries:', 'messages:', 'steps:' } }

-- Returns whether the record of a task has a letter.
function reports.has(it, letter)
  return it.record.reports ~= nil and string.find(it.record.reports, letter, 1, true) ~= nil
end

local function each(q, it, command, ...)
  if not it.record.reports then return end
  redis.call(command, q.root .. 'reports:' .. it.id, ...)
  if reports.has(it, 'l') then redis.call(command, q.root .. 'log:' .. it.id, ...) end
  if not reports.has(it, 'f') then return end
  for _, name in ipairs(reports.OF_WORKFLOWS) do redis.call(command, q.root .. name .. it.id, ...) end
end

-- Called when a task finishes. `retention`: for how many ms its record is kept.
function reports.finish(q, it, retention)
  if retention == 0 then each(q, it, 'DEL') else each(q, it, 'PEXPIRE', retention) end
end

-- Called when a finished task is requeued.
function reports.keep(q, it)
  each(q, it, 'PERSIST')
end

-- Called when a finished task is deleted.
function reports.delete(q, it)
  each(q, it, 'DEL')
end

return reports
end)()
modules['task'] = (function(...)
-- task.lua: the state of a task, and the format of its record. Only this file encodes records.
--
-- The id of a task is the name of its first entry (see ready.lua). A task without a record is in its first attempt,
-- at that entry: running if the entry is pending, else queued. A record is a JSON object, then a line break and the
-- payload, if it has one:
--
--   tasks         hash: a record for each unfinished task about which there is more to say
--                   status         `pending` or `retrying`: the record has the payload, and `name`, `options`, `due`
--                   delay          with `due`: the length of the wait, unless the task waits for an instant
--                   entry          else: where the task is. The payload of the record replaces the payload of the
--                                entry.
--                   lifetime       `ttl`, `merged_at` and `retention`, which replace these options of the entry
--                   cancel         reason of a cancellation request
--                   permit         see limits.lua
--                   suspended      what a workflow waits for until a message comes, see flow.lua
--                   started        when the attempt began, if its lease was renewed
--   done:<time>   hash: a record for each task that was enqueued in this tenth of a second and is finished. It
--                 expires with the last of them. After the payload follows the result: the last `result` bytes.
--   done:<id>     string: the same for a task with another retention than an hour
--                   status, name, options, ended
--                   dead, discarded   place among the dead letters, and the time at which that was given up
--
-- All records may have: `failures`, a list of `[attempt, start, end, kind, message]`; `reports`, see reports.lua;
-- `from`, the entry of the attempt whose settlement led here. Times are in ms.
--
-- Options are a JSON object, too. An entry has them if any differs from the default:
--   id, attempt, reclaimed, checkpoint     of later entries than the first
--   suspect                                see suspects.lua
--   ready                                  when a released task had become ready
--   max_attempts, timeout, retention, dead_letter, ttl
--   merged_at                              when the latest call was merged into the task; `ttl` counts from then
--   requeued                               `[times, attempts before, time]`
--   group                                  see limits.lua
--   traceparent                            the span that enqueued the task
--   step, was_step                         see flow.lua; `was_step`: it was a step before it was requeued
--   idempotency_key, unique_key, ..        see keys.lua

local parse_options = require('parse_options')
local queue = require('queue')
local ready = require('ready')
local reports = require('reports')

local task = { RETENTION = 3600000, DEAD_LETTER_RETENTION = 30 * 86400000, FAILURES = 20 }

-- Returns the options of a new task from their JSON text.
function task.decode(text)
  return text ~= '' and cjson.decode(text) or {}
end

-- Returns the priority at which a task becomes ready. Workflows that have begun end before others begin.
function task.priority(it)
  local own = string.sub(it.id, 1, 1)
  return reports.has(it, 'f') and math.min(own + 1, 9) or own
end

-- Returns the time from which the time to live of a task counts.
local function ttl_start(it)
  local requeued = it.options.requeued
  return it.options.merged_at or requeued and requeued[3] or ready.time(it.id)
end

-- Returns the time after which a task must not start, or nil.
function task.deadline(it)
  return it.options.ttl and it.options.ttl + ttl_start(it)
end

-- Returns whether the time to live of a task at an entry has ended. It does not apply to a reclaimed task, which had started.
function task.is_late(q, it)
  return not it.options.reclaimed and (task.deadline(it) or math.huge) <= q.now
end

-- Returns when the task at an entry became ready.
function task.ready_since(it)
  return it.options.ready or ready.time(it.entry)
end

-- Returns the records of unfinished tasks as text; false for a task without a record.
function task.records(q, ids)
  return redis.call('HMGET', q.root .. 'tasks', unpack(ids))
end

-- Returns the record of one unfinished task as text.
function task.text(q, id)
  return redis.call('HGET', q.root .. 'tasks', id)
end

-- Writes the record of an unfinished task.
function task.write(q, id, record, payload)
  local text = cjson.encode(record)
  redis.call('HSET', q.root .. 'tasks', id, payload and text .. '\n' .. payload or text)
end

-- Writes the changed record of a task at an entry.
function task.update(q, it)
  it.record.entry = it.entry
  task.write(q, it.id, it.record, it.new_payload)
  it.has_record = true
end

-- Like `update`, after the options `ttl`, `merged_at` and `retention` have changed. An entry cannot be changed.
function task.update_lifetime(q, it)
  it.record.lifetime = { ttl = it.options.ttl, merged_at = it.options.merged_at, retention = it.options.retention }
  task.update(q, it)
end

-- Records when a running attempt began. Until the first renewal, the lease contains that time.
function task.note_start(q, id, entry, text, started)
  local record, payload = {}, nil
  if text then record, payload = queue.decode(text) end
  if record.started then return end
  record.entry, record.started = entry, started
  task.write(q, id, record, payload)
end

-- Returns the reason of a requested cancellation from the text of a record.
function task.cancellation(text)
  return text and queue.decode(text).cancel
end

-- Adds the record to a task that was read from an entry, or of which only the id is known.
function task.attach(it, text)
  if not text then return end
  it.record, it.new_payload = queue.decode(text)
  it.has_record, it.payload = true, it.new_payload or it.payload
  local lifetime, options = it.record.lifetime, it.options
  if lifetime and options then
    options.ttl, options.merged_at, options.retention = lifetime.ttl, lifetime.merged_at, lifetime.retention
  end
end

-- Returns what replaces a payload that is pruned (see retained.lua): a JSON string with its hash.
function task.pruned_payload(payload)
  return '"pruned:' .. redis.sha1hex(payload) .. '"'
end

-- Returns whether the payload of a task was pruned.
function task.is_pruned(it)
  return it.status == 'succeeded' and string.find(it.payload, '^"pruned:%x+"$') ~= nil
end

-- Returns whether a task has this payload, or had it before it was pruned.
function task.has_payload(it, payload)
  return it.payload == (task.is_pruned(it) and task.pruned_payload(payload) or payload)
end

-- Returns whether a worker can decode a task name. Valid names are ASCII.
function task.is_name(name)
  return not string.find(name, '[\128-\255]')
end

-- Returns the task at an entry, without its record. `defect` is set if another program has written an invalid entry.
function task.open(entry, fields)
  local options = {}
  if fields[4] then options = parse_options(fields[4]) end
  local defect = not options and 'invalid options: ' .. fields[4]
    or not task.is_name(fields[1]) and 'invalid task name: it is not ASCII'
  options = options or {}
  return {
    id = options.id or entry, entry = entry, attempt = options.attempt or 1, name = fields[1], payload = fields[2],
    options = options, record = {}, defect = defect,
  }
end

-- Returns the task at an entry, with its record.
function task.load(q, entry, fields)
  local it = task.open(entry, fields)
  task.attach(it, task.text(q, it.id))
  return it
end

-- Returns an unfinished task; nil if the task is unknown or finished.
function task.find_unfinished(q, id)
  local text = task.text(q, id)
  local record, payload = {}, nil
  if text then record, payload = queue.decode(text) end
  if record.status then
    return {
      id = id, status = record.status, attempt = record.options.attempt or 1, name = record.name, payload = payload,
      options = record.options, record = record, has_record = true,
    }
  end
  local entry = record.entry or id
  local fields = string.find(entry, '^%d+%-%d+%-%d+$') and ready.read(q, entry)
  local it = fields and task.open(entry, fields)
  if not it or it.id ~= id then return nil end
  task.attach(it, text)
  it.status = ready.holder(q, entry) and 'running' or 'queued'
  return it
end

-- Returns the key of the records of the tasks that were enqueued at about the same time.
local function finished_key(q, id)
  return q.root .. 'done:' .. string.sub(id, 3, string.find(id, '-', 3, true) - 3)
end

-- Returns the retention of a task in ms. Steps that a requeue of their workflow may need are kept like dead letters: those that
-- were requeued themselves, and workflows that did not succeed.
local function retention_of(status, options, record)
  local is_needed = options.requeued or status ~= 'succeeded' and reports.has({ record = record }, 'f')
  local is_kept = status == 'dead_lettered' or (options.step or options.was_step) and is_needed
  return is_kept and task.DEAD_LETTER_RETENTION or options.retention or task.RETENTION
end

-- Returns a finished task from its record; nil if its retention is over.
function task.open_finished(q, id, text)
  local record, body = queue.decode(text)
  local options = record.options or {}
  if record.ended + retention_of(record.status, options, record) <= q.now then return nil end
  local payload_size = #body - (record.result or 0)
  return {
    id = id, status = record.status, attempt = options.attempt or 1, name = record.name, options = options,
    payload = string.sub(body, 1, payload_size), result = record.result and string.sub(body, payload_size + 1),
    record = record, ended = record.ended,
  }
end

-- Returns a finished task; nil if the task is unknown or unfinished.
function task.find_finished(q, id)
  local text = redis.call('HGET', finished_key(q, id), id) or redis.call('GET', q.root .. 'done:' .. id)
  return text and task.open_finished(q, id, text)
end

-- Returns a task, with its status; nil if the task is unknown.
function task.find(q, id)
  if not string.find(id, '^%d%-%d%d%d+%-%d+$') then return nil end
  return task.find_unfinished(q, id) or task.find_finished(q, id)
end

-- Adds a failure to the record of a task.
function task.add_failure(q, it, started, kind, message)
  local failures = it.record.failures or {}
  failures[#failures + 1] = { it.attempt, started, q.now, kind, message }
  if #failures > task.FAILURES then table.remove(failures, 1) end
  it.record.failures = failures
end

-- Options that belong to one entry of a task, and to no later one.
local OF_ENTRY = { id = true, attempt = true, reclaimed = true, suspect = true, checkpoint = true, ready = true }

-- Returns the options of a task without an entry; nil if all have their default values.
local function own_options(it)
  local own = it.attempt ~= 1 and { attempt = it.attempt } or nil
  for name, value in pairs(it.options) do
    if not OF_ENTRY[name] then
      own = own or {}
      own[name] = value
    end
  end
  return own
end

-- Writes the record of a task that is delayed or waits for a retry.
function task.write_delayed(q, it, status, time, delay)
  local record = it.record
  task.write(q, it.id, {
    status = status, name = it.name, options = own_options(it) or {}, due = time, delay = delay, from = it.from,
    failures = record.failures, reports = record.reports, cancel = record.cancel, suspended = it.suspended,
  }, it.payload)
end

-- Adds a task to the end of a stream, and returns the name of its entry. `time`: when the task had become ready, if it
-- was released.
function task.make_ready(q, it, priority, time)
  local options, record = own_options(it) or {}, it.record
  options.id, options.ready, options.reclaimed = it.id, time, it.is_reclaimed
  options.suspect = priority == ready.SUSPECTS or nil
  options.checkpoint = reports.has(it, 'c') or nil
  local entry = ready.add(q, priority, it.name, it.payload, cjson.encode(options))
  task.write(q, it.id, {
    entry = entry, from = it.from, failures = record.failures, reports = record.reports, cancel = record.cancel,
  })
  queue.notify(q)
  return entry
end

-- Adds a dead letter to the list, and returns the id of its entry there.
local function bury(q, it)
  local latest = cjson.encode(it.record.failures[#it.record.failures])
  return redis.call('XADD', q.root .. 'dead', '*', 'id', it.id, 'name', it.name, 'failure', latest)
end

-- Writes the record of a task that finishes, and returns its retention in ms and its length.
function task.write_finished(q, it, status, result)
  local record = it.record
  local retention = retention_of(status, it.options, record)
  if it.has_record then redis.call('HDEL', q.root .. 'tasks', it.id) end
  if retention == 0 then return 0, 0 end
  local text = cjson.encode({
    status = status, name = it.name, options = own_options(it), ended = q.now, from = it.from,
    failures = record.failures, reports = record.reports, cancel = status ~= 'succeeded' and record.cancel or nil,
    dead = status == 'dead_lettered' and bury(q, it) or nil, result = result and #result,
  }) .. '\n' .. it.payload .. (result or '')
  if retention ~= task.RETENTION then
    redis.call('SET', q.root .. 'done:' .. it.id, text, 'PX', retention)
    return retention, #text
  end
  local key = finished_key(q, it.id)
  local fields = q.finished[key] or {}
  fields[#fields + 1] = it.id
  fields[#fields + 1] = text
  q.finished[key], q.finished_retention = fields, retention
  return retention, #text
end

-- Updates the record of a finished task, which keeps its retention.
function task.rewrite_finished(q, it)
  local text = cjson.encode(it.record) .. '\n' .. it.payload .. (it.result or '')
  local key = finished_key(q, it.id)
  if redis.call('HEXISTS', key, it.id) == 1 then
    redis.call('HSET', key, it.id, text)
  else
    redis.call('SET', q.root .. 'done:' .. it.id, text, 'KEEPTTL')
  end
end

-- Deletes the record of a finished task.
function task.forget(q, it)
  redis.call('HDEL', finished_key(q, it.id), it.id)
  redis.call('DEL', q.root .. 'done:' .. it.id)
end

return task
end)()
modules['retained'] = (function(...)
-- retained.lua: the records of succeeded tasks that may be pruned before their retention ends. Pruning deletes a record.
-- If the task has a key, it deletes only the payload, because duplicate calls need the rest.
--
--   retained   sorted set, by the end of the retention (ms): for each call that wrote such records, their size in bytes,
--              `@` and the time of the call, and their ids, each after a space. The counter `retained` is the sum of the sizes.

local queue = require('queue')
local reports = require('reports')
local task = require('task')

-- The approximate number of tasks and of bytes after which a call stops pruning.
local MOST_TASKS, MOST_BYTES = 1024, 4194304

-- The storage overhead of a record, in bytes.
local OVERHEAD = 64

-- A task with a key keeps a payload of up to this many bytes, as `SMALL_PAYLOAD` in Rust.
local SMALL_PAYLOAD = 256

local retained = {}

local function has_key(it) return it.options.idempotency_key or it.options.unique_key end

-- A workflow may need the record of a task that was requeued.
local function is_prunable(it, status)
  return status == 'succeeded' and not it.options.requeued and (not has_key(it) or #it.payload > SMALL_PAYLOAD)
end

local function write(q)
  for retention, batch in pairs(q.retained) do
    local member = batch.bytes .. '@' .. q.now .. ' ' .. table.concat(batch, ' ')
    redis.call('ZADD', q.root .. 'retained', q.now + retention, member)
  end
  q.retained = nil
end

-- Called when a task finishes. `retention`: for how many ms its record is kept. `size`: the length of the record.
function retained.add(q, it, status, retention, size)
  if retention == 0 or not is_prunable(it, status) then return end
  if not q.retained then
    q.retained = {}
    queue.afterwards(q, function() write(q) end)
  end
  local batch = q.retained[retention] or { bytes = 0 }
  local bytes = has_key(it) and #it.payload or size + OVERHEAD
  batch[#batch + 1], batch.bytes = it.id, batch.bytes + bytes
  q.retained[retention] = batch
  queue.count(q, 'retained', bytes)
end

-- Removes a member of the set. Returns its size in bytes.
local function remove(q, member)
  local bytes = tonumber(string.match(member, '^%d+'))
  redis.call('ZREM', q.root .. 'retained', member)
  queue.count(q, 'retained', -bytes)
  return bytes
end

-- Removes some members whose records have expired by themselves. Returns their size in bytes, and whether more are left.
function retained.forget_expired(q)
  local expired, bytes = redis.call('ZRANGEBYSCORE', q.root .. 'retained', '-inf', q.now, 'LIMIT', 0, MOST_TASKS), 0
  for _, member in ipairs(expired) do bytes = bytes + remove(q, member) end
  return bytes, #expired == MOST_TASKS
end

local function prune_record(q, it)
  if has_key(it) then
    it.payload = task.pruned_payload(it.payload)
    task.rewrite_finished(q, it)
  else
    task.forget(q, it)
    reports.delete(q, it)
  end
end

-- Prunes the records of a member. Returns their number.
local function prune_member(q, member)
  local count = 0
  for id in string.gmatch(member, ' (%S+)') do
    local it = task.find_finished(q, id)
    if it and is_prunable(it, it.status) then
      prune_record(q, it)
      count = count + 1
    end
  end
  return count
end

-- Prunes records that are at least `min_age` ms old, while all records use more than `keep` bytes. Returns their number,
-- their size, and the size of the others.
function retained.prune(q, keep, min_age)
  local total = tonumber(redis.call('HGET', q.root .. 'counters', 'retained') or 0)
  local expired, has_more = retained.forget_expired(q)
  local tasks, freed, skipped = 0, 0, 0
  while not has_more and total - expired - freed > keep and tasks < MOST_TASKS and freed < MOST_BYTES do
    local member = redis.call('ZRANGE', q.root .. 'retained', skipped, skipped)[1]
    if not member and skipped == 0 then
      -- Another program has deleted the set.
      queue.count(q, 'retained', expired + freed - total)
      return tasks, expired + freed, 0
    end
    if not member then break end
    local age = q.now - string.match(member, '@(%d+)') -- It is negative after the clock was set back.
    if age >= 0 and age < min_age then
      skipped = skipped + 1
    else
      tasks, freed = tasks + prune_member(q, member), freed + remove(q, member)
    end
  end
  return tasks, expired + freed, math.max(0, total - expired - freed)
end

return retained
end)()
modules['suspects'] = (function(...)
-- suspects.lua: reclaimed tasks that may have crashed their worker. A worker runs one of them at a time, so that a poison
-- task cannot use up the attempts of the others.
--
-- Suspects are the entries of the stream `p11` (see ready.lua), and have the `suspect` option. Claims do not read this
-- stream in order: they choose an entry, and add it to the pending list.
--
--   suspects_from   where the next claim continues, if the last one found no suspect that may start and stopped early
--   reclaimed       exists for PRECEDENCE ms after a task was reclaimed that is no suspect

local queue = require('queue')
local ready = require('ready')
local task = require('task')

local CURSOR_RETENTION, PRECEDENCE = 60000, 60000

local suspects = {}

local function stream(q) return q.root .. 'p' .. ready.SUSPECTS end

-- Returns the priorities without the stream of suspects, and whether that stream exists.
function suspects.split(priorities)
  local others, count = string.gsub(priorities, '^' .. ready.SUSPECTS .. ' ?', '')
  return others, count > 0
end

-- Returns whether a suspect is waiting.
function suspects.any_waiting(q)
  return redis.call('XLEN', stream(q)) > 0 and ready.count(q, tostring(ready.SUSPECTS)) > 0
end

-- Called when a task is reclaimed that is no suspect.
function suspects.note_reclaimed(q)
  redis.call('SET', q.root .. 'reclaimed', 1, 'PX', PRECEDENCE)
end

-- Returns whether other reclaimed tasks are waiting. One of them may have caused the crash, and must not join a suspect.
-- They count only for a while, because a limit may keep them waiting for long.
function suspects.others_start_first(q)
  return redis.call('EXISTS', q.root .. 'reclaimed') == 1 and ready.count(q, tostring(ready.FRONT)) > 0
end

-- Assigns the first waiting suspect for which `may_start` is true to a consumer. Returns its task and the fields of its
-- entry, or nil. Examines up to BATCH waiting suspects.
function suspects.take(q, consumer, may_start)
  if not ready.group(stream(q)) then redis.call('XGROUP', 'CREATE', stream(q), ready.GROUP, '0') end
  local cursor = q.root .. 'suspects_from'
  local from, left, bytes = redis.call('GETDEL', cursor) or '-', queue.BATCH, ready.BYTES
  while left > 0 and bytes > 0 do
    local found = redis.call('XRANGE', stream(q), from, '+', 'COUNT', 1)[1]
    if not found then return nil end
    local id, fields = unpack(found)
    local it = task.open(ready.SUSPECTS .. '-' .. id, fields)
    if not ready.holder(q, it.entry) then
      if may_start(it) then
        redis.call('XCLAIM', stream(q), ready.GROUP, consumer, '0', id, 'FORCE', 'JUSTID')
        return it, fields
      end
      left, bytes = left - 1, bytes - #it.payload
    end
    from = '(' .. id
  end
  redis.call('SET', cursor, from, 'PX', CURSOR_RETENTION)
end

return suspects
end)()
modules['workers'] = (function(...)
-- workers.lua: the heartbeats of workers. A call only knows the keys of one queue, so each queue has its own set.
--
--   owners    sorted set: workers that own tasks, by the end of their heartbeat timeout
--   timeouts  hash: the length of that timeout for each of them
--   alerted   number of idle claims in the last ALERT_PERIOD ms that found a timeout near its end
--
-- The name of a worker in the consumer groups is `<worker>~<lease in ms>`.

local queue = require('queue')

local ALERT_PERIOD, MOST_ALERTED = 500, 100

local workers = {}

-- Returns the worker and the lease in a consumer name.
function workers.parse(name)
  local worker, lease = string.match(name, '^(.*)~(%d+)$')
  return worker or name, tonumber(lease)
end

-- Restarts the heartbeat timeout of a worker. `current`: the present end of the timeout, if known. Does nothing if the
-- timeout has just begun.
function workers.beat(q, worker, timeout, current)
  if current and current > q.now + timeout * 0.95 then return end
  queue.record_time(q)
  local is_new = redis.call('ZADD', q.root .. 'owners', q.now + timeout, worker) == 1
  if is_new then redis.call('HSET', q.root .. 'timeouts', worker, timeout) end
end

-- Removes a list of workers that own no tasks any more.
function workers.remove(q, list)
  redis.call('ZREM', q.root .. 'owners', unpack(list))
  redis.call('HDEL', q.root .. 'timeouts', unpack(list))
end

-- Restarts the heartbeat timeouts that began in the future.
function workers.restart_timeouts(q)
  local timeouts = redis.call('HGETALL', q.root .. 'timeouts')
  for i = 1, #timeouts, 2 do redis.call('ZADD', q.root .. 'owners', 'XX', 'LT', q.now + timeouts[i + 1], timeouts[i]) end
end

-- Returns the workers whose timeout has ended, except for one: as a list and as a set.
function workers.silent(q, except)
  local list, set = {}, {}
  for _, worker in ipairs(redis.call('ZRANGEBYSCORE', q.root .. 'owners', '-inf', q.now, 'LIMIT', 0, queue.BATCH)) do
    if worker ~= except then
      list[#list + 1] = worker
      set[worker] = true
    end
  end
  return list, set
end

-- Returns the ms until the timeout of another worker ends; nil if there is none. Also returns the end of this worker's
-- timeout if it is one of the first two.
function workers.next_silent(q, worker)
  local first = redis.call('ZRANGE', q.root .. 'owners', 0, 1, 'WITHSCORES')
  local other = first[1] == worker and 4 or 2
  local own = first[1] == worker and first[2] or first[3] == worker and first[4]
  return first[other] and math.max(0, first[other] - q.now), tonumber(own or nil)
end

-- Returns whether an idle worker claims again when a timeout ends in `left` ms. In a large fleet one is always about to end,
-- because a worker stays in `owners` after its last task. Only some of the idle workers claim then.
function workers.alert(q, left, timeout)
  if left > timeout / 2 then return true end
  local alerted = redis.call('INCR', q.root .. 'alerted')
  if alerted == 1 then redis.call('PEXPIRE', q.root .. 'alerted', ALERT_PERIOD) end
  return alerted <= MOST_ALERTED
end

return workers
end)()
modules['due'] = (function(...)
-- due.lua: delayed and retrying tasks, and the times of schedules and rates.
--
--   due    sorted set, by time (ms): ids of tasks, `@<name>` of schedules (see schedules.lua), and `~<name>` of task names
--          that wait for a time, or `~` for a queue that does (see limits.lua)
--   next   the first of these times. A claim reads only this string while nothing is due.

local queue = require('queue')
local ready = require('ready')
local reports = require('reports')
local task = require('task')

local due = {}

-- Updates `next`. Notifies an idle worker if it is earlier than before, because workers wait until the time that they
-- know. `q.is_watched`: a worker learns of it from the reply.
function due.refresh(q)
  local first = redis.call('ZRANGE', q.root .. 'due', 0, 0, 'WITHSCORES')[2]
  local before = redis.call('GET', q.root .. 'next')
  if first == before then return end
  if not first then return redis.call('DEL', q.root .. 'next') end
  redis.call('SET', q.root .. 'next', first)
  if not q.is_watched and (not before or tonumber(first) < tonumber(before)) then queue.notify(q) end
end

-- Sets the time of a task or schedule, at the end of the call.
function due.set(q, member, time)
  if not q.due then
    q.due = {}
    queue.record_time(q)
    queue.afterwards(q, function()
      redis.call('ZADD', q.root .. 'due', unpack(q.due))
      q.due = nil -- A later step may set other times.
      due.refresh(q)
    end)
  end
  q.due[#q.due + 1] = time
  q.due[#q.due + 1] = member
end

-- Returns the first of a time and of those that this call sets.
function due.first(q, time)
  for i = 1, #(q.due or {}), 2 do time = math.min(time, q.due[i]) end
  return time
end

-- Removes tasks or schedules, at the end of the call.
function due.remove(q, member)
  queue.afterwards(q, function()
    redis.call('ZREM', q.root .. 'due', member)
    due.refresh(q)
  end)
end

-- Stores a delayed or retrying task. A task that expires before it is due is checked when it expires.
-- status: `pending` or `retrying`. delay: the length of the wait in ms, or nil if the task waits for an instant.
function due.add(q, it, status, time, delay)
  time = math.min(time, task.deadline(it) or time)
  task.write_delayed(q, it, status, time, delay)
  due.set(q, it.id, time)
  queue.count(q, status, 1)
end

-- Promotes due tasks, up to BATCH tasks and a number of bytes. Calls `expire(it)` for tasks whose time to live has
-- ended, `schedule(name)` for schedules, and `reached(name)` for task names.
function due.promote(q, expire, schedule, reached)
  local bytes = 0
  for _, member in ipairs(redis.call('ZRANGEBYSCORE', q.root .. 'due', '-inf', q.now, 'LIMIT', 0, queue.BATCH)) do
    local kind, name = string.match(member, '^([@~])(.*)$')
    local it = not name and task.find_unfinished(q, member)
    if kind ~= '@' then redis.call('ZREM', q.root .. 'due', member) end
    if kind == '@' then schedule(name) elseif kind == '~' then reached(name) end
    if it and it.record.due then
      queue.count(q, it.status, -1)
      if (task.deadline(it) or math.huge) <= q.now then
        expire(it)
      else
        if it.status == 'retrying' then it.attempt = it.attempt + 1 end
        if it.record.suspended then redis.call('RPUSH', q.root .. 'messages:' .. it.id, q.now .. ' "timer"') end
        if it.status == 'retrying' or reports.has(it, 'f') then it.from = it.record.from end
        task.make_ready(q, it, task.priority(it))
        queue.event(q, it.status == 'retrying' and 'retried' or 'queued', it.id, it.attempt)
      end
      bytes = bytes + #it.payload
      if bytes >= ready.BYTES then break end
    elseif not name then
      queue.event(q, 'duplicate_absorbed', member, it and it.attempt or 1)
    end
  end
  due.refresh(q)
end

return due
end)()
modules['keys'] = (function(...)
-- keys.lua: task keys. Each is a string that holds the id of its task. A task has its keys under its name and under each
-- of its aliases, so that they stay valid while it is renamed.
--
--   idempotency:<name>/<key>   without TTL until the task finishes, then for `key_retention` ms. The key of a call that was
--                              merged into the task has this TTL from the start.
--   unique:<name>/<key>        until the task finishes, starts (`unique_until` is `started`), or for `unique_period` ms
--   keyed                      set: the names that have had an idempotency key
--
-- Options: idempotency_key, key_retention, unique_key, unique_until, unique_period, aliases. A task releases only keys
-- that hold its own id.

local queue = require('queue')
local task = require('task')

local keys = {}

local function names_of(name, options)
  return { name, unpack(options.aliases or {}) }
end

local function idempotency(q, name, key) return q.root .. 'idempotency:' .. name .. '/' .. key end
local function unique(q, name, key) return q.root .. 'unique:' .. name .. '/' .. key end

-- Returns the task with an idempotency key under one name; nil if the key is free.
function keys.find(q, name, key)
  local stored = idempotency(q, name, key)
  local id = redis.call('GET', stored)
  local it = id and task.find(q, id)
  if it and (it.options.idempotency_key == key or redis.call('PTTL', stored) > 0) then return it end
end

-- Returns the task with the idempotency key of these options; nil if the key is free.
function keys.owner(q, name, options)
  for _, one in ipairs(names_of(name, options)) do
    local it = keys.find(q, one, options.idempotency_key)
    if it then return it end
  end
end

-- Returns the task that holds a unique key, and its id. Returns only the id if just the period is left of the task, and
-- nil if the key is free.
function keys.holder(q, name, options)
  for _, one in ipairs(names_of(name, options)) do
    local key = unique(q, one, options.unique_key)
    local id = redis.call('GET', key)
    local it = id and task.find_unfinished(q, id)
    if it and it.options.unique_key == options.unique_key then return it, id end
    if id and redis.call('PTTL', key) > 0 then return nil, id end
  end
end

-- `...`: further arguments of SET.
local function take_idempotency(q, id, name, options, ...)
  if not options.idempotency_key then return end
  q.keyed = q.keyed or {} -- A call adds each name to the set once.
  for _, one in ipairs(names_of(name, options)) do
    redis.call('SET', idempotency(q, one, options.idempotency_key), id, ...)
    q.keyed[one] = q.keyed[one] or redis.call('SADD', q.root .. 'keyed', one)
  end
end

-- Assigns the keys of these options to a task. `is_known`: another task has the idempotency key, and keeps it.
function keys.take(q, id, name, options, is_known)
  if not is_known then take_idempotency(q, id, name, options) end
  if not options.unique_key then return end
  local expiry = options.unique_period and { 'PX', options.unique_period } or {}
  for _, one in ipairs(names_of(name, options)) do
    redis.call('SET', unique(q, one, options.unique_key), id, unpack(expiry))
  end
end

-- Assigns the idempotency key of a call to the task into which the call was merged.
function keys.merge(q, id, name, options)
  take_idempotency(q, id, name, options, 'PX', options.key_retention)
end

local function release_unique(q, it)
  for _, name in ipairs(names_of(it.name, it.options)) do
    local key = unique(q, name, it.options.unique_key)
    if redis.call('GET', key) == it.id then redis.call('DEL', key) end
  end
end

local function expire_idempotency(q, it, retention)
  for _, name in ipairs(names_of(it.name, it.options)) do
    local key = idempotency(q, name, it.options.idempotency_key)
    if redis.call('GET', key) == it.id then
      if retention == 0 then redis.call('DEL', key) else redis.call('PEXPIRE', key, it.options.key_retention) end
    end
  end
end

-- Called when a task starts.
function keys.start(q, it)
  if it.options.unique_until == 'started' then release_unique(q, it) end
end

-- Called when a task finishes. `retention`: for how many ms its record is kept.
function keys.finish(q, it, status, retention)
  local options = it.options
  if not options.idempotency_key and not options.unique_key then return end
  queue.afterwards(q, function()
    if options.unique_key and not (options.unique_period and status == 'succeeded') then release_unique(q, it) end
    if options.idempotency_key then expire_idempotency(q, it, retention) end
  end)
end

return keys
end)()
modules['limits'] = (function(...)
-- limits.lua: pauses, depth limits, concurrency limits and rates of a queue, and the turns of groups.
--
--   limits           string, exists while anything does. JSON: `paused` (`[time, actor, reason]`), `depth`,
--                    `concurrency`, `rate` (`[starts, seconds, burst]`), `declared` and `set` (limits of tasks by name; -1
--                    means none), `declared_rate` and `set_rate` (the same for rates), `held` (by name, until when no task
--                    starts, since a service refused a call), `groups` (by name, the limits of each of its groups:
--                    `[concurrency, starts, seconds, burst]`, 0 for none), `adopt` (see below), `freed` (tasks are
--                    waiting that need no permit: their name has no limit any more, or a worker did not know them)
--   permits:<lane>   set: entries of the running tasks of a limited lane
--   waiting:<lane>   sorted set: ready tasks that were passed over, since no permit was free or the worker does not
--                    know them. Their entries stay in the stream and are acknowledged. Each member begins with a text
--                    that sorts them in the order in which they start.
--   rate:<lane>      string: the time until which the starts so far use up the rate of the lane, in ms; `rate:` is that of
--                    the queue. A burst lets tasks start earlier.
--   groups:<name>    sorted set: groups of the name with waiting tasks, by the number of these tasks
--   turns:<name>     sorted set: those of them that may have a free permit, by the time from which the next task may start.
--                    A group that started a task goes to the end. A group without a free permit is removed at its
--                    turn, and added again when one of its tasks ends.
--   held:<name>      sorted set: groups for which a service refused a call, by the time until which none starts
--   hold:<lane>      string: the length of the hold of a name or group, in ms; expires with the hold
--   free             sorted set: names with waiting tasks and a free permit, by the time of the first of these tasks
--
-- A lane is the name of a task, or for a task with a group the name, a space and the group. In a queue with groups, each
-- claim first reads all ready tasks into the sets of waiting tasks.
--
-- A name that waits for a time is also in the set of due times, as `~<name>` (see due.lua); `~` waits for the rate of the
-- queue.
--
-- A running task has a `permit` in its record if its end may let another task start: the lane, or an empty text if
-- only the queue has a limit. Tasks that run already when their name gets its first limit are given permits step by
-- step (`adopt`: where the next step begins). No limited task starts meanwhile.
--
-- Commands that run for each task get their numbers as text: the server is slow to format a number.

local due = require('due')
local queue = require('queue')
local ready = require('ready')
local task = require('task')

-- The fields with a value for each task name.
local limits = { BY_NAME = { 'declared', 'set', 'declared_rate', 'set_rate', 'held', 'groups' } }

function limits.decode(text)
  return text and cjson.decode(text) or {}
end

-- Returns the limits. A call reads them once.
function limits.read(q)
  q.limits = q.limits or limits.decode(redis.call('GET', q.root .. 'limits'))
  return q.limits
end

-- Stores the changed limits.
function limits.write(q)
  local all = q.limits
  for _, field in ipairs(limits.BY_NAME) do
    if all[field] and not next(all[field]) then all[field] = nil end
  end
  if not next(all) then return redis.call('DEL', q.root .. 'limits') end
  redis.call('SET', q.root .. 'limits', cjson.encode(all))
end

-- Returns the concurrency limit of a task name; nil if there is none.
function limits.of(q, name)
  local all = limits.read(q)
  local limit = all.set and all.set[name] or all.declared and all.declared[name]
  return limit ~= -1 and limit or nil
end

-- Returns the rate of a task name, or of the queue if the name is empty; nil if there is none.
local function rate_of(q, name)
  local all = limits.read(q)
  if name == '' then return all.rate end
  local rate = all.set_rate and all.set_rate[name] or all.declared_rate and all.declared_rate[name]
  return rate ~= -1 and rate or nil
end

-- Returns whether claims must check task names.
function limits.is_by_name(q)
  local all = limits.read(q)
  return all.declared or all.set or all.declared_rate or all.set_rate or all.held or all.groups or all.freed
end

-- Returns the limits of a task name and of each of its groups. A call computes them once, so it must change limits before.
local function rules_of(q, name)
  local rules = q.rules and q.rules[name]
  if rules then return rules end
  local of_groups = (limits.read(q).groups or {})[name]
  local limit, starts, seconds, burst = unpack(of_groups or { 0, 0 })
  rules = {
    limit = limits.of(q, name), rate = rate_of(q, name), has_groups = of_groups and true,
    group_limit = limit > 0 and limit, group_rate = starts > 0 and { starts, seconds, burst },
  }
  q.rules = q.rules or {}
  q.rules[name] = rules
  return rules
end

-- The longest time to live of a key in ms.
local MAX_TTL = 1e13

-- Returns the time between two starts at a rate.
local function interval(rate)
  return rate[2] * 1000 / rate[1]
end

-- Returns how much earlier the last task of a burst starts.
local function ahead(rate)
  return rate and (rate[3] - 1) * interval(rate) or 0
end

-- Returns the time until which the starts so far use up a rate. If no starts at this rate lead to the stored time, the rate
-- was slower before, or the clock was set back. Such starts do not count.
local function used_until(q, lane, rate)
  local time = tonumber(redis.call('GET', q.root .. 'rate:' .. lane) or 0)
  return time > q.now + ahead(rate) + interval(rate) + 1 and 0 or time
end

local function write_used_until(q, lane, time)
  local ttl = math.min(math.max(0, math.ceil(time - q.now)) + 1, MAX_TTL)
  redis.call('SET', q.root .. 'rate:' .. lane, string.format('%.3f', time), 'PX', string.format('%.0f', ttl))
end

-- Counts starts towards a rate.
local function count_starts(q, rate, lane, count)
  if rate then write_used_until(q, lane, math.max(q.now, used_until(q, lane, rate)) + count * interval(rate)) end
end

-- Returns when the rate of a name permits the next start and the name is no longer held; nil if that is now.
local function wait_of(q, name)
  local held, rate = limits.read(q).held, rules_of(q, name).rate
  if not held and not rate then return nil end
  local time = math.max(held and held[name] or 0, rate and used_until(q, name, rate) - ahead(rate) or 0)
  return time > q.now and math.ceil(time) or nil
end

-- Returns how many tasks may start now by the rate of the queue.
function limits.permitted(q)
  local rate = rate_of(q, '')
  if not rate then return math.huge end
  local left = q.now + ahead(rate) - math.max(q.now, used_until(q, '', rate))
  return math.max(0, math.floor((left + 0.001) / interval(rate)) + 1) -- Stored times have three decimals.
end

-- Counts the tasks that a claim starts towards the rate of the queue.
function limits.count_claimed(q, count)
  if count > 0 then count_starts(q, rate_of(q, ''), '', count) end
end

-- Lets a worker claim again when the rate of the queue permits the next start.
function limits.wait_for_rate(q)
  local time = wait_of(q, '')
  if time then due.set(q, '~', time) end
end

-- Called when no waiting task may start any more.
function limits.settle_freed(q)
  if not limits.read(q).freed then return end
  q.limits.freed = nil
  limits.write(q)
end

local function permits(q, lane) return q.root .. 'permits:' .. lane end
local function waiting(q, lane) return q.root .. 'waiting:' .. lane end
local function groups(q, name) return q.root .. 'groups:' .. name end
local function turns(q, name) return q.root .. 'turns:' .. name end
local function held(q, name) return q.root .. 'held:' .. name end

-- Returns the lane of a task, and its group.
local function lane_of(q, it)
  local group = rules_of(q, it.name).has_groups and it.options.group
  return group and it.name .. ' ' .. group or it.name, group
end

-- Returns whether a waiting task belongs to a lane.
function limits.is_in_lane(q, it, lane)
  return lane_of(q, it) == lane
end

-- Returns the name and the group of a lane; nil without a group.
local function parse(lane)
  local name, group = string.match(lane, '^([^ ]+) (.*)$')
  return name or lane, group
end

-- Returns the member for an entry in the set of waiting tasks. Members sort in the order in which tasks start.
local function place(entry)
  local priority, time, number = string.match(entry, '^(%d+)%-(%d+)%-(%d+)$')
  return string.format('%02d%015.0f%020.0f %s', ready.FRONT - priority, time, number, entry)
end

-- Returns the place of a task among the waiting tasks of all names. `rank`: 0 for the highest priority.
local function position(rank, time)
  return rank * 1e13 + time
end

-- Compares two results of `next_of`. Within one ms, the number of the entry decides.
local function is_before(a, b)
  if a.at ~= b.at then return a.at < b.at end
  return string.sub(a.member, 18) < string.sub(b.member, 18)
end

-- A group that started a task comes after all tasks that became ready in the same ms.
local AFTER = 0.5

-- The distance between two turns in the same ms.
local STEP = 1 / 4096

-- Adds a small amount to a time. It grows with each use in this call, so that equal times keep their order. It stays below
-- AFTER for the first 2,047 uses.
local function in_order(q, time)
  q.order = (q.order or 0) + 1
  return time + q.order * STEP
end

-- Returns the time that puts a group behind all that started a task before, also in another call of the same ms.
local function last_turn(q, name)
  q.last_turns = q.last_turns or {}
  local first = q.now + AFTER
  local last = q.last_turns[name]
    or redis.call('ZRANGE', turns(q, name), first + AFTER / 2, first, 'BYSCORE', 'REV', 'LIMIT', 0, 1, 'WITHSCORES')[2]
  q.last_turns[name] = (last or first) + STEP
  return q.last_turns[name]
end

-- Returns the place of a group in the turns: `time`, or later if its rate or a refused call requires it.
-- `held_until`: its score in `held` or false, if the caller has read it.
local function turn(q, name, group, time, held_until)
  local rate = rules_of(q, name).group_rate
  if held_until == nil then held_until = redis.call('ZSCORE', held(q, name), group) end
  local by_rate = rate and used_until(q, name .. ' ' .. group, rate) - ahead(rate) or 0
  return string.format('%.4f', math.max(time, tonumber(held_until or 0), by_rate))
end

-- Returns the changes of this call to the waiting tasks of a lane.
local function changes_of(q, lane)
  q.lanes = q.lanes or {}
  local changes = q.lanes[lane]
  if not changes then
    local name, group = parse(lane)
    changes = { name = name, group = group, added = {}, growth = 0 }
    q.lanes[lane] = changes
    limits.touch(q, name)
  end
  return changes
end

-- A page is the first waiting tasks of a group, as this call has read them. Those that are `taken` stay in the set until the
-- page is closed.
local function close_page(q, lane)
  local page = q.pages and q.pages[lane]
  if not page then return end
  if page.taken > 0 then redis.call('ZREM', waiting(q, lane), unpack(page, 1, page.taken)) end
  q.pages[lane] = nil
end

-- Returns the first waiting task of a group. `more`: how many others of it this call will probably need.
local function first_waiting(q, lane, more)
  local page = q.pages[lane]
  if not page or page.taken == #page then
    close_page(q, lane)
    page = redis.call('ZRANGE', waiting(q, lane), '0', string.format('%d', more))
    q.pages[lane], page.taken = page, 0
  end
  return page[page.taken + 1]
end

-- Removes a waiting task. Returns false if it did not wait in the lane.
local function remove_waiting(q, lane, member)
  local page = q.pages and q.pages[lane]
  if page and page[page.taken + 1] == member then
    page.taken = page.taken + 1
    return true
  end
  close_page(q, lane)
  return redis.call('ZREM', waiting(q, lane), member) == 1
end

-- Adds to the arguments of a ZADD.
local function add_scored(list, score, member)
  local last = #list
  list[last + 1], list[last + 2] = score, member
end

-- Writes the sizes and turns of the changed groups of a name.
local function write_groups(q, name, changed)
  local members, new_sizes, new_turns, gone = {}, {}, {}, {}
  for i, it in ipairs(changed) do members[i] = it.group end
  local sizes = redis.call('ZMSCORE', groups(q, name), unpack(members))
  local held_until = redis.call('ZMSCORE', held(q, name), unpack(members))
  for i, it in ipairs(changed) do
    local size, time = (sizes[i] or 0) + it.growth, it.started or not sizes[i] and it.joined
    if size < 1 then
      gone[#gone + 1] = it.group
    else
      add_scored(new_sizes, string.format('%d', size), it.group)
      if time then add_scored(new_turns, turn(q, name, it.group, time, held_until[i]), it.group) end
    end
  end
  if new_sizes[1] then redis.call('ZADD', groups(q, name), unpack(new_sizes)) end
  if new_turns[1] then redis.call('ZADD', turns(q, name), unpack(new_turns)) end
  if gone[1] then
    redis.call('ZREM', groups(q, name), unpack(gone))
    redis.call('ZREM', turns(q, name), unpack(gone))
  end
end

-- Writes the changes to waiting tasks.
local function write_lanes(q)
  local by_name = {}
  for lane, it in pairs(q.lanes or {}) do
    close_page(q, lane)
    if it.added[1] then it.growth = it.growth + redis.call('ZADD', waiting(q, lane), unpack(it.added)) end
    if it.group then
      by_name[it.name] = by_name[it.name] or {}
      table.insert(by_name[it.name], it)
    end
  end
  for name, changed in pairs(by_name) do write_groups(q, name, changed) end
  q.lanes, q.upcoming, q.empty, q.pages = nil, {}, {}, {}
end

-- A call reads a turn for each task that it may still start (`q.slots`), and so many more.
local SPARE_TURNS = 4

-- Returns the group whose turn it is, the time from which it may start a task, and how many groups were read with it.
local function next_group(q, name)
  local list = q.upcoming and q.upcoming[name]
  local time = list and tonumber(list[list.at + 1])
  -- Groups that started a task in this call may do so again.
  local is_outdated = q.lanes and (not time or math.floor(time) > q.now)
  if not list or is_outdated or not time and not list.has_all then
    write_lanes(q)
    local count = q.slots + SPARE_TURNS
    list = redis.call('ZRANGE', turns(q, name), 0, count - 1, 'WITHSCORES')
    list.at, list.groups, list.has_all = 1, #list / 2, #list < 2 * count
    q.upcoming[name], time = list, tonumber(list[2])
  end
  return list[list.at], time, list.groups
end

-- Continues with the group after the one whose turn it is. `started`: its next time, if it started a task.
local function end_turn(q, name, started)
  local list = q.upcoming and q.upcoming[name]
  if not list then return end
  local last = #list
  -- If the list has all groups, this one comes after them, and `turns` need not be read again.
  if started and list.has_all and tonumber(list[last]) <= started and not rules_of(q, name).group_rate then
    list[last + 1], list[last + 2] = list[list.at], started
  end
  list.at = list.at + 2
end

-- Returns the first task of the group whose turn it is, in the form of `next_of`. `limit`: of each group.
local function next_turn(q, name, limit)
  while true do
    local group, time, count = next_group(q, name)
    if not group then return nil end
    local lane = name .. ' ' .. group
    local has_permit = not limit or redis.call('SCARD', permits(q, lane)) < limit
    local first = has_permit and first_waiting(q, lane, math.floor(q.slots / count))
    if first then
      -- Its place is that of a task with the default priority which became ready at that time. With the priority of its first
      -- task, one group could delay the others.
      local at = position(5, math.floor(time + 0.5))
      return { name = name, lane = lane, member = first, at = at, time = math.floor(time) }
    end
    redis.call('ZREM', turns(q, name), group)
    end_turn(q, name)
  end
end

-- Returns the next task of a name, with or without a group: its `name`, `lane`, `member` in the set of waiting tasks, position
-- (`at`), and the `time` from which it may start.
local function next_of(q, name, rules)
  local empty = q.empty
  local first = not empty[name] and redis.call('ZRANGE', waiting(q, name), 0, 0)[1]
  empty[name] = not first
  local grouped = rules.has_groups and next_turn(q, name, rules.group_limit)
  if not first then return grouped end
  local at = position(string.sub(first, 1, 2), string.sub(first, 3, 17))
  local own = { name = name, lane = name, member = first, at = at, time = 0 }
  return grouped and grouped.time <= q.now and is_before(grouped, own) and grouped or own
end

-- Returns the result of `next_of` if that task may start now. Else nil, and a time if the task waits only for that.
local function next_permitted(q, name)
  local all, rules = limits.read(q), rules_of(q, name)
  if all.adopt and (rules.limit or all.groups) then return nil end
  if rules.limit and redis.call('SCARD', permits(q, name)) >= rules.limit then return nil end
  local found = next_of(q, name, rules)
  if not found then return nil end
  local time = math.max(wait_of(q, name) or 0, found.time)
  if time > q.now then return nil, time end
  return found
end

-- Updates `free` for a task name.
local function refresh(q, name)
  local found, time = next_permitted(q, name)
  if time then due.set(q, '~' .. name, time) end
  if found then
    redis.call('ZADD', q.root .. 'free', found.at, name)
  else
    redis.call('ZREM', q.root .. 'free', name)
  end
end

-- Writes the changes to waiting tasks, and updates `free` for the names whose tasks, permits or times changed in this call.
function limits.update(q)
  q.slots = 0
  write_lanes(q)
  local names = q.touched or {}
  q.touched = q.touched and {}
  for name in pairs(names) do refresh(q, name) end
end

-- Called when tasks, permits or times of a name change.
function limits.touch(q, name)
  if not q.touched then
    q.touched = {}
    queue.afterwards(q, function() limits.update(q) end)
  end
  q.touched[name] = true
end

-- Stores the length of a lane's hold, which `limits.restart_waits` needs.
local function record_hold(q, lane, delay)
  queue.record_time(q)
  redis.call('SET', q.root .. 'hold:' .. lane, delay, 'PX', string.format('%.0f', math.min(delay + 1, MAX_TTL)))
end

-- Lets the set of the held groups of a name expire with its last hold.
local function expire_held(q, name)
  local last = redis.call('ZRANGE', held(q, name), -1, -1, 'WITHSCORES')[2]
  if last then redis.call('PEXPIREAT', held(q, name), last) end
end

-- Lets no task of the same group start for `delay` ms, or no task of the same name if the task has no group. The latest end
-- of several holds applies.
function limits.hold(q, it, delay)
  local all, lane, group = limits.read(q), lane_of(q, it)
  local time = q.now + delay
  limits.touch(q, it.name)
  if not group then
    all.held = all.held or {}
    if time > (all.held[it.name] or 0) then record_hold(q, lane, delay) end
    all.held[it.name] = math.max(time, all.held[it.name] or 0)
    due.set(q, '~' .. it.name, all.held[it.name])
    return limits.write(q)
  end
  local key, rate = held(q, it.name), rules_of(q, it.name).group_rate
  if time <= tonumber(redis.call('ZSCORE', key, group) or 0) then return end
  record_hold(q, lane, delay)
  -- After that, its tasks start at the even rate.
  if rate then write_used_until(q, lane, math.max(used_until(q, lane, rate), time + ahead(rate))) end
  redis.call('ZREMRANGEBYSCORE', key, '-inf', q.now)
  redis.call('ZADD', key, time, group)
  expire_held(q, it.name)
  redis.call('ZADD', turns(q, it.name), 'XX', turn(q, it.name, group, q.now), group)
end

-- Computes the turns of the groups that wait for a time or a permit again, because their limits changed or the clock was
-- set back. The other groups keep their turns.
function limits.update_turns(q, name)
  local key = turns(q, name)
  local without_permit = redis.call('ZDIFF', 2, groups(q, name), key)
  local later = redis.call('ZRANGE', key, q.now + 1, '+inf', 'BYSCORE')
  for _, list in ipairs({ without_permit, later }) do
    for _, group in ipairs(list) do redis.call('ZADD', key, turn(q, name, group, in_order(q, q.now)), group) end
  end
  limits.touch(q, name)
end

-- Returns the end of a lane's hold, which begins again if it began in the future.
local function restarted_hold(q, lane, time)
  local delay = redis.call('GET', q.root .. 'hold:' .. lane)
  return delay and math.min(time, q.now + delay) or time
end

-- Restarts the holds after the clock was set back, and computes again when each name and group may start a task.
function limits.restart_waits(q)
  local all = limits.read(q)
  for name, time in pairs(all.held or {}) do
    all.held[name] = restarted_hold(q, name, time)
    due.set(q, '~' .. name, all.held[name])
  end
  limits.write(q)

  for name in pairs(all.groups or {}) do
    local holds = redis.call('ZRANGE', held(q, name), 0, -1, 'WITHSCORES')
    for i = 1, #holds, 2 do
      redis.call('ZADD', held(q, name), restarted_hold(q, name .. ' ' .. holds[i], tonumber(holds[i + 1])), holds[i])
    end
    expire_held(q, name)
    limits.update_turns(q, name)
  end

  for _, field in ipairs(limits.BY_NAME) do
    for name in pairs(all[field] or {}) do limits.touch(q, name) end
  end
end

-- Called at the time for which a name waited.
function limits.reached(q, name)
  local all = limits.read(q)
  local time = all.held and all.held[name]
  if time and time > q.now then return due.set(q, '~' .. name, time) end
  if time then
    all.held[name], all.freed = nil, true
    limits.write(q)
  end
  limits.touch(q, name)
end

-- Removes the names that are held no more. Returns whether other names, or groups, are held.
function limits.is_held(q)
  local all = limits.read(q)
  for name, time in pairs(all.held or {}) do
    if time <= q.now then all.held[name] = nil end
  end
  for name in pairs(all.groups or {}) do
    if redis.call('EXISTS', held(q, name)) == 1 then return true end
  end
  return all.held and next(all.held) ~= nil
end

-- Releases all names and groups that are held. The caller writes the limits.
function limits.release_held(q)
  local all = limits.read(q)
  for name in pairs(all.groups or {}) do
    local released = redis.call('ZRANGE', held(q, name), 0, -1)
    redis.call('DEL', held(q, name))
    for _, group in ipairs(released) do
      redis.call('DEL', q.root .. 'rate:' .. name .. ' ' .. group)
      redis.call('ZADD', turns(q, name), 'XX', turn(q, name, group, q.now), group)
    end
    limits.touch(q, name)
  end
  for name in pairs(all.held or {}) do
    due.remove(q, '~' .. name)
    limits.touch(q, name)
    all.freed = true
  end
  all.held = nil
end

-- Returns whether a task may start now. It may already have a permit: if a consumer group was deleted, the new group
-- delivers running tasks again.
function limits.may_start(q, it)
  local all, limit, key = limits.read(q), limits.of(q, it.name), permits(q, it.name)
  if limit and redis.call('SISMEMBER', key, it.entry) == 1 then return true end
  return (not limit or not all.adopt and redis.call('SCARD', key) < limit) and not wait_of(q, it.name)
end

-- Returns whether a pause, a hold or a concurrency limit of zero stops a task that is already claimed.
function limits.is_stopped(q, it)
  local all, _, group = limits.read(q), lane_of(q, it)
  if all.paused or all.concurrency == 0 or limits.of(q, it.name) == 0 then return true end
  if (all.held and all.held[it.name] or 0) > q.now then return true end
  return group and tonumber(redis.call('ZSCORE', held(q, it.name), group) or 0) > q.now
end

-- Returns when a task that does not wait in its lane may start, by the limits of its name and its group; nil if it needs a
-- permit first.
function limits.start_time_out_of_turn(q, it)
  local rules, lane, group = rules_of(q, it.name), lane_of(q, it)
  local function is_full(key, limit) return limit and (limits.read(q).adopt or redis.call('SCARD', key) >= limit) end
  if is_full(permits(q, it.name), rules.limit) or group and is_full(permits(q, lane), rules.group_limit) then return nil end
  return math.max(wait_of(q, it.name) or q.now, group and math.ceil(turn(q, it.name, group, q.now)) or q.now)
end

-- Called after such a task has started. The next task of its group may have to wait longer.
function limits.started_out_of_turn(q, it)
  local _, group = lane_of(q, it)
  if group then redis.call('ZADD', turns(q, it.name), 'XX', turn(q, it.name, group, q.now), group) end
  limits.touch(q, it.name)
end

-- Assigns permits to a running task.
local function take_permits(q, it, lane, group)
  local rules = rules_of(q, it.name)
  local is_limited, has_limited_group = rules.limit, group and rules.group_limit
  if is_limited then redis.call('SADD', permits(q, it.name), it.entry) end
  if has_limited_group then redis.call('SADD', permits(q, lane), it.entry) end
  if not is_limited and not has_limited_group and not limits.read(q).concurrency then return end
  if not it.has_record then task.attach(it, task.text(q, it.id)) end
  it.record.permit = (is_limited or has_limited_group) and lane or ''
  task.update(q, it)
end

-- Called when a waiting task starts, or is not ready any more. Returns false if it did not wait in the lane.
function limits.stop_waiting(q, lane, member, has_started)
  if not remove_waiting(q, lane, member) then return false end
  local changes = changes_of(q, lane)
  changes.growth = changes.growth - 1
  if has_started and changes.group then
    changes.started = last_turn(q, changes.name)
    end_turn(q, changes.name, changes.started)
  end
  return true
end

-- Called for each task that starts. `found`: what `limits.first_free` returned, if it waited.
function limits.start(q, it, found)
  local own, group = lane_of(q, it)
  local rules = rules_of(q, it.name)
  count_starts(q, rules.rate, it.name, 1)
  if group then count_starts(q, rules.group_rate, own, 1) end
  take_permits(q, it, own, group)
  q.slots = q.slots and math.max(0, q.slots - 1)
  if found then return limits.stop_waiting(q, found.lane, found.member, true) end
  if rules.rate or rules.limit then limits.stop_waiting(q, own, place(it.entry), true) end
end

-- Releases the permit of an attempt that ends.
function limits.release(q, it)
  local lane = it.record.permit
  if not lane then return end
  if lane ~= '' then
    local name, group = parse(lane)
    redis.call('SREM', permits(q, name), it.entry)
    if group then
      redis.call('SREM', permits(q, lane), it.entry)
      if redis.call('ZSCORE', groups(q, name), group) then
        redis.call('ZADD', turns(q, name), 'NX', turn(q, name, group, q.now), group)
      end
    end
    limits.touch(q, name)
  end
  queue.notify(q)
end

-- Adds a ready task to the waiting ones of its lane. The caller acknowledges its entry.
function limits.park(q, it)
  local changes = changes_of(q, (lane_of(q, it)))
  add_scored(changes.added, '0', place(it.entry))
  -- An entry that this call added may be later than `now`.
  changes.joined = changes.joined or in_order(q, math.min(q.now, ready.time(it.entry)))
end

-- Skips a ready task that was delivered. `is_unknown`: the worker does not know the task, so other workers may start
-- it.
function limits.pass_over(q, it, is_unknown)
  limits.park(q, it)
  local stream, id = ready.locate(q, it.entry)
  redis.call('XACK', stream, ready.GROUP, id)
  if is_unknown and not limits.read(q).freed then
    q.limits.freed = true
    limits.write(q)
  end
end

-- Removes the permits of a task that is delivered again, because its consumer group was deleted.
function limits.revoke(q, it)
  local lane, group = lane_of(q, it)
  redis.call('SREM', permits(q, it.name), it.entry)
  if group and redis.call('SREM', permits(q, lane), it.entry) == 1 then
    redis.call('ZADD', turns(q, it.name), 'NX', turn(q, it.name, group, q.now), group)
  end
end

-- Called when a ready task is not ready any more.
function limits.withdraw(q, it)
  local group, member = it.options.group, place(it.entry)
  if group and limits.stop_waiting(q, it.name .. ' ' .. group, member) then return end
  limits.stop_waiting(q, it.name, member)
end

-- Returns whether a waiting task may start now.
function limits.has_free(q)
  limits.update(q)
  return redis.call('EXISTS', q.root .. 'free') == 1
end

-- Updates the waiting task of a name that may start now, in a table of such tasks by name.
function limits.find_free(q, free, name)
  free[name] = next_permitted(q, name)
end

-- Returns the waiting tasks that may start now: the first of each name. `unknown`: a set of task names to skip.
-- `slots`: how many tasks the caller wants to start.
function limits.free(q, unknown, slots)
  limits.update(q)
  q.slots = math.min(slots, queue.BATCH)
  local free = {}
  for _, name in ipairs(redis.call('ZRANGE', q.root .. 'free', 0, -1)) do
    if not unknown[name] then limits.find_free(q, free, name) end
  end
  return free
end

-- Returns the first of these tasks, and its entry; nil if there is none.
function limits.first_free(free)
  local best
  for _, found in pairs(free) do
    if not best or is_before(found, best) then best = found end
  end
  return best, best and string.sub(best.member, 39)
end

-- Assigns permits to running tasks, BATCH at most.
function limits.adopt(q)
  local all = limits.read(q)
  local first, from = string.match(all.adopt, '^(%d+) (.+)$')
  local left = queue.BATCH
  for priority = tonumber(first), 0, -1 do
    local stream = q.root .. 'p' .. priority
    while true do
      local page = redis.pcall('XPENDING', stream, ready.GROUP, from, '+', left)
      if page.err or not page[1] then break end
      for _, pending in ipairs(page) do
        local entry = priority .. '-' .. pending[1]
        local fields = ready.read(q, entry)
        if fields then
          local it = task.load(q, entry, fields)
          take_permits(q, it, lane_of(q, it))
        end
      end
      from, left = '(' .. page[#page][1], left - #page
      if left <= 0 then
        all.adopt = priority .. ' ' .. from
        return limits.write(q)
      end
    end
    from = '-'
  end
  all.adopt = nil
  limits.write(q)
  for _, field in ipairs(limits.BY_NAME) do
    for name in pairs(all[field] or {}) do limits.touch(q, name) end
  end
end

return limits
end)()
modules['create'] = (function(...)
-- create.lua: creates tasks, unless another task has one of their keys.

local due = require('due')
local keys = require('keys')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local reports = require('reports')
local task = require('task')

local create = {}

-- Returns the time at which a task becomes ready; nil if it is ready now. `from`: when its delay begins.
local function due_time(q, how, from)
  local time = how.at or how.delay and (from or q.now) + how.delay
  return time and time > q.now and time or nil
end

-- Gives a waiting task the time to live of a call, from now on, and the longer of their retentions.
local function merge_lifetime(q, holder, options)
  local own = holder.options
  own.ttl, own.merged_at = options.ttl, options.ttl and q.now
  local retention = math.max(own.retention or task.RETENTION, options.retention or task.RETENTION)
  own.retention = retention ~= task.RETENTION and retention or nil
end

-- Merges a call into a waiting task. `changes`: its new `payload` and `group` if `replaces` is set, and if `reschedules`
-- is set, the `time` at which it is due, or nil for now, and the `delay` until then (see `due.add`).
local function merge(q, holder, options, changes)
  local is_queued = holder.status == 'queued'
  local moves = is_queued and (changes.time or changes.replaces and holder.options.group ~= options.group)
  if moves then
    limits.withdraw(q, holder)
    ready.remove(q, holder.entry)
  end

  merge_lifetime(q, holder, options)
  if changes.replaces then
    ready.note_size(q, changes.payload)
    holder.payload, holder.new_payload, holder.options.group = changes.payload, changes.payload, options.group
  end

  if not is_queued then
    local time = changes.reschedules and (changes.time or q.now) or holder.record.due
    if changes.reschedules then holder.record.delay = not changes.time and 0 or changes.delay end
    holder.record.due = math.min(time, task.deadline(holder) or time)
    task.write(q, holder.id, holder.record, holder.payload)
    due.set(q, holder.id, holder.record.due)
  elseif changes.time then
    due.add(q, holder, 'pending', changes.time, changes.delay)
  elseif moves then
    task.make_ready(q, holder, task.priority(holder))
  else
    task.update_lifetime(q, holder)
  end
  if changes.reschedules and (changes.time or not is_queued) then
    queue.event(q, 'retry_scheduled', holder.id, holder.attempt)
  end
end

-- Returns the reply for an existing task. `word` is changed if that task has another payload.
local function existing(word, holder, payload, id)
  local is_other = holder and not task.has_payload(holder, payload)
  return word .. (is_other and '_other ' or ' ') .. id
end

-- Applies the conflict rule of a new task whose unique key is held, and returns the reply.
local function resolve(q, name, payload, options, how, holder, id)
  local rule = how.on_conflict
  if not rule then return existing('existing', holder or task.find(q, id), payload, id) end
  -- A workflow that has begun is like a running task.
  local is_waiting = holder and holder.status ~= 'running' and not reports.has(holder, 'f')
  if rule == 'error' or not is_waiting then return 'unique ' .. id end
  -- A workflow must get the result of exactly the call that it made.
  if options.step or holder.options.step or holder.options.was_step then return 'unique ' .. id end

  -- A task that would expire before it is due has no due time to keep.
  local would_expire = holder.record.due and holder.record.due == task.deadline(holder)
  local changes = { replaces = rule ~= 'reschedule', reschedules = rule ~= 'replace' or would_expire, payload = payload }
  local time = changes.reschedules and due_time(q, how)
  if time and rule == 'debounce' then time = math.min(time, ready.time(holder.id) + how.max_wait) end
  changes.time, changes.delay = time and time > q.now and time or nil, how.delay
  merge(q, holder, options, changes)
  keys.merge(q, id, name, options)
  return existing('existing', holder, payload, id)
end

-- Returns the reply if another task has a key of the new task; nil otherwise.
local function conflict(q, name, payload, options, how)
  if options.idempotency_key then
    local it = keys.owner(q, name, options)
    if it then return existing(it.ended and 'existing' or 'in_progress', it, payload, it.id) end
  end
  if options.unique_key then
    local holder, id = keys.holder(q, name, options)
    if id then return resolve(q, name, payload, options, how, holder, id) end
  end
end

-- Stores a task, unless another one has one of its keys, or `full` is the reply that refuses it. `text`: its options as
-- JSON. Returns the reply; for a new task the reply is its id, followed by `true` and its due time if it is delayed.
function create.enqueue(q, priority, name, payload, options, text, how, full)
  how = task.decode(how)
  local answer = conflict(q, name, payload, options, how) or full
  if answer then return answer end
  local time = due_time(q, how)
  local id
  if time then
    id = ready.reserve(q, priority)
    -- The delay counts from the time in the id, which readers show as the time of the enqueue. That is much later than
    -- now if the clock went back.
    time = due_time(q, how, math.min(ready.time(id), q.now + 1))
    local it = { id = id, attempt = 1, name = name, payload = payload, options = options, record = {} }
    due.add(q, it, 'pending', time, how.delay)
  else
    id = ready.add(q, priority, name, payload, text ~= '' and text or nil)
  end
  keys.take(q, id, name, options)
  queue.event(q, 'queued', id, 1)
  return id, true, time
end

return create
end)()
modules['outbox'] = (function(...)
-- outbox.lua: on a cluster, a call can use the keys of only one queue. If a workflow and its step are in two queues, a call
-- stores a *transfer* for the other queue, its *peer*. exchange.rs passes it on, and exchange.lua applies it.
--
--   outbox:<peer>   stream: the transfers for a peer, each as a line of JSON and a payload
--   peers           hash, by peer: id of its last transfer that this queue has applied
--   applied:<peer>  list: digests of the last REMEMBERED transfers of a peer that this queue has applied
--   failed:<peer>   list: id and text of the transfers of a peer that raised an error, and are repeated
--   passed          hash, by peer: id of the last transfer that was sent to it
--   trims           hash, by peer: a time, and the last transfer that the peer had applied KEPT ms before it
--
-- Transfers are applied once and in order. If a failover loses their effect, it also resets `peers`, so that they are
-- sent again. That is why a transfer stays in the outbox for KEPT ms after it was applied.
--
-- A failover can also lose transfers that the peer has applied. If the clock of the new primary is behind, later transfers
-- then get lower ids than the peer expects. The queue notices that the peer is ahead of `passed`, and sends the transfer
-- `rewind`, whose id is that of `passed`. The peer continues from there, and skips the transfers in `applied`.
--
-- A step takes three transfers. The last column is its value in `steps:<id>` of the workflow (see flow.lua).
--
--   JSON                                     payload             then
--   enqueue, priority, name, options, how    arguments           `<peer> - <id of this transfer>`
--   enqueued, step, id of the first          `<peer> <task id>`  `<peer> <task id> <id of the first>`
--   ended, step, task id                     message             deleted
--
-- If a key prevents the enqueue, there is no second transfer, and the third has the id of the first.

local queue = require('queue')
local ready = require('ready')
local trim_before = require('trim_before')

local outbox = { KEPT = 60000, REMEMBERED = 1024, REMEMBERED_FOR = 86400000 }

-- Returns whether a queue is reached by transfers.
function outbox.is_peer(q, name)
  return redis.call('HEXISTS', q.root .. 'peers', name) == 1
end

-- Stores a transfer and returns its id. Adds the peer to the set `q.peers`.
function outbox.add(q, peer, transfer, payload)
  q.peers = q.peers or {}
  if not q.peers[peer] then redis.call('HSETNX', q.root .. 'peers', peer, '0-0') end
  q.peers[peer] = true
  return redis.call('XADD', q.root .. 'outbox:' .. peer, '*', '', cjson.encode(transfer) .. '\n' .. payload)
end

-- Deletes the transfers that a peer applied long enough ago.
local function trim(q, peer, applied)
  local at, time, number = string.match(redis.call('HGET', q.root .. 'trims', peer) or '0 0-0', '(%d+) (%d+)-(%d+)')
  if q.now < tonumber(at) then return end
  local key, last = q.root .. 'outbox:' .. peer, time .. '-' .. number
  local has_lost_some = redis.call('XRANGE', key, '(' .. applied, last, 'COUNT', 1)[1]
  if not has_lost_some then trim_before(key, time .. '-' .. (number + 1)) end
  redis.call('HSET', q.root .. 'trims', peer, (q.now + outbox.KEPT) .. ' ' .. applied)
end

-- Returns whether a stream id is greater than another one.
local function is_after(id, other)
  local time, number = string.match(id, '(%d+)-(%d+)')
  local other_time, other_number = string.match(other, '(%d+)-(%d+)')
  if time ~= other_time then return tonumber(time) > tonumber(other_time) end
  return tonumber(number) > tonumber(other_number)
end

-- Adds the id and the text of the next transfers to `list`. `applied`: the last one that the peer has.
function outbox.read(q, peer, applied, list)
  local passed = redis.call('HGET', q.root .. 'passed', peer) or '0-0'
  if is_after(applied, passed) then
    list[#list + 1] = passed
    list[#list + 1] = '["rewind"]'
    return
  end

  local key, after, bytes = q.root .. 'outbox:' .. peer, applied, 0
  trim(q, peer, applied)
  for _ = 1, queue.BATCH do
    local entry = bytes < ready.BYTES and redis.call('XRANGE', key, '(' .. after, '+', 'COUNT', 1)[1]
    if not entry then break end
    after, bytes = entry[1], bytes + #entry[2][2]
    list[#list + 1] = after
    list[#list + 1] = entry[2][2]
  end
  if is_after(after, passed) then redis.call('HSET', q.root .. 'passed', peer, after) end
end

-- Records that this queue has reached a transfer of a peer. Returns false if it has applied the transfer before.
function outbox.receive(q, peer, id, text)
  redis.call('HSET', q.root .. 'peers', peer, id)
  local key, digest = q.root .. 'applied:' .. peer, redis.sha1hex(id .. text)
  if redis.call('LPOS', key, digest) then return false end
  redis.call('LPUSH', key, digest)
  redis.call('LTRIM', key, 0, outbox.REMEMBERED - 1)
  redis.call('PEXPIRE', key, outbox.REMEMBERED_FOR)
  return true
end

return outbox
end)()
modules['flow'] = (function(...)
-- flow.lua: workflows. A workflow is a task that calls other tasks, its steps, and waits for them. While it waits, it is
-- *suspended*: a `pending` task that a message resumes, or its due time if there is one.
--
--   flow:<id>       hash, exists once the workflow has started or has a message: `wakes`, how often a message could resume
--                   it; `<number>`, how many tasks of a call of many have ended
--   entries:<id>    list: what the workflow has done, such as calls, written by its worker
--   messages:<id>   list: messages to the workflow, each after its time in ms
--   steps:<id>      hash: queue and id of each unfinished step, by the number of its call, or `<number>/<position>`.
--                   If a transfer enqueues it (see outbox.lua), the id is `-` at first, and that of the transfer follows.
--
-- The record of the workflow has the letter `f` (see reports.lua). These keys expire if and only if the workflow is
-- finished. A step has the option `step`: queue and id of the workflow, number of the call; for one of many tasks also its
-- position and their number.

local due = require('due')
local outbox = require('outbox')
local queue = require('queue')
local reports = require('reports')
local task = require('task')

local flow = {}

-- Returns whether a task is a workflow that may have steps. Any task may have messages.
function flow.has_called(q, it)
  return reports.has(it, 'f') and redis.call('EXISTS', q.root .. 'entries:' .. it.id) == 1
end

-- Writes the changed record of an unfinished task, in any status.
local function update(q, it)
  if it.entry then task.update(q, it) else task.write(q, it.id, it.record, it.payload) end
end

-- Makes the keys of a workflow.
function flow.begin(q, it)
  if redis.call('HSETNX', q.root .. 'flow:' .. it.id, 'wakes', 0) == 0 then return end
  it.record.reports = (it.record.reports or '') .. 'f'
  update(q, it)
end

-- Makes a waiting workflow ready.
function flow.resume(q, it)
  it.record.suspended, it.record.due = nil, q.now
  it.record.delay = 0
  update(q, it)
  due.set(q, it.id, q.now)
end

-- Sends a message to a workflow. `resumes`: it is a reason to resume.
function flow.send(q, id, message, resumes)
  local state, messages = q.root .. 'flow:' .. id, q.root .. 'messages:' .. id
  if redis.call('RPUSH', messages, q.now .. ' ' .. message) == 1 then
    local left = redis.call('PTTL', state)
    if left > 0 then redis.call('PEXPIRE', messages, left) end -- The workflow is finished.
  end
  if not resumes then return end
  redis.call('HINCRBY', state, 'wakes', 1)
  local text = task.text(q, id)
  local record, payload = queue.decode(text or '{}')
  if record.suspended then flow.resume(q, { id = id, record = record, payload = payload }) end
end

-- Returns whether a workflow has unfinished steps.
function flow.has_steps(q, it)
  return reports.has(it, 'f') and redis.call('EXISTS', q.root .. 'steps:' .. it.id) == 1
end

-- Returns the state of a queue, which is written at the end of the call.
function flow.queue(q, name)
  local root = string.gsub(q.root, '{.*}', '{' .. name .. '}')
  if root == q.root then return q end
  q.others = q.others or {}
  if not q.others[root] then
    local other = queue.open(root, q.max_events)
    q.others[root] = other
    queue.afterwards(q, function() queue.close(other) end)
  end
  return q.others[root]
end

-- Returns the key and the field of an unfinished step.
local function field(q, step)
  return q.root .. 'steps:' .. step[2], step[4] and step[3] .. '/' .. step[4] or step[3]
end

-- Returns where the task of an unfinished step is, or false. `q` is the queue of the workflow.
function flow.place(q, step)
  return redis.call('HGET', field(q, step))
end

-- Stores where the task of an unfinished step is.
function flow.set_place(q, step, place)
  local key, name = field(q, step)
  redis.call('HSET', key, name, place)
end

-- Returns the message that tells a workflow how its step ended. `task_id`: with its queue. `value`: JSON, the result or the
-- error message. `is_other`: this is another task, which has a key of the step.
function flow.end_message(step, task_id, status, value, is_other)
  local kind, which = 'ended', step[3] .. ',' .. (step[4] or 'null')
  if status ~= 'succeeded' then
    kind = is_other and 'refused' or 'failed'
    which = which .. ',"' .. task_id .. '","' .. status .. '"'
  end
  return '{"' .. kind .. '":[' .. which .. ',' .. value .. ']}'
end

-- Returns the message for a step that ended as a task of this queue did.
function flow.end_as(q, step, it, status, result, is_other)
  local failures = it.record.failures
  if status ~= 'succeeded' then result = cjson.encode(failures and failures[#failures][5] or '') end
  return flow.end_message(step, queue.name(q) .. ':' .. it.id, status, result or 'null', is_other)
end

-- Ends a step of a workflow in this queue with a message.
function flow.end_step(q, step, message)
  local _, id, number, _, parts = unpack(step)
  local state = q.root .. 'flow:' .. id
  if redis.call('EXISTS', state) == 0 then return end -- The record of the workflow is deleted.
  -- The message is sent first, so that a transfer which fails here can be repeated.
  flow.send(q, id, message, not parts or (redis.call('HGET', state, number) or 0) + 1 >= parts)
  if parts then redis.call('HINCRBY', state, number, 1) end
  redis.call('HDEL', field(q, step))
end

-- Tells a workflow in any queue that the task of its step has ended.
function flow.task_ended(q, it, status, result)
  local step = it.options.step
  local name, message = step[1], flow.end_as(q, step, it, status, result)
  if name ~= queue.name(q) and outbox.is_peer(q, name) then
    outbox.add(q, name, { 'ended', step, it.id }, message)
  else
    flow.end_step(flow.queue(q, name), step, message)
  end
end

return flow
end)()
modules['attempt'] = (function(...)
-- attempt.lua: ends attempts, and finishes tasks.

local due = require('due')
local flow = require('flow')
local keys = require('keys')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local reports = require('reports')
local retained = require('retained')
local suspects = require('suspects')
local task = require('task')

local attempt = { MAX_ATTEMPTS = 5 }

-- Finishes a task that has no entry any more, or whose entry the caller removes.
function attempt.finish(q, it, status, result)
  local retention, size = task.write_finished(q, it, status, result)
  retained.add(q, it, status, retention, size)
  reports.finish(q, it, retention)
  keys.finish(q, it, status, retention)
  queue.count(q, status, 1)
  queue.event(q, status, it.id, it.attempt)
  if it.options.step then flow.task_ended(q, it, status, result) end
end

-- Finishes a task whose time to live has ended.
function attempt.expire(q, it)
  attempt.finish(q, it, 'expired')
end

-- Cancels a task that is not running. `started`: when its attempt began, if there was one.
function attempt.cancel(q, it, reason, started)
  task.add_failure(q, it, started or q.now, 'cancelled', reason)
  attempt.finish(q, it, 'cancelled')
end

-- Finishes a task that failed for good, and returns its status.
function attempt.fail(q, it)
  local status = it.options.dead_letter == false and 'failed' or 'dead_lettered'
  attempt.finish(q, it, status)
  return status
end

-- Suspends a workflow until a time, unless a message came that it has not read. `seen`: the number of messages that could
-- resume it, as the attempt has read it. `known`: the number of its entries. If a failover has lost some, the workflow
-- would wait for steps that do not exist.
local function suspend(q, it, time, seen, known, waits_for)
  local is_awake = it.record.cancel or redis.call('HGET', q.root .. 'flow:' .. it.id, 'wakes') ~= seen
    or redis.call('LLEN', q.root .. 'entries:' .. it.id) < tonumber(known)
  it.suspended, it.options.ttl = not is_awake and waits_for or nil, nil
  it.attempt = 1 -- It has made progress, so the next failure is the first.
  due.add(q, it, 'pending', is_awake and q.now or time, is_awake and 0 or nil)
  queue.event(q, 'retry_scheduled', it.id, it.attempt)
  return 'pending'
end

-- Ends the attempt of a running task, and returns the new status of the task.
-- outcome    succeeded, retry, snooze, rate_limited, suspend, release, failed, cancelled, or lost (the worker is gone)
-- started    when the attempt began
-- delay      ms, for retry, snooze and rate_limited; for suspend the due time, see `suspend`
-- kind, text kind and message of the failure. `text` is the reason for cancelled, the result or nil for succeeded, and for
--            suspend `<seen> <known> <waits_for>`
function attempt.close(q, it, outcome, started, delay, kind, text)
  local entry, reason = it.entry, it.record.cancel
  it.from = outcome ~= 'lost' and entry or nil -- The settlement of this entry leads to the next state of the task.
  limits.release(q, it)
  ready.remove(q, entry)
  if outcome == 'succeeded' then
    attempt.finish(q, it, 'succeeded', text)
    return 'succeeded'
  end
  if outcome == 'suspend' then return suspend(q, it, delay, string.match(text, '^(%d+) (%d+) (.*)$')) end
  -- A workflow cancels its steps before it ends as cancelled.
  if reason and not flow.has_called(q, it) or outcome == 'cancelled' then
    attempt.cancel(q, it, reason or text, started)
    return 'cancelled'
  end
  if outcome == 'release' then
    it.is_reclaimed = it.options.suspect -- A released suspect has not been cleared.
    local priority = it.options.suspect and ready.SUSPECTS or task.priority(it)
    task.make_ready(q, it, priority, it.options.ready or ready.time(entry))
    queue.event(q, 'released', it.id, it.attempt)
    return 'queued'
  end
  if outcome == 'rate_limited' then
    task.add_failure(q, it, started, kind, text)
    limits.hold(q, it, delay)
    task.make_ready(q, it, ready.FRONT)
    queue.event(q, 'released', it.id, it.attempt)
    return 'queued'
  end
  if outcome == 'snooze' then
    due.add(q, it, 'pending', q.now + delay, delay)
    queue.event(q, 'retry_scheduled', it.id, it.attempt)
    return 'pending'
  end

  task.add_failure(q, it, started, kind, text)
  if outcome == 'retry' then
    due.add(q, it, 'retrying', q.now + delay, delay)
    queue.count(q, 'retries', 1)
    queue.event(q, 'retry_scheduled', it.id, it.attempt)
    return 'retrying'
  end
  local max_attempts = it.options.max_attempts or attempt.MAX_ATTEMPTS
  if outcome == 'lost' and it.attempt < max_attempts then
    queue.event(q, 'reclaimed', it.id, it.attempt)
    it.attempt, it.is_reclaimed = it.attempt + 1, true
    local is_suspect = it.options.reclaimed or it.attempt == max_attempts
    task.make_ready(q, it, is_suspect and ready.SUSPECTS or ready.FRONT)
    if not is_suspect then suspects.note_reclaimed(q) end
    return 'queued'
  end
  return attempt.fail(q, it)
end

return attempt
end)()
modules['reclaim'] = (function(...)
-- reclaim.lua: reclaims tasks of workers that are gone, and removes old data.
--
--   sweep   when a claim checks for lost attempts next
--   tidy    when a claim removes old dead letters and the names of old workers next

local attempt = require('attempt')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local retained = require('retained')
local task = require('task')
local trim_before = require('trim_before')
local workers = require('workers')

local DELETED = 'payload missing: the entry of the task was deleted from its stream'

local reclaim = { INTERVAL = 500, CONSUMER_RETENTION = 600000, TIDY_INTERVAL = 60000 }

-- Ends a lost attempt, and adds it to `lost`. Returns the size of the payload.
local function close(q, entry, reason, idle, lost)
  local fields = ready.read(q, entry)
  local it = task.load(q, entry, fields or { '', '' })
  local number, status = it.attempt, nil
  if not fields then
    limits.release(q, it)
    ready.remove(q, entry)
    task.add_failure(q, it, q.now - idle, 'undecodable', DELETED)
    status, reason = attempt.fail(q, it), DELETED
  elseif it.options.id and it.record.entry ~= entry then
    ready.remove(q, entry)
    queue.event(q, 'duplicate_absorbed', it.id, it.attempt)
  else
    status = attempt.close(q, it, 'lost', it.record.started or q.now - idle, nil, 'worker_lost', reason)
  end
  if status then
    for _, value in ipairs({ it.id, it.name, number, status, reason }) do lost[#lost + 1] = value end
  end
  return #it.payload
end

-- Ends the lost attempts of one stream. `budget`: remaining tasks and bytes.
local function sweep_stream(q, priority, lease, silent, budget, lost)
  local stream = q.root .. 'p' .. priority
  local summary = redis.pcall('XPENDING', stream, ready.GROUP)
  for _, consumer in ipairs(not summary.err and summary[4] or {}) do
    local worker, own_lease = workers.parse(consumer[1])
    local idle, why = own_lease or lease, 'died or was paused longer than its lease'
    if silent[worker] then idle, why = 0, 'died or was cut off: its heartbeats stopped' end
    if budget.tasks == 0 then return end
    local page = redis.call('XPENDING', stream, ready.GROUP, 'IDLE', idle, '-', '+', budget.tasks, consumer[1])
    for _, pending in ipairs(page) do
      if budget.bytes <= 0 then return end
      local reason = 'worker ' .. worker .. ' ' .. why
      budget.bytes = budget.bytes - close(q, priority .. '-' .. pending[1], reason, pending[3], lost)
      budget.tasks = budget.tasks - 1
    end
  end
end

-- Removes old dead letters, the sizes of expired records, and the names of workers that own nothing and have been gone for
-- long. Their names are never used again.
local function tidy(q, priorities, consumer)
  trim_before(q.root .. 'dead', (q.now - task.DEAD_LETTER_RETENTION) .. '-0')
  local _, has_more = retained.forget_expired(q)
  for priority in string.gmatch(priorities, '%d+') do
    local stream = q.root .. 'p' .. priority
    local found = redis.pcall('XINFO', 'CONSUMERS', stream, ready.GROUP)
    for _, fields in ipairs(found.err and {} or found) do
      local it = {}
      for i = 1, #fields, 2 do it[fields[i]] = fields[i + 1] end
      if it.pending == 0 and it.idle > reclaim.CONSUMER_RETENTION and it.name ~= consumer then
        redis.call('XGROUP', 'DELCONSUMER', stream, ready.GROUP, it.name)
      end
    end
  end
  redis.call('SET', q.root .. 'tidy', has_more and q.now or q.now + reclaim.TIDY_INTERVAL)
end

-- Ends lost attempts. Their tasks are ready or finished afterwards. Adds to `lost`, for each: task id, task name, attempt,
-- new status, reason. Returns when a claim must check next, and whether this one changed anything.
function reclaim.run(q, consumer, priorities, tidy_at, lost)
  local worker, lease = workers.parse(consumer)
  local list, silent = workers.silent(q, worker)
  local budget = { tasks = queue.BATCH, bytes = ready.BYTES }
  for priority in string.gmatch(priorities, '%d+') do sweep_stream(q, priority, lease, silent, budget, lost) end
  local is_complete = budget.tasks > 0 and budget.bytes > 0
  if is_complete and list[1] then workers.remove(q, list) end
  local pause = is_complete and reclaim.INTERVAL or 0
  redis.call('SET', q.root .. 'sweep', q.now + pause)
  local is_untidy = q.now >= tonumber(tidy_at or 0)
  if is_untidy then tidy(q, ready.refresh(q), consumer) end
  return q.now + pause, is_untidy or budget.tasks < queue.BATCH
end

return reclaim
end)()
modules['schedules'] = (function(...)
-- schedules.lua: recurring tasks. Workers compute the next run, because Lua has no time zones.
--
--   schedules   hash, by name: a JSON object, a line break, and the definition, which only clients read
--                 revision    changes with the definition, and with each pause
--                 origin      `code` (declared by workers) or `client`
--                 paused      whether it is paused
--                 since       when the definition, or the latest pause, took effect
--                 next, last  times of the next run (absent: to be computed) and of the latest one
--                 last_task   id of the latest task
--                 runs, skipped, skips_overlaps
--               only for `code`: stamp (of the latest worker that declared it), declared_until, left (set if no worker
--               declares it any more)
--
-- The set `due` contains the time at which a worker checks a schedule: its next run, or the end of its retention.

local due = require('due')
local queue = require('queue')

local schedules = { MAX = 1000, DECLARED_FOR = 60000, LEFT_RETENTION = 30 * 86400000, CLAIMED_FOR = 2000 }

-- Returns a schedule, and its text; nil if there is none of this name.
function schedules.read(q, name)
  local text = redis.call('HGET', q.root .. 'schedules', name)
  if not text then return nil end
  local it, definition = queue.decode(text)
  it.definition = definition
  return it, text
end

function schedules.write(q, name, it)
  local definition = it.definition
  it.definition = nil
  redis.call('HSET', q.root .. 'schedules', name, cjson.encode(it) .. '\n' .. definition)
  it.definition = definition
end

function schedules.remove(q, name)
  redis.call('HDEL', q.root .. 'schedules', name)
  due.remove(q, '@' .. name)
end

function schedules.is_full(q)
  return redis.call('HLEN', q.root .. 'schedules') >= schedules.MAX
end

-- Sets when a worker checks the schedule next, or never if `time` is nil.
function schedules.look_at(q, name, time)
  if time then due.set(q, '@' .. name, time) else due.remove(q, '@' .. name) end
end

-- Returns a new schedule. Its revision was never used before, because a worker may still compute the next run of a
-- removed schedule with the same name.
function schedules.new(q, origin, skips_overlaps, definition)
  return {
    revision = q.now, origin = origin, paused = false, runs = 0, skipped = 0, skips_overlaps = skips_overlaps,
    definition = definition,
  }
end

-- Makes the next claim compute the next run.
function schedules.restart(q, name, it)
  it.revision, it.since, it.next = it.revision + 1, q.now, nil
  schedules.look_at(q, name, not it.paused and q.now or nil)
end

-- Checks a schedule that is due. Adds its name and text to `found` if a worker must compute its next run.
function schedules.claim(q, name, found)
  local it, text = schedules.read(q, name)
  if not it or it.paused and not it.left then
    redis.call('ZREM', q.root .. 'due', '@' .. name)
  elseif it.origin == 'client' or q.now < it.declared_until then
    found[#found + 1] = name
    found[#found + 1] = text
    -- Hidden from other workers in the meantime.
    redis.call('ZADD', q.root .. 'due', q.now + schedules.CLAIMED_FOR, '@' .. name)
  elseif not it.left then
    it.left = true
    schedules.write(q, name, it)
    redis.call('ZADD', q.root .. 'due', q.now + schedules.LEFT_RETENTION, '@' .. name)
  else
    redis.call('HDEL', q.root .. 'schedules', name)
    redis.call('ZREM', q.root .. 'due', '@' .. name)
  end
end

return schedules
end)()
modules['clock_steps'] = (function(...)
-- clock_steps.lua: restarts waits after the clock was set back.
--
-- The store keeps the length of each wait beside its end. A wait with more time left than its length began in the future,
-- so it begins again now. This never shortens a wait, however often and in whichever direction the clock steps.
--
--   clock        see queue.lua. A claim that finds it in the future restarts the waits.
--   restarting   cursor in `due` while claims restart the delays of tasks, a batch at a time

local due = require('due')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local schedules = require('schedules')
local task = require('task')
local workers = require('workers')

local clock_steps = {}

-- Keys that only space out periodic work. Without them, that work is due.
local TIMERS = { 'sweep', 'tidy', 'watch', 'alerted', 'exchanged', 'reclaimed' }

-- How many members one ZSCAN reads. It is small, because each may have a large payload.
local SCAN_COUNT = 16

-- Restarts the leases that began in the future. The server reports no idle time for them.
local function restart_leases(q, priorities)
  for priority in string.gmatch(priorities, '%d+') do
    local stream = q.root .. 'p' .. priority
    local from = '-'
    repeat
      local page = redis.pcall('XPENDING', stream, ready.GROUP, from, '+', queue.BATCH)
      if page.err then break end
      for _, pending in ipairs(page) do
        local id, consumer, idle = unpack(pending)
        if idle <= 0 then redis.call('XCLAIM', stream, ready.GROUP, consumer, 0, id, 'JUSTID') end
        from = '(' .. id
      end
    until #page < queue.BATCH
  end
end

-- Makes a worker compute the next run of each active schedule again. The new revision rejects a run that was computed
-- before the step.
local function restart_schedules(q)
  for _, name in ipairs(redis.call('HKEYS', q.root .. 'schedules')) do
    local schedule = schedules.read(q, name)
    schedule.revision = schedule.revision + 1
    schedule.declared_until = schedule.declared_until and math.min(schedule.declared_until, q.now + schedules.DECLARED_FOR)
    -- A suspended schedule gets its next run when a worker declares it again.
    if schedule.left and schedule.next and schedule.next > q.now then schedule.next, schedule.since = nil, q.now end
    schedules.write(q, name, schedule)
    if not schedule.left then redis.call('ZADD', q.root .. 'due', 'XX', 'LT', q.now, '@' .. name) end
  end
end

-- Restarts the delay of a member of `due` if it is a task. Returns the size of its record.
local function restart_delay(q, id)
  local text = task.text(q, id)
  if not text then return 0 end
  local record, payload = queue.decode(text)
  if record.delay and record.due > q.now + record.delay then
    record.due = q.now + record.delay
    task.write(q, id, record, payload)
    redis.call('ZADD', q.root .. 'due', record.due, id)
  end
  return #text
end

-- Restarts the delays of a batch of tasks. Returns the next cursor, which is `0` after the last batch.
local function restart_delays(q, cursor)
  local bytes = 0
  for _ = 1, queue.BATCH / SCAN_COUNT do
    local page = redis.call('ZSCAN', q.root .. 'due', cursor, 'COUNT', SCAN_COUNT)
    cursor = page[1]
    for i = 1, #page[2], 2 do bytes = bytes + restart_delay(q, page[2][i]) end
    if cursor == '0' or bytes >= ready.BYTES then break end
  end
  return cursor
end

-- Restarts waits if the clock was set back, or continues to do so. `cursor`: the value of `restarting`. Returns whether
-- anything changed.
function clock_steps.recover(q, priorities, cursor)
  if q.now < q.clock then
    q.clock = q.now
    redis.call('SET', q.root .. 'clock', q.now)
    for _, name in ipairs(TIMERS) do redis.call('DEL', q.root .. name) end
    workers.restart_timeouts(q)
    restart_leases(q, priorities)
    limits.restart_waits(q)
    restart_schedules(q)
    cursor = '0'
  end
  queue.record_time(q)
  if not cursor then return false end

  cursor = restart_delays(q, cursor)
  if cursor == '0' then
    redis.call('DEL', q.root .. 'restarting')
  else
    redis.call('SET', q.root .. 'restarting', cursor)
  end
  due.refresh(q)
  return true
end

return clock_steps
end)()
modules['once'] = (function(...)
-- once.lua: work that is done at most once per key.
--
--   once:<key>   string: JSON with the entry of the attempt, the number of the run, and whether it is done; a line
--                break; the result

local queue = require('queue')
local ready = require('ready')
local workers = require('workers')

local once = { IN_PROGRESS = 7 * 86400000 }

-- Returns the record of a key and its result; nil if there is none.
function once.read(q, key)
  local text = redis.call('GET', q.root .. 'once:' .. key)
  if not text then return nil end
  return queue.decode(text)
end

function once.write(q, key, entry, run, result, retention)
  local line = cjson.encode({ entry = entry, run = run, done = result and true })
  redis.call('SET', q.root .. 'once:' .. key, line .. '\n' .. (result or ''), 'PX', retention or once.IN_PROGRESS)
end

-- Returns whether an attempt holds its lease. `worker`: the worker of the attempt, if it is known. After a server lost
-- its last writes, it may have delivered the entry again, to another worker.
function once.is_current(q, entry, worker)
  local holder = ready.holder(q, entry)
  return holder ~= nil and (not worker or workers.parse(holder) == worker)
end

return once
end)()
modules['dead'] = (function(...)
-- dead.lua: manual actions on finished tasks, mainly on dead letters.
--
--   dead   stream: an entry for each dead letter, with `id`, `name` and `failure`. The record of the task contains
--          the id of the entry.

local flow = require('flow')
local keys = require('keys')
local queue = require('queue')
local ready = require('ready')
local reports = require('reports')
local task = require('task')

local dead = {}

-- Removes a dead letter from the list.
function dead.unlist(q, it)
  if it.record.dead then redis.call('XDEL', q.root .. 'dead', it.record.dead) end
  it.record.dead = nil
end

-- Deletes a finished task with its keys, reports and record.
function dead.delete(q, it)
  task.forget(q, it)
  reports.delete(q, it)
  keys.finish(q, it, it.status, 0)
end

-- Runs a finished task again. It keeps its id, and its attempts begin at 1. `payload`: new arguments, or nil. `step`: the step
-- of a workflow that it performs, or nil. Returns `done`, `unique <id>` if another task holds its unique key, `steps` if it
-- has steps that have not ended, or `pruned` if its payload is gone.
function dead.requeue(q, it, payload, step)
  local options = it.options
  if task.is_pruned(it) then return 'pruned' end
  if flow.has_steps(q, it) then return 'steps' end
  if options.unique_key then
    local _, other = keys.holder(q, it.name, options)
    if other and other ~= it.id then return 'unique ' .. other end
  end
  local owner = options.idempotency_key and keys.owner(q, it.name, options)
  local times, attempts = unpack(options.requeued or { 0, 0 })
  options.requeued = { times + 1, attempts + it.attempt, q.now }
  options.was_step = options.was_step or options.step ~= nil or nil
  it.record.cancel, options.merged_at, options.step = nil, nil, step
  it.attempt, it.payload = 1, payload or it.payload
  task.forget(q, it)
  dead.unlist(q, it)
  reports.keep(q, it)
  if flow.has_called(q, it) then flow.send(q, it.id, '"requeued"', false) end
  task.make_ready(q, it, task.priority(it))
  keys.take(q, it.id, it.name, options, owner and owner.id ~= it.id)
  queue.event(q, 'requeued', it.id, 1)
  return 'done'
end

-- Returns why an action does not apply to a task, or nil if it applies. `finished`: when the task finished, as the
-- caller saw it, or empty.
local function refusal(it, finished, statuses, may_be_discarded)
  if not it then return 'not_found' end
  if not it.ended then return it.status end
  if finished ~= '' and tonumber(finished) ~= it.ended then return 'changed' end
  if not string.find(statuses, it.status .. ' ', 1, true) then return it.status end
  if it.record.discarded and not may_be_discarded then return 'discarded' end
end

-- Applies an action to tasks and writes the audit log. ARGV contains pairs of an id and a time, starting at `first`.
-- Returns fewer replies than tasks if the payloads are large. The caller calls again for the others.
function dead.each(q, ARGV, first, action, statuses, may_be_discarded, act)
  local reply, reached, bytes = {}, 0, 0
  for i = first, #ARGV, 2 do
    local it = task.find(q, ARGV[i])
    local answer = refusal(it, ARGV[i + 1], statuses, may_be_discarded) or act(it)
    if answer == 'done' then reached = reached + 1 end
    reply[#reply + 1] = answer
    bytes = bytes + (it and #it.payload or 0)
    if bytes >= ready.BYTES then break end
  end
  if reached > 0 then queue.audit(q, action, ARGV[2], reached, { ARGV[3], ARGV[4] }) end
  queue.close(q)
  return reply
end

return dead
end)()
modules['steps'] = (function(...)
-- steps.lua: enqueues the tasks that a workflow calls.

local create = require('create')
local dead = require('dead')
local flow = require('flow')
local queue = require('queue')
local task = require('task')

local steps = {}

-- Why the end of another task is not the end of a step, by the last word of the reply.
local WHY = { other = 'has its key and other arguments', steps = 'has steps that have not ended' }

-- Returns the end of a step that another task does. `why`: why its end would not count, or nil.
local function end_by_other(q, step, id, why)
  local it, task_id = task.find(q, id), queue.name(q) .. ':' .. id
  local has_ended = it and it.ended
  if has_ended and not why then return flow.end_as(q, step, it, it.status, it.result, true) end
  local message = 'not enqueued, because task ' .. task_id .. ' ' .. (has_ended and why or 'has not ended')
  return flow.end_message(step, task_id, 'failed', cjson.encode(message), true)
end

-- Returns whether a task has ended without success.
local function has_failed(it) return it and it.ended and it.status ~= 'succeeded' end

-- Returns whether a task can run with the arguments of a call. Its group and its keys were built from its own arguments.
local function fits(it, payload, options)
  local own = it.options
  return it.payload == payload
    or own.group == options.group and own.idempotency_key == options.idempotency_key and own.unique_key == options.unique_key
end

-- Runs a failed task again as a step, unless it runs already. Returns the reply of an enqueue (see enqueue.lua), and whether
-- it runs again.
local function run_again(q, it, payload, step)
  local answer = has_failed(it) and dead.requeue(q, it, payload, step)
  if answer == 'done' then return it.id, true end
  return answer == 'steps' and 'steps ' .. it.id or answer or 'existing ' .. it.id
end

-- Returns whether an unfinished task is this step. It is if a failover lost the call, but not the task.
local function is_same(it, step, payload)
  local own = it and not it.ended and it.options.step
  return own and it.payload == payload and cjson.encode(own) == cjson.encode(step)
end

-- Enqueues a task in the queue `name`. For the other arguments see enqueue.lua. Returns its option `step`, which is nil if
-- the workflow does not wait for it; then `<queue> <id>`, or nil and the message of its end if no task was enqueued.
function steps.enqueue(q, name, priority, task_name, payload, text, how)
  local options, repeats = task.decode(text), task.decode(how).repeats
  local step, to = options.step, repeats and flow.queue(q, repeats[1])
  local answer, is_new
  local failed = repeats and task.find(to, repeats[2])
  -- A task with corrected arguments may have another key. A workflow keeps its history.
  if failed and (failed.payload == payload or flow.has_called(to, failed) and fits(failed, payload, options)) then
    answer, is_new = run_again(to, failed, payload, step)
  else
    to = flow.queue(q, name)
    answer, is_new = create.enqueue(to, priority, task_name, payload, options, text, how)
    local other = not is_new and step and task.find(to, string.match(answer, '%S+$'))
    if is_same(other, step, payload) then return step, name .. ' ' .. other.id end
    if has_failed(other) and fits(other, payload, options) then answer, is_new = run_again(to, other, payload, step) end
  end
  if is_new then queue.notify(to) end
  if not step then return end
  if is_new then return step, queue.name(to) .. ' ' .. answer end
  local word, other = string.match(answer, '^(%S+) (%S+)$')
  return step, nil, end_by_other(to, step, other, WHY[string.match(word, '[^_]+$')])
end

return steps
end)()
modules['series'] = (function(...)
-- series.lua: the time series of a queue.
--
--   series:<span>          hash with a field for each point of the span. The fields are a ring: a new point replaces the
--                          one that left the span. A value is the start of the step in ms, a space, and the numbers
--                          (see point_text.rs). The hash expires a span after its latest point began.
--   series:<span>:<name>   the same for a task name
--   counted:<span>         sorted set: these names, by the start of their latest point

local series = {}

-- Returns the key of a series. `name` is empty for the whole queue.
function series.key(q, span, name)
  return q.root .. 'series:' .. span .. (name ~= '' and ':' .. name or '')
end

-- Returns the start and the field of the point that is `back` steps before the current one.
function series.locate(q, step, points, back)
  local number = math.floor(q.now / step) - back
  return number * step, number % points
end

return series
end)()
modules['summary'] = (function(...)
-- summary.lua: the fields of a task in a list.

local task = require('task')

-- As `TaskSummary::PAYLOAD_START`.
local PAYLOAD_START = 160

-- Returns JSON: status, name, options and record (see task.lua), with the latest failure only, and since when the task is
-- ready. Then follow a line break and the start of the payload.
return function(it)
  local record = it.record
  local failures = record.failures
  return cjson.encode({
    status = it.status, name = it.name, options = it.options, ready = it.status == 'queued' and task.ready_since(it) or nil,
    record = {
      due = record.due, ended = record.ended, cancel = record.cancel, discarded = record.discarded,
      suspended = record.suspended, failures = failures and { failures[#failures] },
    },
  }) .. '\n' .. string.sub(it.payload, 1, PAYLOAD_START)
end
end)()
modules['operations/enqueue'] = (function(...)
-- enqueue.lua: stores tasks.
-- KEYS   1 root, `dtq:{queue}:`
-- ARGV   1 bound of the event stream, 2 sender, 3 number of the call, then for each task: priority, name, payload,
--        options (JSON, see task.lua; or empty), and how it is enqueued (JSON, or empty):
--          delay or at   ms, or the time at which it becomes ready
--          on_conflict   if its unique key is held: `replace` or `reschedule` the holder, `debounce` for both, `error`;
--                        else the holder is returned
--          max_wait      for `debounce`: how long the holder waits after it was enqueued, at most
--          repeats       queue and id of the failed task that runs again instead, for a step (see steps.lua)
--          transfer      for a step: its queue may be on another node (see outbox.lua)
-- Reply  whether the queue is new (0 or 1), then for each task its id, or:
--          existing <id>                task of its idempotency key or unique key; or `existing_other`, if that task has
--                                       other arguments
--          in_progress <id>             refused: this task of its idempotency key is unfinished; or `in_progress_other`
--          unique <id>                  refused: this task holds its unique key
--          full <depth> <limit>         refused for the depth limit of the queue
--
-- A sender has at most one call in progress, and numbers its calls. After a lost reply it repeats the call.
--
--   sent:<sender>   number of the last call, and the reply to it. Expires after ten minutes.

local create = require('create')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local task = require('task')

local REMEMBERED = 600000

-- Returns how many tasks the depth limit still permits, and the depth.
local function room(q, priorities, limit)
  local counters = redis.call('HMGET', q.root .. 'counters', 'pending', 'retrying')
  local depth = ready.count(q, priorities) + (counters[1] or 0) + (counters[2] or 0)
  return math.max(0, limit - depth), depth
end

return function(KEYS, ARGV)
  local q, sender, number = queue.open(KEYS[1], ARGV[1]), ARGV[2], ARGV[3]
  local names = { q.root .. 'sent:' .. sender, q.root .. 'limits', q.root .. 'backlog', q.root .. 'priorities' }
  local sent, limits_text, backlog, priorities = unpack(redis.call('MGET', unpack(names)))
  local reply = { priorities and '0' or '1' }
  if sent and string.match(sent, '^%d+') == number then
    redis.call('PEXPIRE', names[1], REMEMBERED) -- WAIT covers the first call only if this one writes, too.
    for answer in string.gmatch(sent, '\n([^\n]+)') do reply[#reply + 1] = answer end
    return reply
  end

  local all = limits.decode(limits_text)
  q.limits = all
  local left, depth = math.huge, 0
  if all.depth then left, depth = room(q, priorities or '', all.depth) end
  local is_ready = false
  for i = 4, #ARGV, 5 do
    local priority, name, payload, text, how = ARGV[i], ARGV[i + 1], ARGV[i + 2], ARGV[i + 3], ARGV[i + 4]
    local full = left == 0 and 'full ' .. depth .. ' ' .. all.depth
    local answer, is_new, time = create.enqueue(q, priority, name, payload, task.decode(text), text, how, full)
    if is_new then left, depth, is_ready = left - 1, depth + 1, is_ready or not time end
    reply[#reply + 1] = answer
  end
  redis.call('SET', q.root .. 'sent:' .. sender, number .. '\n' .. table.concat(reply, '\n', 2), 'PX', REMEMBERED)
  if is_ready and not backlog and not all.paused then queue.notify(q) end
  -- One notification is enough until a worker takes it.
  if queue.close(q) then redis.call('SET', q.root .. 'backlog', 1) end
  return reply
end
end)()
modules['operations/claim'] = (function(...)
-- claim.lua: promotes due tasks, reclaims lost ones, and delivers ready ones to a worker.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 name of the worker in the consumer groups (see workers.lua), 3 number of
--        tasks at most, 4 heartbeat timeout of the worker in ms, 5 time until which it may reclaim tasks, or 0,
--        6 `sweep` to look for lost tasks now, or empty, 7 names of tasks that the worker does not know, one on each
--        line, 8 empty, or the number of threads for plain functions and then their names, one on each line, 9 `suspect`
--        if the worker accepts one (see suspects.lua), or empty. If a reply to this worker may have been lost:
--        10 `redeliver`, then the entries of all tasks that it runs
-- Reply  1 time of the store, 2 `more` if other tasks are ready, `others` if only tasks are that the worker does not
--        know, `paused`, or empty, 3 ms until the next task or schedule is due, or -1, 4 ms until another worker may be
--        found gone, or -1, 5 name and text of each schedule that is due, 6 lost attempts that ended (see reclaim.lua),
--        7 a list with `suspects` if suspects are waiting, and `functions` if plain functions wait for a thread, then for
--        each task: its entry, name, payload, options (JSON, or empty)
--
-- A worker with free slots claims again if more tasks are ready. Otherwise it waits for a notification.
--
--   backlog   exists if the last claim left ready tasks, or if no worker has taken the notification of an enqueue. Else
--             an enqueue notifies a worker.
--   others    like `wake`, for the tasks that the worker of the last claim does not know. Such a worker ignores it for a
--             while.
--   watch     the next due time, and the idle worker that claims again then. The others claim WATCH_GRACE later, so
--             that a due time does not wake all of them. Expires when the worker is late.

local attempt = require('attempt')
local clock_steps = require('clock_steps')
local due = require('due')
local keys = require('keys')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local reclaim = require('reclaim')
local reports = require('reports')
local schedules = require('schedules')
local suspects = require('suspects')
local task = require('task')
local workers = require('workers')

-- A worker that may not reclaim yet checks again after RECLAIM_PAUSE.
local WATCH_GRACE, RECLAIM_PAUSE = 1000, 500

-- How many tasks a claim reads so that groups can take turns.
local AHEAD = 1024

-- Sets how many more plain functions a claim may deliver. Without a thread, it skips them like unknown tasks. `c` is the
-- state of a claim, see below.
local function set_threads(c, count)
  c.threads = count
  if count ~= 0 then return end
  for name in pairs(c.functions) do
    c.unknown[name] = true
    if c.free then c.free[name] = nil end
  end
end

local function limit_functions(c, text)
  c.functions = {}
  for name in string.gmatch(text, '\n([^\n]+)') do c.functions[name] = true end
  set_threads(c, tonumber(string.match(text, '^%d+') or '') or math.huge)
end

-- Returns whether a plain function could start if the worker had another thread.
local function needs_threads(q, c)
  if c.threads > 0 or not limits.is_by_name(q) then return false end
  for _, name in ipairs(redis.call('ZRANGE', q.root .. 'free', 0, -1)) do
    if c.functions[name] then return true end
  end
  return false
end

-- Adds a task to the reply.
local function deliver(c, entry, fields, payload)
  local reply, at = c.reply, #c.reply
  reply[at + 1], reply[at + 2], reply[at + 3], reply[at + 4] = entry, fields[1], payload, fields[4] or ''
  c.left, c.bytes = c.left - 1, c.bytes - #payload
  if c.functions[fields[1]] then set_threads(c, c.threads - 1) end
end

-- Starts a task that has options, or to which a limit may apply. May also finish or skip it. `waited`: what
-- `limits.first_free` returned, if it waited. Returns whether it started.
local function start(q, c, entry, fields, waited)
  local it = task.open(entry, fields)
  if it.options.id or it.options.unique_key then task.attach(it, task.text(q, it.id)) end
  local is_duplicate = it.options.id and it.record.entry ~= entry
  if not it.defect and not is_duplicate and not task.is_late(q, it) then
    local is_unknown = c.unknown[it.name]
    -- A task that waited before its name had groups moves to its group.
    if waited and limits.is_in_lane(q, it, waited.lane) or not waited and not is_unknown and limits.may_start(q, it) then
      keys.start(q, it)
      limits.start(q, it, waited)
      if c.free and c.free[it.name] then limits.find_free(q, c.free, it.name) end -- It may have taken the last permit.
      queue.event(q, 'started', it.id, it.attempt)
      if it.record.lifetime then fields[4] = cjson.encode(it.options) end
      deliver(c, entry, fields, it.payload)
      return true
    end
    c.skips = c.skips - 1
    limits.pass_over(q, it, is_unknown)
    return false
  end
  c.skips = c.skips - 1
  ready.remove(q, entry)
  if is_duplicate then
    queue.event(q, 'duplicate_absorbed', it.id, it.attempt)
  elseif it.defect then
    task.add_failure(q, it, q.now, 'undecodable', it.defect)
    attempt.fail(q, it)
  else
    task.attach(it, task.text(q, it.id))
    attempt.expire(q, it)
  end
  return false
end

-- Starts skipped tasks that may start now, down to a priority. They are older than all tasks that were never delivered.
local function start_waiting(q, c, least)
  c.free = c.free or limits.free(q, c.unknown, c.left)
  while c.left > 0 and c.skips > 0 and c.bytes > 0 do
    local found, entry = limits.first_free(c.free)
    if not found or least > 0 and tonumber(string.match(entry, '^%d+')) < least then return end
    local stream, id = ready.locate(q, entry)
    local claimed = redis.call('XCLAIM', stream, ready.GROUP, c.consumer, '0', id, 'FORCE')[1]
    if not claimed then ready.remove(q, entry) end
    if not claimed or not start(q, c, entry, claimed[2], found) then
      limits.stop_waiting(q, found.lane, found.member)
      limits.find_free(q, c.free, found.name)
    end
  end
end

-- Starts the first suspect that the worker can run and the limits permit. If they all wait for a time, a worker claims
-- again then.
local function start_suspect(q, c)
  local earliest = math.huge
  local it, fields = suspects.take(q, c.consumer, function(it)
    local time = not c.unknown[it.name] and limits.start_time_out_of_turn(q, it) or math.huge
    earliest = math.min(earliest, time)
    return time <= q.now
  end)
  if it then
    if start(q, c, it.entry, fields) then limits.started_out_of_turn(q, it) end
  elseif earliest < math.huge then
    due.set(q, '~', earliest)
  end
end

-- Delivers a suspect if the worker accepts one. Returns whether suspects are waiting afterwards.
local function read_suspects(q, c, accepts_suspect)
  if not suspects.any_waiting(q) then return false end
  local before = c.left
  if accepts_suspect and c.left > 0 and not suspects.others_start_first(q) then start_suspect(q, c) end
  local has_more = suspects.any_waiting(q)
  -- Another worker can run the next suspect.
  c.passes_suspects = has_more and (c.left < before or c.reply[6][1] ~= nil)
  if has_more then table.insert(c.reply[7], 'suspects') end
  return has_more
end

-- Reads tasks that were never delivered. If the consumer group was deleted, a new one starts with all entries.
local function read(c, stream, count)
  local found = redis.pcall('XREADGROUP', 'GROUP', ready.GROUP, c.consumer, 'COUNT', count, 'STREAMS', stream, '>')
  if found and found.err then
    c.is_group_new = true
    redis.pcall('XGROUP', 'CREATE', stream, ready.GROUP, '0', 'MKSTREAM')
    found = redis.call('XREADGROUP', 'GROUP', ready.GROUP, c.consumer, 'COUNT', count, 'STREAMS', stream, '>')
  end
  return found and found[1][2] or {}
end

-- Reads all tasks that were never delivered into the sets of waiting tasks, so that groups can take turns. Returns false if
-- there are more.
local function read_ahead(q, c, priorities)
  local left, bytes = AHEAD, ready.BYTES
  for priority in string.gmatch(priorities, '%d+') do
    repeat
      if left <= 0 or bytes <= 0 then return false end
      local stream, wanted = q.root .. 'p' .. priority, math.min(left, c.is_large and 1 or queue.BATCH)
      local entries, ids = read(c, stream, wanted), {}
      for i, found in ipairs(entries) do
        local it = task.open(priority .. '-' .. found[1], found[2])
        if c.is_group_new then limits.revoke(q, it) end
        limits.park(q, it)
        ids[i], left, bytes = found[1], left - 1, bytes - #it.payload
      end
      if ids[1] then redis.call('XACK', stream, ready.GROUP, unpack(ids)) end
    until #entries < wanted
  end
  return true
end

-- Delivers ready tasks. Returns false if others may be ready.
local function read_all(q, c, priorities)
  local is_by_name = limits.is_by_name(q)
  if q.limits.groups and (c.left == 0 or not read_ahead(q, c, priorities)) then return false end
  local is_plain = not is_by_name and not q.limits.concurrency
  for priority in string.gmatch(q.limits.groups and '' or priorities, '%d+') do
    local stream = q.root .. 'p' .. priority
    if is_by_name then start_waiting(q, c, tonumber(priority)) end
    repeat
      local wanted = math.min(c.left, c.skips, c.is_large and 1 or queue.BATCH)
      if wanted <= 0 or c.bytes <= 0 then return false end
      local entries = read(c, stream, wanted)
      for _, found in ipairs(entries) do
        local entry, fields = priority .. '-' .. found[1], found[2]
        if is_plain and not fields[4] and not c.unknown[fields[1]] and task.is_name(fields[1]) then
          queue.event(q, 'started', entry, 1)
          deliver(c, entry, fields, fields[2])
        else
          start(q, c, entry, fields)
        end
      end
    until #entries < wanted
  end
  if not limits.is_by_name(q) then return true end
  start_waiting(q, c, 0)
  if limits.has_free(q) then return false end
  limits.settle_freed(q)
  return true
end

-- Redelivers tasks that this worker owns but does not know of.
local function redeliver(q, c, priorities, ARGV)
  local is_known = {}
  for i = 11, #ARGV do is_known[ARGV[i]] = true end
  for priority in string.gmatch(priorities, '%d+') do
    local stream, from = q.root .. 'p' .. priority, '-'
    repeat
      local page = redis.pcall('XPENDING', stream, ready.GROUP, from, '+', queue.BATCH, c.consumer)
      if page.err then break end
      for _, pending in ipairs(page) do
        local entry = priority .. '-' .. pending[1]
        local fields = not is_known[entry] and ready.read(q, entry)
        if fields then
          if c.left == 0 or c.bytes <= 0 then return false end
          redis.call('XCLAIM', stream, ready.GROUP, c.consumer, 0, pending[1], 'JUSTID')
          local it = task.load(q, entry, fields)
          it.options.checkpoint = reports.has(it, 'c') or nil
          if it.options.checkpoint or it.record.lifetime then fields[4] = cjson.encode(it.options) end
          deliver(c, entry, fields, it.payload)
        end
        from = '(' .. pending[1]
      end
    until #page < queue.BATCH
  end
  return true
end

-- Returns whether a task could start now.
local function has_ready(q, c, priorities)
  return ready.has_unread(q, priorities) or limits.is_by_name(q) and next(limits.free(q, c.unknown, 0)) ~= nil
end

-- Returns the number of running tasks in the queue, without those that end in this call.
local function running(q, priorities)
  local _, count = ready.count(q, priorities)
  for _, ids in pairs(q.ended) do count = count - #ids end
  return count
end

local function read_state(q)
  local names = { 'limits', 'next', 'priorities', 'backlog', 'sweep', 'tidy', 'large', 'watch', 'clock', 'restarting' }
  for i, name in ipairs(names) do names[i] = q.root .. name end
  local limits_text, next_due, priorities, backlog, sweep, tidy, large, watch, clock, restarting =
    unpack(redis.call('MGET', unpack(names)))
  sweep = tonumber(sweep or 0)
  q.limits = limits.decode(limits_text)
  q.clock = tonumber(clock or 0)
  return {
    next_due = tonumber(next_due or math.huge), priorities = priorities or '',
    backlog = backlog, sweep = sweep, tidy = tidy, large = large, watch = watch, restarting = restarting,
  }
end

-- Promotes due tasks and reclaims lost ones. Returns the state of the queue after that.
local function prepare(q, c, state, is_sweep)
  if clock_steps.recover(q, state.priorities, state.restarting) then state = read_state(q) end
  local is_due = state.next_due <= q.now
  if q.limits.adopt then limits.adopt(q) end
  if is_due then
    local function expire(it) attempt.expire(q, it) end
    local function schedule(name) schedules.claim(q, name, c.schedules) end
    due.promote(q, expire, schedule, function(name) limits.reached(q, name) end)
  end
  local has_changed = is_due
  if is_sweep then
    local has_reclaimed
    state.sweep, has_reclaimed = reclaim.run(q, c.consumer, state.priorities, state.tidy, c.reply[6])
    has_changed = has_changed or has_reclaimed
  end
  return has_changed and read_state(q) or state
end

-- Returns the ms until a worker must claim again, because a task or schedule is due.
local function watch(q, worker, state, is_idle)
  local due_time, watcher = string.match(state.watch or '', '^(%d+) (.*)$')
  local left = math.max(0, state.next_due - q.now)
  local is_watched = due_time and tonumber(due_time) <= state.next_due
  if is_idle and is_watched and watcher ~= worker then return left + WATCH_GRACE end
  if is_idle and due_time ~= tostring(state.next_due) then
    redis.call('SET', q.root .. 'watch', state.next_due .. ' ' .. worker, 'PX', left + WATCH_GRACE)
  elseif not is_idle and (watcher == worker or not is_watched) then
    -- If there is an idle worker, it waits for the due time instead.
    if watcher == worker then redis.call('DEL', q.root .. 'watch') end
    queue.notify(q)
  end
  return left
end

return function(KEYS, ARGV)
  local q, consumer, timeout = queue.open(KEYS[1], ARGV[1]), ARGV[2], tonumber(ARGV[4])
  local worker, state = workers.parse(consumer), read_state(q)
  local reply = { q.now, '', -1, -1, {}, {}, {} }
  local c = {
    consumer = consumer, reply = reply, schedules = reply[5], is_large = state.large, left = tonumber(ARGV[3]),
    skips = queue.BATCH, bytes = ready.BYTES, unknown = {},
  }
  for name in string.gmatch(ARGV[7], '[^\n]+') do c.unknown[name] = true end
  limit_functions(c, ARGV[8])
  local has_more = ARGV[10] == 'redeliver' and not redeliver(q, c, state.priorities, ARGV)
  if q.limits.paused then
    reply[2] = 'paused'
    redis.call('DEL', q.root .. 'wake', q.root .. 'watch')
    if reply[8] then workers.beat(q, worker, timeout) end
    return reply
  end

  local may_reclaim = q.now <= tonumber(ARGV[5])
  state = prepare(q, c, state, may_reclaim and (ARGV[6] == 'sweep' or q.now >= state.sweep))
  c.is_large = state.large
  local most, limit = limits.permitted(q), q.limits.concurrency
  if limit then most = math.min(most, math.max(0, limit - running(q, state.priorities))) end
  local is_capped = most < c.left
  c.left = math.min(c.left, most)
  local before = c.left
  local priorities, has_suspects = suspects.split(state.priorities)
  has_suspects = has_suspects and read_suspects(q, c, ARGV[9] == 'suspect')
  has_more = not read_all(q, c, priorities) and has_ready(q, c, priorities) or has_more
  -- The end of a running task lets another one start, and notifies a worker; or a time does.
  local is_full = is_capped and c.left == 0
  limits.count_claimed(q, before - c.left)
  if is_full and (has_more or has_suspects or limits.is_by_name(q) and limits.has_free(q)) then
    limits.wait_for_rate(q)
    has_more = false
  end
  has_more = has_more or q.limits.adopt ~= nil or state.restarting ~= false

  limits.update(q)
  state.next_due = due.first(q, state.next_due)
  -- Tasks that became ready in this call are delivered, or counted as more.
  q.notified = has_more or c.passes_suspects
  local is_idle = c.left > 0 or is_capped
  if state.next_due < math.huge then
    q.is_watched = true
    reply[3] = watch(q, worker, state, is_idle)
  elseif state.watch then
    redis.call('DEL', q.root .. 'watch') -- No worker waits for a due time any more.
  end
  local next_silent, own_timeout
  if is_idle then next_silent, own_timeout = workers.next_silent(q, worker) end
  if reply[8] then workers.beat(q, worker, timeout, own_timeout) end -- It owns tasks now.
  if next_silent and workers.alert(q, next_silent, timeout) then
    reply[4] = math.max(next_silent, state.sweep - q.now, may_reclaim and 0 or RECLAIM_PAUSE)
  end
  if has_more then
    reply[2] = 'more'
    if not state.backlog then redis.call('SET', q.root .. 'backlog', 1) end
  else
    if state.backlog then redis.call('DEL', q.root .. 'backlog') end
    if state.large and not is_full then redis.call('DEL', q.root .. 'large') end
    -- The ready tasks wait for a limit, so the last notification is not needed.
    if is_capped or limits.is_by_name(q) then redis.call('DEL', q.root .. 'wake') end
    if not is_full and limits.is_by_name(q) and limits.has_free(q) then
      reply[2] = 'others'
      redis.call('ZADD', q.root .. 'others', 0, 'claim')
    end
  end
  if needs_threads(q, c) then table.insert(reply[7], 'functions') end
  queue.close(q)
  return reply
end
end)()
modules['operations/may_start'] = (function(...)
-- may_start.lua: checks whether tasks that waited after their claim may still start. Writes nothing.
-- KEYS   1 root
-- ARGV   for each attempt: entry, task id
-- Reply  for each attempt: `yes` or `no`

local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local task = require('task')

return function(KEYS, ARGV)
  local q, entries, ids, reply = queue.open(KEYS[1]), {}, {}, {}
  for i = 1, #ARGV, 2 do
    entries[#entries + 1] = ARGV[i]
    ids[#ids + 1] = ARGV[i + 1]
  end
  local found, records = ready.read_many(q, entries), task.records(q, ids)
  for n, entry in ipairs(entries) do
    -- A lease is current as long as its entry exists, see settle.lua.
    local it = found[n] and task.open(entry, found[n])
    if it then task.attach(it, records[n]) end
    local is_refused = not it or it.record.cancel or task.is_late(q, it) or limits.is_stopped(q, it)
    reply[n] = is_refused and 'no' or 'yes'
  end
  return reply
end
end)()
modules['operations/settle'] = (function(...)
-- settle.lua: settles attempts.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, then for each attempt: entry, task id, attempt number, outcome (see
--        attempt.lua), when it began, delay in ms or empty, kind of failure or empty, text: the failure, the reason,
--        or `=` and the result, or empty
-- Reply  for each attempt that did not end as wanted: its position in the call, from 1, and
--        the status of its task, or `stale` if nothing changed. Then 0 and the name of each peer that has new
--        transfers (see outbox.lua).
--
-- Each attempt has an entry of its own, so a lease is current as long as the entry exists. No two attempts are of one
-- task. After a server lost its last writes, it may have delivered an entry again, to another worker. Then the first
-- settlement counts.

local attempt = require('attempt')
local queue = require('queue')
local ready = require('ready')
local task = require('task')

local WIDTH = 8

-- The statuses that an outcome can lead to, each with the number of attempts that are added by then.
local LEADS_TO = {
  succeeded = { succeeded = 0 },
  retry = { retrying = 0, queued = 1, running = 1 },
  snooze = { pending = 0 },
  rate_limited = { queued = 0, running = 0 },
  suspend = { pending = 0, queued = 0, running = 0 }, -- Its attempts count from 1 again.
  release = { queued = 0, running = 0 },
  failed = { failed = 0, dead_lettered = 0 },
  cancelled = { cancelled = 0 },
}

-- Returns the reply for an attempt that has already ended: nil if an earlier copy of this call ended it.
local function ended_before(q, entry, id, number, outcome)
  local it = task.find(q, id)
  if it and it.record.from == entry then
    local added = LEADS_TO[outcome][it.status]
    if added and (outcome == 'suspend' or added == it.attempt - number) then return nil end
    if it.record.cancel and it.status == 'cancelled' and outcome ~= 'succeeded' then return 'cancelled' end
  end
  if it then queue.event(q, 'duplicate_absorbed', id, number) end
  return 'stale'
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local entries, ids = {}, {}
  for i = 2, #ARGV, WIDTH do
    entries[#entries + 1] = ARGV[i]
    ids[#ids + 1] = ARGV[i + 1]
  end
  local found, records, reply = ready.read_many(q, entries), task.records(q, ids), {}
  for n, entry in ipairs(entries) do
    local number, outcome, started, delay, kind, text = unpack(ARGV, WIDTH * n - 4, WIDTH * n + 1)
    local status
    if found[n] then
      local it = task.open(entry, found[n])
      task.attach(it, records[n])
      local is_requested = it.record.cancel and outcome ~= 'succeeded'
      if outcome == 'succeeded' then text = text ~= '' and string.sub(text, 2) or nil end
      status = attempt.close(q, it, outcome, tonumber(started), tonumber(delay), kind, text)
      if not is_requested then status = nil end
    else
      status = ended_before(q, entry, ids[n], tonumber(number), outcome)
    end
    if status then
      reply[#reply + 1] = n
      reply[#reply + 1] = status
    end
  end
  for peer in pairs(q.peers or {}) do
    reply[#reply + 1] = 0
    reply[#reply + 1] = peer
  end
  queue.close(q)
  return reply
end
end)()
modules['operations/renew'] = (function(...)
-- renew.lua: renews leases.
-- KEYS   1 root
-- ARGV   1 name of the worker in the consumer groups, then for each attempt: entry, task id, when it began
-- Reply  for each attempt: `held`, `lost`, or `cancel ` with the reason of a cancellation request

local queue = require('queue')
local ready = require('ready')
local task = require('task')
local workers = require('workers')

return function(KEYS, ARGV)
  local q, ids, streams, held, reply = queue.open(KEYS[1]), {}, {}, {}, {}
  local worker = workers.parse(ARGV[1])
  for i = 2, #ARGV, 3 do
    -- After a server lost its last writes, it may have delivered the entry again, to another worker.
    local holder = ready.holder(q, ARGV[i])
    if holder and workers.parse(holder) == worker then
      local stream, id = ready.locate(q, ARGV[i])
      streams[stream] = streams[stream] or {}
      table.insert(streams[stream], id)
    end
    ids[#ids + 1] = ARGV[i + 1]
  end
  queue.record_time(q)
  -- XCLAIM restarts the lease of each pending entry, and returns their ids.
  for stream, wanted in pairs(streams) do
    wanted[#wanted + 1] = 'JUSTID'
    local claimed = redis.pcall('XCLAIM', stream, ready.GROUP, ARGV[1], 0, unpack(wanted))
    for _, id in ipairs(claimed.err and {} or claimed) do held[stream .. id] = true end
  end
  for n, text in ipairs(task.records(q, ids)) do
    local entry, id, started = unpack(ARGV, 3 * n - 1, 3 * n + 1)
    local stream, position = ready.locate(q, entry)
    if held[stream .. position] then
      local reason = task.cancellation(text)
      task.note_start(q, id, entry, text, tonumber(started))
      reply[n] = reason and 'cancel ' .. reason or 'held'
    else
      reply[n] = 'lost'
    end
  end
  return reply
end
end)()
modules['operations/report'] = (function(...)
-- report.lua: stores the progress, log lines and checkpoints of running attempts.
-- KEYS   1 root
-- ARGV   for each attempt: entry, task id, attempt number, progress (`<millionths> <message>`, or empty), `=` and a
--        checkpoint or empty, number of the first log line, number of log lines n, then n lines
-- Reply  for each attempt: 1 if it holds its lease, else 0, and then nothing is kept

local queue = require('queue')
local ready = require('ready')
local reports = require('reports')
local task = require('task')

-- Adds log lines. An earlier copy of this call may have added some.
local function add_lines(q, id, entry, number, first, lines)
  local key, log = q.root .. 'reports:' .. id, q.root .. 'log:' .. id
  local writer, count = string.match(redis.call('HGET', key, 'lines') or '', '^(.*) (%d+)$')
  count = writer == entry and tonumber(count) or 0
  for i = math.max(0, count - first) + 1, #lines do
    redis.call('RPUSH', log, q.now .. ' ' .. number .. ' ' .. lines[i])
  end
  redis.call('LTRIM', log, -reports.LINES, -1)
  redis.call('HSET', key, 'lines', entry .. ' ' .. math.max(first + #lines, count))
end

-- Updates the letters in the record of a task, see reports.lua.
local function note_letters(q, it, letters)
  local before = it.record.reports or ''
  local after = before
  for letter in string.gmatch(letters, '%l') do
    if not string.find(after, letter, 1, true) then after = after .. letter end
  end
  if after == before then return end
  it.record.reports = after
  task.update(q, it)
end

return function(KEYS, ARGV)
  local q, reply, at = queue.open(KEYS[1]), {}, 1
  while at <= #ARGV do
    local entry, id, number, progress, checkpoint, first, count = unpack(ARGV, at, at + 6)
    local lines = { unpack(ARGV, at + 7, at + 6 + count) }
    at = at + 7 + count
    if ready.holder(q, entry) then
      local it = { id = id, entry = entry, record = {} }
      task.attach(it, task.text(q, id))
      note_letters(q, it, 'p' .. (checkpoint ~= '' and 'c' or '') .. (lines[1] and 'l' or ''))
      local key = q.root .. 'reports:' .. id
      if progress ~= '' then redis.call('HSET', key, 'progress', number .. ' ' .. q.now .. ' ' .. progress) end
      if checkpoint ~= '' then redis.call('HSET', key, 'checkpoint', string.sub(checkpoint, 2)) end
      if lines[1] then add_lines(q, id, entry, number, tonumber(first), lines) end
      reply[#reply + 1] = 1
    else
      reply[#reply + 1] = 0
    end
  end
  return reply
end
end)()
modules['operations/cancel'] = (function(...)
-- cancel.lua: cancels waiting tasks, and requests the cancellation of running ones.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 target, 3 actor and 4 reason for the audit log, 5 reason for the records,
--        6 statuses that are meant, with a space after each (empty: all unfinished ones), then task ids
-- Reply  for each task, or for the first ones if the payloads are large: `done`, `requested`, `requested_before`,
--        `not_found`, or its status if nothing changed
--
--   cancelled   stream: ids of running tasks whose cancellation was requested. Workers read it, and then renew their
--               leases.

local attempt = require('attempt')
local due = require('due')
local flow = require('flow')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local task = require('task')

local REQUESTS, REQUEST_RETENTION = 1024, 3600000

local function request(q, it, reason)
  if it.record.cancel then return 'requested_before' end -- The first reason is kept.
  it.record.cancel = reason
  if it.entry then task.update(q, it) else flow.resume(q, it) end -- A workflow cancels its steps first.
  redis.call('XADD', q.root .. 'cancelled', 'MAXLEN', REQUESTS, '*', 'id', it.id)
  redis.call('PEXPIRE', q.root .. 'cancelled', REQUEST_RETENTION)
  return 'requested'
end

local function cancel(q, it, reason, statuses)
  if not it then return 'not_found' end
  if it.ended or statuses ~= '' and not string.find(statuses, it.status .. ' ', 1, true) then return it.status end
  if it.status == 'running' or flow.has_called(q, it) then return request(q, it, reason) end
  if it.status == 'queued' then
    limits.withdraw(q, it)
    ready.remove(q, it.entry)
  else
    due.remove(q, it.id)
    queue.count(q, it.status, -1)
  end
  attempt.cancel(q, it, reason)
  return 'done'
end

return function(KEYS, ARGV)
  local q, reply, reached, bytes = queue.open(KEYS[1], ARGV[1]), {}, 0, 0
  for i = 7, #ARGV do
    local it = task.find(q, ARGV[i])
    local answer = cancel(q, it, ARGV[5], ARGV[6])
    if answer == 'done' or answer == 'requested' then reached = reached + 1 end
    reply[#reply + 1] = answer
    bytes = bytes + (it and #it.payload or 0)
    if bytes >= ready.BYTES then break end
  end
  -- Workflows cancel their steps without an actor.
  if reached > 0 and ARGV[3] ~= '' then queue.audit(q, 'cancel', ARGV[2], reached, { ARGV[3], ARGV[4] }) end
  queue.close(q)
  return reply
end
end)()
modules['operations/requeue'] = (function(...)
-- requeue.lua: runs finished tasks again. They keep their ids, and their attempts begin at 1.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 target, 3 actor and 4 reason for the audit log, 5 statuses that are allowed,
--        with a space after each, 6 whether discarded dead letters are allowed (1 or 0), 7 whether 8 replaces the
--        arguments (1 or 0), then for each task: id, and the time at which it finished when it was looked at, or
--        empty
-- Reply  for each task: `done`, `not_found`, `changed` (it finished again meanwhile), `discarded`, its status if that
--        is not allowed, or why it cannot run again (see ../dead.lua)

local dead = require('dead')
local queue = require('queue')

return function(KEYS, ARGV)
  local q, payload = queue.open(KEYS[1], ARGV[1]), ARGV[7] == '1' and ARGV[8] or nil
  local function requeue(it) return dead.requeue(q, it, payload) end
  return dead.each(q, ARGV, 9, 'requeue', ARGV[5], ARGV[6] == '1', requeue)
end
end)()
modules['operations/discard'] = (function(...)
-- discard.lua: removes dead letters from the list, or deletes them.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 target, 3 actor and 4 reason for the audit log, 5 whether the records are
--        deleted, too (1 or 0), then for each task: id, and the time at which it finished when it was looked at, or
--        empty
-- Reply  for each task, see requeue.lua

local dead = require('dead')
local queue = require('queue')
local task = require('task')

return function(KEYS, ARGV)
  local q, is_deleted = queue.open(KEYS[1], ARGV[1]), ARGV[5] == '1'

  local function discard(it)
    dead.unlist(q, it)
    if is_deleted then
      dead.delete(q, it)
    else
      it.record.discarded = q.now
      task.rewrite_finished(q, it)
    end
    return 'done'
  end

  return dead.each(q, ARGV, 6, is_deleted and 'purge_dead_letters' or 'discard', 'dead_lettered ', false, discard)
end
end)()
modules['operations/prune'] = (function(...)
-- prune.lua: prunes records of succeeded tasks, see ../retained.lua.
-- KEYS   1 root
-- ARGV   1 bytes to keep, 2 minimum age in ms; for a manual action also 3 target, 4 actor and 5 reason for the audit log
-- Reply  number of pruned records, their size in bytes, size of the records that are left

local queue = require('queue')
local retained = require('retained')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local tasks, freed, kept = retained.prune(q, tonumber(ARGV[1]), tonumber(ARGV[2]))
  if tasks > 0 and ARGV[3] then queue.audit(q, 'prune', ARGV[3], tasks, { ARGV[4], ARGV[5] }) end
  queue.close(q)
  return { tasks, freed, kept }
end
end)()
modules['operations/get'] = (function(...)
-- get.lua: returns everything about a task.
-- KEYS   1 root
-- ARGV   1 task id
-- Reply  nil if the task is unknown, else: status, name, options and record (JSON, see task.lua), payload, result or
--        nil, fields of its reports or nil, lines of its log or nil (see reports.lua)

local queue = require('queue')
local task = require('task')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local it = task.find(q, ARGV[1])
  if not it then return false end
  it.record.options = nil
  local options, record = cjson.encode(it.options), cjson.encode(it.record)
  local reply = { it.status, it.name, options, record, it.payload, it.result or false }
  if it.record.reports then
    reply[7] = redis.call('HGETALL', q.root .. 'reports:' .. it.id)
    reply[8] = redis.call('LRANGE', q.root .. 'log:' .. it.id, 0, -1)
  end
  return reply
end
end)()
modules['operations/find_by_key'] = (function(...)
-- find_by_key.lua: returns the tasks with an idempotency key.
-- KEYS   1 root
-- ARGV   1 key
-- Reply  for each task name under which a task has the key: the name, and the id of the task

local keys = require('keys')
local queue = require('queue')

return function(KEYS, ARGV)
  local q, reply = queue.open(KEYS[1]), {}
  for _, name in ipairs(redis.call('SMEMBERS', q.root .. 'keyed')) do
    local it = keys.find(q, name, ARGV[1])
    if it then
      reply[#reply + 1] = name
      reply[#reply + 1] = it.id
    end
  end
  return reply
end
end)()
modules['operations/stats'] = (function(...)
-- stats.lua: counts the tasks of a queue.
-- KEYS   1 root
-- Reply  ready tasks, running tasks, dead letters, then names and values of the counters (see queue.lua)

local ready = require('ready')

return function(KEYS)
  local q = { root = KEYS[1] }
  local queued, running = ready.count(q, redis.call('GET', q.root .. 'priorities') or '')
  return { queued, running, redis.call('XLEN', q.root .. 'dead'), unpack(redis.call('HGETALL', q.root .. 'counters')) }
end
end)()
modules['operations/list'] = (function(...)
-- list.lua: lists tasks with a status whose tasks are in a sorted key.
-- KEYS   1 root
-- ARGV   1 status: queued, running, pending, retrying or dead_lettered, 2 the position in the last reply, or empty,
--        3 maximum number of tasks to examine, 4 `newest` to start with the newest
-- Reply  time of the store, position to continue from (empty at the end), then for each task: id, its position,
--        summary (see summary.lua)
--
-- A call returns early if it has read many bytes, because a stream is read with its payloads.

local queue = require('queue')
local ready = require('ready')
local summary = require('summary')
local task = require('task')

-- Reads the entries of a stream between two ids, in growing pages. Stops if `visit` returns nil or too many bytes were
-- read. Returns whether it reached the end.
local function each_entry(stream, low, high, is_newest, visit)
  local count, bytes = 1, 0
  while true do
    local page
    if is_newest then
      page = redis.call('XREVRANGE', stream, high, low, 'COUNT', count)
    else
      page = redis.call('XRANGE', stream, low, high, 'COUNT', count)
    end
    for _, entry in ipairs(page) do
      local handled = visit(entry[1], entry[2])
      if not handled then return false end
      bytes = bytes + handled
      if bytes > ready.BYTES then return false end
    end
    if #page < count then return true end
    local last = '(' .. page[#page][1]
    if is_newest then high = last else low = last end
    count = math.min(128, math.max(1, math.floor(ready.BYTES / 4 / (bytes / count + 1))), count * 4)
  end
end

-- Like `each_entry`, for the entries of running tasks.
local function each_running(stream, low, high, is_newest, visit)
  local group, bytes = ready.group(stream), 0
  if not group then return true end
  -- XPENDING cannot start at the end. There are no more running tasks than the workers have slots.
  local count = is_newest and group.pending + 1 or queue.BATCH
  local running = redis.call('XPENDING', stream, ready.GROUP, low, high, count)
  for i = 1, #running do
    local id = running[is_newest and #running + 1 - i or i][1]
    local entry = redis.call('XRANGE', stream, id, id)[1]
    local handled = visit(id, entry and entry[2])
    if not handled then return false end
    bytes = bytes + handled
    if bytes > ready.BYTES then return false end
  end
  return #running < count
end

-- Lists ready or running tasks of one stream.
local function list_stream(q, c, priority, from)
  local stream = q.root .. 'p' .. priority
  local low, high = '-', '+'
  if from and c.is_newest then high = '(' .. from elseif from then low = '(' .. from end
  local each = c.status == 'running' and each_running or each_entry
  return each(stream, low, high, c.is_newest, function(id, fields)
    if c.left == 0 then return nil end
    local entry = priority .. '-' .. id
    c.left, c.reached = c.left - 1, entry
    if not fields then return 0 end -- The entry was deleted by hand.
    if c.status == 'running' or not ready.holder(q, entry) then
      local it = task.load(q, entry, fields)
      it.status = c.status
      c.add(it)
    end
    return #fields[2]
  end)
end

local function list_streams(q, c, cursor)
  local priority, from = string.match(cursor, '^(%d+)%-(.+)$')
  local first, last, step = ready.SUSPECTS, 0, -1
  if c.is_newest then first, last, step = 0, ready.SUSPECTS, 1 end
  local existing = redis.call('GET', q.root .. 'priorities')
  for p = tonumber(priority) or first, last, step do
    local may_exist = not existing or string.find(' ' .. existing .. ' ', ' ' .. p .. ' ', 1, true)
    if may_exist and not list_stream(q, c, p, tostring(p) == priority and from or nil) then return false end
  end
  return true
end

-- Returns the number of members of `due` before a position. `after`: includes the member at the position.
local function rank(q, time, member, after)
  local low = redis.call('ZCOUNT', q.root .. 'due', '-inf', '(' .. time)
  local high = redis.call('ZCOUNT', q.root .. 'due', '-inf', time)
  while low < high do
    local middle = math.floor((low + high) / 2)
    local found = redis.call('ZRANGE', q.root .. 'due', middle, middle)[1]
    if found < member or after and found == member then low = middle + 1 else high = middle end
  end
  return low
end

local function list_due(q, c, cursor)
  local time, member = string.match(cursor, '^(%S+) (%S+)$')
  local total, at, bytes = redis.call('ZCARD', q.root .. 'due'), 0, 0
  if c.is_newest then at = total - 1 end
  if time then at = c.is_newest and rank(q, time, member, false) - 1 or rank(q, time, member, true) end
  while at >= 0 and at < total do
    if c.left == 0 or bytes > ready.BYTES then return false end
    local found = redis.call('ZRANGE', q.root .. 'due', at, at, 'WITHSCORES')
    c.left, c.reached = c.left - 1, found[2] .. ' ' .. found[1]
    local it = not string.find(found[1], '^[@~]') and task.find_unfinished(q, found[1])
    if it then bytes = bytes + #it.payload end
    if it and it.status == c.status then c.add(it) end
    at = at + (c.is_newest and -1 or 1)
  end
  return true
end

local function list_dead(q, c, cursor)
  local low, high = '-', '+'
  if cursor ~= '' and c.is_newest then high = '(' .. cursor elseif cursor ~= '' then low = '(' .. cursor end
  return each_entry(q.root .. 'dead', low, high, c.is_newest, function(place, fields)
    if c.left == 0 then return nil end
    local it = task.find(q, fields[2])
    c.left, c.reached = c.left - 1, place
    if it and it.record.dead == place then c.add(it) end
    return it and #it.payload or 0
  end)
end

return function(KEYS, ARGV)
  local q, status, cursor = queue.open(KEYS[1]), ARGV[1], ARGV[2]
  local reply = { q.now, '' }
  local c = { status = status, left = tonumber(ARGV[3]), is_newest = ARGV[4] == 'newest', reached = cursor }
  function c.add(it)
    reply[#reply + 1] = it.id
    reply[#reply + 1] = c.reached
    reply[#reply + 1] = summary(it)
  end
  local list = list_streams
  if status == 'dead_lettered' then list = list_dead end
  if status == 'pending' or status == 'retrying' then list = list_due end
  if not list(q, c, cursor) then reply[2] = c.reached end
  return reply
end
end)()
modules['operations/list_finished'] = (function(...)
-- list_finished.lua: lists finished tasks of one key.
-- KEYS   1 root
-- ARGV   1 status, 2 key (`done:..`, see task.lua), 3 cursor of HSCAN
-- Reply  time of the store, next cursor, then for each task: id, empty, summary (see summary.lua)

local queue = require('queue')
local ready = require('ready')
local summary = require('summary')
local task = require('task')

return function(KEYS, ARGV)
  local q, status, key, cursor = queue.open(KEYS[1]), ARGV[1], ARGV[2], ARGV[3]
  local reply, bytes = { q.now, '0' }, 0

  local function add(id, text)
    local it = task.open_finished(q, id, text)
    bytes = bytes + #text
    if not it or it.status ~= status then return end
    reply[#reply + 1] = id
    reply[#reply + 1] = ''
    reply[#reply + 1] = summary(it)
  end

  local id = string.match(key, ':done:(%d%-%d+%-%d+)$')
  if id then
    local text = redis.call('GET', key)
    if text then add(id, text) end
    return reply
  end
  local count = 1
  repeat
    local page = redis.call('HSCAN', key, cursor, 'COUNT', count)
    cursor = page[1]
    for i = 1, #page[2], 2 do add(page[2][i], page[2][i + 1]) end
    -- A page is read with its payloads, so large ones are read one by one.
    count = 16 * bytes > ready.BYTES and 1 or math.min(2 * count, 128)
  until cursor == '0' or bytes > ready.BYTES
  reply[2] = cursor
  return reply
end
end)()
modules['operations/begin_once'] = (function(...)
-- begin_once.lua: begins work that is done at most once per key.
-- KEYS   1 root
-- ARGV   1 key, 2 entry of the attempt, 3 its worker, 4 number of the run
-- Reply  `begun`, `busy` (another attempt does it), `lost` (the attempt has lost its lease), or `done` and the result

local once = require('once')

return function(KEYS, ARGV)
  local q, key, entry, worker, run = { root = KEYS[1] }, unpack(ARGV)
  if not once.is_current(q, entry, worker) then return { 'lost' } end
  local work, result = once.read(q, key)
  if work and work.done then return { 'done', result } end
  if work and work.entry ~= entry and once.is_current(q, work.entry) then return { 'busy' } end
  once.write(q, key, entry, run)
  return { 'begun' }
end
end)()
modules['operations/end_once'] = (function(...)
-- end_once.lua: ends work that is done at most once per key.
-- KEYS   1 root
-- ARGV   1 key, 2 entry of the attempt, 3 its worker, 4 number of the run; if it was done: 5 for how many ms the result
--        is kept, 6 result
-- Reply  1 if the work belonged to this run, else 0

local once = require('once')

return function(KEYS, ARGV)
  local q, key, entry, worker, run, retention, result = { root = KEYS[1] }, unpack(ARGV)
  local work = once.read(q, key)
  if not work or work.entry ~= entry or work.run ~= run then return 0 end
  if work.done then return retention and 1 or 0 end -- an earlier copy of this call
  if not retention then
    redis.call('DEL', q.root .. 'once:' .. key)
    return 1
  end
  if not once.is_current(q, entry, worker) then return 0 end
  once.write(q, key, entry, run, result, retention)
  return 1
end
end)()
modules['operations/advance'] = (function(...)
-- advance.lua: stores what an attempt of a workflow has done, and enqueues its steps.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 entry, 3 task id, 4 number of entries that the history has already, 5 number of
--        new ones, then these, then for each task: queue, priority, name, payload, options and how it is enqueued (see
--        enqueue.lua)
-- Reply  1 if the attempt holds its lease and the known entries exist, else 0, and then nothing changes

local flow = require('flow')
local outbox = require('outbox')
local queue = require('queue')
local ready = require('ready')
local steps = require('steps')
local task = require('task')

local function enqueue(q, name, priority, task_name, payload, text, how)
  local step, place, ended
  if task.decode(how).transfer then
    local transfer = outbox.add(q, name, { 'enqueue', priority, task_name, text, how }, payload)
    step, place = task.decode(text).step, name .. ' - ' .. transfer
  else
    step, place, ended = steps.enqueue(q, name, priority, task_name, payload, text, how)
  end
  if ended then return flow.end_step(q, step, ended) end
  if step then flow.set_place(q, step, place) end
end

return function(KEYS, ARGV)
  local q, entry, id, known, count = queue.open(KEYS[1], ARGV[1]), ARGV[2], ARGV[3], tonumber(ARGV[4]), tonumber(ARGV[5])
  if not ready.holder(q, entry) then return 0 end
  local entries = q.root .. 'entries:' .. id
  local stored = redis.call('LLEN', entries)
  if stored < known then return 0 end -- A failover has lost an earlier call.
  if stored > known then return 1 end -- This is a repeated call.
  local it = { id = id, entry = entry, record = {} }
  task.attach(it, task.text(q, id))
  flow.begin(q, it)
  redis.call('RPUSH', entries, unpack(ARGV, 6, 5 + count))
  for i = 6 + count, #ARGV, 6 do enqueue(q, unpack(ARGV, i, i + 5)) end
  queue.close(q)
  return 1
end
end)()
modules['operations/history'] = (function(...)
-- history.lua: returns a part of the history of a workflow.
-- KEYS   1 root
-- ARGV   1 task id, 2 number of entries and 3 number of messages that the caller has already
-- Reply  reason of a requested cancellation, or nil; number of messages that resume it; the next entries; the next messages
--        (see flow.lua); 1 if there may be more, else 0

local queue = require('queue')
local ready = require('ready')
local task = require('task')

local STEP, MOST = 16, 1024

-- Returns values of a list, up to a number and an approximate size, and whether these are the last.
local function read(key, first)
  local found, bytes = {}, 0
  while #found < MOST and bytes < ready.BYTES do
    local next = redis.call('LRANGE', key, first + #found, first + #found + STEP - 1)
    for _, value in ipairs(next) do
      found[#found + 1] = value
      bytes = bytes + #value
    end
    if #next < STEP then return found, true end
  end
  return found, false
end

return function(KEYS, ARGV)
  local q, id = queue.open(KEYS[1]), ARGV[1]
  local entries, is_last_entry = read(q.root .. 'entries:' .. id, ARGV[2])
  local messages, is_last_message = read(q.root .. 'messages:' .. id, ARGV[3])
  return {
    task.cancellation(task.text(q, id)) or false, redis.call('HGET', q.root .. 'flow:' .. id, 'wakes') or '0',
    entries, messages, is_last_entry and is_last_message and 0 or 1,
  }
end
end)()
modules['operations/steps'] = (function(...)
-- steps.lua: returns a part of the unfinished steps of a workflow.
-- KEYS   1 root
-- ARGV   1 task id, 2 cursor, first 0
-- Reply  next cursor, or 0; a list with, for each step, number of the call and position, queue and task id (see flow.lua)

return function(KEYS, ARGV)
  return redis.call('HSCAN', KEYS[1] .. 'steps:' .. ARGV[1], ARGV[2], 'COUNT', 1000)
end
end)()
modules['operations/signal'] = (function(...)
-- signal.lua: sends a signal to a workflow.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 task id, 3 a random text that identifies the call, 4 message (see flow.lua)
-- Reply  1, or 0 if the task is finished or unknown

local flow = require('flow')
local queue = require('queue')
local task = require('task')

local REMEMBERED = 600000

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local sent = q.root .. 'sent:' .. ARGV[3]
  -- A repeated call writes, too, so that WAIT covers the first one.
  if redis.call('PEXPIRE', sent, REMEMBERED) == 1 then return 1 end
  local it = task.find_unfinished(q, ARGV[2])
  if not it then return 0 end
  redis.call('SET', sent, 1, 'PX', REMEMBERED)
  flow.begin(q, it)
  flow.send(q, it.id, ARGV[4], true)
  queue.close(q)
  return 1
end
end)()
modules['operations/pause'] = (function(...)
-- pause.lua: pauses or resumes a queue. A paused queue accepts tasks, and delivers none. A resume also releases the tasks
-- that are held by name.
-- KEYS   1 root
-- ARGV   1 `pause` or `resume`, 2 target, 3 actor and 4 reason for the audit log
-- Reply  1, or 0 if the queue was in this state before

local limits = require('limits')
local queue = require('queue')

return function(KEYS, ARGV)
  local q, is_pause = queue.open(KEYS[1]), ARGV[1] == 'pause'
  local all = limits.read(q)
  if is_pause == (all.paused ~= nil) and (is_pause or not limits.is_held(q)) then return 0 end
  all.paused = is_pause and { q.now, ARGV[3], ARGV[4] } or nil
  if not is_pause then limits.release_held(q) end
  limits.write(q)
  queue.audit(q, ARGV[1], ARGV[2], 0, { ARGV[3], ARGV[4] })
  if not is_pause then queue.notify(q) end
  queue.close(q)
  return 1
end
end)()
modules['operations/set_limits'] = (function(...)
-- set_limits.lua: changes limits. Running tasks continue, and count.
-- KEYS   1 root
-- ARGV   1 target (empty: nothing for the audit log), 2 actor and 3 reason, then for each limit: `depth`,
--        `concurrency`, `rate`, `set`, `declared`, `set_rate`, `declared_rate` or `groups`, the task name (empty for the
--        first three), and the limit (-1: unlimited, empty: none of this kind; a rate: starts, seconds and burst; for
--        groups: a concurrency limit and a rate)

local limits = require('limits')
local queue = require('queue')
local ready = require('ready')

-- Returns a limit from its text, and whether it differs from the former one.
local function parse(text, before)
  local numbers = {}
  for number in string.gmatch(text, '%-?%d+') do numbers[#numbers + 1] = tonumber(number) end
  local value = numbers[2] and numbers or numbers[1]
  return value, cjson.encode({ value }) ~= cjson.encode({ before })
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local all, names, changed, is_new = limits.read(q), {}, false, false
  local changed_groups = {}
  for i = 4, #ARGV, 3 do
    local is_other
    local field, name, text = ARGV[i], ARGV[i + 1], ARGV[i + 2]
    if name == '' then
      local had_limit = all[field]
      all[field], is_other = parse(text, had_limit)
      is_new = is_new or field == 'concurrency' and all[field] and not had_limit
    else
      local had_limit = limits.of(q, name)
      all[field] = all[field] or {}
      -- While tasks wait in groups, their limits end, but not their turns. Workers declare this again and again.
      if field == 'groups' and text == '' and redis.call('EXISTS', q.root .. 'groups:' .. name) == 1 then text = '0 0 0 0' end
      all[field][name], is_other = parse(text, all[field][name])
      is_new = is_new or field == 'groups' and is_other and text ~= '' and all[field][name][1] > 0
      is_new = is_new or limits.of(q, name) and not had_limit
      names[#names + 1] = name
      if field == 'groups' and is_other then changed_groups[#changed_groups + 1] = name end
    end
    changed = changed or is_other
  end
  if not changed then return end
  if is_new then all.adopt = ready.SUSPECTS .. ' -' end
  for _, name in ipairs(names) do
    all.freed = all.freed or not limits.of(q, name) and redis.call('EXISTS', q.root .. 'waiting:' .. name) == 1 or nil
  end
  limits.write(q)
  if all.adopt then limits.adopt(q) end
  for _, name in ipairs(changed_groups) do limits.update_turns(q, name) end
  for _, name in ipairs(names) do
    if not limits.of(q, name) then redis.call('DEL', q.root .. 'permits:' .. name) end
    limits.touch(q, name)
  end
  if ARGV[1] ~= '' then queue.audit(q, 'set_limits', ARGV[1], 0, { ARGV[2], ARGV[3] }) end
  queue.notify(q)
  queue.close(q)
end
end)()
modules['operations/limits'] = (function(...)
-- limits.lua: returns the limits of a queue and whether it is paused.
-- KEYS   1 root
-- ARGV   1 number of groups to return for each name
-- Reply  the limits (JSON, see ../limits.lua), then for each limited name: the name, the number of running tasks, the
--        number of skipped tasks without a group, the number of groups with waiting tasks, and those of them with the most:
--        group, number of waiting tasks, and the time until which none starts, since a service refused a call, or 0

local limits = require('limits')
local queue = require('queue')

local function groups(q, name, most)
  local key, found = q.root .. 'groups:' .. name, {}
  local first = redis.call('ZREVRANGE', key, 0, most - 1, 'WITHSCORES')
  for i = 1, #first, 2 do
    local held = tonumber(redis.call('ZSCORE', q.root .. 'held:' .. name, first[i]) or 0)
    for _, value in ipairs({ first[i], tonumber(first[i + 1]), held > q.now and held or 0 }) do found[#found + 1] = value end
  end
  return redis.call('ZCARD', key), found
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local all, names = limits.read(q), {}
  limits.is_held(q)
  for _, field in ipairs(limits.BY_NAME) do
    for name in pairs(all[field] or {}) do names[name] = true end
  end
  for _, name in ipairs(redis.call('ZRANGE', q.root .. 'free', 0, -1)) do names[name] = true end
  local reply = { cjson.encode(all) }
  for name in pairs(names) do
    reply[#reply + 1] = name
    reply[#reply + 1] = redis.call('SCARD', q.root .. 'permits:' .. name)
    reply[#reply + 1] = redis.call('ZCARD', q.root .. 'waiting:' .. name)
    reply[#reply + 1], reply[#reply + 2] = groups(q, name, ARGV[1])
  end
  return reply
end
end)()
modules['operations/beat'] = (function(...)
-- beat.lua: sends the heartbeat of a worker to a queue in which it owns tasks.
-- KEYS   1 root
-- ARGV   1 worker, 2 heartbeat timeout in ms

local queue = require('queue')
local workers = require('workers')

return function(KEYS, ARGV)
  workers.beat(queue.open(KEYS[1]), ARGV[1], ARGV[2])
end
end)()
modules['operations/heartbeat'] = (function(...)
-- heartbeat.lua: stores the heartbeat of a worker. The keys belong to no queue.
-- KEYS   1 root, `dtq:{@fleet}:`
-- ARGV   1 bound of the event stream, 2 worker, 3 for how many ms the heartbeat counts, 4 description (JSON),
--        5 version, 6 bound of the list of versions
-- Reply  time of the store
--
--   alive     sorted set: workers by the time at which their heartbeat expires
--   workers   hash, by worker: `<started> <ms for which a heartbeat counts> <description>`
--   versions  list, oldest first: `<time> <version>` for each start of a version
--   events    stream: `worker_started` or `worker_stopped`, and the worker

local queue = require('queue')

-- Removes workers whose heartbeat expired.
local function remove_gone(q)
  local gone = redis.call('ZRANGEBYSCORE', q.root .. 'alive', '-inf', q.now, 'LIMIT', 0, queue.BATCH)
  if not gone[1] then return end
  redis.call('HDEL', q.root .. 'workers', unpack(gone))
  redis.call('ZREM', q.root .. 'alive', unpack(gone))
end

-- Records the start of a new worker's version, unless it is the latest one or another live worker has it.
local function note_version(q, worker, version, kept)
  local key = q.root .. 'versions'
  if version == '' or string.match(redis.call('LINDEX', key, -1) or '', ' (.*)$') == version then return end
  for _, other in ipairs(redis.call('ZRANGEBYSCORE', q.root .. 'alive', '(' .. q.now, '+inf')) do
    local text = other ~= worker and redis.call('HGET', q.root .. 'workers', other)
    if text and cjson.decode(string.match(text, '{.*')).version == version then return end
  end
  redis.call('RPUSH', key, q.now .. ' ' .. version)
  redis.call('LTRIM', key, -kept, -1)
end

return function(KEYS, ARGV)
  local q, worker = queue.open(KEYS[1], ARGV[1]), ARGV[2]
  local before = redis.call('HGET', q.root .. 'workers', worker)
  local started = before and string.match(before, '^%d+') or q.now
  local text = started .. ' ' .. ARGV[3] .. ' ' .. ARGV[4]
  if text ~= before then redis.call('HSET', q.root .. 'workers', worker, text) end
  redis.call('ZADD', q.root .. 'alive', q.now + ARGV[3], worker)
  if not before then
    queue.event(q, 'worker_started', worker, 1)
    remove_gone(q)
    note_version(q, worker, ARGV[5], ARGV[6])
  end
  queue.close(q)
  return q.now
end
end)()
modules['operations/farewell'] = (function(...)
-- farewell.lua: removes a worker that stops.
-- KEYS   1 root, `dtq:{@fleet}:`
-- ARGV   1 bound of the event stream, 2 worker

local queue = require('queue')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  redis.call('ZREM', q.root .. 'alive', ARGV[2])
  if redis.call('HDEL', q.root .. 'workers', ARGV[2]) == 1 then queue.event(q, 'worker_stopped', ARGV[2], 1) end
  queue.close(q)
end
end)()
modules['operations/workers'] = (function(...)
-- workers.lua: returns the workers with a current heartbeat.
-- KEYS   1 root, `dtq:{@fleet}:`
-- Reply  for each worker: its id, and `<started> <latest heartbeat> <description>` (see heartbeat.lua)

local queue = require('queue')

return function(KEYS)
  local q, reply = queue.open(KEYS[1]), {}
  local alive = redis.call('ZRANGEBYSCORE', q.root .. 'alive', '(' .. q.now, '+inf', 'WITHSCORES')
  for i = 1, #alive, 2 do
    local text = redis.call('HGET', q.root .. 'workers', alive[i])
    local started, counts, description = string.match(text or '', '^(%d+) (%d+) (.*)$')
    -- After the clock was set back, a heartbeat may be in the future. It counts only if it is less than its timeout ahead.
    if started and alive[i + 1] - counts < q.now + counts then
      reply[#reply + 1] = alive[i]
      reply[#reply + 1] = started .. ' ' .. alive[i + 1] - counts .. ' ' .. description
    end
  end
  return reply
end
end)()
modules['operations/declare_schedules'] = (function(...)
-- declare_schedules.lua: declares the schedules of a worker's code.
-- KEYS   1 root
-- ARGV   1 stamp that the first declaration of this worker returned, or empty, then for each schedule: name, whether
--        runs are skipped while the last task is unfinished (1 or 0), definition
-- Reply  stamp, then for each schedule: `current`, `new`, `outdated` (a worker that started later declares another
--        one), `taken` (a client made one of this name), or `full`

local queue = require('queue')
local schedules = require('schedules')

local function declare(q, stamp, name, skips_overlaps, definition)
  local it = schedules.read(q, name)
  if not it and schedules.is_full(q) then return 'full' end
  if it and it.origin ~= 'code' then return 'taken' end
  local differs = it and (it.definition ~= definition or it.skips_overlaps ~= skips_overlaps)
  if differs and stamp <= it.stamp and q.now < it.declared_until then return 'outdated' end
  local answer = it and 'current' or 'new'
  if not it then
    it = schedules.new(q, 'code', skips_overlaps, definition)
    schedules.restart(q, name, it)
  elseif differs then
    it.skips_overlaps, it.definition = skips_overlaps, definition
    schedules.restart(q, name, it)
  elseif it.left then
    schedules.look_at(q, name, not it.paused and (it.next or q.now) or nil) -- Runs since then were missed.
  end
  it.left = nil
  it.stamp = math.max(it.stamp or 0, stamp)
  it.declared_until = math.max(it.declared_until or 0, q.now + schedules.DECLARED_FOR)
  schedules.write(q, name, it)
  return answer
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local stamp = tonumber(ARGV[1]) or q.now
  local reply = { stamp }
  for i = 2, #ARGV, 3 do reply[#reply + 1] = declare(q, stamp, ARGV[i], ARGV[i + 1] == '1', ARGV[i + 2]) end
  queue.record_time(q)
  queue.close(q)
  return reply
end
end)()
modules['operations/change_schedule'] = (function(...)
-- change_schedule.lua: adds, changes, pauses, resumes or removes a schedule.
-- KEYS   1 root
-- ARGV   1 action, 2 name, 3 target, 4 actor and 5 reason for the audit log; to add or change: 6 whether runs are
--        skipped while the last task is unfinished (1 or 0), 7 definition
-- Reply  `done`, `not_found`, `exists`, `in_code` (declared by workers), or `full`

local queue = require('queue')
local schedules = require('schedules')

local actions = {}

local function is_same(it, skips_overlaps, definition)
  return it.origin == 'client' and it.definition == definition and it.skips_overlaps == skips_overlaps
end

function actions.add_schedule(q, name, it, in_code, skips_overlaps, definition)
  if it and it.origin == 'client' then return is_same(it, skips_overlaps, definition) and 'unchanged' or 'exists' end
  if in_code then return 'exists' end
  if not it and schedules.is_full(q) then return 'full' end
  local new = schedules.new(q, 'client', skips_overlaps, definition)
  new.paused = it ~= nil and it.paused
  schedules.restart(q, name, new)
  schedules.write(q, name, new)
end

function actions.change_schedule(q, name, it, in_code, skips_overlaps, definition)
  if in_code then return 'in_code' end
  if is_same(it, skips_overlaps, definition) then return 'unchanged' end
  it.origin, it.left, it.skips_overlaps, it.definition = 'client', nil, skips_overlaps, definition
  schedules.restart(q, name, it)
  schedules.write(q, name, it)
end

function actions.pause_schedule(q, name, it)
  if it.paused then return 'unchanged' end
  it.paused, it.revision = true, it.revision + 1
  if not it.left then schedules.look_at(q, name, nil) end
  schedules.write(q, name, it)
end

function actions.resume_schedule(q, name, it)
  if not it.paused then return 'unchanged' end
  it.paused = false
  if not it.left then schedules.restart(q, name, it) end
  schedules.write(q, name, it)
end

function actions.remove_schedule(q, name, _, in_code)
  if in_code then return 'in_code' end
  schedules.remove(q, name)
end

return function(KEYS, ARGV)
  local q, action, name = queue.open(KEYS[1]), ARGV[1], ARGV[2]
  local it = schedules.read(q, name)
  -- A schedule that no worker declares any more can be replaced, but keeps its pause.
  local in_code = it and it.origin == 'code' and q.now < it.declared_until
  if not it and action ~= 'add_schedule' then return 'not_found' end
  local refusal = actions[action](q, name, it, in_code, ARGV[6] == '1', ARGV[7])
  if refusal == 'unchanged' then return 'done' end
  if refusal then return refusal end
  queue.audit(q, action, ARGV[3], 0, { ARGV[4], ARGV[5] })
  queue.close(q)
  return 'done'
end
end)()
modules['operations/run_schedule'] = (function(...)
-- run_schedule.lua: enqueues the tasks of a schedule's due runs, and stores the time of its next run.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 name, 3 revision and 4 time of the next run for which this was computed, 5
--        time of the next run after these, 6 time of the latest of these runs, 7 number of missed runs before these, 8
--        number of tasks, 9 priority, 10 task name, 11 payload, 12 options (JSON, or empty). If a person asked for it:
--        13 target, 14 actor and 15 reason for the audit log; then 5 changes nothing. Times are in ms, or empty.
-- Reply  `done` and the ids of the tasks, `skipped` (the last task is unfinished), or `outdated` (the schedule has
--        changed)

local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local schedules = require('schedules')
local task = require('task')

return function(KEYS, ARGV)
  local q, name, count, is_manual = queue.open(KEYS[1], ARGV[1]), ARGV[2], tonumber(ARGV[8]), ARGV[13] ~= nil
  local it = schedules.read(q, name)
  if not it or it.revision ~= tonumber(ARGV[3]) or it.next ~= tonumber(ARGV[4]) then return { 'outdated' } end
  local is_paused = limits.read(q).paused
  if not is_manual and (is_paused or it.paused or it.left) then return { 'outdated' } end

  it.skipped = it.skipped + ARGV[7]
  local reply = { 'done' }
  if count > 0 and not is_manual and it.skips_overlaps and it.last_task and task.find_unfinished(q, it.last_task) then
    reply[1], it.skipped = 'skipped', it.skipped + 1
  else
    for _ = 1, count do
      it.last_task = ready.add(q, ARGV[9], ARGV[10], ARGV[11], ARGV[12] ~= '' and ARGV[12] or nil)
      it.runs = it.runs + 1
      reply[#reply + 1] = it.last_task
      queue.event(q, 'queued', it.last_task, 1)
    end
    if count > 0 and not is_paused then queue.notify(q) end
    it.last = tonumber(ARGV[6]) or it.last
  end
  if is_manual then
    queue.audit(q, 'run_schedule', ARGV[13], count, { ARGV[14], ARGV[15] })
  else
    it.next = tonumber(ARGV[5])
    schedules.look_at(q, name, it.next)
  end
  schedules.write(q, name, it)
  queue.close(q)
  return reply
end
end)()
modules['operations/schedules'] = (function(...)
-- schedules.lua: returns the schedules of a queue.
-- KEYS   1 root
-- Reply  time of the store, then name and text of each schedule (see ../schedules.lua)

local queue = require('queue')

return function(KEYS)
  local q = queue.open(KEYS[1])
  return { q.now, unpack(redis.call('HGETALL', q.root .. 'schedules')) }
end
end)()
modules['operations/oldest_ready'] = (function(...)
-- oldest_ready.lua: returns since when the oldest ready task is ready.
-- KEYS   1 root
-- Reply  time in ms, or nil

local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local task = require('task')

-- How many running tasks of a stream are examined. Skipped tasks behind more of them are not found.
local RUNNING = 512

local function first_between(stream, low, high)
  return redis.call('XRANGE', stream, low, high, 'COUNT', 1)[1]
end

-- Returns the first entry of a stream that is not running.
local function first_ready(q, priority)
  local stream = q.root .. 'p' .. priority
  local group = ready.group(stream)
  if not group then return first_between(stream, '-', '+') end
  if redis.call('XLEN', stream) == group.pending then return nil end
  if limits.is_by_name(q) or tonumber(priority) == ready.SUSPECTS then
    -- Skipped tasks are in the gaps between the running ones.
    local low = '-'
    for _, running in ipairs(redis.call('XPENDING', stream, ready.GROUP, '-', '+', RUNNING)) do
      local skipped = first_between(stream, low, '(' .. running[1])
      if skipped then return skipped end
      low = '(' .. running[1]
    end
    if group.pending <= RUNNING then return first_between(stream, low, '+') end
  end
  return first_between(stream, '(' .. group['last-delivered-id'], '+')
end

return function(KEYS)
  local q, oldest = queue.open(KEYS[1]), nil
  for priority in string.gmatch(redis.call('GET', q.root .. 'priorities') or '', '%d+') do
    local first = first_ready(q, priority)
    if first then
      oldest = math.min(oldest or math.huge, task.ready_since(task.open(priority .. '-' .. first[1], first[2])))
    end
  end
  return oldest
end
end)()
modules['operations/add_to_series'] = (function(...)
-- add_to_series.lua: merges numbers into the current points of series.
-- KEYS   1 root
-- ARGV   1 how many numbers are maxima and not sums, then for each series: span, its step in ms, its number of points,
--        task name or empty, numbers (JSON)

local queue = require('queue')
local series = require('series')

local function merge(text, more, maxima)
  local numbers = cjson.decode(text)
  for i, number in ipairs(cjson.decode(more)) do
    local before = numbers[i] or 0
    numbers[i] = i <= maxima and math.max(before, number) or before + number
  end
  return cjson.encode(numbers)
end

-- Lists a task name that has a new point, and removes the names whose points have left the span.
local function list_name(key, name, start, length)
  redis.call('ZADD', key, start, name)
  redis.call('ZREMRANGEBYSCORE', key, '-inf', start - length)
  redis.call('PEXPIRE', key, length)
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  for i = 2, #ARGV, 5 do
    local span, step, points, name, numbers = unpack(ARGV, i, i + 4)
    local key, start, field = series.key(q, span, name), series.locate(q, step, points, 0)
    local before = string.match(redis.call('HGET', key, field) or '', '^' .. start .. ' (.*)$')
    redis.call('HSET', key, field, start .. ' ' .. (before and merge(before, numbers, tonumber(ARGV[1])) or numbers))
    if not before then
      redis.call('PEXPIRE', key, step * points)
      if name ~= '' then list_name(q.root .. 'counted:' .. span, name, start, step * points) end
    end
  end
end
end)()
modules['operations/series'] = (function(...)
-- series.lua: returns the latest points of series.
-- KEYS   1 root
-- ARGV   1 span, 2 its step in ms, 3 its number of points, 4 number of steps to read, 5 task name, or empty for the whole
--        queue; without it, each task name
-- Reply  time of the store, then for each series: its name, and a list of values (see ../series.lua). The list may also
--        contain nil, and points outside of these steps.

local queue = require('queue')
local series = require('series')

return function(KEYS, ARGV)
  local q, span = queue.open(KEYS[1]), ARGV[1]
  if ARGV[5] then return { q.now, ARGV[5], redis.call('HVALS', series.key(q, span, ARGV[5])) } end
  local reply, fields, first = { q.now }, {}, nil
  for back = 0, ARGV[4] - 1 do first, fields[back + 1] = series.locate(q, ARGV[2], ARGV[3], back) end
  for _, name in ipairs(redis.call('ZRANGEBYSCORE', q.root .. 'counted:' .. span, first, '+inf')) do
    reply[#reply + 1] = name
    reply[#reply + 1] = redis.call('HMGET', series.key(q, span, name), unpack(fields))
  end
  return reply
end
end)()
modules['operations/take_sampling_turn'] = (function(...)
-- take_sampling_turn.lua: selects the process that samples the queues in this minute.
-- KEYS   1 root, `dtq:{@fleet}:`
-- Reply  time of the store for the first caller in a minute, else nil
--
--   sampled   string: the number of the latest minute that had a caller

local queue = require('queue')

return function(KEYS)
  local q = queue.open(KEYS[1])
  local minute = tostring(math.floor(q.now / 60000))
  if redis.call('GET', q.root .. 'sampled') == minute then return nil end
  redis.call('SET', q.root .. 'sampled', minute)
  return q.now
end
end)()
modules['operations/queue_heartbeat'] = (function(...)
-- queue_heartbeat.lua: on a cluster, sends the heartbeat of a worker to one of its queues.
-- KEYS   1 root
-- ARGV   1 heartbeat timeout in ms, 2 the worker, if it owns tasks of the queue
-- Reply  time of the node, then the peers with which this worker exchanges transfers now (see outbox.lua)
--
--   exchanged   exists for a second after a worker got the peers, so that not every worker exchanges

local queue = require('queue')
local workers = require('workers')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  if ARGV[2] then workers.beat(q, ARGV[2], ARGV[1]) end
  local peers = redis.call('HKEYS', q.root .. 'peers')
  local has_turn = peers[1] and redis.call('SET', q.root .. 'exchanged', 1, 'NX', 'PX', 1000)
  if has_turn then queue.record_time(q) end
  return { q.now, has_turn and peers or {} }
end
end)()
modules['operations/exchange'] = (function(...)
-- exchange.lua: applies the transfers of a peer, and returns those for it. See outbox.lua.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 peer, then this queue's part of the peer's reply to this operation, if there is one
-- Reply  1 the errors of transfers that failed, one on each line. Then the part for the peer: 2 last transfer of the peer
--        that this queue has applied, 3 id after which the following transfers were read, then id and text of each
--        transfer for the peer. That part is empty if the peer's transfers are not the next ones: another process was
--        faster, or there was a failover.

local flow = require('flow')
local outbox = require('outbox')
local queue = require('queue')
local steps = require('steps')
local task = require('task')

-- Returns whether a workflow waits for this task or transfer. After a failover it may have called the step again.
local function is_awaited(q, peer, step, id)
  local name, task_id, transfer = string.match(flow.place(q, step) or '', '^(%S+) (%S+) (%S+)$')
  return name == peer and (id == task_id or id == transfer)
end

-- A function for each kind of transfer. It gets the id and the payload of the transfer, then the rest of its JSON.
local apply = {}

function apply.rewind() end

function apply.enqueue(q, peer, id, payload, priority, task_name, text, how)
  local step, place, ended = steps.enqueue(q, queue.name(q), priority, task_name, payload, text, how)
  if step then outbox.add(q, peer, { ended and 'ended' or 'enqueued', step, id }, ended or place) end
end

function apply.enqueued(q, peer, _, place, step, transfer)
  if is_awaited(q, peer, step, transfer) then flow.set_place(q, step, place .. ' ' .. transfer) end
end

function apply.ended(q, peer, _, message, step, task_or_transfer)
  if is_awaited(q, peer, step, task_or_transfer) then flow.end_step(q, step, message) end
end

local function apply_text(q, peer, id, text)
  local transfer, payload = queue.decode(text)
  apply[transfer[1]](q, peer, id, payload, unpack(transfer, 2))
end

-- Ends the step of an `enqueue` transfer as failed, so that its workflow can react. Returns false for other transfers.
local function fail_step(q, peer, id, text, reason)
  local transfer = queue.decode(text)
  local step = transfer[1] == 'enqueue' and task.decode(transfer[4]).step
  if not step then return false end
  -- The step has no task, so the message names the workflow.
  local message = flow.end_message(step, step[1] .. ':' .. step[2], 'failed', cjson.encode('not enqueued: ' .. reason), true)
  outbox.add(q, peer, { 'ended', step, id }, message)
  return true
end

-- Applies a transfer. Returns its error if it fails, for example because another program has overwritten a key. It then
-- ends its step, or is set aside, so that it blocks no later transfer.
local function try_apply(q, peer, id, text)
  local is_applied, failure = pcall(apply_text, q, peer, id, text)
  if is_applied then return nil end
  local reason = type(failure) == 'table' and failure.err or tostring(failure)
  local is_ok, has_ended = pcall(fail_step, q, peer, id, text, reason)
  if not (is_ok and has_ended) then redis.call('RPUSH', q.root .. 'failed:' .. peer, id .. ' ' .. text) end
  return id .. ' ' .. string.match(text, '^[^\n]*') .. ': ' .. reason
end

-- Repeats the oldest transfer that was set aside. Its error was reported when it first failed.
local function repeat_failed(q, peer)
  local failed = redis.call('LPOP', q.root .. 'failed:' .. peer)
  if failed then try_apply(q, peer, string.match(failed, '^(%S+) (.*)$')) end
end

return function(KEYS, ARGV)
  local q, peer, applied_there, read_after = queue.open(KEYS[1], ARGV[1]), ARGV[2], ARGV[3], ARGV[4]
  local applied = redis.call('HGET', q.root .. 'peers', peer) or '0-0'
  if ARGV[5] and read_after ~= applied then return { '' } end

  repeat_failed(q, peer)
  local errors = {}
  for i = 5, #ARGV, 2 do
    applied = ARGV[i]
    if outbox.receive(q, peer, applied, ARGV[i + 1]) then errors[#errors + 1] = try_apply(q, peer, applied, ARGV[i + 1]) end
  end
  queue.close(q)

  local reply = { table.concat(errors, '\n'), applied, applied_there or '' }
  if applied_there then outbox.read(q, peer, applied_there, reply) end
  return reply
end
end)()
modules['operations/list_queue'] = (function(...)
-- list_queue.lua: adds a queue to the set of queues. Unlike a plain SADD, it works on a server without free memory.
-- KEYS   1 root, `dtq:{@fleet}:`
-- ARGV   1 queue

return function(KEYS, ARGV)
  return redis.call('SADD', KEYS[1] .. 'queues', ARGV[1])
end
end)()
redis.register_function{ function_name = 'dtq_previous_enqueue', callback = modules['operations/enqueue'], flags = {  } }
redis.register_function{ function_name = 'dtq_previous_claim', callback = modules['operations/claim'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_may_start', callback = modules['operations/may_start'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_settle', callback = modules['operations/settle'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_renew', callback = modules['operations/renew'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_report', callback = modules['operations/report'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_cancel', callback = modules['operations/cancel'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_requeue', callback = modules['operations/requeue'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_discard', callback = modules['operations/discard'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_prune', callback = modules['operations/prune'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_get', callback = modules['operations/get'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_find_by_key', callback = modules['operations/find_by_key'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_stats', callback = modules['operations/stats'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_list', callback = modules['operations/list'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_list_finished', callback = modules['operations/list_finished'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_begin_once', callback = modules['operations/begin_once'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_end_once', callback = modules['operations/end_once'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_advance', callback = modules['operations/advance'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_history', callback = modules['operations/history'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_steps', callback = modules['operations/steps'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_signal', callback = modules['operations/signal'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_pause', callback = modules['operations/pause'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_set_limits', callback = modules['operations/set_limits'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_limits', callback = modules['operations/limits'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_beat', callback = modules['operations/beat'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_heartbeat', callback = modules['operations/heartbeat'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_farewell', callback = modules['operations/farewell'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_workers', callback = modules['operations/workers'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_declare_schedules', callback = modules['operations/declare_schedules'], flags = {  } }
redis.register_function{ function_name = 'dtq_previous_change_schedule', callback = modules['operations/change_schedule'], flags = {  } }
redis.register_function{ function_name = 'dtq_previous_run_schedule', callback = modules['operations/run_schedule'], flags = {  } }
redis.register_function{ function_name = 'dtq_previous_schedules', callback = modules['operations/schedules'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_oldest_ready', callback = modules['operations/oldest_ready'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_add_to_series', callback = modules['operations/add_to_series'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_series', callback = modules['operations/series'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_take_sampling_turn', callback = modules['operations/take_sampling_turn'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_queue_heartbeat', callback = modules['operations/queue_heartbeat'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_exchange', callback = modules['operations/exchange'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_list_queue', callback = modules['operations/list_queue'], flags = { 'allow-oom' } }
