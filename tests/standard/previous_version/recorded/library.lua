#!lua name=dtq_previous
local modules = {}
local function require(name) return modules[name] end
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
--   counters   hash: numbers of finished tasks by status, of retries, of missed schedule runs, and of bytes (see finished.lua)
--   wake       sorted set with at most one member: the notification for which idle workers wait. It wakes one of them.
--              `others`, `backlog` and `watch` limit who is woken: see claim.lua.
--   resume     like `wake`, for the claims of resumptions (see resumptions.lua)
--   audit      stream of manual actions
--   clock      the time of a recent call that may have started a wait: see clock_steps.lua

-- BATCH: how many tasks a call promotes, reclaims or skips at most. MAX_TTL: the longest time to live of a key in ms.
local queue = { GROUP = 'workers', BATCH = 128, AUDIT_ENTRIES = 10000, MAX_TTL = 1e13 }

-- Lua's `unpack` fails at about 8,000 values. Lists that are not bounded by BATCH go through `queue.in_parts`.
local MAX_UNPACK = 4096

-- How often the time is recorded, in ms. A shorter step of the clock may go unnoticed.
local CLOCK_INTERVAL = 1000

-- The texts of the integers up to MAX_SMALL that were formatted so far, and of the last large one. A batch repeats them.
local MAX_SMALL = 255
local small_integers = {}
local last_large, last_digits

-- Returns the time of the store in ms, as digits.
function queue.read_time()
  local time = redis.call('TIME')
  return time[1] .. string.sub('00000' .. time[2], -6, -4)
end

-- Reads `now`, the time of the store in ms, when it is first needed. `now_text` is the same as digits.
local clock = {
  __index = function(q, field)
    if field ~= 'now' and field ~= 'now_text' then return nil end
    q.now_text = queue.read_time()
    q.now = tonumber(q.now_text)
    return q[field]
  end,
}

-- Returns the JSON object in the first line of a text, and the text after that line, if there is any.
function queue.decode(text)
  local line_end = string.find(text, '\n', 1, true)
  if not line_end then return cjson.decode(text) end
  return cjson.decode(string.sub(text, 1, line_end - 1)), string.sub(text, line_end + 1)
end

-- Starts a call. `max_events`: approximate maximum length of the stream of events. Most calls use few of the collections, so each
-- is false until it has an item.
function queue.open(root, max_events)
  return setmetatable({
    root = root,
    max_events = max_events,
    write_lanes = false, -- a function that runs first: if a later write fails, every entry is in its lane
    finished = false, -- records of finished tasks: fields by key
    events = false, -- kind, list of ids, kind, list of ids, ..
    counters = false,
    deferred = false, -- functions that run after the events
    ended = false, -- entries to acknowledge and delete: lists of ids by stream
    notified = false,
    has_resumptions = false,
    has_new_tasks = false, -- the end of a task has made another one ready, which a claim may not have seen
    sequences = false, -- see ready.lua
    checked_stream = false,
    config = false, -- see limits/config.lua
  }, clock)
end

-- Formats an integer below 2^31 as an argument of a command. The server is slow to format a number itself.
function queue.integer(number)
  local text = small_integers[number] or string.format('%d', number)
  if number >= 0 and number <= MAX_SMALL then small_integers[number] = text end
  return text
end

-- Formats an integer of any size. Some servers would write a round one with an exponent.
function queue.digits(number)
  if number < 1e9 then return small_integers[number] or queue.integer(number) end
  if number ~= last_large then
    -- `%d` is much faster than `%.0f`, but may have only 32 bits.
    local low = number % 1e9
    last_large, last_digits = number, string.format('%d%09d', (number - low) / 1e9, low)
  end
  return last_digits
end

-- Returns the items of a list, which may be nil, as a set.
function queue.set_of(list)
  local set = {}
  for i = 1, list and #list or 0 do set[list[i]] = true end
  return set
end

-- Returns the values of a hash by field.
function queue.read_hash(key)
  local values = {}
  local fields = redis.call('HGETALL', key)
  for i = 1, #fields, 2 do values[fields[i]] = fields[i + 1] end
  return values
end

-- Appends the items of `more` to a list, and returns it. Without a list, returns `more` itself.
function queue.extend(list, more)
  if not list then return more end
  local length = #list
  for i = 1, #more do list[length + i] = more[i] end
  return list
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

-- Adds an event for each first attempt in a list of ids. The call takes the list over.
function queue.add_events(q, kind, ids)
  local events = q.events
  if not events then
    q.events = { kind, ids }
  elseif events[#events - 1] == kind then
    queue.extend(events[#events], ids)
  else
    queue.extend(events, { kind, ids })
  end
end

-- Adds an event of a task.
function queue.event(q, kind, id, attempt)
  local events = q.events
  if attempt ~= 1 then id = id .. '/' .. queue.digits(attempt) end
  if not events or events[#events - 1] ~= kind then return queue.add_events(q, kind, { id }) end
  local ids = events[#events]
  ids[#ids + 1] = id
end

-- Changes a counter.
function queue.count(q, name, by)
  q.counters = q.counters or {}
  q.counters[name] = (q.counters[name] or 0) + by
end

-- Calls a function with `q` after the events are written.
function queue.defer(q, callback)
  q.deferred = queue.extend(q.deferred, { callback })
end

-- Notifies one idle worker at the end of the call.
function queue.notify(q)
  q.notified = true
end

-- Notifies one worker that waits for resumptions at the end of the call.
function queue.notify_resumptions(q)
  q.has_resumptions = true
end

-- Calls `send` with the values of a list, in as many parts as `unpack` needs. Pairs stay together.
function queue.in_parts(list, send)
  for first = 1, #list, MAX_UNPACK do send(unpack(list, first, math.min(#list, first + MAX_UNPACK - 1))) end
end

-- Changes a sorted set. `times` has the new score of each member, or false to remove it. `option` is an option of ZADD.
function queue.write_times(key, times, option)
  local added, removed = {}, {}
  for member, time in pairs(times) do
    if time then
      added[#added + 1] = queue.digits(time)
      added[#added + 1] = member
    else
      removed[#removed + 1] = member
    end
  end
  queue.in_parts(added, function(...) redis.call('ZADD', key, option or 'CH', ...) end)
  queue.in_parts(removed, function(...) redis.call('ZREM', key, ...) end)
end

-- Acknowledges and deletes entries at the end of the call. The call takes the list of ids over.
function queue.acknowledge(q, stream, ids)
  q.ended = q.ended or {}
  q.ended[stream] = queue.extend(q.ended[stream], ids)
end

-- Adds a manual action to the audit log. `audit`: see protocol.lua. `count`: the number of tasks that changed.
function queue.audit(q, action, audit, count)
  redis.call('XADD', q.root .. 'audit', 'MAXLEN', '~', queue.AUDIT_ENTRIES, '*',
    'action', action, 'target', audit.target, 'tasks', count, 'actor', audit.actor, 'reason', audit.reason)
end

local function write_finished(q)
  for key, fields in pairs(q.finished) do
    queue.in_parts(fields, function(...) redis.call('HSET', key, ...) end)
    redis.call('PEXPIRE', key, queue.integer(q.finished_retention))
  end
end

local function write_events(q)
  local events = q.events
  for i = 2, #events, 2 do events[i] = table.concat(events[i], ' ') end
  queue.in_parts(events, function(...) redis.call('XADD', q.root .. 'events', 'MAXLEN', '~', q.max_events, '*', ...) end)
end

local function write_counters(q)
  for name, by in pairs(q.counters) do
    if by ~= 0 then redis.call('HINCRBY', q.root .. 'counters', name, queue.integer(by)) end
  end
end

local function delete_ended(q)
  for stream, ids in pairs(q.ended) do
    queue.in_parts(ids, function(...)
      redis.call('XACK', stream, queue.GROUP, ...)
      redis.call('XDEL', stream, ...)
    end)
  end
end

-- Writes everything that the call collected. Returns true if the call notifies a worker, but no worker has taken the
-- previous notification yet.
function queue.close(q)
  if q.write_lanes then q.write_lanes(q) end
  if q.finished then write_finished(q) end
  if q.events then write_events(q) end
  if q.counters then write_counters(q) end
  if q.deferred then
    for _, callback in ipairs(q.deferred) do callback(q) end
  end
  local is_untaken = q.notified and redis.call('ZADD', q.root .. 'wake', '0', 'claim') == 0
  if q.has_resumptions then redis.call('ZADD', q.root .. 'resume', '0', 'claim') end
  if q.ended then delete_ended(q) end
  return is_untaken
end

-- Like `close`, for a call that continues.
function queue.flush(q)
  queue.close(q)
  q.finished, q.events, q.counters, q.deferred, q.ended, q.others = false, false, false, false, false, nil
end

return queue
end)()
modules['protocol'] = (function(...)
-- protocol.lua: how operations receive requests and return replies. protocol.rs is the other side. Only enqueue, claim and settle
-- have positional arguments, because they run for every task.
--
-- KEYS[1] is the root of the keys. ARGV[1] is the request: a JSON object without nulls. The reply is a JSON object, too.
-- Times are in ms. Payloads and other binary data follow the object as *attachments*, and their field has the position.
--
-- Several requests have these objects:
--
--   lease   `entry`, `id`, `attempt`, `started` and `worker` of an attempt
--   audit   `target`, `actor` and `reason` for the audit log
--   task    `priority`, `name`, `options`, `how` (see operations/enqueue.lua) and `payload` (attached) of a new task

local queue = require('queue')

local protocol = {}

-- Returns the function that the server calls. `run(q, request, attachments)` returns the reply, if there is one.
function protocol.operation(run)
  return function(KEYS, ARGV)
    local request = cjson.decode(ARGV[1])
    local q = queue.open(KEYS[1], request.max_events)
    q.reply = { '' }
    q.reply[1] = cjson.encode(run(q, request, ARGV) or {})
    return q.reply
  end
end

-- Attaches a text to the reply, and returns its position. Returns nil if there is no text.
function protocol.attach(q, text)
  if not text then return nil end
  q.reply[#q.reply + 1] = text
  return #q.reply
end

return protocol
end)()
modules['flags'] = (function(...)
-- flags.lua: the field `flags` in the record of a task. It has one letter for each flag, which only this file knows.

local flags = {
  -- Data outside the record, see reports.lua and workflows.lua.
  REPORTS = 'p',
  LOG = 'l',
  CHECKPOINT = 'c',
  WORKFLOW_KEYS = 'f',
  WAITERS = 'w', -- Steps wait for the task, although they did not create it.

  STARTED_WORKFLOW = 'h',

  -- Who needs the task of a step, see `WorkflowStore::cancel_steps`.
  CREATOR_LEFT = 'x', -- The step that created it no longer does.
  JOINED = 'o', -- A caller outside of a step does.
  WANTS_DEAD_LETTER = 'd', -- That caller wants a dead letter.
}

function flags.has(task, flag)
  return task.record.flags ~= nil and string.find(task.record.flags, flag, 1, true) ~= nil
end

-- Sets a flag, and returns whether it is new. The caller writes the record.
function flags.set(task, flag)
  if flags.has(task, flag) then return false end
  task.record.flags = (task.record.flags or '') .. flag
  return true
end

function flags.clear(task, flag)
  task.record.flags = task.record.flags and (string.gsub(task.record.flags, flag, ''))
end

return flags
end)()
modules['parse'] = (function(...)
-- parse.lua: parses stored JSON, which another program may have written or damaged. A value of the wrong type would raise an
-- error in the middle of a call, and harm the other tasks in it. Each function returns nil for an invalid text. Unknown fields
-- are kept, because a later version may have written them.
--
-- tasks.lua describes options and records, and schedules.lua describes schedules.

local queue = require('queue')

local parse = {}

-- The check of a field is a function, the name of its type, or the bound of an integer. The last two need no call.
local TEXT, FLAG = 'string', 'boolean'
local MILLIS = 1e14 -- cjson encodes up to 14 digits exactly.
local COUNT = 2 ^ 32
local PRIORITY = 10
local BOUNDS = { [MILLIS] = true, [COUNT] = true, [PRIORITY] = true }

local function is_text(value) return type(value) == TEXT end

local function is_below(value, bound) return type(value) == 'number' and value % 1 == 0 and value >= 0 and value < bound end

local function is_period(value) return is_below(value, MILLIS) and value > 0 end

local function matches(value, pattern) return is_text(value) and string.find(value, pattern) ~= nil end

-- Returns whether a value matches a pattern for the id of a stream entry, whose numbers have 64 bits. The pattern captures the
-- positions at which they begin.
local function has_stream_id(value, pattern)
  if type(value) ~= 'string' then return false end
  local time, number = string.match(value, pattern)
  return time ~= nil and number - time <= 20 and #value - number < 19
end

local function is_entry(value) return has_stream_id(value, '^%d%d?%-()%d+%-()%d+$') end

local function is_id(value) return has_stream_id(value, '^%d%-()%d%d%d+%-()%d+$') end

-- Returns whether a worker can decode a task name. Valid names are ASCII, and have no braces.
function parse.is_name(name)
  return type(name) == 'string' and string.find(name, '^[^{\128-\255]*$') ~= nil
end

local function is_requeued(list)
  return type(list) == 'table' and #list == 3 and is_below(list[1], COUNT) and is_below(list[2], COUNT)
    and is_below(list[3], MILLIS)
end

local function is_step(list)
  return type(list) == 'table' and matches(list[1], '^[%w_.-]+$') and is_id(list[2]) and is_below(list[3], COUNT)
    and (#list == 3 or #list == 4 and is_below(list[4], COUNT))
end

local function is_texts(list)
  if type(list) ~= 'table' or not list[1] then return false end
  for i = 1, #list do
    if type(list[i]) ~= TEXT then return false end
  end
  return true
end

local function is_metadata(pairs_by_key)
  if type(pairs_by_key) ~= 'table' then return false end
  for key, value in pairs(pairs_by_key) do
    if not is_text(key) or not is_text(value) then return false end
  end
  return true
end

local function is_order(value) return value == 'release' or value == 'hold' end

local are_options

local function is_handler(handler)
  return type(handler) == 'table' and parse.is_name(handler.name) and is_text(handler.argument)
    and is_below(handler.priority, PRIORITY) and (handler.options == nil or are_options(handler.options))
end

local OPTIONS = {
  id = is_id, attempt = COUNT, reclaimed = FLAG, suspect = FLAG, checkpoint = FLAG, ready = MILLIS,
  max_attempts = COUNT, timeout = MILLIS, retention = MILLIS, dead_letter = FLAG, ttl = MILLIS,
  max_crashes = COUNT, crashes = COUNT, priority = PRIORITY,
  workflow = FLAG, enqueued = MILLIS, ttl_from = MILLIS, requeued = is_requeued,
  group = TEXT, ordered = is_order, on_failure = is_handler, meta = is_metadata, step = is_step, was_step = is_step,
  idempotency_key = TEXT, key_retention = MILLIS, aliases = is_texts,
  unique_key = TEXT, merges = FLAG, unique_period = is_period, payload_hash = TEXT,
}

-- Returns whether a value is an object whose fields pass their checks.
local function conforms(object, checks)
  local type = type -- Globals are slow.
  if type(object) ~= 'table' then return false end
  for name, value in next, object do
    local check, kind = checks[name], type(value)
    if BOUNDS[check] then
      if kind ~= 'number' or value % 1 ~= 0 or value < 0 or value >= check then return false end
    elseif check == TEXT or check == FLAG then
      if kind ~= check then return false end
    elseif check and not check(value) or not check and not matches(name, '^[%w_]+$') then
      return false
    end
  end
  return true
end

function are_options(options)
  return conforms(options, OPTIONS) and (options.group or not options.ordered)
    and (options.key_retention or not options.idempotency_key) and (options.unique_key or not options.merges)
end

-- Returns the options of an entry.
function parse.options(text)
  local is_json, options = pcall(cjson.decode, text)
  return is_json and are_options(options) and options or nil
end

-- A lane is UTF-8. A damaged one would keep its permit forever.
local function is_lane(value)
  return is_text(value) and not string.find((string.gsub(value, '[\194-\244][\128-\191]+', '')), '[\128-\255]')
end

local RECORD = {
  status = TEXT, name = TEXT, options = are_options, entry = is_entry, from = is_entry, merged = are_options,
  since = MILLIS, due = MILLIS, delay = MILLIS, started = MILLIS, ended = MILLIS, discarded = MILLIS,
  cancel = TEXT, interrupted = FLAG, suspended = TEXT, worker = TEXT, result = COUNT, damaged = FLAG,
  permit = is_lane, failures = is_texts, dropped = is_step, payload_hash = TEXT,
  flags = function(value) return matches(value, '^%l*$') end,
  dead = function(value) return has_stream_id(value, '^()%d+%-()%d+$') end,
}

-- Returns the object in the first line of a text if it conforms, and the text after that line.
local function decode(text, checks)
  local is_json, object, rest = pcall(queue.decode, text)
  if is_json and conforms(object, checks) then return object, rest end
end

local WITH_DUE_TIME = { delayed = true, retrying = true, waiting = true }

-- Returns the record of an unfinished task, and its payload if it has one.
function parse.record(text)
  local record, payload = decode(text, RECORD)
  if not record then return nil end
  local is_complete = record.entry or record.damaged
  if record.status then
    is_complete = WITH_DUE_TIME[record.status] and parse.is_name(record.name) and record.options and record.due and payload
  end
  if is_complete then return record, payload end
end

local FINISHED = { succeeded = true, failed = true, dead_lettered = true, cancelled = true, expired = true }

-- Returns the record of a finished task, and the text with its payload and its result.
function parse.finished(text)
  local record, body = decode(text, RECORD)
  if not record or not body or not record.name or not record.ended or (record.result or 0) > #body then return nil end
  local was_listed = (record.dead or record.discarded) ~= nil
  if record.status and not FINISHED[record.status] or was_listed ~= (record.status == 'dead_lettered') then return nil end
  return record, body
end

local SCHEDULE = {
  revision = MILLIS, since = MILLIS, next = MILLIS, last = MILLIS, runs = MILLIS, skipped = MILLIS,
  declared_until = MILLIS, paused = FLAG, skips_overlaps = FLAG, left = FLAG, last_task = is_id,
}

-- Returns the state of a schedule, and its definition.
function parse.schedule(text)
  local state, definition = decode(text, SCHEDULE)
  local is_complete = state and definition and state.revision and state.since and state.runs and state.skipped
    and state.paused ~= nil and state.skips_overlaps ~= nil
    and (state.origin == 'client' or state.origin == 'code' and state.declared_until)
  if is_complete then return state, definition end
end

return parse
end)()
modules['due'] = (function(...)
-- due.lua: the times at which a claim has work. backlog.lua stores the tasks that wait for them.
--
--   due:<status>   sorted set, by time (ms): the ids of the delayed, retrying or waiting tasks
--   due            the same for the times of schedules, limits and holds
--   next           the first of all these times. A claim reads only this string while nothing is due.
--   timers         sorted set: the started workflows in these sets that have a time, for the claims of resumptions. The score is
--                  0 if the workflow is due and its cancellation was requested, because a pause does not stop it.
--
-- Changes are written at the end of the call. Until then, `q.due` has by set and member the new time, or false for a removal.
-- `q.first_added` and `q.first_removed` are the earliest times that they add and remove.

local queue = require('queue')

-- NEVER: the due time of a workflow without a timer, as `Timestamp::NEVER`.
local due = { NEVER = 99999999999999 }

local OTHERS = 'due'
local SETS = { OTHERS, 'due:delayed', 'due:retrying', 'due:waiting' }
local OF_STATUS = { delayed = SETS[2], retrying = SETS[3], waiting = SETS[4] }

-- The kinds of members that are not tasks, by their first character.
local KINDS = { ['@'] = 'schedule', ['~'] = 'limit', ['!'] = 'hold' }

-- Returns the member for the next check of a schedule, see schedules.lua.
function due.schedule(name) return '@' .. name end

-- Returns the member for a task name that waits for a time, or without a name for a queue that does. See limits/eligible.lua.
function due.limit(name) return '~' .. (name or '') end

-- Returns the member for the end of a dead letter that holds a group, see order.lua.
function due.hold(id) return '!' .. id end

-- Returns the key of the tasks with a status.
function due.key(q, status) return q.root .. OF_STATUS[status] end

-- Returns the number of tasks by status.
function due.count(q)
  local counts = {}
  for status, set in pairs(OF_STATUS) do counts[status] = redis.call('ZCARD', q.root .. set) end
  return counts
end

-- Returns the stored status and time of a task, or nil.
function due.find(q, id)
  for status, set in pairs(OF_STATUS) do
    local time = redis.call('ZSCORE', q.root .. set, id)
    if time then return status, tonumber(time) end
  end
end

-- Updates `next`, given the earliest times that were added and removed. Notifies an idle worker if it is earlier than before,
-- because workers wait until the time that they know. `q.is_watched`: a worker learns of it from the reply.
local function update_next(q, added, removed)
  local before = tonumber(redis.call('GET', q.root .. 'next')) or due.NEVER
  local first = math.min(before, added)
  if removed <= before and removed < due.NEVER then
    first = due.NEVER
    for _, set in ipairs(SETS) do
      first = math.min(first, redis.call('ZRANGE', q.root .. set, '0', '0', 'WITHSCORES')[2] or first)
    end
  end

  if first == before then return end
  if first == due.NEVER then return redis.call('DEL', q.root .. 'next') end
  redis.call('SET', q.root .. 'next', queue.digits(first))
  if not q.is_watched and first < before then queue.notify(q) end
end

-- Computes `next` from the sets.
function due.refresh(q) update_next(q, due.NEVER, 0) end

-- Writes the changes of the call so far.
function due.flush(q)
  if not q.due then return end
  for set, times in pairs(q.due) do queue.write_times(q.root .. set, times) end
  if math.min(q.first_added, q.first_removed) < due.NEVER then update_next(q, q.first_added, q.first_removed) end
  q.due = nil
end

-- `before`: the former time of the member; NEVER if it had none, or 0 if it is not known.
local function change(q, set, member, before, time)
  if not q.due then
    q.due, q.first_added, q.first_removed = {}, due.NEVER, due.NEVER
    queue.defer(q, due.flush)
  end
  q.due[set] = q.due[set] or {}
  q.due[set][member] = time
  if before < q.first_removed then q.first_removed = before end
  if time and time < q.first_added then
    q.first_added = time
    queue.record_time(q)
  end
end

-- Sets the time of a schedule, a limit or a hold.
function due.set(q, member, time) change(q, OTHERS, member, 0, time) end

-- Removes that time.
function due.remove(q, member) change(q, OTHERS, member, 0, false) end

-- Adds a task that gets a status.
function due.add_task(q, id, status, time) change(q, OF_STATUS[status], id, due.NEVER, time) end

-- Gives a task the changed time of its record.
function due.move_task(q, id, record) change(q, OF_STATUS[record.status], id, 0, record.due) end

-- Removes a task whose status ends.
function due.remove_task(q, task) change(q, OF_STATUS[task.status], task.id, task.record.due, false) end

-- Removes a waiting task that has no due time.
function due.remove_waiting(q, id) change(q, OF_STATUS.waiting, id, due.NEVER, false) end

-- Makes a member of any set due now, if it has a time.
function due.hasten(q, member)
  for _, set in ipairs(SETS) do redis.call('ZADD', q.root .. set, 'XX', 'LT', q.now_text, member) end
  due.refresh(q)
end

-- Sets the time of a started workflow in `timers`. Notifies a worker if the workflow is due or has the first time.
function due.set_timer(q, task, time)
  if time >= due.NEVER then return end
  local is_due = time <= q.now
  redis.call('ZADD', q.root .. 'timers', is_due and task.record.cancel and 0 or time, task.id)
  if is_due or redis.call('ZRANGE', q.root .. 'timers', 0, 0)[1] == task.id then queue.notify_resumptions(q) end
end

-- Returns the first time after the changes of this call, for a worker that learns of it from the reply. `stored`: the value of
-- `next` that the call has read.
function due.watch(q, stored)
  if not q.due then return stored or due.NEVER end
  q.is_watched = true
  due.flush(q)
  return tonumber(redis.call('GET', q.root .. 'next')) or due.NEVER
end

local function read_due(q, set)
  return redis.call('ZRANGEBYSCORE', q.root .. set, '-inf', q.now_text, 'LIMIT', '0', queue.integer(queue.BATCH))
end

-- Returns the ids of up to BATCH due tasks of each status, earliest first, and the set of each by id.
local function due_tasks(q)
  local ids, set_of, pages = {}, {}, {}
  for i = 2, #SETS do
    local page = read_due(q, SETS[i])
    if page[1] then pages[#pages + 1] = page end
    for _, id in ipairs(page) do
      if not set_of[id] then ids[#ids + 1], set_of[id] = id, SETS[i] end
    end
  end
  if not pages[2] then return ids, set_of end

  local time_of = {}
  for _, page in ipairs(pages) do
    local times = redis.call('ZMSCORE', q.root .. set_of[page[1]], unpack(page))
    -- The fraction keeps the order within one ms.
    for i, id in ipairs(page) do time_of[id] = (times[i] or 0) + i / (queue.BATCH + 1) end
  end
  table.sort(ids, function(one, other) return time_of[one] < time_of[other] end)
  return ids, set_of
end

-- Removes a batch of due members. Calls `take_task(id)` for each task until it returns false, and `others[kind](name)` for the
-- rest. The caller flushes the changes.
function due.take(q, take_task, others)
  for _, member in ipairs(read_due(q, OTHERS)) do
    due.remove(q, member)
    local kind = KINDS[string.sub(member, 1, 1)]
    if kind then others[kind](string.sub(member, 2)) end
  end

  local ids, set_of = due_tasks(q)
  for _, id in ipairs(ids) do
    change(q, set_of[id], id, 0, false)
    if not take_task(id) then break end
  end
  if not q.due then due.refresh(q) end -- Another program has removed the members.
end

return due
end)()
modules['ready'] = (function(...)
-- ready.lua: the streams of ready and running tasks.
--
--   p9 .. p0     a stream for each priority, with one consumer group. Its pending list is the set of running tasks.
--   p10          reclaimed tasks, with or without a group, and rate-limited ones. They start before all others.
--   p11          reclaimed tasks that start one at a time, see suspects.lua
--   p12, p13     workflows to resume; in p13 if their cancellation was requested. See resumptions.lua.
--   p30 .. p20   the tasks with a group, by their priority within it. Claims find their entries in the lanes (see
--                limits.lua). Their ids are reserved in p10 .. p0, so that no two tasks get the same one.
--   priorities   the streams that exist, in the order in which a claim reads them, such as `10 5`
--   sizes        sorted set: the ready entries whose payload is above LARGE bytes, by its size
--   large        the largest of these sizes. It limits how many entries are read at once.
--
-- An entry is named after its stream and its id in it, such as `5-1796025140123-7`. The *head* of a task is its name, and if it
-- has options (see tasks.lua), a space and their JSON. The fields of an entry show how much a claim must read:
--
--   <head> <payload>                         nothing else
--   <head> <payload> id <id> attempt <n>     whether its record has changed, as in a later entry. In a first entry, whose task
--                                            can be merged with a call, the id is empty.
--   <name> <payload> options <JSON>          its options too, because it may have expired

local due = require('due')
local queue = require('queue')

-- BYTES: approximate size of the payloads in one call. The server runs no other command during a call.
local ready = { GROUP = queue.GROUP, FRONT = 10, SUSPECTS = 11, RESUMED = 12, CANCELLED = 13, LARGE = 8192, BYTES = 524288 }

-- GROUPED: by priority, its stream for tasks with a group. UNGROUPED: the reverse. STREAMS: all streams, the most urgent first.
ready.GROUPED = {}
ready.UNGROUPED = {}
ready.STREAMS = {}
for number = ready.CANCELLED, 0, -1 do
  local priority, grouped = '' .. number, '' .. number + 20
  ready.STREAMS[#ready.STREAMS + 1] = priority
  if number <= ready.FRONT then
    ready.GROUPED[priority], ready.UNGROUPED[grouped], ready.STREAMS[#ready.STREAMS + 1] = grouped, priority, grouped
  end
end

-- The pattern that finds the streams for tasks with a group in a list.
ready.GROUPED_PATTERN = '[23]%d'

-- How far an id may be ahead of the time at which the call began, in ms.
local CLOCK_TOLERANCE = 1000

-- Returns the stream of an entry, and the id in it.
function ready.locate(q, entry)
  local priority_end = string.find(entry, '-', 1, true) - 1
  return q.root .. 'p' .. string.sub(entry, 1, priority_end), string.sub(entry, priority_end + 2)
end

-- Returns the id of the task whose first entry this is.
function ready.first_id(entry)
  return string.find(entry, '^2%d') and string.sub(entry, 2) or entry
end

-- Returns the time at which an entry was added.
function ready.time(entry)
  return tonumber(string.match(entry, '^%d+%-(%d+)'))
end

-- Returns whether the time in the name of a new entry is in the future. After the clock was set back, a stream keeps the time
-- of its last id and only raises the sequence number. So the usual id, which ends in 0, needs no look at the clock.
function ready.is_ahead(q, priority, entry)
  -- The time of a stream cannot get ahead during a call.
  if q.checked_stream == priority or string.sub(entry, -2) == '-0' then return false end
  if ready.time(entry) > q.now + CLOCK_TOLERANCE then return true end
  q.checked_stream = priority
  return false
end

-- Finds the streams that exist.
function ready.refresh(q)
  local found = {}
  for _, priority in ipairs(ready.STREAMS) do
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

-- Returns a list of streams without those for tasks with a group.
function ready.without_grouped(priorities)
  return (string.gsub(priorities, ' ?' .. ready.GROUPED_PATTERN, ''))
end

-- Adds an entry to the end of a stream, and returns its id in it. `wanted`: that id, or `*`. `...` are its fields.
local function append(q, priority, wanted, ...)
  local stream = q.root .. 'p' .. priority
  local id = redis.pcall('XADD', stream, 'NOMKSTREAM', wanted, ...)
  if not id then
    redis.call('XGROUP', 'CREATE', stream, ready.GROUP, '0', 'MKSTREAM')
    ready.refresh(q)
    return redis.call('XADD', stream, wanted, ...)
  end
  -- A reserved id can be too low if another program has changed a stream.
  return type(id) == 'string' and id or redis.call('XADD', stream, '*', ...)
end

-- Uses up an id of a stream, and returns it.
local function skip_id(q, priority, wanted)
  local id = append(q, priority, wanted, '', '')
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

-- Reserves an id of a stream. From then on the call numbers the entries of that stream itself, so that further reservations need
-- no command. `q.sequences` has by priority the `time` and `number` of the last id, and that id if it is `unwritten`.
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
  if size then redis.call('SET', q.root .. 'large', size) else redis.call('DEL', q.root .. 'large') end
end

-- Records the size of an entry's payload if it is large.
function ready.record_size(q, entry, payload)
  if #payload <= ready.LARGE then return end
  redis.call('ZADD', q.root .. 'sizes', 'GT', #payload, entry)
  update_largest(q)
end

-- Called when an entry starts or is removed. Claims then no longer have to expect its payload.
function ready.forget_size(q, entry, payload)
  if #payload > ready.LARGE and redis.call('ZREM', q.root .. 'sizes', entry) == 1 then update_largest(q) end
end

-- Adds an entry with these fields, and returns its name.
function ready.add(q, priority, name, payload, ...)
  local entry = priority .. '-' .. append(q, priority, wanted_id(q, priority), name, payload, ...)
  ready.record_size(q, entry, payload)
  return entry
end

-- The same for a task with a group. Also returns the id of the task, if this is its first entry.
function ready.add_grouped(q, priority, name, payload, ...)
  local grouped = ready.GROUPED[priority]
  local id = append(q, grouped, reserve_id(q, priority), name, payload, ...)
  local entry = grouped .. '-' .. id
  ready.record_size(q, entry, payload)
  return entry, priority .. '-' .. id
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
  if ids then ids[#ids + 1] = id else queue.acknowledge(q, stream, { id }) end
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
  local grouped = ready.GROUPED[string.sub(id, 1, 1)] .. string.sub(id, 2)
  return grouped, ready.read(q, grouped)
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
  for _, count in pairs(due.count(q)) do queued = queued + count end
  return queued, running
end

-- Returns whether there are tasks that were never delivered. `last_read`: the entry that this call has read last, if any.
function ready.has_unread(q, priorities, last_read)
  local read_stream, read_id
  if last_read then read_stream, read_id = ready.locate(q, last_read) end
  for priority in string.gmatch(ready.without_grouped(priorities), '%d+') do
    local stream = q.root .. 'p' .. priority
    local last = stream == read_stream and read_id or (ready.group(stream) or {})['last-delivered-id']
    if redis.call('XRANGE', stream, last and '(' .. last or '-', '+', 'COUNT', '1')[1] then return true end
  end
  return false
end

return ready
end)()
modules['reports'] = (function(...)
-- reports.lua: progress, log lines and checkpoints of running tasks.
--
--   reports:<id>   hash: `progress` (`<attempt> <time> <millionths> <message>`), `checkpoint`, and `lines` (the entry of the
--                  latest attempt that wrote log lines, and their number)
--   log:<id>       list: `<time> <attempt> <text>`
--
-- The flags of a task say which of these keys it has. Like those of a workflow, they expire if and only if the task is finished.

local flags = require('flags')

local reports = { LINES = 100, OF_WORKFLOWS = { 'flow:', 'history:', 'steps:' } }

local function keys_of(q, id) return q.root .. 'reports:' .. id, q.root .. 'log:' .. id end

-- Adds log lines. An earlier copy of this call may have added some.
local function add_lines(q, lease, first, lines)
  local key, log = keys_of(q, lease.id)
  local writer, count = string.match(redis.call('HGET', key, 'lines') or '', '^(.*) (%d+)$')
  count = writer == lease.entry and tonumber(count) or 0
  for i = math.max(0, count - first) + 1, #lines do
    redis.call('RPUSH', log, q.now .. ' ' .. lease.attempt .. ' ' .. lines[i])
  end
  redis.call('LTRIM', log, -reports.LINES, -1)
  redis.call('HSET', key, 'lines', lease.entry .. ' ' .. math.max(first + #lines, count))
end

-- Stores a report, see operations/report.lua. The caller writes the record if its flags have changed.
function reports.write(q, task, report, checkpoint)
  local key = keys_of(q, task.id)
  local progress = report.progress
  flags.set(task, flags.REPORTS)
  if progress then
    redis.call('HSET', key, 'progress', table.concat({ report.lease.attempt, q.now, progress.millionths, progress.message }, ' '))
  end
  if checkpoint then
    flags.set(task, flags.CHECKPOINT)
    redis.call('HSET', key, 'checkpoint', checkpoint)
  end
  if report.lines[1] then
    flags.set(task, flags.LOG)
    add_lines(q, report.lease, report.first_line, report.lines)
  end
end

local function parse_progress(text)
  local number, at, millionths, message = string.match(text, '^(%d+) (%d+) (%d+) (.*)$')
  return { attempt = tonumber(number), at = tonumber(at), millionths = tonumber(millionths), message = message }
end

-- Returns the progress, the log lines and the checkpoint of a task.
function reports.read(q, task)
  if not flags.has(task, flags.REPORTS) then return end
  local key, log = keys_of(q, task.id)
  local progress, checkpoint = unpack(redis.call('HMGET', key, 'progress', 'checkpoint'))
  local lines = {}
  for i, line in ipairs(redis.call('LRANGE', log, 0, -1)) do
    local at, number, text = string.match(line, '^(%d+) (%d+) (.*)$')
    lines[i] = { at = tonumber(at), attempt = tonumber(number), text = text }
  end
  return progress and parse_progress(progress) or nil, lines, checkpoint
end

-- Finds the flags of a task whose record is damaged.
function reports.recover(q, task)
  local function set_if_exists(flag, prefix)
    if redis.call('EXISTS', q.root .. prefix .. task.id) == 1 then flags.set(task, flag) end
  end
  task.record.flags = nil
  set_if_exists(flags.REPORTS, 'reports:')
  set_if_exists(flags.LOG, 'log:')
  set_if_exists(flags.WORKFLOW_KEYS, 'flow:')
  set_if_exists(flags.WAITERS, 'waiters:')
  if redis.call('HEXISTS', q.root .. 'flow:' .. task.id, 'writes') == 1 then flags.set(task, flags.STARTED_WORKFLOW) end
end

local function each(q, task, command, ...)
  if not task.record.flags then return end
  redis.call(command, q.root .. 'reports:' .. task.id, ...)
  if flags.has(task, flags.LOG) then redis.call(command, q.root .. 'log:' .. task.id, ...) end
  if not flags.has(task, flags.WORKFLOW_KEYS) then return end
  for _, name in ipairs(reports.OF_WORKFLOWS) do redis.call(command, q.root .. name .. task.id, ...) end
end

-- Called when a task finishes. `retention`: for how many ms its record is kept.
function reports.finish(q, task, retention)
  if retention == 0 then each(q, task, 'DEL') else each(q, task, 'PEXPIRE', retention) end
end

-- Called when a finished task is requeued.
function reports.keep(q, task)
  each(q, task, 'PERSIST')
end

-- Deletes the checkpoint of a task. The caller writes its record.
function reports.drop_checkpoint(q, task)
  if not flags.has(task, flags.CHECKPOINT) then return end
  redis.call('HDEL', q.root .. 'reports:' .. task.id, 'checkpoint')
  flags.clear(task, flags.CHECKPOINT)
end

-- Called when a finished task is deleted.
function reports.delete(q, task)
  each(q, task, 'DEL')
end

return reports
end)()
modules['tasks'] = (function(...)
-- tasks.lua: the state of a task, and the format of its record. Only this file encodes records, except that workers
-- encode most of the record of a task that succeeded (see successes.lua).
--
-- The id of a task comes from the name of its first entry (see ready.lua). A task without a record is in its first attempt,
-- at that entry: running if the entry is pending, else queued. A record is a JSON object, then a line break and the
-- payload, if it has one:
--
--   tasks         hash: a record for each unfinished task about which there is more to say
--                   status         `delayed`, `retrying` or `waiting`: the record has the payload, `name`, `options` and `due`
--                   since          with `due`: when the task got its status
--                   delay          with `due`: the length of the wait, unless the task waits for an instant
--                   entry          else: where the task is. The payload of the record replaces the payload of the
--                                entry.
--                   merged         the options in MERGED, which replace those of the entry
--                   payload_hash   with a payload: replaces this option of the entry
--                   cancel         reason of a cancellation request
--                   dropped        the step that made this request, see `WorkflowStore::cancel_steps`
--                   interrupted    the request came during this attempt of a workflow, so a retry has no delay
--                   permit         see limits/permits.lua
--                   suspended      what a workflow waits for, see workflows.lua
--                   started        when the attempt began, if its lease was renewed
--                   damaged        the record replaces one that could not be parsed
--   done:<time>   hash: a record for each task that was enqueued in this tenth of a second and is finished. It
--                 expires with the last of them. After the payload follows the result: the last `result` bytes.
--   done:<id>     string: the same for a task with another retention than an hour
--                   name, options, ended
--                   status            unless it is `succeeded`
--                   started, worker   of the attempt that succeeded
--                   dead, discarded   place among the dead letters, and the time at which that was given up
--
-- A record begins with `{ "entry"`, with that space, until it first changes after its task got that entry: see `tasks.is_fresh`.
-- All records may have: `failures`, a list of texts, see `tasks.add_failure`; `flags`, see flags.lua;
-- `from`, the entry of the attempt whose settlement led here, which is left out after a first attempt that succeeded. Times
-- are in ms.
--
-- Options are a JSON object, too. An entry has them if any differs from the default:
--   id, attempt, reclaimed, checkpoint     of later entries than the first
--   suspect                                see suspects.lua
--   ready                                  when the task became ready, if that is not the time in the entry's name
--   enqueued                               when it was enqueued, if that is not the time in its id
--   max_attempts (0 for no limit), max_crashes, timeout, retention, dead_letter, ttl, workflow
--   crashes                                how many attempts were lost with their worker
--   priority                               if a merged call has raised it above the one in the id
--   ttl_from                               when `ttl` began, if at a merged call or at the insert into an outbox
--   requeued                               `[times, attempts before, time]`
--   group                                  see limits.lua
--   ordered                                see order.lua
--   on_failure                             see on_failure.lua
--   meta                                   the metadata: an object of strings
--   step, was_step                         see workflows.lua; `was_step`: its step before it was requeued
--   idempotency_key, unique_key, ..        see keys.lua
--   merges                                 see merging.lua
--   payload_hash                           of a task with a key: equal arguments have the same one, see canonical.rs
--
-- A task with a damaged record has a `defect`, like one with an invalid entry. It does not start again: the claim or the
-- settlement that finds it makes it a dead letter.

local due = require('due')
local flags = require('flags')
local parse = require('parse')
local queue = require('queue')
local ready = require('ready')

local tasks = { RETENTION = 3600000, DEAD_LETTER_RETENTION = 30 * 86400000, FAILURES = 20, MAX_ATTEMPTS = 30 }

-- The name of a task whose name was lost with its record. It is not a valid name.
tasks.UNKNOWN_NAME = '(unknown)'

local DAMAGED = 'its stored record is damaged; another program may have overwritten it'

-- As `TaskSummary::PAYLOAD_PREVIEW`.
local PAYLOAD_PREVIEW = 160

-- The options that a merged call replaces, and all that it can change without giving the task a new entry.
tasks.REPLACED = { 'meta', 'ttl', 'timeout', 'max_crashes', 'dead_letter', 'on_failure' }
local MERGED = queue.extend({ 'ttl_from', 'retention', 'max_attempts', 'checkpoint' }, tasks.REPLACED)

-- Returns the options of a new task from their JSON text.
function tasks.decode(text)
  return text ~= '' and cjson.decode(text) or {}
end

-- Returns whether a task is a workflow that has started.
function tasks.is_started_workflow(task)
  return flags.has(task, flags.STARTED_WORKFLOW)
end

-- Returns the priority of a task, from 0 to 9.
function tasks.own_priority(task)
  return task.options.priority or tonumber(string.sub(task.id, 1, 1))
end

-- Returns the stream in which a task becomes ready.
function tasks.priority(task)
  if not tasks.is_started_workflow(task) then return tasks.own_priority(task) end
  return task.record.cancel and ready.CANCELLED or ready.RESUMED
end

-- Returns the limit of attempts in some options, which may be infinite.
function tasks.max_attempts(options)
  return options.max_attempts == 0 and math.huge or options.max_attempts or tasks.MAX_ATTEMPTS
end

-- Returns when a task was enqueued.
function tasks.enqueued_at(task)
  return task.options.enqueued or ready.time(task.id)
end

-- Returns the time from which the time to live of a task counts.
local function ttl_start(task)
  local requeued = task.options.requeued
  return task.options.ttl_from or requeued and requeued[3] or tasks.enqueued_at(task)
end

-- Returns the time after which a task must not start, or nil.
function tasks.deadline(task)
  if task.options.ttl and not tasks.is_started_workflow(task) then return task.options.ttl + ttl_start(task) end
end

-- Returns whether the time to live of a task has ended. It does not apply to a reclaimed task, which had started.
function tasks.is_expired(q, task)
  return not task.options.reclaimed and (tasks.deadline(task) or math.huge) <= q.now
end

-- Returns when the task at an entry became ready.
function tasks.ready_since(task)
  return task.options.ready or ready.time(task.entry)
end

-- Returns the records of unfinished tasks as text; false for a task without a record.
function tasks.records(q, ids)
  return redis.call('HMGET', q.root .. 'tasks', unpack(ids))
end

-- Returns the record of one unfinished task as text.
function tasks.text(q, id)
  return redis.call('HGET', q.root .. 'tasks', id)
end

-- Returns how the record of a task begins from when it gets an entry until the record changes, so that a claim need not decode
-- it. cjson writes no spaces.
local function fresh_start(entry)
  return '{ "entry":"' .. entry .. '"'
end

-- Returns whether the text of a record is unchanged since its task got this entry, and whether it has no other fields.
function tasks.is_fresh(text, entry)
  local start = fresh_start(entry)
  local is_fresh = string.sub(text, 1, #start) == start and string.sub(text, -1) == '}'
  return is_fresh, is_fresh and #text == #start + 1
end

-- Returns the record of an unfinished task from its text, and its payload if it has one. The record is empty without a text.
local function decode_record(text)
  if not text then return {} end
  local record, payload = parse.record(text)
  return record or { damaged = true }, payload
end

-- Marks a task whose record cannot be trusted.
function tasks.set_damaged(task)
  task.record.damaged, task.defect = true, DAMAGED
end

-- Writes the record of an unfinished task.
function tasks.write(q, id, record, payload)
  local text = cjson.encode(record)
  redis.call('HSET', q.root .. 'tasks', id, payload and text .. '\n' .. payload or text)
end

-- Writes the changed record of a task at an entry.
function tasks.update(q, task)
  task.record.entry = task.entry
  tasks.write(q, task.id, task.record, task.new_payload)
  task.has_record = true
end

-- Like `update`, after a merged call has changed options. An entry cannot be changed.
function tasks.update_merged(q, task)
  task.record.merged, task.record.payload_hash, task.new_payload = {}, task.options.payload_hash, task.payload
  for _, name in ipairs(MERGED) do task.record.merged[name] = task.options[name] end
  tasks.update(q, task)
end

-- Records when a running attempt began. Until the first renewal, the lease contains that time. Returns the reason of a requested
-- cancellation.
function tasks.record_start(q, id, entry, text, started)
  local record, payload = decode_record(text)
  if not record.started then
    record.entry, record.started = entry, started
    tasks.write(q, id, record, payload)
  end
  return record.cancel
end

local function attach_record(task, record, payload)
  task.record, task.new_payload = record, payload
  task.has_record, task.payload = true, payload or task.payload
  if record.damaged then tasks.set_damaged(task) end
  if not task.options then return end
  if record.payload_hash then tasks.set_payload_hash(task, record.payload_hash) end
  if not record.merged then return end
  for _, name in ipairs(MERGED) do task.options[name] = record.merged[name] end
end

-- Adds the record to a task that was read from an entry, or of which only the id is known.
function tasks.attach(task, text)
  if text then attach_record(task, decode_record(text)) end
end

-- Returns what replaces the payload of a task when it is pruned (see finished.lua): a JSON string with its hash.
function tasks.pruned_payload(task)
  return '"pruned:' .. (task.options.payload_hash or redis.sha1hex(task.payload)) .. '"'
end

-- Returns whether the payload of a task was pruned.
function tasks.is_pruned(task)
  return task.ended and task.status ~= 'dead_lettered' and string.find(task.payload, '^"pruned:%x+"$') ~= nil
end

-- Returns whether a task has the arguments of a call, or had them before it was pruned. `options`: those of the call. A damaged
-- record may have had any arguments.
function tasks.has_payload(task, payload, options)
  if task.record.damaged then return true end
  return task.payload == payload or options.payload_hash ~= nil and options.payload_hash == task.options.payload_hash
end

-- Replaces the hash of a task's payload, if it has one.
function tasks.set_payload_hash(task, hash)
  task.options.payload_hash = task.options.payload_hash and hash
end

-- Returns the head of a task (see ready.lua). `text`: its options as JSON, or nil or empty.
function tasks.head(name, text)
  return text and text ~= '' and name .. ' ' .. text or name
end

-- Returns the name in a head, and the options as JSON if there are any.
function tasks.split_head(head)
  local name_end = string.find(head, ' {', 1, true)
  if not name_end then return head end
  return string.sub(head, 1, name_end - 1), string.sub(head, name_end + 1)
end

-- Returns the task at an entry, without its record. `defect` is set if another program has written an invalid entry.
function tasks.open(entry, fields)
  local name, text = fields[1], fields[3] ~= 'id' and fields[4]
  if not text then name, text = tasks.split_head(name) end
  local options = not text and {} or parse.options(text)
  local defect = not options and 'invalid options: ' .. text
    or not parse.is_name(name) and 'invalid task name: it has a brace or is not ASCII'
  options = options or {}
  return {
    id = options.id or ready.first_id(entry), entry = entry, attempt = options.attempt or 1, name = name, payload = fields[2],
    options = options, record = {}, defect = defect,
    has_record = false, -- With a ninth field, the table has room for those that are added later.
  }
end

-- Returns the task at an entry, with its record.
function tasks.load(q, entry, fields)
  local task = tasks.open(entry, fields)
  tasks.attach(task, tasks.text(q, task.id))
  return task
end

-- Returns a replacement for the damaged record of a task with a due time, or nil if it has none.
local function replace_delayed(q, id)
  local status, time = due.find(q, id)
  return status and { damaged = true, status = status, name = tasks.UNKNOWN_NAME, options = {}, due = time }
end

-- Returns an unfinished task; nil if the task is unknown or finished. A queued task whose record is damaged may have no
-- `entry`.
function tasks.find_unfinished(q, id)
  local text = tasks.text(q, id)
  local record, payload = decode_record(text)
  local is_misplaced = record.damaged and not record.status and not record.entry
  local replacement = is_misplaced and replace_delayed(q, id)
  if replacement then record, payload = replacement, text end
  if record.status then
    return {
      id = id, status = record.status, attempt = record.options.attempt or 1, name = record.name, payload = payload,
      options = record.options, record = record, has_record = true, defect = record.damaged and DAMAGED,
    }
  end

  local entry, fields = record.entry, record.entry and ready.read(q, record.entry)
  if not entry then entry, fields = ready.read_first(q, id) end
  local task = fields and tasks.open(entry, fields)
  if task and task.id == id then
    task.status = ready.holder(q, entry) and 'running' or 'queued'
  elseif is_misplaced then
    task = { id = id, status = 'queued', attempt = 1, name = tasks.UNKNOWN_NAME, payload = '', options = {} }
  else
    return nil
  end
  if text then attach_record(task, record, payload) end
  return task
end

-- Returns whether a task is unfinished, without decoding it in its first attempt.
function tasks.is_unfinished(q, id)
  local _, fields = ready.read_first(q, id)
  return (fields or tasks.find_unfinished(q, id)) ~= nil
end

-- Returns whether an entry repeats a task that is elsewhere or has finished. If the record names a place where the task is not,
-- this marks it as damaged instead.
function tasks.check_duplicate(q, task)
  if not task.options.id or task.record.entry == task.entry or task.record.damaged then return false end
  if not task.record.entry or tasks.find_unfinished(q, task.id) then return true end
  tasks.set_damaged(task)
  return false
end

-- Returns the key of the records of the tasks that were enqueued at about the same time.
local function finished_key(q, id)
  return q.root .. 'done:' .. string.sub(id, 3, string.find(id, '-', 3, true) - 3)
end

-- Returns whether a task that has ended with a status is a kept step, see workflows.lua.
function tasks.is_kept_step(task, status)
  local options = task.options
  if not (options.step or options.was_step) or status == 'dead_lettered' then return false end
  if status == 'succeeded' then return options.requeued ~= nil end
  return tasks.is_started_workflow(task)
end

-- Returns for how many ms the record of a task is kept after it has ended with a status.
function tasks.retention(task, status)
  if status == 'dead_lettered' then return tasks.DEAD_LETTER_RETENTION end
  local own = task.options.retention or tasks.RETENTION
  return tasks.is_kept_step(task, status) and math.max(own, tasks.DEAD_LETTER_RETENTION) or own
end

local function finished_task(id, record, body)
  local options = record.options or {}
  if not record.status then record.status, record.from = 'succeeded', record.from or id end
  local payload_size = #body - (record.result or 0)
  return {
    id = id, status = record.status, attempt = options.attempt or 1, name = record.name, options = options,
    payload = record.result and string.sub(body, 1, payload_size) or body,
    result = record.result and string.sub(body, payload_size + 1), record = record, ended = record.ended,
  }
end

-- Returns a finished task from the record that a worker has just encoded.
function tasks.decode_finished(id, text)
  return finished_task(id, queue.decode(text))
end

-- Returns a finished task from its stored record. Returns nil if its retention is over, and nil and true if the record is
-- damaged.
local function open_finished(q, id, text)
  local record, body = parse.finished(text)
  if not record then return nil, true end
  local task = finished_task(id, record, body)
  return task.ended + tasks.retention(task, task.status) > q.now and task or nil
end

-- Searches the dead letters since a task was enqueued, and returns the id of its entry. Only a damaged record needs this.
function tasks.find_dead_entry(q, id)
  local from = queue.digits(ready.time(id))
  repeat
    local page = redis.call('XRANGE', q.root .. 'dead', from, '+', 'COUNT', queue.BATCH)
    for _, entry in ipairs(page) do
      if entry[2][2] == id then return entry[1] end
      from = '(' .. entry[1]
    end
  until #page < queue.BATCH
end

-- Returns a finished task; nil if the task is unknown or unfinished. If its record is damaged, it counts as a dead letter if it
-- is in their list, and else as failed.
function tasks.find_finished(q, id)
  local hashed = redis.call('HGET', finished_key(q, id), id)
  local text = hashed or redis.call('GET', q.root .. 'done:' .. id)
  if not text then return nil end
  local task, is_damaged = open_finished(q, id, text)
  if not is_damaged then return task end

  local dead = not hashed and tasks.find_dead_entry(q, id) or nil
  task = finished_task(id, { status = dead and 'dead_lettered' or 'failed', name = tasks.UNKNOWN_NAME, ended = q.now }, text)
  task.record.dead = dead
  tasks.set_damaged(task)
  tasks.add_failure(q, task, 'undecodable', task.defect)
  return task
end

-- Returns a task, with its status; nil if the task is unknown.
function tasks.find(q, id)
  if not string.find(id, '^%d%-%d%d%d+%-%d+$') then return nil end
  return tasks.find_unfinished(q, id) or tasks.find_finished(q, id)
end

-- Adds a failure to the record of a task. If an attempt failed, `task.started` and `task.worker` describe it.
--
-- A failure is the text `<attempt> <start> <end> <kind> <length of worker> <worker><message>`. Each later attempt decodes and
-- encodes it several times, which takes much longer for numbers.
function tasks.add_failure(q, task, kind, message)
  local failures, worker = task.record.failures or {}, task.worker or ''
  -- Repeated checks for an encryption key must not displace the real failures.
  if kind == 'missing_key' and tasks.last_failure(task) == kind then table.remove(failures) end
  failures[#failures + 1] = queue.digits(task.attempt) .. ' ' .. queue.digits(task.started or q.now) .. ' ' .. q.now_text .. ' '
    .. kind .. ' ' .. queue.integer(#worker) .. ' ' .. worker .. message
  if #failures > tasks.FAILURES then table.remove(failures, 1) end
  task.record.failures = failures
end

-- Returns the kind and the message of the latest failure of a task, or nil.
function tasks.last_failure(task)
  local failures = task.record.failures
  local kind, length, rest = string.match(failures and failures[#failures] or '', '^%d+ %d+ %d+ (%S+) (%d+) (.*)$')
  return kind, kind and string.sub(rest, length + 1)
end

-- Options that belong to one entry of a task, and to no later one.
local OF_ENTRY = { id = true, attempt = true, reclaimed = true, suspect = true, checkpoint = true, ready = true }

-- Returns the options of a task without an entry; nil if all have their default values.
function tasks.own_options(task)
  local own = task.attempt ~= 1 and { attempt = task.attempt } or nil
  for name, value in pairs(task.options) do
    if not OF_ENTRY[name] then
      own = own or {}
      own[name] = value
    end
  end
  return own
end

-- Writes the record of a task that is delayed, retrying or waiting.
function tasks.write_delayed(q, task, status, time, delay)
  local record = task.record
  tasks.write(q, task.id, {
    status = status, name = task.name, options = tasks.own_options(task) or {}, due = time, delay = delay, since = q.now,
    from = task.from, dropped = record.dropped,
    failures = record.failures, flags = record.flags, cancel = record.cancel, suspended = task.suspended,
  }, task.payload)
end

-- Writes the record of a task that has a new entry.
function tasks.write_ready(q, task, entry)
  local old = task.record
  local record = { from = task.from, failures = old.failures, flags = old.flags, cancel = old.cancel, dropped = old.dropped }
  if old.damaged then
    record.entry, record.damaged = entry, true
    return tasks.write(q, task.id, record)
  end
  local rest = next(record) and ',' .. string.sub(cjson.encode(record), 2) or '}'
  redis.call('HSET', q.root .. 'tasks', task.id, fresh_start(entry) .. rest)
end

-- Returns a task as JSON for task_format.rs, with these of its failures.
function tasks.describe(task, failures)
  local record = task.record
  return cjson.encode({
    status = task.status, name = task.name, options = task.options, failures = failures,
    since = task.status == 'queued' and task.entry and tasks.ready_since(task) or record.since or record.ended,
    due = record.due, started = record.started, ended = record.ended, discarded = record.discarded,
    worker = record.worker, cancel = record.cancel, suspended = record.suspended,
    is_started_workflow = tasks.is_started_workflow(task) or nil,
    wants_dead_letter = flags.has(task, flags.WANTS_DEAD_LETTER) or nil,
    has_waiters = flags.has(task, flags.WAITERS) or nil,
  })
end

-- Returns a task as listings show it: its description with the latest failure, a line break, and the start of the payload.
function tasks.summary(task)
  local failures = task.record.failures
  return tasks.describe(task, failures and { failures[#failures] }) .. '\n' .. string.sub(task.payload, 1, PAYLOAD_PREVIEW)
end

-- Adds a dead letter to the list, and returns the id of its entry there. The entry has the summary, so that a listing reads
-- no payloads.
local function add_dead_letter(q, task)
  local summary = tasks.summary({
    status = 'dead_lettered', name = task.name, options = tasks.own_options(task) or {}, payload = task.payload,
    record = { ended = q.now, failures = task.record.failures, flags = task.record.flags },
  })
  return redis.call('XADD', q.root .. 'dead', '*', 'id', task.id, 'summary', summary)
end

-- Deletes the records of unfinished tasks.
function tasks.delete_records(q, ids)
  redis.call('HDEL', q.root .. 'tasks', unpack(ids))
end

-- Stores the encoded records of tasks that finish. `fields`: pairs of id and record. The call takes that list over.
-- `retention`: in ms, more than 0. `is_sorted`: the ids are in order.
function tasks.store_finished(q, fields, retention, is_sorted)
  if retention ~= tasks.RETENTION then
    local expiry = queue.digits(retention)
    for i = 1, #fields, 2 do redis.call('SET', q.root .. 'done:' .. fields[i], fields[i + 1], 'PX', expiry) end
    return
  end

  local by_key = q.finished or {}
  q.finished, q.finished_retention = by_key, retention
  local key = is_sorted and finished_key(q, fields[1])
  if key and (not fields[3] or key == finished_key(q, fields[#fields - 1])) then
    by_key[key] = queue.extend(by_key[key], fields)
    return
  end
  for i = 1, #fields, 2 do
    key = finished_key(q, fields[i])
    local list = by_key[key] or {}
    by_key[key], list[#list + 1] = list, fields[i]
    list[#list + 1] = fields[i + 1]
  end
end

-- Writes the record of a task that finishes, and returns its retention in ms and its length.
function tasks.write_finished(q, task, status, result)
  local retention = tasks.retention(task, status)
  if task.has_record then tasks.delete_records(q, { task.id }) end
  if retention == 0 then return 0, 0 end

  local record = {
    name = task.name, options = tasks.own_options(task), ended = q.now, failures = task.record.failures,
    flags = task.record.flags,
  }
  if status == 'succeeded' then
    record.started, record.worker, record.result = task.started, task.worker, result and #result
    record.from = task.options.id and task.from
  else
    record.status, record.from, record.cancel = status, task.from, task.record.cancel
    record.dead = status == 'dead_lettered' and add_dead_letter(q, task) or nil
  end
  local text = cjson.encode(record) .. '\n' .. task.payload .. (result or '')
  tasks.store_finished(q, { task.id, text }, retention, true)
  return retention, #text
end

-- Updates the record of a finished task, which keeps its retention.
function tasks.rewrite_finished(q, task)
  local text = cjson.encode(task.record) .. '\n' .. task.payload .. (task.result or '')
  local key = finished_key(q, task.id)
  if redis.call('HEXISTS', key, task.id) == 1 then
    redis.call('HSET', key, task.id, text)
  else
    redis.call('SET', q.root .. 'done:' .. task.id, text, 'KEEPTTL')
  end
end

-- Deletes the record of a finished task.
function tasks.delete_finished(q, task)
  redis.call('HDEL', finished_key(q, task.id), task.id)
  redis.call('DEL', q.root .. 'done:' .. task.id)
end

return tasks
end)()
modules['finished'] = (function(...)
-- finished.lua: the index of finished tasks, for listings and for pruning. Dead letters have their own, see dead.lua.
--
--   prunable:<status>   sorted set, by the end of the retention (ms): the records that may be pruned before then
--   finished:<status>   the same for all other records
--
-- A member is a *batch* of tasks that finished in one call: their prunable size in bytes, `@` and the time of the call, and
-- their ids, each after a space. The counter `retained` is the sum of the sizes.
--
-- Pruning deletes a record. If the task has a key, it deletes only the payload, because duplicate calls need the rest.

local queue = require('queue')
local reports = require('reports')
local tasks = require('tasks')

local STATUSES = { 'succeeded', 'failed', 'cancelled', 'expired' }

-- The approximate number of tasks and of bytes after which a call stops pruning.
local MAX_TASKS = 1024
local MAX_BYTES = 4194304

-- How many expired batches a call removes from a set whose members it need not read.
local MAX_UNREAD = 16384

-- The storage overhead of a record, in bytes.
local OVERHEAD = 64

-- A task with a key keeps a payload of up to this many bytes, as `SMALL_PAYLOAD` in Rust.
local SMALL_PAYLOAD = 256

local finished = {}

local function key_of(q, status, is_prunable) return q.root .. (is_prunable and 'prunable:' or 'finished:') .. status end
local function keys_of(q, status) return { key_of(q, status, true), key_of(q, status, false) } end
local function has_key(task) return task.options.idempotency_key or task.options.unique_key end

-- A workflow may need the record of a task that was requeued, and that of a child workflow that did not succeed.
local function is_prunable(task, status)
  if status == 'dead_lettered' or task.options.requeued or tasks.is_kept_step(task, status) then return false end
  return not has_key(task) or #task.payload > SMALL_PAYLOAD
end

-- Returns when the retention of a finished task ends.
function finished.expiry(task)
  return task.ended + tasks.retention(task, task.status)
end

local function write(q)
  for _, batch in ipairs(q.batches) do
    redis.call('ZADD', batch.key, batch.expiry, string.format('%d@%s %s', batch.bytes, q.now_text, table.concat(batch.ids, ' ')))
  end
  q.batches = nil
end

-- Adds tasks to a set at the end of the call. Takes ownership of `ids`.
local function add(q, key, expiry, ids, bytes)
  if not q.batches then
    q.batches = {}
    queue.defer(q, function() write(q) end)
  end
  queue.count(q, 'retained', bytes)
  for i = #q.batches, 1, -1 do
    local batch = q.batches[i]
    if batch.expiry == expiry and batch.key == key then
      batch.ids, batch.bytes = queue.extend(batch.ids, ids), batch.bytes + bytes
      return
    end
  end
  q.batches[#q.batches + 1] = { key = key, expiry = expiry, ids = ids, bytes = bytes }
end

-- Called when a task finishes. `retention`: for how many ms its record is kept. `size`: the length of the record.
function finished.add(q, task, status, retention, size)
  if retention == 0 or status == 'dead_lettered' then return end
  local may_prune = is_prunable(task, status)
  local bytes = has_key(task) and #task.payload or size + OVERHEAD
  add(q, key_of(q, status, may_prune), q.now + retention, { task.id }, may_prune and bytes or 0)
end

-- Like `add`, for tasks without keys that succeeded and are kept. `size`: the total length of their records.
function finished.add_simple(q, ids, retention, size)
  add(q, key_of(q, 'succeeded', true), q.now + retention, { unpack(ids) }, size + #ids * OVERHEAD)
end

-- Removes a batch from a set. Returns its size in bytes.
local function remove_batch(q, key, batch)
  local bytes = tonumber(string.match(batch, '^%d+'))
  redis.call('ZREM', key, batch)
  queue.count(q, 'retained', -bytes)
  return bytes
end

-- Called before a finished task is requeued or deleted. Only the size of a whole batch is known, so its last task takes the
-- remainder.
function finished.remove(q, task)
  if task.status == 'dead_lettered' then return end
  local key, expiry = key_of(q, task.status, is_prunable(task, task.status)), finished.expiry(task)
  for _, batch in ipairs(redis.call('ZRANGEBYSCORE', key, expiry, expiry)) do
    local first, last = string.find(batch .. ' ', ' ' .. task.id .. ' ', 1, true)
    if first then
      local bytes = math.max(0, remove_batch(q, key, batch) - #task.payload)
      local others = string.match(string.sub(batch, 1, first - 1) .. string.sub(batch, last), '@%d+ .+')
      if not others then return end
      redis.call('ZADD', key, expiry, string.format('%d%s', bytes, others))
      return queue.count(q, 'retained', bytes)
    end
  end
end

-- Removes some batches whose records have expired by themselves. Returns their size in bytes, and whether more are left.
function finished.remove_expired(q)
  local bytes, has_more = 0, false
  for _, status in ipairs(STATUSES) do
    local prunable, others = unpack(keys_of(q, status))
    local expired = redis.call('ZRANGEBYSCORE', prunable, '-inf', q.now, 'LIMIT', 0, MAX_TASKS)
    for _, batch in ipairs(expired) do bytes = bytes + remove_batch(q, prunable, batch) end
    local count = math.min(redis.call('ZCOUNT', others, '-inf', q.now), MAX_UNREAD)
    if count > 0 then redis.call('ZREMRANGEBYRANK', others, 0, count - 1) end
    has_more = has_more or #expired == MAX_TASKS or count == MAX_UNREAD
  end
  return bytes, has_more
end

-- Returns the next time at which tasks with a status expire, after another one or, in reverse, before it. Without `from`, returns
-- the first such time. Returns nil at the end.
function finished.next_expiry(q, status, from, is_reverse)
  local command, first, last, closest = 'ZRANGEBYSCORE', '(' .. math.max(from or 0, q.now), '+inf', math.min
  if is_reverse then
    command, first, last, closest = 'ZREVRANGEBYSCORE', from and '(' .. from or '+inf', '(' .. q.now, math.max
  end
  local found
  for _, key in ipairs(keys_of(q, status)) do
    local expiry = tonumber(redis.call(command, key, first, last, 'WITHSCORES', 'LIMIT', 0, 1)[2])
    if expiry then found = closest(found or expiry, expiry) end
  end
  return found
end

-- Returns the set of tasks with a status that expire at a time.
function finished.expiring_at(q, status, expiry)
  local ids = {}
  for _, key in ipairs(keys_of(q, status)) do
    for _, batch in ipairs(redis.call('ZRANGEBYSCORE', key, expiry, expiry)) do
      for id in string.gmatch(batch, ' (%S+)') do ids[id] = true end
    end
  end
  return ids
end

local function prune_record(q, task)
  if has_key(task) then
    task.payload = tasks.pruned_payload(task)
    tasks.rewrite_finished(q, task)
    add(q, key_of(q, task.status, false), finished.expiry(task), { task.id }, 0)
  else
    tasks.delete_finished(q, task)
    reports.delete(q, task)
  end
end

-- Prunes the records of a batch. Returns their number.
local function prune_batch(q, batch)
  local count = 0
  for id in string.gmatch(batch, ' (%S+)') do
    local task = tasks.find_finished(q, id)
    if task and is_prunable(task, task.status) then
      prune_record(q, task)
      count = count + 1
    end
  end
  return count
end

-- Moves a cursor in a prunable set to the first batch that is at least `min_age` ms old. `expiry` is infinite at the end.
local function seek(q, cursor, min_age)
  while true do
    local batch, expiry = unpack(redis.call('ZRANGE', cursor.key, cursor.skipped, cursor.skipped, 'WITHSCORES'))
    cursor.batch, cursor.expiry = batch, tonumber(expiry) or math.huge
    local age = batch and q.now - string.match(batch, '@(%d+)') -- It is negative after the clock was set back.
    if not batch or age < 0 or age >= min_age then return cursor end
    cursor.skipped = cursor.skipped + 1
  end
end

-- Prunes about `excess` bytes of records, those that expire first. Returns their number, their size, and whether the sets
-- are empty.
local function prune_first(q, excess, min_age)
  local cursors = {}
  for i, status in ipairs(STATUSES) do cursors[i] = seek(q, { key = key_of(q, status, true), skipped = 0 }, min_age) end

  local count, freed = 0, 0
  while freed < math.min(excess, MAX_BYTES) and count < MAX_TASKS do
    local first, skipped = cursors[1], 0
    for _, cursor in ipairs(cursors) do
      if cursor.expiry < first.expiry then first = cursor end
      skipped = skipped + cursor.skipped
    end
    if not first.batch then return count, freed, skipped == 0 end
    count, freed = count + prune_batch(q, first.batch), freed + remove_batch(q, first.key, first.batch)
    seek(q, first, min_age)
  end
  return count, freed, false
end

-- Prunes records that are at least `min_age` ms old, while all records use more than `keep` bytes. Returns their number,
-- their size, and the size of the others.
function finished.prune(q, keep, min_age)
  local expired, has_more = finished.remove_expired(q)
  local total = tonumber(redis.call('HGET', q.root .. 'counters', 'retained') or 0) - expired
  if has_more and expired > 0 or total <= keep then return 0, expired, math.max(0, total) end

  local count, freed, is_empty = prune_first(q, total - keep, min_age)
  if is_empty then queue.count(q, 'retained', freed - total) end -- Another program has deleted a set.
  return count, expired + freed, is_empty and 0 or math.max(0, total - freed)
end

return finished
end)()
modules['leases'] = (function(...)
-- leases.lua: a lease is an entry on the pending list of a stream, and its age is the idle time of that entry. A live
-- worker renews it after a third of its length at the latest. After half of its length it is *overdue*.
--
--   alerted   number of idle claims that returned an expiry time in the last ALERT_PERIOD ms
--
-- The name of a worker in the consumer groups is `<worker>~<lease in ms>`.

local queue = require('queue')
local ready = require('ready')

local ALERT_PERIOD = 500
local MAX_ALERTED = 100

local leases = {}

-- Returns the worker and the lease in a consumer name.
function leases.parse(name)
  local worker, lease = string.match(name, '^(.*)~(%d+)$')
  return worker or name, tonumber(lease)
end

-- Returns whether a worker holds the entry of its lease. That the entry exists is not enough: a server that has lost its last
-- writes may have delivered it to another worker, or may even have given its name to a new task.
function leases.is_held(q, lease)
  local holder = ready.holder(q, lease.entry)
  return holder ~= nil and leases.parse(holder) == lease.worker
end

-- Returns the set of positions in a sorted list of ids whose entries a worker does not hold.
function leases.not_held(stream, ids, worker)
  local missing = {}
  local own_name
  local at = 1
  local count = #ids
  while at <= #ids do
    local first = at
    local page = redis.pcall('XPENDING', stream, ready.GROUP, ids[at], ids[#ids], queue.integer(count))
    for i = 1, #page do
      local pending = page[i]
      if pending[1] == ids[at] then
        if pending[2] == own_name or leases.parse(pending[2]) == worker then own_name = pending[2] else missing[at] = true end
        at = at + 1
      end
    end
    if at == first then missing[at], at = true, at + 1 end
    -- Any number of other tasks may be running between these, so the next page is small if this one had few of them.
    count = 2 * (at - first)
  end
  return missing
end

-- Returns up to `count` pending entries of an owner whose leases have at least this age.
function leases.older_than(owner, age, count)
  return redis.call('XPENDING', owner.stream, ready.GROUP, 'IDLE', queue.digits(age), '-', '+', count, owner.consumer)
end

-- Returns the worker and the lease of a consumer. Another program that has read the stream gets the lease of the claim.
local function parse_owner(name, claim)
  local worker, length = leases.parse(name)
  return worker, length or select(2, leases.parse(claim.consumer))
end

-- Returns the consumers that hold entries of a stream, as XPENDING lists them, or none if no lease is old enough to be overdue.
-- That saves a command for each worker.
local function consumers_to_check(stream, claim)
  local consumers = redis.pcall('XPENDING', stream, ready.GROUP)[4]
  if not consumers then return {} end
  local shortest = math.huge
  for _, consumer in ipairs(consumers) do shortest = math.min(shortest, select(2, parse_owner(consumer[1], claim))) end
  local old = redis.call('XPENDING', stream, ready.GROUP, 'IDLE', queue.digits(math.ceil(shortest / 2)), '-', '+', 1)
  return old[1] and consumers or {}
end

-- Returns the owners of overdue leases in the streams of a claim. Each has its `priority`, `stream`, `consumer` and `worker`, the
-- `length` of its leases, and up to BATCH + 1 `overdue` entries. A claim reads them only once.
function leases.overdue_owners(q, claim)
  if claim.overdue_owners then return claim.overdue_owners end
  local owners = {}
  claim.overdue_owners = owners
  for priority in string.gmatch(claim.streams, '%d+') do
    local stream = q.root .. 'p' .. priority
    for _, consumer in ipairs(consumers_to_check(stream, claim)) do
      local worker, length = parse_owner(consumer[1], claim)
      local owner = { priority = priority, stream = stream, consumer = consumer[1], worker = worker, length = length }
      owner.overdue = leases.older_than(owner, math.ceil(length / 2), queue.BATCH + 1)
      if owner.overdue[1] then owners[#owners + 1] = owner end
    end
  end
  return owners
end

-- Returns when the earliest overdue lease of these owners expires, or nil if this call has ended all of them.
function leases.next_expiry(q, owners)
  local first
  for _, owner in ipairs(owners) do
    local ended = queue.set_of(q.ended and q.ended[owner.stream])
    for _, pending in ipairs(owner.overdue) do
      if not ended[pending[1]] then first = math.min(first or math.huge, q.now - pending[3] + owner.length) end
    end
  end
  return first
end

-- Returns since when a lease has had less than half of its length left, and less than half of the claim's lease. Returns
-- infinity if no lease is overdue.
function leases.expiring_since(q, claim)
  local _, own_length = leases.parse(claim.consumer)
  local since = math.huge
  for _, owner in ipairs(leases.overdue_owners(q, claim)) do
    local expiry = leases.next_expiry(q, { owner }) or math.huge
    since = math.min(since, expiry - math.min(owner.length, own_length) / 2)
  end
  return since
end

-- Returns whether an idle worker claims again when an overdue lease expires. In a large fleet only some of them do.
function leases.should_watch(q)
  local alerted = redis.call('INCR', q.root .. 'alerted')
  if alerted == 1 then redis.call('PEXPIRE', q.root .. 'alerted', ALERT_PERIOD) end
  return alerted <= MAX_ALERTED
end

return leases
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
local tasks = require('tasks')

local CURSOR_RETENTION = 60000
local PRECEDENCE = 60000
local STREAM_PATTERN = '^' .. ready.SUSPECTS .. ' ?'

local suspects = {}

local function stream(q) return q.root .. 'p' .. ready.SUSPECTS end

-- Returns the priorities without the stream of suspects, and whether that stream exists.
function suspects.split(priorities)
  local others, count = string.gsub(priorities, STREAM_PATTERN, '')
  return others, count > 0
end

-- Returns whether a suspect is waiting.
function suspects.any_waiting(q)
  return redis.call('XLEN', stream(q)) > 0 and ready.count(q, tostring(ready.SUSPECTS)) > 0
end

-- Called when a task is reclaimed that is no suspect.
function suspects.record_reclaim(q)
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
  local from = redis.call('GETDEL', cursor) or '-'
  local left = queue.BATCH
  local bytes = ready.BYTES
  while left > 0 and bytes > 0 do
    local found = redis.call('XRANGE', stream(q), from, '+', 'COUNT', 1)[1]
    if not found then return nil end
    local id, fields = unpack(found)
    local task = tasks.open(ready.SUSPECTS .. '-' .. id, fields)
    if not ready.holder(q, task.entry) then
      if may_start(task) then
        redis.call('XCLAIM', stream(q), ready.GROUP, consumer, '0', id, 'FORCE', 'JUSTID')
        return task, fields
      end
      left, bytes = left - 1, bytes - #task.payload
    end
    from = '(' .. id
  end
  redis.call('SET', cursor, from, 'PX', CURSOR_RETENTION)
end

return suspects
end)()
modules['manifest'] = (function(...)
-- manifest.lua: decides when a worker sends its manifest, and whose declarations apply. See manifest.rs in the store contract.
--
--   manifest:<hash>   string: when the store last asked for this manifest
--   declarations      hash, by subject: `<time> <stamp> <digest>`, which are when it was last declared, the stamp of the newest
--                     worker that did so, and the digest of the value

local queue = require('queue')

-- As `DECLARATION_INTERVAL` and `DECLARATION_TTL`.
local manifest = { INTERVAL = 10000, TTL = 60000 }

-- Returns true to the first caller with this hash in each interval.
function manifest.is_needed(q, hash)
  local key = q.root .. 'manifest:' .. hash
  if math.abs(q.now - (redis.call('GET', key) or 0)) < manifest.INTERVAL then return false end
  redis.call('SET', key, q.now_text, 'PX', manifest.INTERVAL)
  return true
end

-- Returns the current declarations by subject, and deletes the others. Those from before a step back of the clock begin again.
local function read_current(q, key)
  local current = {}
  for subject, text in pairs(queue.read_hash(key)) do
    local time, stamp, digest = string.match(text, '^(%d+) (%d+) (.*)$')
    if not time or q.now - time >= manifest.TTL then
      redis.call('HDEL', key, subject)
    else
      current[subject] = { stamp = tonumber(stamp), digest = digest }
      if tonumber(time) > q.now then redis.call('HSET', key, subject, q.now_text .. string.sub(text, #time + 1)) end
    end
  end
  return current
end

-- Returns a function `try_declare(subject, value)`, which records that a worker declares a value. It returns false if a
-- worker that started later declares another one. Without a value, it returns whether no worker declares any.
-- `stamp`: that of the worker, or nil in its first declaration.
function manifest.declarer(q, stamp)
  local key = q.root .. 'declarations'
  local current, accepted = read_current(q, key), {}
  queue.defer(q, function()
    queue.in_parts(accepted, function(...) redis.call('HSET', key, ...) end)
    redis.call('PEXPIRE', key, manifest.TTL)
  end)

  return function(subject, value)
    if not value then return not current[subject] end
    local digest = redis.sha1hex(value)
    local stored = current[subject] or { stamp = -1 }
    if stamp and stamp <= stored.stamp and digest ~= stored.digest then return false end
    queue.extend(accepted, { subject, q.now_text .. ' ' .. math.max(stored.stamp, stamp or q.now) .. ' ' .. digest })
    return true
  end
end

return manifest
end)()
modules['registry'] = (function(...)
-- registry.lua: the live workers and relays. The keys belong to no queue. A *kind* is `workers` or `relays`.
--
--   <kind>         hash, by id: `<started> <ms for which a heartbeat counts> <description>`
--   alive:<kind>   sorted set: the ids, by the time at which their heartbeat expires
--   versions       list, oldest first: `<time> <version>` for each start of a version

local queue = require('queue')

local registry = {}

local function keys_of(q, kind) return q.root .. kind, q.root .. 'alive:' .. kind end

-- Removes members by their ids, and returns whether there were any.
function registry.remove(q, kind, ...)
  local entries, alive = keys_of(q, kind)
  redis.call('ZREM', alive, ...)
  return redis.call('HDEL', entries, ...) > 0
end

-- Adds or renews the entry of a member, which has a `kind`, `id`, `ttl` and `description`. Returns whether it is new.
function registry.renew(q, member)
  local entries, alive = keys_of(q, member.kind)
  local before = redis.call('HGET', entries, member.id)
  local text = (before and string.match(before, '^%d+') or q.now) .. ' ' .. member.ttl .. ' ' .. member.description
  if text ~= before then redis.call('HSET', entries, member.id, text) end
  redis.call('ZADD', alive, q.now + member.ttl, member.id)
  if before then return false end

  local expired = redis.call('ZRANGEBYSCORE', alive, '-inf', q.now, 'LIMIT', 0, queue.BATCH)
  if expired[1] then registry.remove(q, member.kind, unpack(expired)) end
  return true
end

-- Returns the ids of the members, each followed by the time at which its heartbeat expires.
local function live_ids(q, kind)
  local _, alive = keys_of(q, kind)
  return redis.call('ZRANGEBYSCORE', alive, '(' .. q.now, '+inf', 'WITHSCORES')
end

-- Returns a member with its `id`, `started_at`, `seen_at` and `description`, or nil if its heartbeat does not count.
local function read_member(q, kind, id, expires_at)
  local entries = keys_of(q, kind)
  local started, ttl, description = string.match(redis.call('HGET', entries, id) or '', '^(%d+) (%d+) (.*)$')
  local seen_at = started and expires_at - ttl
  -- After the clock was set back, a heartbeat may be in the future. It counts only if it is less than its timeout ahead.
  if not seen_at or seen_at >= q.now + ttl then return nil end
  return { id = id, started_at = tonumber(started), seen_at = seen_at, description = description }
end

-- Returns the members with a current heartbeat.
function registry.members(q, kind)
  local members, found = {}, live_ids(q, kind)
  for i = 1, #found, 2 do members[#members + 1] = read_member(q, kind, found[i], found[i + 1]) end
  return members
end

-- Returns the starts of versions, each with its `name` and `since`.
function registry.versions(q)
  local versions = {}
  for i, text in ipairs(redis.call('LRANGE', q.root .. 'versions', 0, -1)) do
    local since, name = string.match(text, '^(%d+) (.*)$')
    versions[i] = { name = name, since = tonumber(since) }
  end
  return versions
end

-- Records the start of a new worker's `version`, unless it is the latest one or another live worker has it.
function registry.record_version(q, worker, max_versions)
  local key = q.root .. 'versions'
  if worker.version == '' or string.match(redis.call('LINDEX', key, -1) or '', ' (.*)$') == worker.version then return end
  local found = live_ids(q, 'workers')
  for i = 1, #found, 2 do
    local other = found[i] ~= worker.id and read_member(q, 'workers', found[i], found[i + 1])
    if other and cjson.decode(other.description).version == worker.version then return end
  end
  redis.call('RPUSH', key, q.now .. ' ' .. worker.version)
  redis.call('LTRIM', key, -max_versions, -1)
end

return registry
end)()
modules['keys'] = (function(...)
-- keys.lua: task keys. Each is a string that holds the id of its task. A task has its keys under its name and under each
-- of its aliases, so that they stay valid while it is renamed.
--
--   idempotency:<name>/<key>   without TTL until the task finishes, then for `key_retention` ms. The key of a call that was
--                              merged into the task has this TTL from the start.
--   unique:<name>/<key>        a unique key that skips calls: until the task finishes, or for `unique_period` ms
--   latest:<name>/<key>        a unique key that merges calls: the task with the latest call. It exists while the record of a
--                              finished task with the key does, so that a requeue cannot run outdated arguments.
--   keyed                      set: the names that have had a key
--
-- Options: idempotency_key, key_retention, unique_key, unique_period, merges, aliases. A task releases only keys that hold its
-- own id.

local queue = require('queue')
local tasks = require('tasks')

local keys = {}

local function names_of(name, options)
  return options.aliases and { name, unpack(options.aliases) } or { name }
end

local function idempotency(q, name, key) return q.root .. 'idempotency:' .. name .. '/' .. key end
local function unique(q, name, key) return q.root .. 'unique:' .. name .. '/' .. key end
local function latest(q, name, key) return q.root .. 'latest:' .. name .. '/' .. key end

-- Adds a name to `keyed`, once in each call.
local function list_name(q, name)
  q.keyed = q.keyed or {}
  q.keyed[name] = q.keyed[name] or redis.call('SADD', q.root .. 'keyed', name)
end

-- Returns the task with an idempotency key under one name; nil if the key is free.
function keys.find(q, name, key)
  local stored = idempotency(q, name, key)
  local id = redis.call('GET', stored)
  local task = id and tasks.find(q, id)
  if task and (task.options.idempotency_key == key or redis.call('PTTL', stored) > 0) then return task end
end

-- Returns the task with the idempotency key of these options; nil if the key is free.
function keys.owner(q, name, options)
  for _, one in ipairs(names_of(name, options)) do
    local task = keys.find(q, one, options.idempotency_key)
    if task then return task end
  end
end

-- Returns the task that holds a unique key, and its id. Returns only the id if just the period is left of the task, and
-- nil if the key is free.
function keys.holder(q, name, options)
  for _, one in ipairs(names_of(name, options)) do
    local key = unique(q, one, options.unique_key)
    local id = redis.call('GET', key)
    local task = id and tasks.find_unfinished(q, id)
    if task and task.options.unique_key == options.unique_key then return task, id end
    if id and redis.call('PTTL', key) > 0 then return nil, id end
  end
end

-- Assigns the idempotency key of these options to a task. `...`: further arguments of SET.
function keys.take_idempotency(q, id, name, options, ...)
  if not options.idempotency_key then return end
  for _, one in ipairs(names_of(name, options)) do
    redis.call('SET', idempotency(q, one, options.idempotency_key), id, ...)
    list_name(q, one)
  end
end

-- Records that a task has the latest call for its unique key.
function keys.set_latest(q, id, name, options)
  for _, one in ipairs(names_of(name, options)) do redis.call('SET', latest(q, one, options.unique_key), id, 'XX', 'KEEPTTL') end
end

-- Remembers the latest call for the key of a task for at least `retention` ms. `last`: the key's last unfinished task.
function keys.keep_latest(q, task, last, retention)
  for _, name in ipairs(retention > 0 and names_of(task.name, task.options) or {}) do
    local key, expiry = latest(q, name, task.options.unique_key), queue.digits(retention)
    local is_new = redis.call('SET', key, last, 'NX', 'PX', expiry)
    if not is_new and redis.call('PTTL', key) < retention then redis.call('PEXPIRE', key, expiry) end
  end
end

-- Returns the id of the task that has a later call than a finished one, or nil.
function keys.later_call(q, task)
  for _, name in ipairs(names_of(task.name, task.options)) do
    local id = redis.call('GET', latest(q, name, task.options.unique_key))
    if id and id ~= task.id then return id end
  end
end

-- Assigns the keys of these options to a task. `is_known`: another task has the idempotency key, and keeps it.
function keys.take(q, id, name, options, is_known)
  if not is_known then keys.take_idempotency(q, id, name, options) end
  if not options.unique_key then return end
  local expiry = options.unique_period and { 'PX', options.unique_period } or {}
  for _, one in ipairs(names_of(name, options)) do
    if not options.merges then redis.call('SET', unique(q, one, options.unique_key), id, unpack(expiry)) end
    list_name(q, one)
  end
end

-- Assigns the idempotency key of a call to the task into which the call was merged.
function keys.merge(q, id, name, options)
  keys.take_idempotency(q, id, name, options, 'PX', options.key_retention)
end

local function release_unique(q, task)
  for _, name in ipairs(names_of(task.name, task.options)) do
    local key = unique(q, name, task.options.unique_key)
    if redis.call('GET', key) == task.id then redis.call('DEL', key) end
  end
end

local function expire_idempotency(q, task, retention)
  for _, name in ipairs(names_of(task.name, task.options)) do
    local key = idempotency(q, name, task.options.idempotency_key)
    if redis.call('GET', key) == task.id then
      local expiry = queue.digits(task.options.key_retention)
      if retention == 0 then redis.call('DEL', key) else redis.call('PEXPIRE', key, expiry) end
    end
  end
end

-- Releases the idempotency key of a task before its retention is over. Returns false if the task did not hold one.
function keys.release_idempotency(q, task)
  local key = task.options.idempotency_key
  local owner = key and keys.owner(q, task.name, task.options)
  if not owner or owner.id ~= task.id then return false end
  expire_idempotency(q, task, 0)
  return true
end

-- Called when a task finishes. `retention`: for how many ms its record is kept, or 0 to release its idempotency key now.
function keys.finish(q, task, status, retention)
  local options = task.options
  local is_released = options.unique_key and not options.merges and not (options.unique_period and status == 'succeeded')
  if not options.idempotency_key and not is_released then return end
  queue.defer(q, function()
    if is_released then release_unique(q, task) end
    if options.idempotency_key then expire_idempotency(q, task, retention) end
  end)
end

return keys
end)()
modules['limits/config'] = (function(...)
-- limits/config.lua: the configured limits of a queue.
--
--   limits   string, exists while any of these JSON fields does:
--              paused                    `since`, `actor` and `reason`
--              depth, concurrency, rate  of the queue. A rate is `[starts, seconds, burst]`.
--              queue_declared, queue_set by each of these three: the limit in the code of workers, and true if an operator
--                                        has overridden it
--              declared, declared_rate   by task name: the concurrency limit and the rate in the code of workers
--              set, set_rate             the same, set by hand. They take precedence, and -1 means no limit.
--              groups                    by task name, the limits of each of its groups: `[concurrency, starts, seconds,
--                                        burst]`, with 0 for no limit
--              held                      see holds.lua
--              backfill                  see permits.lua
--              rebuilding                see ../consumer_groups.lua
--              has_parked                tasks may be parked although their name has no limit: it had one, or a worker
--                                        did not know them
--              epoch                     when the string was created, as digits. It shows that the server was emptied.
--
-- State of a call: `q.config`, the decoded JSON, and `q.rules`, the effective limits by task name.

-- BY_NAME: the fields with a value for each task name.
local config = { BY_NAME = { 'declared', 'set', 'declared_rate', 'set_rate', 'held', 'groups' } }

-- Decodes the value of `limits`, for a call that has read it together with other keys. Returns the configuration.
function config.load(q, text)
  q.config = text and cjson.decode(text) or {}
  return q.config
end

-- Returns the configuration. A call reads it once.
function config.read(q)
  return q.config or config.load(q, redis.call('GET', q.root .. 'limits'))
end

-- Stores the configuration after the caller has changed it.
function config.write(q)
  local all = q.config
  for _, field in ipairs({ 'queue_declared', 'queue_set', unpack(config.BY_NAME) }) do
    if all[field] and not next(all[field]) then all[field] = nil end
  end
  local epoch = all.epoch
  all.epoch = nil
  if not next(all) then return redis.call('DEL', q.root .. 'limits') end
  all.epoch = epoch or q.now_text
  redis.call('SET', q.root .. 'limits', cjson.encode(all))
end

-- Returns the set of task names that have a limit or a hold.
function config.names(q)
  local names = {}
  for _, field in ipairs(config.BY_NAME) do
    for name in pairs(config.read(q)[field] or {}) do names[name] = true end
  end
  return names
end

-- Returns whether claims must check task names.
function config.is_by_name(q)
  local all = config.read(q)
  return all.declared or all.set or all.declared_rate or all.set_rate or all.held or all.groups or all.has_parked
end

-- Sets `has_parked` to true or nil.
function config.set_has_parked(q, has_parked)
  if config.read(q).has_parked == has_parked then return end
  q.config.has_parked = has_parked
  config.write(q)
end

local function effective(set, declared, name)
  local limit = set and set[name] or declared and declared[name]
  return limit ~= -1 and limit or nil
end

-- Returns the concurrency limit of a task name; nil if there is none.
function config.concurrency_of(q, name)
  local all = config.read(q)
  return effective(all.set, all.declared, name)
end

-- Returns the effective limits of a task name and of each of its groups. They are cached, so a call must change the
-- configuration before it asks for them.
function config.rules(q, name)
  local rules = q.rules and q.rules[name]
  if rules then return rules end

  local all = config.read(q)
  local of_groups = all.groups and all.groups[name]
  local concurrency, starts, seconds, burst = unpack(of_groups or { 0, 0 })
  rules = {
    concurrency = config.concurrency_of(q, name),
    rate = effective(all.set_rate, all.declared_rate, name),
    has_groups = of_groups and true,
    group_concurrency = concurrency > 0 and concurrency,
    group_rate = starts > 0 and { starts, seconds, burst },
  }
  -- Whether a start is counted: towards these limits, or towards the concurrency limit of the queue.
  rules.counts_starts = rules.concurrency or rules.rate or rules.group_concurrency or rules.group_rate or all.concurrency
  q.rules = q.rules or {}
  q.rules[name] = rules
  return rules
end

-- Gives a task name groups without limits, unless it has groups. A task may be enqueued before any worker has declared them.
function config.add_groups(q, name)
  local rules = config.rules(q, name)
  if rules.has_groups then return end
  local all = config.read(q)
  all.groups = all.groups or {}
  all.groups[name], rules.has_groups = { 0, 0, 0, 0 }, true
  config.write(q)
end

-- Returns the lane of a group.
function config.lane(name, group)
  return name .. ' ' .. group
end

-- Returns the lane of a task, and its group if it has one.
function config.lane_of(task)
  local group = task.options.group
  return group and config.lane(task.name, group) or task.name, group
end

-- Returns the task name of a lane, and its group if it has one.
function config.parse_lane(lane)
  local name, group = string.match(lane, '^([^ ]+) (.*)$')
  return name or lane, group
end

return config
end)()
modules['limits/rate'] = (function(...)
-- limits/rate.lua: rate limits, with the generic cell rate algorithm (GCRA).
--
-- A rate is `[starts, seconds, burst]`. GCRA stores one number for each lane, its theoretical arrival time (TAT): when the
-- next task would start if all starts were evenly spaced. Each start moves it by one interval. A task may start earlier than
-- the TAT by the burst tolerance, which is `burst - 1` intervals.
--
--   rate:<lane>   string: the TAT in ms. It expires when that time has passed. `rate:` is that of the whole queue.
--
-- A call keeps no state. The argument `limit` is the rate of the lane, or nil if it has none.

local queue = require('queue')

-- QUEUE: the lane that stands for the whole queue.
local rate = { QUEUE = '' }

local function key(q, lane) return q.root .. 'rate:' .. lane end

local function interval(limit)
  return limit[2] * 1000 / limit[1]
end

local function tolerance(limit)
  return (limit[3] - 1) * interval(limit)
end

-- Returns the TAT. If no starts at this rate can lead to the stored one, the rate was lower before or the clock was set back.
-- Such starts do not count.
local function read_tat(q, lane, limit)
  local tat = tonumber(redis.call('GET', key(q, lane)) or 0)
  return tat > q.now + tolerance(limit) + interval(limit) + 1 and 0 or tat
end

local function write_tat(q, lane, tat)
  local ttl = math.min(math.max(0, math.ceil(tat - q.now)) + 1, queue.MAX_TTL)
  redis.call('SET', key(q, lane), string.format('%.3f', tat), 'PX', queue.digits(ttl))
end

-- Returns the time from which the next task may start.
function rate.next_start(q, lane, limit)
  return limit and read_tat(q, lane, limit) - tolerance(limit) or 0
end

-- Returns how many tasks may start now.
function rate.available(q, lane, limit)
  if not limit then return math.huge end
  local slack = q.now + tolerance(limit) - math.max(q.now, read_tat(q, lane, limit))
  return math.max(0, math.floor((slack + 0.001) / interval(limit)) + 1) -- Stored times have three decimals.
end

-- Counts tasks that start now.
function rate.count_starts(q, lane, limit, count)
  if not limit or count == 0 then return end
  write_tat(q, lane, math.max(q.now, read_tat(q, lane, limit)) + count * interval(limit))
end

-- Lets no task start before a time, and no burst follow it.
function rate.defer(q, lane, limit, time)
  if limit then write_tat(q, lane, math.max(read_tat(q, lane, limit), time + tolerance(limit))) end
end

-- Forgets all earlier starts.
function rate.reset(q, lane)
  redis.call('DEL', key(q, lane))
end

return rate
end)()
modules['limits/holds'] = (function(...)
-- limits/holds.lua: holds. When a task reports that a service has rate-limited it, no task of its lane starts for a while.
-- Of several holds, the latest end applies.
--
--   held:<name>   sorted set: the held groups of a task name, by the end of their hold
--   hold:<lane>   string: the length of a hold in ms, to restart it if the clock is set back. It expires with the hold.
--
-- The end of a task name's hold is in the `held` field of the configuration, and in `due` as `~<name>`. A call keeps no state.

local config = require('limits/config')
local due = require('due')
local queue = require('queue')

local holds = {}

local function groups_key(q, name) return q.root .. 'held:' .. name end
local function length_key(q, lane) return q.root .. 'hold:' .. lane end

-- Returns the end of a task name's hold, or 0.
function holds.name_until(q, name)
  local held = config.read(q).held
  return held and held[name] or 0
end

-- Returns the end of a group's hold, or 0.
function holds.group_until(q, name, group)
  return tonumber(redis.call('ZSCORE', groups_key(q, name), group) or 0)
end

-- Returns `group_until` for each group of a list, or an empty list if no group is held.
function holds.groups_until(q, name, groups)
  if redis.call('EXISTS', groups_key(q, name)) == 0 then return {} end
  local ends = redis.call('ZMSCORE', groups_key(q, name), unpack(groups))
  for i = 1, #groups do ends[i] = tonumber(ends[i] or 0) end
  return ends
end

local function write_length(q, lane, delay)
  queue.record_time(q)
  redis.call('SET', length_key(q, lane), delay, 'PX', queue.digits(math.min(delay + 1, queue.MAX_TTL)))
end

-- Lets the set of held groups expire with its last hold.
local function expire_groups(q, name)
  local last = redis.call('ZRANGE', groups_key(q, name), -1, -1, 'WITHSCORES')[2]
  if last then redis.call('PEXPIREAT', groups_key(q, name), last) end
end

-- Holds a task name for `delay` ms.
function holds.hold_name(q, name, delay)
  local all = config.read(q)
  if q.now + delay > holds.name_until(q, name) then
    write_length(q, name, delay)
    all.held = all.held or {}
    all.held[name] = q.now + delay
  end
  due.set(q, due.limit(name), all.held[name])
  config.write(q)
end

-- Holds a group for `delay` ms. Returns false if it is already held for that long.
function holds.hold_group(q, name, group, delay)
  if q.now + delay <= holds.group_until(q, name, group) then return false end
  write_length(q, config.lane(name, group), delay)
  redis.call('ZREMRANGEBYSCORE', groups_key(q, name), '-inf', q.now)
  redis.call('ZADD', groups_key(q, name), q.now + delay, group)
  expire_groups(q, name)
  return true
end

-- Removes the hold of a task name if it has ended. Otherwise sets its due time again, and returns false.
function holds.expire_name(q, name)
  local all = config.read(q)
  local time = all.held and all.held[name]
  if not time then return true end
  if time > q.now then
    due.set(q, due.limit(name), time)
    return false
  end

  all.held[name] = nil
  all.has_parked = true
  config.write(q)
  return true
end

-- Drops the holds of task names that have ended from the call's copy of the configuration.
function holds.drop_ended(q)
  local held = config.read(q).held or {}
  for name, time in pairs(held) do
    if time <= q.now then held[name] = nil end
  end
end

-- Returns whether any task name or group is held.
function holds.any(q)
  holds.drop_ended(q)
  local all = config.read(q)
  for name in pairs(all.groups or {}) do
    if redis.call('EXISTS', groups_key(q, name)) == 1 then return true end
  end
  return all.held and next(all.held) ~= nil
end

-- Releases all held task names, and returns them as the keys of a table. The caller writes the configuration.
function holds.release_names(q)
  local all = config.read(q)
  local released = all.held or {}
  for name in pairs(released) do
    due.remove(q, due.limit(name))
    all.has_parked = true
  end
  all.held = nil
  return released
end

-- Releases the held groups of a task name, and returns them as a list.
function holds.release_groups(q, name)
  local released = redis.call('ZRANGE', groups_key(q, name), 0, -1)
  redis.call('DEL', groups_key(q, name))
  return released
end

-- Returns the end of a lane's hold, which begins again if it began in the future.
local function restarted(q, lane, time)
  local delay = redis.call('GET', length_key(q, lane))
  return delay and math.min(time, q.now + delay) or time
end

-- Restarts all holds after the clock was set back.
function holds.restart(q)
  local all = config.read(q)
  for name, time in pairs(all.held or {}) do
    all.held[name] = restarted(q, name, time)
    due.set(q, due.limit(name), all.held[name])
  end
  config.write(q)

  for name in pairs(all.groups or {}) do
    local held = redis.call('ZRANGE', groups_key(q, name), 0, -1, 'WITHSCORES')
    for i = 1, #held, 2 do
      local group = held[i]
      redis.call('ZADD', groups_key(q, name), restarted(q, config.lane(name, group), tonumber(held[i + 1])), group)
    end
    expire_groups(q, name)
  end
end

return holds
end)()
modules['limits/permits'] = (function(...)
-- limits/permits.lua: concurrency limits of task names and groups. A running task has a permit of each limit that applies.
--
--   permits:<lane>   set: the entries of the running tasks of a limited task name or group
--
-- The record of a running task has a `permit` if its end may let another task start. It is the lane, or an empty text if only
-- the queue has a limit. The queue needs no set, because its running tasks are the pending entries of its streams.
--
-- Tasks that are already running when a limit is added get their permits in batches. Meanwhile the `backfill` field of the
-- configuration is the stream and the entry at which the next batch begins, and no limited task starts.
--
-- A call keeps no state.

local config = require('limits/config')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

-- The position of the suspects in `ready.STREAMS`. No limit applies to the streams before them.
local FIRST_STREAM = 3

local permits = {}

local function key(q, lane) return q.root .. 'permits:' .. lane end

-- Returns the number of permits in use.
function permits.count(q, lane)
  return redis.call('SCARD', key(q, lane))
end

-- Returns the number of free permits of a lane. `limit`: its concurrency limit, or nil.
function permits.available(q, lane, limit)
  if not limit then return math.huge end
  return config.read(q).backfill and 0 or math.max(0, limit - permits.count(q, lane))
end

-- Returns whether a task has a permit of its name.
function permits.has(q, task)
  return redis.call('SISMEMBER', key(q, task.name), task.entry) == 1
end

-- Gives a running task its permits. `lane` and `group`: see `config.lane_of`.
function permits.acquire(q, task, lane, group)
  local rules = config.rules(q, task.name)
  local is_group_limited = group and rules.group_concurrency
  if rules.concurrency then redis.call('SADD', key(q, task.name), task.entry) end
  if is_group_limited then redis.call('SADD', key(q, lane), task.entry) end

  local is_lane_limited = rules.concurrency or is_group_limited
  if not is_lane_limited and not config.read(q).concurrency then return end
  if not task.has_record then tasks.attach(task, tasks.text(q, task.id)) end
  task.record.permit = is_lane_limited and lane or ''
  tasks.update(q, task)
end

-- Releases the permits of an entry. Returns whether it had one of the group.
function permits.release(q, entry, name, group)
  redis.call('SREM', key(q, name), entry)
  return group and redis.call('SREM', key(q, config.lane(name, group)), entry) == 1
end

-- Deletes the permits of a task name that has no concurrency limit any more.
function permits.clear(q, name)
  redis.call('DEL', key(q, name))
end

-- Starts a backfill at the first stream. The caller writes the configuration.
function permits.begin_backfill(q)
  config.read(q).backfill = FIRST_STREAM .. ' -'
end

-- Gives permits to BATCH running tasks from a position. Returns the next position, or nil after the last task.
local function backfill_from(q, first_stream, from)
  local budget = queue.BATCH
  for position = first_stream, #ready.STREAMS do
    local priority = ready.STREAMS[position]
    while true do
      local page = redis.pcall('XPENDING', q.root .. 'p' .. priority, ready.GROUP, from, '+', budget)
      if page.err or not page[1] then break end
      for _, pending in ipairs(page) do
        local entry = priority .. '-' .. pending[1]
        local fields = ready.read(q, entry)
        if fields then
          local task = tasks.load(q, entry, fields)
          permits.acquire(q, task, config.lane_of(task))
        end
      end

      from = '(' .. page[#page][1]
      budget = budget - #page
      if budget <= 0 then return position .. ' ' .. from end
    end
    from = '-'
  end
  return nil
end

-- Continues the backfill with one batch. Returns whether it is complete.
function permits.backfill(q)
  local all = config.read(q)
  local position, from = string.match(all.backfill, '^(%d+) (.+)$')
  all.backfill = backfill_from(q, tonumber(position), from)
  config.write(q)
  return not all.backfill
end

return permits
end)()
modules['limits/parked'] = (function(...)
-- limits/parked.lua: the parked tasks of each lane. They wait for a limit, for their group to be served, or for a worker
-- that knows them. Their status is `queued`.
--
--   parked:<lane>    sorted set: a member for each parked task. All scores are 0, and the members sort in the order in which
--                    the tasks start. Their entries stay in the stream, but are not in its pending list.
--
-- State of a call: `q.parked`, the additions that are not written yet, both as a list and by lane. Each has the `name` and the
-- `group` of its lane, and the arguments of a ZADD.

local config = require('limits/config')
local queue = require('queue')
local ready = require('ready')

-- The rank of each priority's streams. Reclaimed and rate-limited tasks have FIRST_RANK.
local FIRST_RANK = '10'
local RANKS = {}
for priority = 0, 9 do
  local rank = '' .. 20 - priority
  RANKS['' .. priority], RANKS[ready.GROUPED['' .. priority]] = rank, rank
end

-- Numbers sort as text if they begin with their length.
local LENGTHS = {}
for length = 1, 20 do LENGTHS[length] = '' .. 10 + length end

local parked = {}

local function key(q, lane) return q.root .. 'parked:' .. lane end

-- Returns the member for an entry: its rank, its time and its sequence number, a space, and its stream.
local function member_of(entry)
  local priority, time, number = string.match(entry, '^(%d+)%-(%d+)%-(%d+)$')
  return (RANKS[priority] or FIRST_RANK) .. LENGTHS[#time] .. time .. '-' .. LENGTHS[#number] .. number .. ' ' .. priority
end

-- Returns the stream of a member, and its id in it.
function parked.locate(member)
  local time, number, priority = string.match(member, '^....(%d+%-)..(%d+) (%d+)$')
  return priority, priority and time .. number
end

-- Returns a text that sorts after the members with a priority, and before those with a lower one.
function parked.end_of(priority)
  return (RANKS[priority] or FIRST_RANK) .. '9'
end

-- Returns the stored number of parked tasks.
function parked.count(q, lane)
  return redis.call('ZCARD', key(q, lane))
end

-- Returns up to `count` members that sort before `bound`.
function parked.peek(q, lane, bound, count)
  return redis.call('ZRANGEBYLEX', key(q, lane), '-', '(' .. bound, 'LIMIT', '0', queue.integer(count))
end

-- Removes up to `count` members from the front. Returns a list in which each is followed by its score.
function parked.pop(q, lane, count)
  return redis.call('ZPOPMIN', key(q, lane), queue.integer(count))
end

-- Adds an entry to the lane of a task name, or of one of its groups. Returns the number of unwritten additions.
function parked.add(q, entry, name, group)
  local lane = group and config.lane(name, group) or name
  local all = q.parked or { count = 0, by_lane = {} }
  all.count = all.count + 1
  local added = all.by_lane[lane]
  if added then
    added[#added + 1] = '0'
    added[#added + 1] = member_of(entry)
  else
    added = { '0', member_of(entry), name = name, group = group, lane = lane, growth = 0 }
    q.parked, all.by_lane[lane], all[#all + 1] = all, added, added
  end
  return all.count
end

-- Removes a stored entry. Returns false if it was not in the lane.
function parked.remove(q, lane, entry)
  return redis.call('ZREM', key(q, lane), member_of(entry)) == 1
end

-- Writes the additions. Returns them, each with the `growth` of its lane.
function parked.flush(q)
  local all = q.parked or {}
  for _, added in ipairs(all) do added.growth = redis.call('ZADD', key(q, added.lane), unpack(added)) end
  q.parked = nil
  return all
end

return parked
end)()
modules['limits/round_robin'] = (function(...)
-- limits/round_robin.lua: serves groups round-robin, so that one group's backlog cannot starve the others.
--
--   groups:<name>        sorted set: the groups with parked tasks, by the number of these tasks
--   round_robin:<name>   sorted set: the rotation. It has the same groups, by the time from which their next task may start.
--   fraction             the time and the fraction of the latest score, for another call in the same ms
--
-- The group with the lowest score is served next, whatever its task name is. A group that joins or has started a task moves to
-- the back: its score becomes the current time, or a later one if its rate or a hold requires that. The fraction of a score
-- orders the groups within one ms. A group without a free permit leaves the rotation, and returns when one of its tasks ends.
--
-- A claim serves a *round* at a time: a list of turns of different groups. A *turn* has a `name`, a `group` and its `lane`, the
-- `members` that it has taken (see `parked.pop`), the `growth` of its lane, and how many more tasks its `permits` let start.
--
-- State of a call: `q.fraction`, the last fraction that it has used.

local config = require('limits/config')
local holds = require('limits/holds')
local parked = require('limits/parked')
local permits = require('limits/permits')
local queue = require('queue')
local rate = require('limits/rate')

-- Fractions have four digits. A smaller step would be lost in the precision of a score.
local STEP = 3
local MAX_FRACTION = 9996

local round_robin = {}

local function sizes_key(q, name) return q.root .. 'groups:' .. name end
local function rotation_key(q, name) return q.root .. 'round_robin:' .. name end

-- Returns the bound of the scores that permit a start now.
local function until_now(q) return '(' .. queue.digits(q.now + 1) end

-- Returns from when the rate and the hold of a group permit a start. `held_until`: the end of its hold, if the caller has read
-- it.
function round_robin.start_time(q, name, group, held_until)
  local limit = config.rules(q, name).group_rate
  held_until = held_until or holds.group_until(q, name, group)
  return limit and math.max(held_until, math.ceil(rate.next_start(q, config.lane(name, group), limit))) or held_until
end

-- Reserves `count` fractions behind those of all groups, and returns the one before them.
local function reserve_fractions(q, count)
  if not q.fraction then
    local time, fraction = string.match(redis.call('GET', q.root .. 'fraction') or '', '^(%d+) (%d+)$')
    q.fraction = time == q.now_text and tonumber(fraction) or 0
  end
  local before = q.fraction
  q.fraction = before + count * STEP
  redis.call('SET', q.root .. 'fraction', q.now_text .. ' ' .. queue.integer(q.fraction), 'PX', '1000')
  return before
end

-- Moves a list of groups to the back. `condition`: `NX` if they join the rotation, or `XX` if they must be in it.
-- `fractions`: one for each group, if the caller has reserved them.
local function move_to_back(q, name, groups, condition, fractions)
  if not groups[1] then return end
  local before = not fractions and reserve_fractions(q, #groups)
  local held_until = holds.groups_until(q, name, groups)
  local may_wait = held_until[1] or config.rules(q, name).group_rate

  local scores = {}
  for i, group in ipairs(groups) do
    local time = may_wait and round_robin.start_time(q, name, group, held_until[i] or 0) or 0
    local fraction = math.min(MAX_FRACTION, before and before + i * STEP or fractions[i])
    scores[2 * i - 1] = string.format('%s.%04d', time > q.now and queue.digits(time) or q.now_text, fraction)
    scores[2 * i] = group
  end
  redis.call('ZADD', rotation_key(q, name), condition, unpack(scores))
end

-- Returns the items of a list that have a group, in one list for each task name.
local function by_name(items)
  local lists, list_of = {}, {}
  for _, item in ipairs(items) do
    local list = item.group and list_of[item.name]
    if list then
      list[#list + 1] = item
    elseif item.group then
      list_of[item.name] = { item }
      lists[#lists + 1] = list_of[item.name]
    end
  end
  return lists
end

-- Stores the `growth` of some lanes of one task name. Returns whether a group has joined the rotation.
local function resize(q, lanes)
  local name, groups = lanes[1].name, {}
  for i = 1, #lanes do groups[i] = lanes[i].group end
  local old_sizes = redis.call('ZMSCORE', sizes_key(q, name), unpack(groups))

  local sizes, joined, emptied = {}, {}, {}
  for i, group in ipairs(groups) do
    local size = (old_sizes[i] or 0) + lanes[i].growth
    if size > 0 then
      sizes[#sizes + 1] = queue.integer(size)
      sizes[#sizes + 1] = group
      if not old_sizes[i] then joined[#joined + 1] = group end
    else
      emptied[#emptied + 1], lanes[i].is_empty = group, true
    end
  end

  if sizes[1] then redis.call('ZADD', sizes_key(q, name), unpack(sizes)) end
  if emptied[1] then
    redis.call('ZREM', sizes_key(q, name), unpack(emptied))
    redis.call('ZREM', rotation_key(q, name), unpack(emptied))
  end
  move_to_back(q, name, joined, 'NX')
  return joined[1] ~= nil
end

-- Writes the tasks that the call has parked. Adds the names that have new groups to a set.
function round_robin.flush(q, names)
  if not q.parked then return end
  for _, lanes in ipairs(by_name(parked.flush(q))) do
    if resize(q, lanes) then names[lanes[1].name] = true end
  end
end

-- Called when a task leaves the lane of a group without a turn.
function round_robin.shrink(q, name, group)
  resize(q, { { name = name, group = group, growth = -1 } })
end

-- Returns from when the first group with a free permit may start a task; nil if there is no such group.
function round_robin.next_start(q, name)
  local key, limit = rotation_key(q, name), config.rules(q, name).group_concurrency
  while true do
    local group, score = unpack(redis.call('ZRANGE', key, '0', '0', 'WITHSCORES'))
    if not group then return nil end
    if permits.available(q, config.lane(name, group), limit) > 0 then return math.floor(score) end
    redis.call('ZREM', key, group)
  end
end

-- Returns empty turns for the first `slots` groups, and for each name the number of its groups that were read.
local function first_groups(q, allowances, slots)
  local has_several = next(allowances, (next(allowances))) ~= nil
  local round, counts = {}, {}
  for name, allowance in pairs(allowances) do
    local key, count = rotation_key(q, name), queue.integer(math.min(slots, allowance))
    local groups = redis.call('ZRANGEBYSCORE', key, '-inf', until_now(q), 'LIMIT', '0', count)
    local scores = has_several and groups[1] and redis.call('ZMSCORE', key, unpack(groups))
    counts[name] = #groups
    for i, group in ipairs(groups) do
      round[#round + 1] = {
        name = name, group = group, lane = config.lane(name, group), score = scores and tonumber(scores[i]),
        members = false, growth = 0, permits = 0, has_started = false, is_empty = false, fraction = 0,
      }
    end
  end
  if has_several then table.sort(round, function(one, other) return one.score < other.score end) end
  for i = #round, slots + 1, -1 do round[i] = nil end
  return round, counts
end

-- Takes up to `slots` tasks out of the lanes of the next groups, and returns the round. If there are more slots than groups, each
-- group gets the same number. `allowances`: by task name, how many tasks may start.
function round_robin.begin_round(q, allowances, slots)
  local round, counts = first_groups(q, allowances, slots)
  for _, turns in ipairs(by_name(round)) do
    local name = turns[1].name
    local rules = config.rules(q, name)
    local share = math.floor(math.min(slots / #round, allowances[name] / counts[name]))
    for _, turn in ipairs(turns) do
      turn.permits = permits.available(q, turn.lane, rules.group_concurrency)
      local count = math.min(share, turn.permits)
      if count > 1 then count = math.min(count, math.max(1, rate.available(q, turn.lane, rules.group_rate))) end
      turn.members = count > 0 and parked.pop(q, turn.lane, count) or {}
      -- The stored size is wrong if another program has deleted the lane.
      turn.growth = #turn.members < 2 * count and -math.huge or -count
    end
    resize(q, turns)
  end
  return round
end

-- Called for each task of a turn that starts.
function round_robin.count_start(turn)
  turn.has_started, turn.permits = true, turn.permits - 1
end

-- Moves the groups that have started a task to the back. The others, whose tasks had expired, keep their turn unless
-- `moves_all` is true.
function round_robin.end_round(q, round, moves_all)
  if not round[1] then return end
  local before = reserve_fractions(q, #round)
  for i, turn in ipairs(round) do turn.fraction = before + i * STEP end

  for _, turns in ipairs(by_name(round)) do
    local served, fractions, blocked = {}, {}, {}
    for _, turn in ipairs(turns) do
      if turn.permits == 0 then
        blocked[#blocked + 1] = turn.group
      elseif (turn.has_started or moves_all) and not turn.is_empty then
        served[#served + 1], fractions[#fractions + 1] = turn.group, turn.fraction
      end
    end
    move_to_back(q, turns[1].name, served, 'XX', fractions)
    if blocked[1] then redis.call('ZREM', rotation_key(q, turns[1].name), unpack(blocked)) end
  end
end

-- Returns groups to the rotation if they have left it and have parked tasks. Called when they have released a permit.
function round_robin.rejoin(q, name, groups)
  local sizes = redis.call('ZMSCORE', sizes_key(q, name), unpack(groups))
  local waiting = {}
  for i, group in ipairs(groups) do
    if sizes[i] then waiting[#waiting + 1] = group end
  end
  move_to_back(q, name, waiting, 'NX')
end

-- Computes the score of a group in the rotation again, because its TAT or its hold has changed.
function round_robin.rescore(q, name, group)
  move_to_back(q, name, { group }, 'XX')
end

-- Computes the scores of all groups that wait for a time or a permit again, because their limits have changed or the clock was
-- set back. The other groups keep their order.
function round_robin.rescore_blocked(q, name)
  local key = rotation_key(q, name)
  local function move(groups, condition)
    for first = 1, #groups, queue.BATCH do
      move_to_back(q, name, { unpack(groups, first, math.min(#groups, first + queue.BATCH - 1)) }, condition)
    end
  end
  local later = redis.call('ZRANGE', key, q.now + 1, '+inf', 'BYSCORE')
  if redis.call('ZCARD', key) < round_robin.count(q, name) then move(redis.call('ZDIFF', 2, sizes_key(q, name), key), 'NX') end
  move(later, 'XX')
end

-- Returns the stored number of groups with parked tasks.
function round_robin.count(q, name)
  return redis.call('ZCARD', sizes_key(q, name))
end

-- Returns the groups with the most parked tasks, each followed by their number.
function round_robin.largest(q, name, count)
  return redis.call('ZREVRANGE', sizes_key(q, name), 0, count - 1, 'WITHSCORES')
end

return round_robin
end)()
modules['limits/eligible'] = (function(...)
-- limits/eligible.lua: combines all limits to find the task names whose parked tasks may start now.
--
--   eligible   set: these names. A claim examines no others.
--
-- A name whose next task waits only for a time is in `due` instead.
--
-- State of a call:
--
--   q.eligible      the stored set, if the call has read it
--   q.stale_names   the set of names whose parked tasks, permits or times have changed since the last flush
--   q.released      by name: the groups that have released a permit since then

local config = require('limits/config')
local due = require('due')
local holds = require('limits/holds')
local parked = require('limits/parked')
local permits = require('limits/permits')
local queue = require('queue')
local rate = require('limits/rate')
local round_robin = require('limits/round_robin')

local eligible = {}

local function key(q) return q.root .. 'eligible' end

-- Returns the time from which the rate and the hold of a task name permit a start.
function eligible.name_start_time(q, name)
  return math.ceil(math.max(holds.name_until(q, name), rate.next_start(q, name, config.rules(q, name).rate)))
end

local function free_permits(q, name)
  local rules = config.rules(q, name)
  if rules.group_concurrency and config.read(q).backfill then return 0 end
  return permits.available(q, name, rules.concurrency)
end

-- Returns how many tasks the limits of a name let start now.
function eligible.allowance(q, name)
  local count = free_permits(q, name)
  if count == 0 or eligible.name_start_time(q, name) > q.now then return 0 end
  return math.min(count, math.max(1, rate.available(q, name, config.rules(q, name).rate)))
end

-- Returns from when a parked task of a name may start; nil if there is none, or it needs a permit first.
local function next_start(q, name)
  if free_permits(q, name) == 0 then return nil end
  local time = parked.count(q, name) > 0 and 0 or config.rules(q, name).has_groups and round_robin.next_start(q, name)
  return time and math.max(time, eligible.name_start_time(q, name))
end

local function write_name(q, name)
  local time = next_start(q, name)
  local is_eligible = time and time <= q.now or nil
  if time and not is_eligible then due.set(q, due.limit(name), time) end
  if q.eligible and q.eligible[name] == is_eligible then return end
  redis.call(is_eligible and 'SADD' or 'SREM', key(q), name)
  if q.eligible then q.eligible[name] = is_eligible end
end

-- Writes the buffered changes to parked tasks and groups.
function eligible.flush_lanes(q)
  round_robin.flush(q, q.stale_names)
  if not q.released then return end
  for name, groups in pairs(q.released) do round_robin.rejoin(q, name, groups) end
  q.released = nil
end

-- Writes all buffered changes, and examines the stale names again.
function eligible.flush(q)
  if not q.stale_names then return end
  eligible.flush_lanes(q)
  for name in pairs(q.stale_names) do write_name(q, name) end
  q.stale_names = nil
end

-- Makes sure that a flush follows, at the end of the call at the latest.
function eligible.schedule_flush(q)
  if q.stale_names then return end
  q.stale_names, q.write_lanes = {}, eligible.flush
end

-- Marks a name as stale. `group`: one of its groups that has released a permit, or nil.
function eligible.invalidate(q, name, group)
  eligible.schedule_flush(q)
  q.stale_names[name] = true
  if not group then return end
  q.released = q.released or {}
  q.released[name] = queue.extend(q.released[name], { group })
end

-- Marks all names with limits as stale.
function eligible.invalidate_all(q)
  for name in pairs(config.names(q)) do eligible.invalidate(q, name) end
end

local function stored(q)
  q.eligible = q.eligible or config.is_by_name(q) and queue.set_of(redis.call('SMEMBERS', key(q)))
  return q.eligible or {}
end

-- Returns the set of names with a parked task that may start now.
function eligible.names(q)
  eligible.flush(q)
  return stored(q)
end

-- Returns whether there is such a name. `skipped`: a set of names that do not count, or nil.
function eligible.any(q, skipped)
  for name in pairs(eligible.names(q)) do
    if not (skipped and skipped[name]) then return true end
  end
  return false
end

-- Returns a set that includes these names, or nil if there are none. They are stale afterwards, because the caller starts tasks.
function eligible.candidates(q)
  for name in pairs(stored(q)) do eligible.invalidate(q, name) end
  if q.stale_names then eligible.flush_lanes(q) end
  return q.stale_names
end

return eligible
end)()
modules['limits'] = (function(...)
-- limits.lua: keeps the limits of a queue up to date when a task is parked, starts or ends.
--
-- A *lane* is the tasks that share a limit: `<name>`, or `<name> <group>` for a task with a group. A ready task that may not
-- start is *parked* in its lane, so that it blocks no other task. A task with a group is parked as soon as it is ready,
-- unless it was reclaimed.
--
-- Each file in limits/ owns its keys and its part of the call's state, and uses only the files above it in this list:
--
--   config.lua        the configured limits, and the pause
--   rate.lua          rate limits (GCRA)
--   holds.lua         lanes that a rate-limited task has stopped for a while
--   permits.lua       concurrency limits
--   parked.lua        the parked tasks of each lane
--   round_robin.lua   which groups are served next
--   eligible.lua      which names have parked tasks that may start now

local config = require('limits/config')
local due = require('due')
local eligible = require('limits/eligible')
local holds = require('limits/holds')
local parked = require('limits/parked')
local permits = require('limits/permits')
local queue = require('queue')
local rate = require('limits/rate')
local round_robin = require('limits/round_robin')

-- How many parked tasks a call buffers, so that they fit into one command.
local MAX_BUFFERED = 1024

local limits = {}

-- Parks a ready task. Its entry must not stay on the pending list.
function limits.park(q, entry, name, group)
  if group then
    config.add_groups(q, name)
    eligible.schedule_flush(q)
  else
    eligible.invalidate(q, name)
  end
  if parked.add(q, entry, name, group) == MAX_BUFFERED then eligible.flush_lanes(q) end
end

-- Unparks a task that is not ready any more, if it is parked.
function limits.withdraw(q, task)
  local lane, group = config.lane_of(task)
  eligible.flush_lanes(q)
  if not parked.remove(q, lane, task.entry) then return end
  if group then round_robin.shrink(q, task.name, group) end
  eligible.invalidate(q, task.name)
end

-- Returns whether the tasks with a name start without any check, and are not counted.
function limits.is_free(q, name)
  return not config.rules(q, name).counts_starts and holds.name_until(q, name) <= q.now
end

-- Returns whether its limits let a task start that is not parked. It may already have a permit: if a consumer
-- group was deleted, the new one delivers running tasks again.
function limits.may_start(q, task)
  if task.options.group then
    limits.revoke(q, task)
  elseif config.rules(q, task.name).concurrency and permits.has(q, task) then
    return true
  end
  return (limits.start_time(q, task) or math.huge) <= q.now
end

-- Counts a task that starts towards the limits of its name and its group.
function limits.start(q, task)
  local lane, group = config.lane_of(task)
  local rules = config.rules(q, task.name)
  if rules.rate then rate.count_starts(q, task.name, rules.rate, 1) end
  if group and rules.group_rate then rate.count_starts(q, lane, rules.group_rate, 1) end
  permits.acquire(q, task, lane, group)
end

-- Releases the permits of an attempt that ends, and notifies a worker if that may let another task start.
function limits.release(q, task)
  local lane = task.record.permit or task.record.damaged and config.lane_of(task)
  if not lane then return end
  if lane ~= '' then
    local name, group = config.parse_lane(lane)
    permits.release(q, task.entry, name, group)
    eligible.invalidate(q, name, group)
  end
  queue.notify(q)
end

-- Releases the permits of a task that is delivered again, because its consumer group was deleted.
function limits.revoke(q, task)
  local group = task.options.group
  if permits.release(q, task.entry, task.name, group) then eligible.invalidate(q, task.name, group) end
end

-- Returns whether a pause, a hold or a concurrency limit of zero stops a task that is already claimed.
function limits.is_stopped(q, task)
  local all = config.read(q)
  if all.paused or all.concurrency == 0 or config.concurrency_of(q, task.name) == 0 then return true end
  if holds.name_until(q, task.name) > q.now then return true end
  local group = task.options.group
  return group and holds.group_until(q, task.name, group) > q.now
end

-- Returns when a task that is not parked may start by the limits of its name and its group; nil if it needs a permit first.
-- Reclaimed tasks and suspects bypass the round-robin.
function limits.start_time(q, task)
  local rules = config.rules(q, task.name)
  local lane, group = config.lane_of(task)
  if permits.available(q, task.name, rules.concurrency) == 0 then return nil end
  if group and permits.available(q, lane, rules.group_concurrency) == 0 then return nil end

  local by_group = group and round_robin.start_time(q, task.name, group) or q.now
  return math.max(eligible.name_start_time(q, task.name), by_group)
end

-- Called after a task has started that was not taken from its lane. The next task of its group may have to wait longer.
function limits.started_out_of_turn(q, task)
  limits.withdraw(q, task) -- A new consumer group delivers parked tasks, too.
  if task.options.group then round_robin.rescore(q, task.name, task.options.group) end
  eligible.invalidate(q, task.name)
end

-- Lets no task of the same lane start for `delay` ms.
function limits.hold(q, task, delay)
  local lane, group = config.lane_of(task)
  eligible.invalidate(q, task.name)
  if not group then return holds.hold_name(q, task.name, delay) end

  if not holds.hold_group(q, task.name, group, delay) then return end
  rate.defer(q, lane, config.rules(q, task.name).group_rate, q.now + delay)
  round_robin.rescore(q, task.name, group)
end

-- Releases all holds. The caller writes the configuration.
function limits.release_holds(q)
  for name in pairs(config.read(q).groups or {}) do
    for _, group in ipairs(holds.release_groups(q, name)) do
      rate.reset(q, config.lane(name, group))
      round_robin.rescore(q, name, group)
    end
    eligible.invalidate(q, name)
  end
  for name in pairs(holds.release_names(q)) do eligible.invalidate(q, name) end
end

-- Called when the time has come for which a task name waited in `due`.
function limits.name_due(q, name)
  if holds.expire_name(q, name) then eligible.invalidate(q, name) end
end

-- Lets a worker claim again when the rate of the queue permits the next start.
function limits.await_queue_rate(q)
  local time = rate.next_start(q, rate.QUEUE, config.read(q).rate)
  if time > q.now then due.set(q, due.limit(), math.ceil(time)) end
end

-- Continues a backfill of permits, if one is in progress.
function limits.backfill(q)
  if config.read(q).backfill and permits.backfill(q) then eligible.invalidate_all(q) end
end

-- Restarts the holds after the clock was set back, and computes again when each name and group may start a task.
function limits.restart_waits(q)
  holds.restart(q)
  for name in pairs(config.read(q).groups or {}) do round_robin.rescore_blocked(q, name) end
  eligible.invalidate_all(q)
end

return limits
end)()
modules['limit_changes'] = (function(...)
-- limit_changes.lua: changes limits. Running tasks continue, and count.
--
-- A change has a `field` of limits/config.lua, a `task` if that field is by task name, and the new `limit`, or none to remove it.
-- For the whole queue, it has `is_declared` if it comes from a worker. An operator's -1 lifts the declared limit.

local config = require('limits/config')
local eligible = require('limits/eligible')
local limits = require('limits')
local parked = require('limits/parked')
local permits = require('limits/permits')
local queue = require('queue')
local round_robin = require('limits/round_robin')

local limit_changes = {}

-- Stores a limit in a table. Returns whether it differs from the former one.
local function assign(target, key, limit)
  local before = target[key]
  target[key] = limit
  return cjson.encode({ limit }) ~= cjson.encode({ before })
end

-- Changes a limit of the queue in memory. Returns whether it has changed, and whether running tasks need permits now.
local function set_for_queue(q, change)
  local all, field, limit = config.read(q), change.field, change.limit
  local declared, overridden = all.queue_declared or {}, all.queue_set or {}
  all.queue_declared, all.queue_set = declared, overridden

  local has_changed
  if change.is_declared then
    has_changed, limit = assign(declared, field, limit), all[field]
  else
    -- Removing a limit must not override one that is declared later.
    has_changed = assign(overridden, field, limit and (limit ~= -1 or declared[field]) and true)
  end
  if not overridden[field] then limit = declared[field] elseif limit == -1 then limit = nil end

  local is_new = limit and not all[field]
  return assign(all, field, limit) or has_changed, field == 'concurrency' and is_new
end

-- The same for a limit of a task name.
local function set_for_name(q, change)
  local all, field, limit, name = config.read(q), change.field, change.limit, change.task
  local had_limit = config.concurrency_of(q, name)
  -- Groups with parked tasks lose their limits, but are still served round-robin. Workers repeat this declaration.
  local loses_groups = field == 'groups' and not limit and all.groups and all.groups[name]
  if loses_groups and round_robin.count(q, name) > 0 then limit = { 0, 0, 0, 0 } end

  all[field] = all[field] or {}
  local has_changed = assign(all[field], name, limit)
  local limits_groups = field == 'groups' and has_changed and limit and limit[1] > 0
  return has_changed, limits_groups or config.concurrency_of(q, name) and not had_limit
end

-- Stores the configuration after these changes, and updates what depends on it.
local function write(q, changes)
  local all = config.read(q)
  for _, change in ipairs(changes) do
    local name = change.task
    if name and not config.concurrency_of(q, name) and parked.count(q, name) > 0 then all.has_parked = true end
  end
  config.write(q)
  limits.backfill(q)

  for _, change in ipairs(changes) do
    local name = change.task
    if change.field == 'groups' then round_robin.rescore_blocked(q, name) end
    if name and not config.concurrency_of(q, name) then permits.clear(q, name) end
    if name then eligible.invalidate(q, name) end
  end
  queue.notify(q)
end

-- Applies a list of changes. Returns whether any limit differs now.
function limit_changes.apply(q, changes)
  local effective, needs_backfill = {}, false
  for _, change in ipairs(changes) do
    local set = change.task and set_for_name or set_for_queue
    local has_changed, needs_permits = set(q, change)
    if has_changed then effective[#effective + 1] = change end
    needs_backfill = needs_backfill or needs_permits
  end
  if not effective[1] then return false end

  if needs_backfill then permits.begin_backfill(q) end
  write(q, effective)
  return true
end

return limit_changes
end)()
modules['backlog'] = (function(...)
-- backlog.lua: adds tasks to the backlog, and moves them within it. A task is either in a stream (see ready.lua), or has a due
-- time (see due.lua).

local due = require('due')
local flags = require('flags')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local backlog = {}

-- Adds an entry with the fewest fields that its options permit, see ready.lua.
local function add_fields(q, add, priority, name, payload, options, text)
  if options.ttl then return add(q, priority, name, payload, 'options', text) end
  local head = tasks.head(name, text)
  if not options.id and not options.merges then return add(q, priority, head, payload) end
  return add(q, priority, head, payload, 'id', options.id or '', 'attempt', queue.digits(options.attempt or 1))
end

-- Adds an entry for a task, and returns its name. A task with a group goes straight to its lane. `text`: the options as JSON, if
-- there are any. If the clock was set back, the name has a later time than now, and the options record the true one.
function backlog.add_entry(q, priority, name, payload, options, text)
  local group = ready.GROUPED[priority] and not options.reclaimed and options.group
  local add = group and ready.add_grouped or ready.add
  local entry = add_fields(q, add, priority, name, payload, options, text)
  if not options.ready and ready.is_ahead(q, priority, entry) then
    redis.call('XDEL', ready.locate(q, entry))
    options.ready = q.now
    if not options.id then options.enqueued = q.now end
    entry = add_fields(q, add, priority, name, payload, options, cjson.encode(options))
  end
  if group then limits.park(q, entry, name, group) end
  return entry
end

-- Adds a task to the end of a stream. `time`: when the task had become ready, if it was released.
function backlog.make_ready(q, task, priority, time)
  local options = tasks.own_options(task) or {}
  options.id = task.id
  if time then options.ready = time end
  if task.is_reclaimed then options.reclaimed = true end
  if priority == ready.SUSPECTS then options.suspect = true end
  if flags.has(task, flags.CHECKPOINT) then options.checkpoint = true end

  local entry = backlog.add_entry(q, queue.integer(priority), task.name, task.payload, options, cjson.encode(options))
  tasks.write_ready(q, task, entry)
  if priority >= ready.RESUMED then queue.notify_resumptions(q) else queue.notify(q) end
end

-- Stores a task until it is due. A task that expires before it is due is checked when it expires.
-- status: `delayed`, `retrying` or `waiting`. delay: the length of the wait in ms, or nil if the task waits for an instant.
function backlog.delay(q, task, status, time, delay)
  time = math.min(time, tasks.deadline(task) or time)
  tasks.write_delayed(q, task, status, time, delay)
  due.add_task(q, task.id, status, time)
  if tasks.is_started_workflow(task) then due.set_timer(q, task, time) end
end

-- Takes a task that is not running out of the backlog.
function backlog.withdraw(q, task)
  if task.status ~= 'queued' then return due.remove_task(q, task) end
  limits.withdraw(q, task)
  ready.remove(q, task.entry)
  ready.forget_size(q, task.entry, task.payload)
end

-- Makes a task ready. The caller has removed its due time.
function backlog.promote(q, task)
  local is_retry = task.status == 'retrying'
  if is_retry then task.attempt = task.attempt + 1 end
  local is_workflow = tasks.is_started_workflow(task)
  if is_workflow then redis.call('ZREM', q.root .. 'timers', task.id) end
  if is_retry or is_workflow then task.from = task.record.from end
  backlog.make_ready(q, task, tasks.priority(task))
  queue.event(q, is_retry and 'retried' or 'queued', task.id, task.attempt)
end

-- Calls `promote(task)` for due tasks, up to a batch and a number of bytes. For `others` see `due.take`.
function backlog.promote_due(q, promote, others)
  -- All tasks are read first, because the expiry of a step changes the record of its workflow.
  local found = {}
  local bytes = 0
  due.take(q, function(id)
    local task = tasks.find_unfinished(q, id)
    if task and task.record.status then
      found[#found + 1] = task
      bytes = bytes + #task.payload
    else
      queue.event(q, 'duplicate_absorbed', id, task and task.attempt or 1)
    end
    return bytes < ready.BYTES
  end, others)

  for _, task in ipairs(found) do
    if task.status == 'waiting' then due.remove_task(q, task) end -- Such an expiry may have resumed it.
    promote(task)
  end
  due.flush(q)
end

return backlog
end)()
modules['order'] = (function(...)
-- order.lua: ordered groups. Only the first unfinished task of such a group is ready, running or delayed. The others are
-- `waiting` and have no entry, so no retry, release or reclaim can change the order.
--
--   order:<name> <group>   sorted set: the ids of the group's unfinished tasks, by position. A dead letter that holds the group
--                          stays in it.
--   order:<name>/<key>     the same for the tasks with a unique key that merges calls, see merging.lua
--   held_groups            sorted set: these dead letters, by the time of their failure
--   holders                hash, by id: the `name`, `group` and `aliases` of each, because its record expires
--
-- The `ordered` option is `release` or `hold`. A task is in the group of its name and of each of its aliases, so that the order
-- holds while it is renamed. It starts when it is the first in all of them. A member of `due` ends the hold of a dead letter
-- when its retention does.

local backlog = require('backlog')
local due = require('due')
local keys = require('keys')
local queue = require('queue')
local tasks = require('tasks')

-- How many lost tasks one call removes from the front of a group.
local MAX_LOST = 8

local order = {}

local function key(q, name, options)
  return q.root .. 'order:' .. name .. (options.merges and '/' .. options.unique_key or ' ' .. options.group)
end

local function keys_of(q, name, options)
  local all = { key(q, name, options) }
  if not options.aliases then return all end
  for _, alias in ipairs(options.aliases) do all[#all + 1] = key(q, alias, options) end
  return all
end

-- Returns whether a task with these options waits for earlier ones.
function order.applies(options)
  return options.ordered or options.merges
end

-- Returns the ids of the tasks with a unique key that merges calls, newest first.
function order.members(q, name, options)
  local longest = {}
  for _, group_key in ipairs(keys_of(q, name, options)) do
    local ids = redis.call('ZREVRANGE', group_key, '0', '-1')
    if #ids > #longest then longest = ids end
  end
  return longest
end

local function first_of(group_key)
  return redis.call('ZRANGE', group_key, '0', '0')[1]
end

-- Returns whether no other task precedes a task. `id`: nil for a task that is not stored yet.
function order.is_first(q, id, name, options)
  for _, group_key in ipairs(keys_of(q, name, options)) do
    if (first_of(group_key) or id) ~= id then return false end
  end
  return true
end

-- Returns the end of a task's groups: their `keys`, the next `position`, and whether they all are empty.
function order.tail(q, name, options)
  local tail = { keys = keys_of(q, name, options), position = 1, is_empty = true }
  for _, group_key in ipairs(tail.keys) do
    local last = redis.call('ZRANGE', group_key, '-1', '-1', 'WITHSCORES')[2]
    if last then tail.position, tail.is_empty = math.max(tail.position, last + 1), false end
  end
  return tail
end

-- Adds a task at that end, unless it is in its groups.
function order.join(tail, id)
  for _, group_key in ipairs(tail.keys) do redis.call('ZADD', group_key, 'NX', queue.digits(tail.position), id) end
end

-- Stores a task until it is the first of its group, or until it expires.
function order.wait(q, task)
  backlog.delay(q, task, 'waiting', due.NEVER)
end

-- Makes a due task ready, unless it must wait for an earlier one. The caller has removed its due time.
function order.promote(q, task)
  local may_follow = task.options.merges and task.status == 'delayed' and not tasks.is_started_workflow(task)
  if not may_follow or order.is_first(q, task.id, task.name, task.options) then return backlog.promote(q, task) end
  order.wait(q, task)
end

-- Returns whether the record of a task names a group.
local function is_member(q, task, group_key)
  for _, own in ipairs(order.applies(task.options) and keys_of(q, task.name, task.options) or {}) do
    if own == group_key then return true end
  end
  return false
end

-- Makes the first task of a group ready if it is waiting and no other precedes it. A task whose time to live has ended is left
-- to the next promotion, so that one call does not expire a whole group. `name` and `options`: those of a task of the group.
local function start_if_first(q, task, group_key, name, options)
  if not task.record.due or math.min(task.record.due, tasks.deadline(task) or math.huge) <= q.now then return end
  if not is_member(q, task, group_key) then
    -- Its dead letter must hold or release this group.
    tasks.set_damaged(task)
    task.name, task.options = name, {
      group = options.group, ordered = options.ordered, aliases = options.aliases,
      merges = options.merges, unique_key = options.merges and options.unique_key,
    }
  elseif task.status ~= 'waiting' or tasks.is_started_workflow(task) then
    return
  elseif task.options.aliases and not order.is_first(q, task.id, task.name, task.options) then
    return
  end

  due.remove_task(q, task)
  backlog.promote(q, task)
  q.has_new_tasks = true
end

local function hold(q, id, name, options)
  local holder = { name = name, group = options.group, aliases = options.aliases }
  redis.call('HSET', q.root .. 'holders', id, cjson.encode(holder))
  redis.call('ZADD', q.root .. 'held_groups', q.now, id)
  due.set(q, due.hold(id), q.now + tasks.DEAD_LETTER_RETENTION)
end

-- Returns whether a task waits only for tasks that have ended without leaving its groups.
function order.is_behind_lost(q, task)
  local has_lost = false
  for _, group_key in ipairs(keys_of(q, task.name, task.options)) do
    for _, id in ipairs(redis.call('ZRANGE', group_key, 0, MAX_LOST)) do
      if id == task.id then break end
      if tasks.find_unfinished(q, id) or redis.call('HEXISTS', q.root .. 'holders', id) == 1 then return false end
      has_lost = true
    end
  end
  return has_lost
end

-- Continues one group. Its first task may have ended without leaving it, because its record was damaged or its entry deleted.
local function continue_group(q, group_key, name, options)
  for _ = 1, MAX_LOST do
    local first = first_of(group_key)
    if not first then return end
    local task = tasks.find_unfinished(q, first)
    if task then return start_if_first(q, task, group_key, name, options) end
    if redis.call('HEXISTS', q.root .. 'holders', first) == 1 then return end

    local finished = options.ordered == 'hold' and tasks.find_finished(q, first)
    if finished and finished.record.dead then return hold(q, first, name, options) end
    redis.call('ZREM', group_key, first)
  end
end

-- Starts the first task in each group of a task, if it may start.
function order.continue(q, name, options)
  for _, group_key in ipairs(keys_of(q, name, options)) do continue_group(q, group_key, name, options) end
end

-- Returns whether a new task must wait. Continues its groups if their first task is lost.
function order.must_wait(q, tail, name, options)
  if tail.is_empty then return false end
  if options.ordered and not options.aliases and tasks.is_unfinished(q, first_of(tail.keys[1])) then return true end
  order.continue(q, name, options)
  return not order.is_first(q, nil, name, options)
end

local function leave(q, id, name, options)
  local group_keys = keys_of(q, name, options)
  for _, group_key in ipairs(group_keys) do redis.call('ZREM', group_key, id) end
  for _, group_key in ipairs(group_keys) do continue_group(q, group_key, name, options) end
end

-- Ends the hold of a dead letter, which keeps its position. Returns its holder entry, or nil if it held no group.
local function end_hold(q, id)
  local text = redis.call('HGET', q.root .. 'holders', id)
  if not text then return nil end
  redis.call('HDEL', q.root .. 'holders', id)
  redis.call('ZREM', q.root .. 'held_groups', id)
  due.remove(q, due.hold(id))
  return cjson.decode(text)
end

-- Called when a task finishes. `retention`: for how many ms its record is kept.
function order.finish(q, task, status, retention)
  local options = task.options
  if options.merges then
    local members = order.members(q, task.name, options)
    keys.keep_latest(q, task, members[1] or task.id, retention)
    local is_alone = members[1] == task.id and not members[2] and not options.aliases
    if is_alone then return redis.call('DEL', key(q, task.name, options)) end
  end
  if status ~= 'dead_lettered' or options.ordered ~= 'hold' then return leave(q, task.id, task.name, options) end
  hold(q, task.id, task.name, options)
end

-- Releases the group that a dead letter holds, if there is one.
function order.release(q, id)
  local holder = end_hold(q, id)
  if holder then leave(q, id, holder.name, { group = holder.group, ordered = 'hold', aliases = holder.aliases }) end
end

-- Returns a requeued task to its group: to the front if it held the group, else to the end. Returns whether it may start.
function order.rejoin(q, task)
  end_hold(q, task.id)
  order.join(order.tail(q, task.name, task.options), task.id)
  return order.is_first(q, task.id, task.name, task.options)
end

-- Returns the number of held groups, and a list of the `count` that have been held longest. See `HeldGroup`.
function order.held_groups(q, count)
  local list = {}
  local oldest = redis.call('ZRANGE', q.root .. 'held_groups', 0, count - 1, 'WITHSCORES')
  for i = 1, #oldest, 2 do
    local holder = cjson.decode(redis.call('HGET', q.root .. 'holders', oldest[i]))
    local waiting = redis.call('ZCARD', key(q, holder.name, holder)) - 1
    list[#list + 1] = {
      dead_letter = oldest[i], since = tonumber(oldest[i + 1]), task = holder.name, group = holder.group, waiting = waiting,
    }
  end
  return redis.call('ZCARD', q.root .. 'held_groups'), list
end

return order
end)()
modules['transfers'] = (function(...)
-- transfers.lua: on a cluster, a call can use the keys of only one queue. If a workflow and its step are in two queues, a call
-- stores a *transfer* for the other queue, its *peer*. transfers.rs passes it on, and exchange.lua applies it.
--
--   outbox:<peer>   stream: the transfers for a peer, each as a line of JSON and a payload
--   peers           hash, by peer: id of its last transfer that this queue has applied
--   applied:<peer>  list: digests of the last MAX_DIGESTS transfers of a peer that this queue has applied
--   failed:<peer>   list: id and text of the transfers of a peer that raised an error, and are repeated
--   passed          hash, by peer: id of the last transfer that was sent to it
--   trims           hash, by peer: a time, and the last transfer that the peer had applied RETENTION ms before it
--
-- Transfers are applied once and in order. If a failover loses their effect, it also resets `peers`, so that they are
-- sent again. That is why a transfer stays in the outbox for RETENTION ms after it was applied.
--
-- A failover can also lose transfers that the peer has applied. If the clock of the new primary is behind, later transfers
-- then get lower ids than the peer expects. The queue notices that the peer is ahead of `passed`, and sends the transfer
-- `rewind`, whose id is that of `passed`. The peer continues from there, and skips the transfers in `applied`.
--
-- A step takes three transfers, and a fourth if it is cancelled. workflows.lua describes steps and links.
--
--   JSON                                         payload
--   enqueue, priority, name, options, how        the arguments
--   enqueued, step, link, whether it has a key
--   ended, step, task id                         the entry for the history
--   cancel, step, task id, reason and force
--   cancel_orphan, step, task id
--
-- If the step ends at once, there is no `enqueued`, and `ended` has the id of the first transfer in place of a task id.
--
-- An *orphan* is a task whose step was lost in a failover of the workflow's queue. It is cancelled, because the workflow calls
-- the step again. If the orphan has a key, that call adopts it, so it is cancelled only when the workflow has ended.
-- A failover of the step's queue can also create an orphan, by repeating the `enqueue` of a step that has ended.

local flags = require('flags')
local queue = require('queue')
local ready = require('ready')
local trim_before = require('trim_before')

local transfers = { RETENTION = 60000, MAX_DIGESTS = 1024, DIGEST_TTL = 86400000 }

-- Returns whether a queue is reached by transfers.
function transfers.is_peer(q, name)
  return redis.call('HEXISTS', q.root .. 'peers', name) == 1
end

-- Adds a peer to the set `q.peers`, with which the caller starts an exchange.
function transfers.expect(q, peer)
  q.peers = q.peers or {}
  if not q.peers[peer] then redis.call('HSETNX', q.root .. 'peers', peer, '0-0') end
  q.peers[peer] = true
end

-- Stores a transfer and returns its id.
function transfers.add(q, peer, transfer, payload)
  transfers.expect(q, peer)
  return redis.call('XADD', q.root .. 'outbox:' .. peer, '*', '', cjson.encode(transfer) .. '\n' .. payload)
end

local function cancel_orphan(q, peer, step, id)
  transfers.add(q, peer, { 'cancel_orphan', step, id }, '')
end

local function orphans_of(q, workflow)
  return cjson.decode(redis.call('HGET', q.root .. 'flow:' .. workflow.id, 'orphans') or '[]')
end

-- Cancels an orphan. `workflow`: the unfinished workflow if it may adopt the task.
function transfers.add_orphan(q, peer, step, id, workflow)
  if not workflow then return cancel_orphan(q, peer, step, id) end
  local orphans = orphans_of(q, workflow)
  orphans[#orphans + 1] = { peer, step, id }
  redis.call('HSET', q.root .. 'flow:' .. workflow.id, 'orphans', cjson.encode(orphans))
end

-- Called when a task finishes. Cancels the orphans of a workflow.
function transfers.cancel_orphans(q, task)
  local orphans = flags.has(task, flags.WORKFLOW_KEYS) and orphans_of(q, task) or {}
  for _, orphan in ipairs(orphans) do cancel_orphan(q, orphan[1], orphan[2], orphan[3]) end
  if orphans[1] then redis.call('HDEL', q.root .. 'flow:' .. task.id, 'orphans') end
end

-- Deletes the transfers that a peer applied long enough ago.
local function trim(q, peer, applied)
  local at, time, number = string.match(redis.call('HGET', q.root .. 'trims', peer) or '0 0-0', '(%d+) (%d+)-(%d+)')
  if q.now < tonumber(at) then return end
  local key = q.root .. 'outbox:' .. peer
  local last = time .. '-' .. number
  local has_lost_some = redis.call('XRANGE', key, '(' .. applied, last, 'COUNT', 1)[1]
  if not has_lost_some then trim_before(key, time .. '-' .. (number + 1)) end
  redis.call('HSET', q.root .. 'trims', peer, (q.now + transfers.RETENTION) .. ' ' .. applied)
end

-- Returns whether a stream id is greater than another one.
local function is_after(id, other)
  local time, number = string.match(id, '(%d+)-(%d+)')
  local other_time, other_number = string.match(other, '(%d+)-(%d+)')
  if time ~= other_time then return tonumber(time) > tonumber(other_time) end
  return tonumber(number) > tonumber(other_number)
end

-- Calls `visit(id, text)` for the next transfers. `applied`: the last one that the peer has.
function transfers.read(q, peer, applied, visit)
  local passed = redis.call('HGET', q.root .. 'passed', peer) or '0-0'
  if is_after(applied, passed) then return visit(passed, '["rewind"]') end

  local key = q.root .. 'outbox:' .. peer
  local after = applied
  local bytes = 0
  trim(q, peer, applied)
  for _ = 1, queue.BATCH do
    local entry = bytes < ready.BYTES and redis.call('XRANGE', key, '(' .. after, '+', 'COUNT', 1)[1]
    if not entry then break end
    after, bytes = entry[1], bytes + #entry[2][2]
    visit(after, entry[2][2])
  end
  if is_after(after, passed) then redis.call('HSET', q.root .. 'passed', peer, after) end
end

-- Records that this queue has reached a transfer of a peer. Returns false if it has applied the transfer before.
function transfers.receive(q, peer, id, text)
  redis.call('HSET', q.root .. 'peers', peer, id)
  local key = q.root .. 'applied:' .. peer
  local digest = redis.sha1hex(id .. text)
  if redis.call('LPOS', key, digest) then return false end
  redis.call('LPUSH', key, digest)
  redis.call('LTRIM', key, 0, transfers.MAX_DIGESTS - 1)
  redis.call('PEXPIRE', key, transfers.DIGEST_TTL)
  return true
end

return transfers
end)()
modules['workflows'] = (function(...)
-- workflows.lua: workflows. A workflow is a task that calls other tasks, its steps, and waits for them. While it waits, it is
-- *suspended*: a `waiting` task that a new entry of its history resumes, or its due time if there is one.
--
--   history:<id>    list: the entries of `HistoryEntry` in workflows.rs, each after its time in ms
--   flow:<id>       hash: the counters `writes`, `wakes` and `signals` of `History`; `handled`, how many signals were read;
--                   `last_write`, a digest of the latest write; `generation`, how often the history was replaced; `continued`,
--                   set once it has continued as new; `open:<number>`, how many tasks of a step with many are unfinished;
--                   `orphans`, see transfers.lua; `unreadable`, 1 if it has signals that a worker could not read
--   unreadable      sorted set: the unfinished workflows that have such signals
--   steps:<id>      hash: a *link* for each unfinished task of a step, by `<number>` or `<number>/<position>`
--   waiters:<id>    set: the steps that wait for this task although they did not create it
--   kept_steps      sorted set: the finished steps that a requeue of their workflow may need, by the time of their next check.
--                   See `KeptStep` in workflows.rs.
--
-- A link is a JSON object with the `queue` and the `id` of the task, and `shared` if the step only waits for it. On a cluster
-- it may also have `transfer`, the id of the transfer that enqueues the task, and `cancel`, the arguments of its cancellation.
--
-- A *step* is a list: queue and id of the workflow, number of the step, and the position of one of many tasks. The task that a
-- step creates stores this list in its `step` option. The flags of a task say which of the keys above exist, and who needs it.

local due = require('due')
local flags = require('flags')
local queue = require('queue')
local tasks = require('tasks')
local transfers = require('transfers')

-- As `MAX_UNREAD_SIGNALS` and `MAX_WAITING_STEPS` in workflows.rs.
local workflows = { MAX_UNREAD_SIGNALS = 1000, MAX_WAITERS = 10000 }

-- How many steps `end_lost_steps` checks. A lost one is among them once the others have ended.
local CHECKED_STEPS = 4

-- Returns the keys of a workflow's counters and of its history.
function workflows.keys(q, id)
  return q.root .. 'flow:' .. id, q.root .. 'history:' .. id
end

-- Returns the fingerprint of a cursor. `entry`: the last entry before it.
function workflows.fingerprint(generation, entry)
  return entry and (generation or 0) .. ' ' .. redis.sha1hex(entry) or ''
end

-- Writes the changed record of a task in any status.
function workflows.update(q, task)
  if task.ended then return tasks.rewrite_finished(q, task) end
  if task.record.status then tasks.write(q, task.id, task.record, task.payload) else tasks.update(q, task) end
end

-- Sets a flag of a task, and writes its record.
function workflows.mark(q, task, flag)
  if flags.set(task, flag) then workflows.update(q, task) end
end

-- Makes a workflow due that waits for an entry, a retry or a time.
function workflows.resume(q, task)
  task.record.suspended, task.record.due, task.record.delay = nil, q.now, 0
  workflows.update(q, task)
  due.move_task(q, task.id, task.record)
  due.set_timer(q, task, q.now)
end

-- Adds an entry to a history. `resumes`: it is a reason to resume the workflow. `at`: its time, if not now.
function workflows.append(q, id, entry, resumes, at)
  local counters, history = workflows.keys(q, id)
  redis.call('RPUSH', history, (at or q.now) .. ' ' .. entry)
  if not resumes then return end

  redis.call('HINCRBY', counters, 'wakes', 1)
  local task = { id = id, record = {} }
  tasks.attach(task, tasks.text(q, id))
  if task.record.suspended then workflows.resume(q, task) elseif task.defect then due.hasten(q, id) end
end

-- Adds an entry with this time to the beginning of a history.
function workflows.prepend(q, id, entry, at)
  local _, history = workflows.keys(q, id)
  redis.call('LPUSH', history, at .. ' ' .. entry)
end

-- Returns whether a workflow has unfinished steps.
function workflows.has_steps(q, task)
  return tasks.is_started_workflow(task) and redis.call('EXISTS', q.root .. 'steps:' .. task.id) == 1
end

-- Returns whether an unfinished task is a workflow with unreadable signals.
function workflows.has_unreadable_signals(q, task)
  return redis.call('ZSCORE', q.root .. 'unreadable', task.id) ~= false
end

-- Returns the state of a queue, which is written at the end of the call. A queue has only one, because it buffers writes.
function workflows.queue(q, name)
  local root = string.gsub(q.root, '{.*}', '{' .. name .. '}')
  local first = q.opened_by or q
  if root == first.root then return first end
  first.others = first.others or {}
  if not first.others[root] then
    local other = queue.open(root, q.max_events)
    first.others[root], other.opened_by = other, first
    queue.defer(first, function() queue.close(other) end)
  end
  return first.others[root]
end

-- Returns the key and the field of a link.
local function field(q, step)
  return q.root .. 'steps:' .. step[2], step[4] and step[3] .. '/' .. step[4] or step[3]
end

-- Returns the step of a workflow that has this field in `steps:<id>`.
function workflows.step_at(q, id, name)
  local number, part = string.match(name, '^(%d+)/?(%d*)$')
  return { queue.name(q), id, tonumber(number), tonumber(part) }
end

-- Returns the link of an unfinished step, or false. Here and below, `q` is the queue of the workflow.
function workflows.link(q, step)
  local text = redis.call('HGET', field(q, step))
  return text and cjson.decode(text)
end

-- Stores the link of an unfinished step.
function workflows.set_link(q, step, link)
  local key, name = field(q, step)
  local is_new = redis.call('HSET', key, name, cjson.encode(link)) == 1
  if is_new and step[4] then redis.call('HINCRBY', q.root .. 'flow:' .. step[2], 'open:' .. step[3], 1) end
end

-- Returns the entry for the end of a step. `link`: its task, or nil if there is none. `value`: JSON, the result or the error
-- message.
function workflows.step_entry(step, link, status, value)
  local task = link and '"' .. link.queue .. ':' .. link.id .. '"' or 'null'
  return '{"step":{"number":' .. step[3] .. ',"part":' .. (step[4] or 'null') .. ',"task":' .. task
    .. ',"shared":' .. tostring(link ~= nil and link.shared == true) .. ',"status":"' .. status .. '","value":' .. value .. '}}'
end

-- Returns the value of a step entry for a task that has ended.
function workflows.value_of(task, status, result)
  if status == 'succeeded' then return result or 'null' end
  local _, message = tasks.last_failure(task)
  return cjson.encode(message or '')
end

-- Ends a step with an entry, unless it has ended before.
function workflows.end_step(q, step, entry)
  if redis.call('HEXISTS', field(q, step)) == 0 then return end
  local counters = q.root .. 'flow:' .. step[2]
  local open = step[4] and 'open:' .. step[3]
  local is_last = not open or redis.call('HGET', counters, open) == '1'

  -- The entry is added first, so that a transfer which fails here can be repeated.
  workflows.append(q, step[2], entry, is_last)
  if open and is_last then redis.call('HDEL', counters, open) elseif open then redis.call('HINCRBY', counters, open, -1) end
  redis.call('HDEL', field(q, step))
end

-- Ends some steps of a workflow whose tasks are gone without notifying it, because a record was damaged or an entry deleted.
function workflows.end_lost_steps(q, id)
  local links = redis.call('HSCAN', q.root .. 'steps:' .. id, 0, 'COUNT', CHECKED_STEPS)[2]
  for i = 1, math.min(#links, 2 * CHECKED_STEPS), 2 do
    local link = cjson.decode(links[i + 1])
    -- A call cannot read the queue of a transfer.
    local other = not link.transfer and workflows.queue(q, link.queue)
    if other and not tasks.find_unfinished(other, link.id) then
      local step = workflows.step_at(q, id, links[i])
      local task = tasks.find_finished(other, link.id)
      local status = task and task.status or 'failed'
      local value = task and workflows.value_of(task, status, task.result) or '"its task is no longer in the store"'
      workflows.end_step(q, step, workflows.step_entry(step, link, status, value))
    end
  end
end

-- Lets a step wait for an unfinished task of the queue `q`. Returns false if too many steps do.
function workflows.add_waiter(q, task, step)
  local waiters = q.root .. 'waiters:' .. task.id
  if redis.call('SCARD', waiters) >= workflows.MAX_WAITERS then return false end
  redis.call('SADD', waiters, cjson.encode(step))
  workflows.mark(q, task, flags.WAITERS)
  return true
end

-- Records that a call outside of a step relies on the unfinished holder of its key. `options`: those of the call.
function workflows.join(q, holder, options)
  if options.step or not (holder.options.step or holder.options.was_step) then return end
  workflows.mark(q, holder, flags.JOINED)
  if options.dead_letter ~= false then workflows.mark(q, holder, flags.WANTS_DEAD_LETTER) end
end

-- Returns whether a task was created for a step.
function workflows.performs(task, step)
  return task.options.step ~= nil and cjson.encode(task.options.step) == cjson.encode(step)
end

-- Returns whether anyone but a step waits for a task of the queue `q`.
function workflows.has_other_owner(q, task, step)
  if not task.options.step or flags.has(task, flags.JOINED) then return true end
  if not workflows.performs(task, step) and not flags.has(task, flags.CREATOR_LEFT) then return true end
  local waiters = q.root .. 'waiters:' .. task.id
  return flags.has(task, flags.WAITERS) and redis.call('SCARD', waiters) > redis.call('SISMEMBER', waiters, cjson.encode(step))
end

-- Tells a workflow in any queue that a task of the queue `q` has ended.
local function report_end(q, step, link, status, value)
  local entry = workflows.step_entry(step, link, status, value)
  local name = step[1]
  if name ~= link.queue and transfers.is_peer(q, name) then
    transfers.add(q, name, { 'ended', step, link.id }, entry)
  else
    workflows.end_step(workflows.queue(q, name), step, entry)
  end
end

-- Ends a step as cancelled, while its task in the queue `q` continues.
function workflows.leave(q, task, step, reason)
  if workflows.performs(task, step) then workflows.mark(q, task, flags.CREATOR_LEFT) end
  redis.call('SREM', q.root .. 'waiters:' .. task.id, cjson.encode(step))
  report_end(q, step, { queue = queue.name(q), id = task.id, shared = true }, 'cancelled', cjson.encode(reason))
end

-- Called when a task finishes. Ends the steps that wait for it.
function workflows.task_ended(q, task, status, result)
  if tasks.is_started_workflow(task) then redis.call('ZREM', q.root .. 'unreadable', task.id) end
  if tasks.is_kept_step(task, status) then
    redis.call('ZADD', q.root .. 'kept_steps', q.now + (task.options.retention or tasks.RETENTION), task.id)
  end
  local has_waiters = flags.has(task, flags.WAITERS)
  if not task.options.step and not has_waiters then return end
  local value = workflows.value_of(task, status, result)
  local name = queue.name(q)
  if task.options.step then report_end(q, task.options.step, { queue = name, id = task.id }, status, value) end
  if not has_waiters then return end

  local waiters = q.root .. 'waiters:' .. task.id
  for _, step in ipairs(redis.call('SMEMBERS', waiters)) do
    report_end(q, cjson.decode(step), { queue = name, id = task.id, shared = true }, status, value)
  end
  redis.call('DEL', waiters)
end

return workflows
end)()
modules['failing'] = (function(...)
-- failing.lua: since when tasks have been failing. See `QueueStatus::failing_since`.
--
--   failing   sorted set: unfinished tasks, by the time of their first failure

local queue = require('queue')
local tasks = require('tasks')

local failing = {}

local function key(q) return q.root .. 'failing' end

local function write(q)
  queue.write_times(key(q), q.failing, 'LT')
  q.failing = nil
end

-- The tasks of one call are written together.
local function change(q, id, is_failing)
  if not q.failing then
    q.failing = {}
    queue.defer(q, write)
  end
  q.failing[id] = is_failing and q.now
end

-- Called when an attempt has failed and another one follows.
function failing.add(q, task)
  change(q, task.id, true)
end

-- Gives the time of a task to its successor. `has_failed`: the task has failed just now.
function failing.pass_on(q, task, successor, has_failed)
  local since = redis.call('ZSCORE', key(q), task.id) or has_failed and q.now_text
  if since then redis.call('ZADD', key(q), since, successor.id) end
end

function failing.remove(q, task)
  if task.record.failures or task.record.damaged or task.options.merges then change(q, task.id, false) end
end

-- Returns the earliest time, or nil.
function failing.since(q)
  return tonumber(redis.call('ZRANGE', key(q), 0, 0, 'WITHSCORES')[2])
end

-- Removes the first members if another program has deleted their tasks.
function failing.remove_lost(q)
  for _, id in ipairs(redis.call('ZRANGE', key(q), 0, queue.BATCH - 1)) do
    if tasks.find_unfinished(q, id) then return end
    redis.call('ZREM', key(q), id)
  end
end

return failing
end)()
modules['merging'] = (function(...)
-- merging.lua: unique keys that merge calls. Their tasks have the `merges` option, and form an ordered group (see order.lua) of
-- at most two: one that runs, and its *successor*. `TaskStore::enqueue` and `TaskStore::settle` state the rules.

local backlog = require('backlog')
local due = require('due')
local failing = require('failing')
local flags = require('flags')
local order = require('order')
local queue = require('queue')
local ready = require('ready')
local reports = require('reports')
local tasks = require('tasks')

local MAX_COUNT = 2 ^ 32 - 1

local merging = {}

-- Returns the task with an id if a call may change it.
local function find_changeable(q, id)
  local task = id and tasks.find_unfinished(q, id)
  local is_waiting = task and task.status ~= 'running' and not task.defect and not tasks.is_started_workflow(task)
  return is_waiting and task.options.merges and task or nil
end

-- Returns the task into which a call is merged, or nil if it needs a new one.
function merging.target(q, name, options)
  return find_changeable(q, order.members(q, name, options)[1])
end

-- Returns the task that supersedes a running one if its attempt does not succeed, or nil.
function merging.successor(q, task)
  if not task.options.merges or flags.has(task, flags.WORKFLOW_KEYS) then return nil end
  local last = order.members(q, task.name, task.options)[1]
  local successor = last ~= task.id and find_changeable(q, last)
  return successor and successor.record.due and successor or nil
end

local function raise_priority(task, priority)
  if priority > tasks.own_priority(task) then task.options.priority = priority end
end

-- Raises the limit of attempts, so that `count` are left.
local function allow_attempts(task, used, count)
  local limit = math.max(tasks.max_attempts(task.options), used + count)
  task.options.max_attempts = limit >= MAX_COUNT and 0 or limit ~= tasks.MAX_ATTEMPTS and limit or nil
end

-- Returns when a task that is not retrying is due. That time is lost if the task expires earlier.
local function own_due_time(q, task)
  if task.status ~= 'delayed' then return q.now end
  return task.record.due == tasks.deadline(task) and math.huge or math.max(q.now, task.record.due)
end

-- Adds a withdrawn task with a new due time.
local function reschedule(q, task, status, time, delay)
  backlog.delay(q, task, status, time, time == q.now and 0 or delay)
  if status ~= task.status then queue.event(q, 'retry_scheduled', task.id, task.attempt) end
end

-- Stores the changes of a task with a due time that keeps its status.
local function rewrite(q, task)
  local record = task.record
  record.due = math.min(task.status == 'waiting' and due.NEVER or record.due, tasks.deadline(task) or math.huge)
  tasks.write(q, task.id, record, task.payload)
  due.move_task(q, task.id, record)
end

-- Gives a task the arguments and options of a call.
local function adopt(q, task, call)
  local own, new = task.options, call.options
  if task.entry then ready.record_size(q, task.entry, call.payload) end
  reports.drop_checkpoint(q, task)
  task.payload, own.payload_hash, own.group, own.checkpoint = call.payload, new.payload_hash, new.group, nil
  for _, name in ipairs(tasks.REPLACED) do own[name] = new[name] end
  own.ttl_from = new.ttl and (new.ttl_from or q.now)
  local retention = math.max(own.retention or tasks.RETENTION, new.retention or tasks.RETENTION)
  own.retention = retention ~= tasks.RETENTION and retention or nil
  raise_priority(task, call.priority)
  allow_attempts(task, task.status == 'retrying' and task.attempt or task.attempt - 1, tasks.max_attempts(new))
end

-- Returns the new due time of a task into which a call is merged, or nil if it keeps its own.
local function merged_due_time(q, task, call)
  if task.status == 'retrying' or task.options.suspect then return nil end
  local own = own_due_time(q, task)
  local time = math.max(q.now, math.min(call.time, call.max_wait and tasks.enqueued_at(task) + call.max_wait or own))
  return time ~= own and time or nil
end

-- Restores the due time of a retry that would have expired first, because the call may extend its time to live.
local function restore_backoff(task)
  local record = task.record
  if task.status ~= 'retrying' or record.due ~= tasks.deadline(task) then return end
  record.due = (record.since or record.due) + (record.delay or 0)
end

-- Adds a withdrawn task to the suspects.
local function make_suspect(q, task)
  task.is_reclaimed = true
  backlog.make_ready(q, task, ready.SUSPECTS)
end

-- Merges a call into a task. The call has a `payload`, `options`, a `priority` and a due `time`, and may have the `delay` until
-- then and a `max_wait`.
function merging.merge(q, task, call)
  local time = merged_due_time(q, task, call)
  local changes_lane = task.options.group ~= call.options.group or call.priority > tasks.own_priority(task)
  local moves = time or task.status == 'queued' and changes_lane
  if moves then backlog.withdraw(q, task) end
  restore_backoff(task)
  adopt(q, task, call)

  if time then
    reschedule(q, task, 'delayed', time, call.delay)
  elseif moves and task.options.suspect then
    make_suspect(q, task)
  elseif moves then
    backlog.make_ready(q, task, tasks.priority(task))
  elseif task.status == 'queued' then
    tasks.update_merged(q, task)
  else
    rewrite(q, task)
    -- It may have missed its turn, because its time to live had ended.
    if task.status == 'waiting' then order.continue(q, task.name, task.options) end
  end
end

-- Lets a successor take over from a task. See `attempt.close` for `outcome` and `delay`. `has_failed`: the attempt has an error.
function merging.take_over(q, task, successor, outcome, delay, has_failed)
  raise_priority(successor, tasks.own_priority(task))
  successor.options.crashes = task.options.crashes
  if has_failed then successor.record.failures = { task.record.failures[#task.record.failures] } end
  if has_failed or outcome == 'release' then failing.pass_on(q, task, successor, has_failed) end

  if outcome ~= 'retry' and outcome ~= 'snooze' then delay = 0 end
  if outcome == 'lost' and task.options.crashes > 1 then
    backlog.withdraw(q, successor)
    make_suspect(q, successor)
    queue.event(q, 'queued', successor.id, successor.attempt)
  elseif outcome == 'retry' then
    backlog.withdraw(q, successor)
    successor.attempt = task.attempt
    allow_attempts(successor, task.attempt, tasks.max_attempts(successor.options))
    queue.count(q, 'retries', 1)
    reschedule(q, successor, 'retrying', q.now + delay, delay)
  elseif q.now + delay < own_due_time(q, successor) then
    backlog.withdraw(q, successor)
    reschedule(q, successor, 'delayed', q.now + delay, delay)
  else
    rewrite(q, successor)
  end
end

return merging
end)()
modules['create'] = (function(...)
-- create.lua: creates tasks, unless another task has one of their keys.

local backlog = require('backlog')
local due = require('due')
local keys = require('keys')
local merging = require('merging')
local order = require('order')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')
local workflows = require('workflows')

local create = {}

-- Returns the time at which a task becomes ready; nil if it is ready now. `from`: when its delay begins.
local function due_time(q, how, from)
  local time = how.at or how.delay and (from or q.now) + how.delay
  return time and time > q.now and time or nil
end

-- Returns the reply for an existing task. `word` is changed if that task has another payload.
local function existing(word, holder, payload, options, id)
  local is_other = holder and not tasks.has_payload(holder, payload, options)
  return word .. (is_other and '_other ' or ' ') .. id
end

-- Returns the reply if a call is merged into another task; nil otherwise.
local function merge(q, priority, name, payload, options, how)
  local task = merging.target(q, name, options)
  if not task then return nil end
  merging.merge(q, task, {
    payload = payload, options = options, priority = tonumber(priority),
    time = due_time(q, how) or q.now, delay = how.delay, max_wait = how.max_wait,
  })
  keys.merge(q, task.id, name, options)
  keys.set_latest(q, task.id, name, options)
  return 'existing ' .. task.id
end

-- Returns the reply if another task has the idempotency key of the new task.
local function duplicate(q, name, payload, options)
  local task = options.idempotency_key and keys.owner(q, name, options)
  if not task then return nil end
  if not task.ended then workflows.join(q, task, options) end
  return existing(task.ended and 'existing' or 'in_progress', task, payload, options, task.id)
end

-- Returns the reply if another task has its unique key. `tail`: see `order.tail`.
local function conflict(q, priority, name, payload, options, how, tail)
  if options.merges then return not tail.is_empty and merge(q, priority, name, payload, options, how) end
  if options.unique_key then
    local holder, id = keys.holder(q, name, options)
    if holder then workflows.join(q, holder, options) end
    if id then return existing('existing', holder or tasks.find(q, id), payload, options, id) end
  end
end

-- Returns a new task that is not ready yet.
local function reserve(q, priority, name, payload, options)
  local id = ready.reserve(q, priority)
  if ready.is_ahead(q, priority, id) then options.enqueued = q.now end
  return { id = id, attempt = 1, name = name, payload = payload, options = options, record = {} }
end

-- Stores a task, unless another one has one of its keys, or `full` is the reply that refuses it. `text`: its options as
-- JSON. `how`: see operations/enqueue.lua. Returns the reply; for a new task the reply is its id, followed by `true` and its due
-- time if it is not ready.
function create.enqueue(q, priority, name, payload, options, text, how, full)
  priority, how = tostring(priority), string.find(how, '^simple') and {} or tasks.decode(how)
  if how.age then
    options.ttl_from = math.max(0, q.now - how.age)
    text = cjson.encode(options)
  end
  local tail = order.applies(options) and order.tail(q, name, options)
  local answer = duplicate(q, name, payload, options) or conflict(q, priority, name, payload, options, how, tail) or full
  if answer then return answer end
  local time = due_time(q, how)
  local id
  if tail and order.must_wait(q, tail, name, options) and not (time and options.merges) then
    local task = reserve(q, priority, name, payload, options)
    id = task.id
    time = due.NEVER
    order.wait(q, task)
  elseif time then
    local task = reserve(q, priority, name, payload, options)
    id = task.id
    -- The delay counts from the time in the id, which readers show as the time of the enqueue.
    time = due_time(q, how, options.enqueued or math.min(ready.time(id), q.now + 1))
    backlog.delay(q, task, 'delayed', time, how.delay)
  else
    id = ready.first_id(backlog.add_entry(q, priority, name, payload, options, text))
  end
  if tail then order.join(tail, id) end
  if options.merges then keys.set_latest(q, id, name, options) end
  keys.take(q, id, name, options)
  queue.event(q, 'queued', id, 1)
  return id, true, time
end

-- Like `enqueue` for a task that expires on arrival, and so does not take its unique key. Returns the reply, and the task if it
-- is new. The caller must finish that task.
function create.expired(q, priority, name, payload, options)
  local answer = duplicate(q, name, payload, options)
  if answer then return answer end
  local task = reserve(q, tostring(priority), name, payload, options)
  keys.take_idempotency(q, task.id, name, options)
  queue.event(q, 'queued', task.id, 1)
  return task.id, task
end

return create
end)()
modules['on_failure'] = (function(...)
-- on_failure.lua: enqueues the task that handles a failure or an expiry. `FailureHandler::task_for` does the same in Rust.
--
-- The `on_failure` option has the `name`, `priority` and `options` of that task, and the name of its `argument`.

local create = require('create')
local queue = require('queue')
local tasks = require('tasks')
local workflows = require('workflows')

local function payload_for(q, task, argument, kind, message)
  return '{' .. cjson.encode(argument) .. ':{"id":"' .. queue.name(q) .. ':' .. task.id .. '","error":{"kind":'
    .. cjson.encode(kind) .. ',"message":' .. cjson.encode(message) .. '},"args":' .. task.payload .. '}}'
end

return function(q, task, kind, message)
  local handler = task.options.on_failure
  local options = { meta = task.options.meta }
  for name, value in pairs(handler.options or {}) do options[name] = value end

  local text = next(options) and cjson.encode(options) or ''
  local payload = payload_for(q, task, handler.argument, kind, message)
  local id = create.enqueue(q, handler.priority, handler.name, payload, options, text, '')
  -- A workflow without retention has just lost its history.
  if tasks.is_started_workflow(task) and redis.call('EXISTS', (workflows.keys(q, task.id))) == 1 then
    workflows.append(q, task.id, cjson.encode({ on_failure = { name = handler.name, task = queue.name(q) .. ':' .. id } }))
  end
  queue.notify(q)
  q.has_new_tasks = true
end
end)()
modules['signals'] = (function(...)
-- signals.lua: adds signals to the histories of workflows.

local flags = require('flags')
local reports = require('reports')
local tasks = require('tasks')
local workflows = require('workflows')

local signals = {}

-- Sends a signal to a task, which may be nil. `entry`: the entry for its history. `at`: when it was sent, if not now. Returns
-- `stored`, `too_many`, `not_found`, or the status of a finished task.
function signals.send(q, task, entry, at)
  if not task then return 'not_found' end
  if task.ended and not task.record.dead then return task.status end
  local counters = workflows.keys(q, task.id)
  local sent, handled = unpack(redis.call('HMGET', counters, 'signals', 'handled'))
  if (sent or 0) - (handled or 0) >= workflows.MAX_UNREAD_SIGNALS then return 'too_many' end

  workflows.mark(q, task, flags.WORKFLOW_KEYS)
  redis.call('HINCRBY', counters, 'signals', 1)
  workflows.append(q, task.id, entry, true, at)
  if task.ended then reports.finish(q, task, task.ended + tasks.DEAD_LETTER_RETENTION - q.now) end
  return 'stored'
end

return signals
end)()
modules['attempt'] = (function(...)
-- attempt.lua: ends attempts, and finishes tasks.

local backlog = require('backlog')
local failing = require('failing')
local finished = require('finished')
local flags = require('flags')
local keys = require('keys')
local limits = require('limits')
local merging = require('merging')
local on_failure = require('on_failure')
local order = require('order')
local queue = require('queue')
local ready = require('ready')
local reports = require('reports')
local suspects = require('suspects')
local tasks = require('tasks')
local transfers = require('transfers')
local workflows = require('workflows')

local MAX_CRASHES = 5

local attempt = {}

-- Finishes a task that has no entry any more, or whose entry the caller removes.
function attempt.finish(q, task, status, result)
  if task.record.damaged then reports.recover(q, task) end
  local retention, size = tasks.write_finished(q, task, status, result)
  finished.add(q, task, status, retention, size)
  transfers.cancel_orphans(q, task)
  reports.finish(q, task, retention)
  keys.finish(q, task, status, status == 'cancelled' and task.record.dropped and 0 or retention)
  queue.count(q, status, 1)
  queue.event(q, status, task.id, task.attempt)
  workflows.task_ended(q, task, status, result)
  failing.remove(q, task)
  if order.applies(task.options) then order.finish(q, task, status, retention) end
end

-- Finishes a task whose time to live has ended.
function attempt.expire(q, task)
  attempt.finish(q, task, 'expired')
  if not task.options.on_failure then return end
  local _, last = tasks.last_failure(task)
  on_failure(q, task, 'expired', 'its time to live ended' .. (last and '; last error: ' .. last or ''))
end

-- Runs a dropped task again instead of ending it as cancelled. A workflow starts from the beginning.
local function revive(q, task, reason)
  workflows.leave(q, task, task.record.dropped, reason)
  task.record.cancel, task.record.dropped = nil, nil
  if tasks.is_started_workflow(task) then workflows.append(q, task.id, cjson.encode({ requeue = { restart = true } })) end
  backlog.make_ready(q, task, tasks.priority(task))
  queue.event(q, 'released', task.id, task.attempt)
  return 'queued'
end

-- Cancels a task that is not running. Returns its status, which is `queued` for a dropped task that is needed again.
function attempt.cancel(q, task, reason)
  if task.record.dropped and workflows.has_other_owner(q, task, task.record.dropped) then return revive(q, task, reason) end
  tasks.add_failure(q, task, 'cancelled', reason)
  attempt.finish(q, task, 'cancelled')
  return 'cancelled'
end

-- Finishes a task that failed permanently, and returns its status.
function attempt.fail(q, task)
  -- The parent of a cancelled workflow may no longer wait for it, so a failed compensation would go unnoticed.
  local is_compensation = (task.options.step or task.options.was_step) and task.record.cancel and tasks.is_started_workflow(task)
  local is_kept = task.options.dead_letter ~= false or is_compensation or flags.has(task, flags.WANTS_DEAD_LETTER)
  local status = is_kept and 'dead_lettered' or 'failed'
  attempt.finish(q, task, status)
  if task.options.on_failure then on_failure(q, task, tasks.last_failure(task)) end
  return status
end

-- Suspends a workflow until a time. For the other arguments see `Suspension` in workflows.rs.
local function suspend(q, task, time, wakes, writes, waits_for)
  local counters = redis.call('HMGET', q.root .. 'flow:' .. task.id, 'wakes', 'writes')
  local is_awake = (counters[1] or '0') ~= wakes or (counters[2] or '0') ~= writes
  task.suspended = not is_awake and waits_for or nil
  task.attempt = 1 -- It has made progress, so the next failure is the first.
  failing.remove(q, task)
  backlog.delay(q, task, 'waiting', is_awake and q.now or time, is_awake and 0 or nil)
  queue.event(q, 'suspended', task.id, task.attempt)
  return 'waiting'
end

-- Ends a task whose successor runs instead. For the arguments see `attempt.close` and `merging.take_over`.
local function supersede(q, task, successor, outcome, delay, has_failed)
  merging.take_over(q, task, successor, outcome, delay, has_failed)
  task.record.cancel = 'superseded by task ' .. queue.name(q) .. ':' .. successor.id
  tasks.add_failure(q, task, 'superseded', task.record.cancel)
  attempt.finish(q, task, 'cancelled')
  return 'cancelled'
end

local function crashes_left(options)
  return options.workflow and math.huge or (options.max_crashes or MAX_CRASHES) - options.crashes
end

-- Runs a task again whose worker was lost, unless it has no attempts or crashes left. Returns its status.
local function recover(q, task)
  local options = task.options
  local is_workflow = tasks.is_started_workflow(task)
  local left = is_workflow and math.huge or math.min(tasks.max_attempts(options) - task.attempt, crashes_left(options))
  if left <= 0 then return attempt.fail(q, task) end

  queue.event(q, 'reclaimed', task.id, task.attempt)
  task.attempt, task.is_reclaimed = task.attempt + 1, true
  local is_suspect = options.reclaimed or left == 1
  local priority = is_suspect and ready.SUSPECTS or is_workflow and tasks.priority(task) or ready.FRONT
  backlog.make_ready(q, task, priority)
  if priority == ready.FRONT then suspects.record_reclaim(q) end
  return 'queued'
end

-- Returns a task to the backlog after a retry, a snooze, a rate limit or a release. Returns its status.
local function run_again(q, task, outcome, delay)
  if outcome == 'retry' or outcome == 'snooze' then
    local status = outcome == 'retry' and 'retrying' or 'delayed'
    if outcome == 'retry' then queue.count(q, 'retries', 1) end
    if outcome == 'retry' and task.record.interrupted then delay = 0 end
    backlog.delay(q, task, status, q.now + delay, delay)
    queue.event(q, 'retry_scheduled', task.id, task.attempt)
    return status
  end

  if outcome == 'rate_limited' then
    backlog.make_ready(q, task, ready.FRONT)
  else
    task.is_reclaimed = task.options.suspect -- A released suspect has not been cleared.
    backlog.make_ready(q, task, task.options.suspect and ready.SUSPECTS or tasks.priority(task), tasks.ready_since(task))
  end
  queue.event(q, 'released', task.id, task.attempt)
  return 'queued'
end

-- Decides what follows an attempt that has not succeeded. Returns the status of the task.
local function follow_up(q, task, successor, outcome, delay, has_failed)
  if outcome == 'lost' then task.options.crashes = (task.options.crashes or 0) + 1 end
  local is_poison = outcome == 'lost' and crashes_left(task.options) <= 0
  if successor and not is_poison then return supersede(q, task, successor, outcome, delay, has_failed) end
  if outcome == 'lost' then return recover(q, task) end
  if outcome == 'failed' then return attempt.fail(q, task) end
  if has_failed then failing.add(q, task) elseif outcome == 'snooze' then failing.remove(q, task) end
  return run_again(q, task, outcome, delay)
end

-- Ends the attempt of a running task, and returns the new status of the task. The caller sets `task.started` and `task.worker`.
-- outcome    succeeded, retry, snooze, rate_limited, suspend, release, failed, cancelled, or lost (the worker is gone)
-- delay      ms, for retry, snooze and rate_limited; for suspend the due time, see `suspend`
-- kind, text kind and message of the failure, which a snooze may have, too. `text` is the reason for cancelled, the result or nil
--            for succeeded, and for suspend `<wakes> <writes> <waits_for>`
function attempt.close(q, task, outcome, delay, kind, text)
  local entry = task.entry
  local reason = task.record.cancel
  task.from = outcome ~= 'lost' and entry or nil -- The settlement of this entry leads to the next state of the task.
  limits.release(q, task)
  ready.remove(q, entry)
  if outcome == 'succeeded' then
    attempt.finish(q, task, 'succeeded', text)
    return 'succeeded'
  end
  -- A workflow decides itself when it ends as cancelled.
  local is_workflow = tasks.is_started_workflow(task)
  if reason and not is_workflow or outcome == 'cancelled' then return attempt.cancel(q, task, reason or text) end
  if kind ~= '' then tasks.add_failure(q, task, kind, text) end
  if task.record.damaged then
    tasks.add_failure(q, task, 'undecodable', task.defect)
    return attempt.fail(q, task)
  end
  if outcome == 'suspend' then return suspend(q, task, delay, string.match(text, '^(%d+) (%d+) (.*)$')) end
  if outcome == 'rate_limited' then limits.hold(q, task, delay) end

  local successor = merging.successor(q, task)
  local has_expired = successor and tasks.is_expired(q, successor)
  local status = follow_up(q, task, not has_expired and successor, outcome, delay, kind ~= '')
  if has_expired then
    -- A call must not revive it while the earlier task waits, too.
    backlog.withdraw(q, successor)
    attempt.expire(q, successor)
  end
  return status
end

return attempt
end)()
modules['successes'] = (function(...)
-- successes.lua: the fast path for settling successful attempts.
--
-- The worker already has the name, options and payload of its task, so it encodes the record: see `SuccessOptions` in
-- task_format.rs. This file checks the lease, and adds the time and earlier failures. It leaves the same state as
-- `attempt.close`, which tests/standard/redis_store/fast_path.rs checks.
--
-- The tasks of a *run* share `worker`, `priority` (their stream), `attempt`, `retention` (ms) and `has_keys` (a key or an order).
-- It `has_first_entries` if their names give the ids.
-- A run has three lists, in the order of the stream: `ids`, `stream_ids`, and `records` (see tasks.lua) from the field after
-- `ended`. If the retention is zero, the records are not stored and have no payloads.

local failing = require('failing')
local finished = require('finished')
local keys = require('keys')
local leases = require('leases')
local limits = require('limits')
local order = require('order')
local parse = require('parse')
local queue = require('queue')
local tasks = require('tasks')

local successes = {}

-- Applies the record that a task had while it ran. Returns false, and changes nothing, if the task has reports or a damaged
-- record: these and workflows need the general path.
local function close_record(q, run, at, text)
  local entry = run.priority .. '-' .. run.stream_ids[at]
  local _, has_only_entry = tasks.is_fresh(text, entry)
  if has_only_entry then return true end
  local record = parse.record(text)
  if not record or record.flags or record.damaged then return false end

  local task = { id = run.ids[at], entry = entry, record = record }
  limits.release(q, task)
  if record.failures then
    run.records[at] = '"failures":' .. cjson.encode(record.failures) .. ',' .. run.records[at]
    failing.remove(q, task)
  end
  return true
end

-- Removes the tasks that need the general path from a run, and deletes the records that the others had while they ran.
local function remove_exceptions(q, run, stream, opening, fall_back)
  local not_held = leases.not_held(stream, run.stream_ids, run.worker)
  local running_records = tasks.records(q, run.ids)
  local removed = 0
  local closed
  for position = 1, #running_records do
    local record = running_records[position]
    local at = position - removed
    if not_held[position] or record and not close_record(q, run, at, record) then
      local entry = run.priority .. '-' .. table.remove(run.stream_ids, at)
      fall_back(position, entry, tasks.decode_finished(table.remove(run.ids, at), opening .. table.remove(run.records, at)))
      removed = removed + 1
    elseif record then
      closed = closed or {}
      closed[#closed + 1] = run.ids[at]
    end
  end
  if closed then tasks.delete_records(q, closed) end
end

-- Returns pairs of id and complete record, and the total length of the records.
local function complete_records(run, opening)
  local ids, records = run.ids, run.records
  local fields = {}
  local size = #ids * #opening
  for i = 1, #ids do
    fields[2 * i - 1], fields[2 * i] = ids[i], opening .. records[i]
    size = size + #records[i]
  end
  return fields, size
end

local function finish_keys(q, run, fields)
  for i = 1, #fields, 2 do
    local task = tasks.decode_finished(fields[i], fields[i + 1])
    finished.add(q, task, 'succeeded', run.retention, #fields[i + 1])
    keys.finish(q, task, 'succeeded', run.retention)
    failing.remove(q, task)
    if order.applies(task.options) then order.finish(q, task, 'succeeded', run.retention) end
  end
end

local function add_events(q, run)
  if run.attempt == 1 then return queue.add_events(q, 'succeeded', run.ids) end
  for _, id in ipairs(run.ids) do queue.event(q, 'succeeded', id, run.attempt) end
end

-- Settles a run. Calls `fall_back(position, entry, task)` for each task that needs the general path instead.
function successes.settle(q, run, fall_back)
  local stream = q.root .. 'p' .. run.priority
  local opening = '{"ended":' .. q.now_text .. ','
  remove_exceptions(q, run, stream, opening, fall_back)
  if not run.ids[1] then return end

  local fields, size = complete_records(run, opening)
  if run.retention > 0 and not run.has_keys then finished.add_simple(q, run.ids, run.retention, size) end
  queue.count(q, 'succeeded', #run.ids)
  add_events(q, run)
  if run.has_keys then finish_keys(q, run, fields) end
  if run.retention > 0 then tasks.store_finished(q, fields, run.retention, run.has_first_entries) end
  queue.acknowledge(q, stream, run.stream_ids)
end

return successes
end)()
modules['cancellation'] = (function(...)
-- cancellation.lua: cancels tasks in the backlog, and requests the cancellation of running tasks and of workflows.
--
--   cancelled   stream: ids of running tasks whose cancellation was requested. Workers read it, and then renew their
--               leases.

local attempt = require('attempt')
local backlog = require('backlog')
local ready = require('ready')
local tasks = require('tasks')
local workflows = require('workflows')

local REQUESTS, REQUEST_RETENTION = 1024, 3600000

local cancellation = {}

local function request_of_running(q, task, reason)
  if task.record.cancel then return 'requested_before' end -- The first reason is kept.
  task.record.cancel = reason
  tasks.update(q, task)
  redis.call('XADD', q.root .. 'cancelled', 'MAXLEN', REQUESTS, '*', 'id', task.id)
  redis.call('PEXPIRE', q.root .. 'cancelled', REQUEST_RETENTION)
  return 'requested'
end

local function cancel_entry(reason, force)
  return cjson.encode({ cancel = { reason = reason, force = force } })
end

-- Ends a workflow that is not running and has no steps. This needs no worker, so the function need not exist any more.
local function end_by_force(q, task, reason)
  task.record.cancel = task.record.cancel or reason
  workflows.append(q, task.id, cancel_entry(task.record.cancel, true), false)
  redis.call('ZREM', q.root .. 'timers', task.id)
  backlog.withdraw(q, task)
  attempt.cancel(q, task, task.record.cancel)
  return 'done'
end

-- A workflow learns of the request from its history. It cancels its steps, and may compensate.
local function request_of_workflow(q, task, reason, force)
  local is_first = not task.record.cancel
  task.record.cancel = task.record.cancel or reason
  if task.status == 'running' then
    task.record.interrupted = true
    tasks.update(q, task)
  elseif task.status ~= 'queued' then
    workflows.resume(q, task)
  elseif is_first then
    backlog.withdraw(q, task)
    backlog.make_ready(q, task, ready.CANCELLED)
  end

  if not is_first and not force then return 'requested_before' end
  workflows.append(q, task.id, cancel_entry(task.record.cancel, force), true)
  return 'requested'
end

-- Cancels an unfinished task. `force`: a workflow ends without compensation. `is_purge`: a task that ends at once
-- is deleted. Returns `done`, `requested` or `requested_before`.
function cancellation.apply(q, task, reason, force, is_purge)
  -- If a damaged record has lost the entry, the claim or the settlement that finds it applies the request.
  local must_wait = task.status == 'running' or task.status == 'queued' and not task.entry
  if tasks.is_started_workflow(task) then
    if force and not must_wait and not workflows.has_steps(q, task) then return end_by_force(q, task, reason) end
    return request_of_workflow(q, task, reason, force)
  end
  if must_wait then return request_of_running(q, task, reason) end

  backlog.withdraw(q, task)
  if is_purge then task.options.retention = 0 end
  attempt.cancel(q, task, reason)
  return 'done'
end

return cancellation
end)()
modules['consumer_groups'] = (function(...)
-- consumer_groups.lua: replaces consumer groups that another program has deleted. The tasks that were running must start again.
-- In most streams they do, because a new consumer group reads all entries. Tasks with a group must return to their lanes.
-- The same rebuild restores lanes that another program has deleted.
--
-- While claims do that in batches, the `rebuilding` field of the configuration has by stream the id from which they continue.

local config = require('limits/config')
local limits = require('limits')
local ready = require('ready')
local round_robin = require('limits/round_robin')
local tasks = require('tasks')

local consumer_groups = {}

local function begin_rebuild(q, priority)
  local all = config.read(q)
  all.rebuilding = all.rebuilding or {}
  all.rebuilding[priority] = '-'
  config.write(q)
end

-- Creates the consumer group of a stream.
local function replace(q, priority)
  redis.pcall('XGROUP', 'CREATE', q.root .. 'p' .. priority, ready.GROUP, '0', 'MKSTREAM')
  if ready.UNGROUPED[priority] then begin_rebuild(q, priority) end
end

-- Runs a command that needs the consumer group of a stream, and replaces that group if it is missing.
function consumer_groups.call(q, priority, ...)
  local reply = redis.pcall(...)
  if not (reply and reply.err) then return reply end
  replace(q, priority)
  return redis.call(...)
end

local function has_queued_groups(q)
  for name in pairs(config.read(q).groups or {}) do
    if round_robin.count(q, name) > 0 then return true end
  end
  return false
end

-- Checks the streams of tasks with a group. No claim uses them while all groups are at their limits, or have lost their lanes.
function consumer_groups.check(q, priorities)
  for priority in string.gmatch(priorities, ready.GROUPED_PATTERN) do
    local stream = q.root .. 'p' .. priority
    local length = redis.call('XLEN', stream)
    local group = length > 0 and ready.group(stream)
    if length > 0 and not group then
      replace(q, priority)
    elseif group and length > group.pending and not config.read(q).rebuilding and not has_queued_groups(q) then
      begin_rebuild(q, priority)
    end
  end
end

-- Parks the next `count` tasks again, unless they are running.
function consumer_groups.rebuild(q, count)
  local all = config.read(q)
  local priority, from = next(all.rebuilding)
  local page = redis.call('XRANGE', q.root .. 'p' .. priority, from, '+', 'COUNT', count)
  for _, found in ipairs(page) do
    local task = tasks.open(priority .. '-' .. found[1], found[2])
    if not ready.holder(q, task.entry) then
      limits.park(q, task.entry, task.name, task.options.group)
      limits.revoke(q, task)
    end
  end

  all.rebuilding[priority] = page[count] and '(' .. page[count][1]
  if not next(all.rebuilding) then all.rebuilding = nil end
  config.write(q)
end

return consumer_groups
end)()
modules['delivery'] = (function(...)
-- delivery.lua: starts the tasks that selection.lua has chosen. operations/claim.lua describes the argument `claim`.

local attempt = require('attempt')
local backlog = require('backlog')
local config = require('limits/config')
local consumer_groups = require('consumer_groups')
local due = require('due')
local flags = require('flags')
local leases = require('leases')
local limits = require('limits')
local parked = require('limits/parked')
local parse = require('parse')
local queue = require('queue')
local ready = require('ready')
local round_robin = require('limits/round_robin')
local suspects = require('suspects')
local tasks = require('tasks')

local FRONT = '' .. ready.FRONT

local delivery = {}

-- Sets what is left of the quota of a claim. When it is used up, the claim skips its names like unknown ones.
function delivery.set_quota(claim, count)
  claim.quota_left = count
  if count ~= 0 then return end
  for name in pairs(claim.quota_names) do claim.unknown[name] = true end
end

-- Adds a task to the reply. `head`: see ready.lua.
local function deliver(q, claim, entry, name, head, payload)
  local list = claim.deliveries
  local last = #list
  list[last + 1], list[last + 2], list[last + 3] = entry, head, payload

  claim.slots = claim.slots - 1
  claim.bytes = claim.bytes - #payload
  if claim.largest then ready.forget_size(q, entry, payload) end
  if claim.quota_names[name] then delivery.set_quota(claim, claim.quota_left - 1) end
end

-- Adds a task that was read from an entry to the reply. `has_changed`: its options differ from those of the entry.
local function deliver_task(q, claim, task, fields, has_changed)
  local head = has_changed and tasks.head(task.name, cjson.encode(task.options))
    or tasks.head(fields[1], fields[3] ~= 'id' and fields[4])
  deliver(q, claim, task.entry, task.name, head, task.payload)
end

-- Removes an entry that must not run: a duplicate, one with a defect, or one past its time to live. Returns false for all others.
local function drop_if_unusable(q, task)
  local is_duplicate = tasks.check_duplicate(q, task)
  if not is_duplicate and not task.defect and not tasks.is_expired(q, task) then return false end

  ready.remove(q, task.entry)
  ready.forget_size(q, task.entry, task.payload)
  if is_duplicate then
    queue.event(q, 'duplicate_absorbed', task.id, task.attempt)
  elseif task.defect and task.record.cancel then
    attempt.cancel(q, task, task.record.cancel)
  elseif task.defect then
    tasks.add_failure(q, task, 'undecodable', task.defect)
    attempt.fail(q, task)
  else
    tasks.attach(task, tasks.text(q, task.id))
    attempt.expire(q, task)
  end
  return true
end

-- Returns whether the worker knows a task name, and no limit concerns it.
local function is_free(q, claim, name)
  if claim.free[name] == nil then claim.free[name] = parse.is_name(name) and limits.is_free(q, name) end
  return claim.free[name] and not claim.unknown[name]
end

-- Parks a task that may not start, and takes it off the pending list. Returns false if it may start.
local function park_if_blocked(q, claim, task, was_parked)
  local is_unknown = claim.unknown[task.name]
  if not is_unknown and (was_parked or limits.may_start(q, task)) then return false end

  limits.park(q, task.entry, task.name, task.options.group)
  local stream, id = ready.locate(q, task.entry)
  redis.call('XACK', stream, ready.GROUP, id)
  if is_unknown then config.set_has_parked(q, true) end -- Other workers may start it.
  return true
end

-- Starts, drops or parks a task whose entry the claim has put on the pending list. Returns whether it started. `was_parked`: its
-- limits are checked already.
local function try_start(q, claim, entry, fields, was_parked)
  local task = tasks.open(entry, fields)
  if task.options.id or task.options.merges then tasks.attach(task, tasks.text(q, task.id)) end
  local is_limited = not is_free(q, claim, task.name) or task.options.group and not was_parked
  if drop_if_unusable(q, task) or is_limited and park_if_blocked(q, claim, task, was_parked) then
    claim.skips = claim.skips - 1
    return false
  end

  if is_limited then limits.start(q, task) end
  if is_limited and not was_parked then limits.started_out_of_turn(q, task) end
  queue.event(q, 'started', task.id, task.attempt)
  deliver_task(q, claim, task, fields, task.record.merged)
  return true
end

-- The fast path: starts a task of a free name without decoding it. Returns false if the claim must decode it, see ready.lua.
local function start_undecoded(q, claim, entry, first_id, name, fields)
  local id, number = first_id, 1
  if fields[3] then
    number = fields[3] == 'id' and tonumber(fields[6] or '')
    if not number then return false end
    local is_first = fields[4] == ''
    if not is_first then id = fields[4] end
    local record = tasks.text(q, id)
    if record and not tasks.is_fresh(record, entry) or not record and not is_first then return false end
  end
  queue.event(q, 'started', id, number)
  deliver(q, claim, entry, name, fields[1], fields[2])
  return true
end

-- Returns how many entries surely fit into the rest of the reply, but at least one.
function delivery.page_size(claim)
  return claim.largest and math.max(1, math.floor(claim.bytes / claim.largest)) or queue.BATCH
end

-- Returns how many tasks the claim may read next.
function delivery.capacity(claim)
  return claim.bytes > 0 and math.max(0, math.min(claim.slots, claim.skips, delivery.page_size(claim))) or 0
end

-- Puts the entries of parked tasks on the pending list, with one command for each stream. Returns their names as a list, and
-- their fields by name.
local function claim_members(q, claim, members)
  local entries, ids_by_stream, found = {}, {}, {}
  for i = 1, #members do
    local priority, id = parked.locate(members[i])
    entries[i] = priority and priority .. '-' .. id or false
    if priority then
      local ids = ids_by_stream[priority] or {}
      ids_by_stream[priority], ids[#ids + 1] = ids, id
    end
  end

  for priority, ids in pairs(ids_by_stream) do
    ids[#ids + 1] = 'FORCE'
    local stream = q.root .. 'p' .. priority
    local page = consumer_groups.call(q, priority, 'XCLAIM', stream, ready.GROUP, claim.consumer, '0', unpack(ids))
    for _, claimed in ipairs(page) do
      if claimed then found[priority .. '-' .. claimed[1]] = claimed[2] end
    end
  end
  return entries, found
end

-- Starts tasks that were taken out of their lanes. `lanes` has for each member a table with its task `name`, which is its turn if
-- it has a group (see limits/round_robin.lua).
function delivery.start_parked(q, claim, members, lanes)
  local entries, found = claim_members(q, claim, members)
  for i, entry in ipairs(entries) do
    local fields, lane = found[entry], lanes[i]
    if fields then
      local has_started = is_free(q, claim, lane.name)
        and start_undecoded(q, claim, entry, ready.first_id(entry), lane.name, fields)
        or try_start(q, claim, entry, fields, true)
      if has_started and lane.group then round_robin.count_start(lane) end
    else
      claim.skips = claim.skips - 1
      if entry then ready.remove(q, entry) end
    end
  end
end

-- Reads entries that were never delivered, and puts them on the pending list. If the consumer group was deleted, a new one
-- starts with all entries.
local function read_new(q, claim, priority, count)
  local stream = q.root .. 'p' .. priority
  local found = consumer_groups.call(q, priority,
    'XREADGROUP', 'GROUP', ready.GROUP, claim.consumer, 'COUNT', queue.integer(count), 'STREAMS', stream, '>')
  return found and found[1][2] or {}
end

-- Calls `start(entry, fields)` for the new entries of a stream. Returns false if the claim is full before it has read them all.
local function each_new(q, claim, priority, start)
  local prefix = priority .. '-'
  repeat
    local wanted = delivery.capacity(claim)
    if wanted == 0 then return false end
    local entries = read_new(q, claim, priority, wanted)
    local entry
    for i = 1, #entries do
      entry = prefix .. entries[i][1]
      start(entry, entries[i][2])
    end
    claim.last_read = entry or claim.last_read
  until #entries < wanted
  return true
end

-- Starts the new tasks of a stream. Returns false if the claim is full before it has read them all.
function delivery.start_new(q, claim, priority)
  local head, name, is_free_name -- Of the last task. The next one often has the same head.
  return each_new(q, claim, priority, function(entry, fields)
    if fields[1] ~= head then
      head, name = fields[1], tasks.split_head(fields[1])
      is_free_name = priority ~= FRONT and is_free(q, claim, name) -- The group of a task there may be held.
    end
    local has_started = is_free_name and not claim.unknown[name] and start_undecoded(q, claim, entry, entry, name, fields)
    if not has_started then try_start(q, claim, entry, fields) end
  end)
end

-- Starts the first suspect that the worker can run and the limits permit. If they all wait for a time, a worker claims again
-- then.
local function start_first_suspect(q, claim, has_overdue_leases)
  local expiring_since = has_overdue_leases and leases.expiring_since(q, claim) or math.huge
  local earliest = math.huge
  local task, fields = suspects.take(q, claim.consumer, function(suspect)
    -- That lease may belong to the task which crashed the same worker.
    if expiring_since <= tasks.ready_since(suspect) then return false end
    local time = not claim.unknown[suspect.name] and limits.start_time(q, suspect) or math.huge
    earliest = math.min(earliest, time)
    return time <= q.now
  end)

  if task then
    try_start(q, claim, task.entry, fields)
  elseif earliest < math.huge then
    due.set(q, due.limit(), earliest)
  end
end

-- Starts a suspect if the worker accepts one. Returns whether suspects are waiting afterwards, and whether one has started.
function delivery.start_suspect(q, claim, has_overdue_leases)
  if not suspects.any_waiting(q) then return false, false end
  local slots = claim.slots
  if claim.accepts_suspect and slots > 0 and not suspects.others_start_first(q) then
    start_first_suspect(q, claim, has_overdue_leases)
  end
  return suspects.any_waiting(q), claim.slots < slots
end

-- Starts the workflows of some streams of resumptions. No limit applies to them. A workflow that the worker does not know moves
-- to the stream of its priority, where it blocks no other task. Returns false if the claim is full before it has read them all.
function delivery.start_resumptions(q, claim, priorities)
  local function start(entry, fields)
    local task = tasks.load(q, entry, fields)
    if drop_if_unusable(q, task) then
      claim.skips = claim.skips - 1
    elseif claim.unknown[task.name] then
      claim.skips = claim.skips - 1
      ready.remove(q, entry)
      backlog.make_ready(q, task, tasks.own_priority(task), tasks.ready_since(task))
    else
      queue.event(q, 'started', task.id, task.attempt)
      deliver_task(q, claim, task, fields)
    end
  end

  for priority in string.gmatch(priorities, '%d+') do
    if not each_new(q, claim, priority, start) then return false end
  end
  return true
end

-- Redelivers the tasks that the worker owns but does not know of. Returns false if the claim is full before that is done.
function delivery.redeliver(q, claim, priorities)
  for priority in string.gmatch(priorities, '%d+') do
    local stream = q.root .. 'p' .. priority
    local from = '-'
    repeat
      local page = redis.pcall('XPENDING', stream, ready.GROUP, from, '+', queue.BATCH, claim.consumer)
      if page.err then break end
      for _, pending in ipairs(page) do
        local entry = priority .. '-' .. pending[1]
        local fields = not claim.running[entry] and ready.read(q, entry)
        if fields then
          if claim.slots == 0 or claim.bytes <= 0 then return false end
          redis.call('XCLAIM', stream, ready.GROUP, claim.consumer, 0, pending[1], 'JUSTID')
          local task = tasks.load(q, entry, fields)
          task.options.checkpoint = flags.has(task, flags.CHECKPOINT) or nil
          deliver_task(q, claim, task, fields, task.options.checkpoint or task.record.merged)
        end
        from = '(' .. pending[1]
      end
    until #page < queue.BATCH
  end
  return true
end

return delivery
end)()
modules['selection'] = (function(...)
-- selection.lua: chooses the tasks of a claim, in the order that `TaskStore::claim` states. operations/claim.lua describes the
-- argument `claim`.
--
--   turn   exists if the tasks without a group go first in the next claim

local config = require('limits/config')
local delivery = require('delivery')
local eligible = require('limits/eligible')
local parked = require('limits/parked')
local queue = require('queue')
local ready = require('ready')
local round_robin = require('limits/round_robin')

-- The priority that all groups have against other tasks. With that of its first task, one group could delay the others.
local GROUP_PRIORITY = '5'

local selection = {}

local function has_groups(q, name) return config.rules(q, name).has_groups end
local function has_own_lane(q, name) return parked.count(q, name) > 0 end

-- Returns by name how many parked tasks may start, for the names that pass a test. Returns nil if none may.
local function allowances(q, claim, test)
  local names = config.is_by_name(q) and delivery.capacity(claim) > 0 and eligible.candidates(q)
  if not names then return nil end
  local found
  for name in pairs(names) do
    local count = not claim.unknown[name] and test(q, name) and eligible.allowance(q, name) or 0
    if count > 0 then
      found = found or {}
      found[name] = claim.quota_names[name] and math.min(count, claim.quota_left) or count
    end
  end
  return found
end

-- Takes the first `count` parked tasks without a group out of their lanes, down to a priority. Returns their members and lanes.
local function take_oldest(q, allowed, priority, count)
  local members, lane_of, bound = {}, {}, parked.end_of(priority)
  for name, allowance in pairs(allowed) do
    local lane, is_first = { name = name }, not members[1]
    for _, member in ipairs(parked.peek(q, name, bound, math.min(count, allowance))) do
      members[#members + 1], lane_of[member] = member, lane
    end
    if not is_first then table.sort(members) end
    for i = #members, count + 1, -1 do members[i] = nil end
    bound = members[count] or bound
  end

  local lanes, taken = {}, {}
  for i, member in ipairs(members) do
    lanes[i] = lane_of[member]
    taken[lanes[i].name] = (taken[lanes[i].name] or 0) + 1
  end
  for name, number in pairs(taken) do parked.pop(q, name, number) end
  return members, lanes
end

-- Starts the tasks of a priority that have no group. Returns false if the claim is full before that is done.
local function start_ungrouped(q, claim, priority)
  -- Parked tasks are older than the new tasks of their priority.
  repeat
    local allowed = allowances(q, claim, has_own_lane)
    if not allowed then break end
    local members, lanes = take_oldest(q, allowed, priority, delivery.capacity(claim))
    delivery.start_parked(q, claim, members, lanes)
  until not members[1]
  return delivery.start_new(q, claim, priority)
end

-- Returns the members that a round has taken, one of each group in turn, and the turn of each.
local function interleave(round)
  local members, turns = {}, {}
  local at = 1
  repeat
    local before = #members
    for _, turn in ipairs(round) do
      if turn.members[at] then members[#members + 1], turns[#turns + 1] = turn.members[at], turn end
    end
    at = at + 2
  until #members == before
  return members, turns
end

local function start_grouped(q, claim)
  repeat
    local allowed = allowances(q, claim, has_groups)
    if not allowed then break end
    local round = round_robin.begin_round(q, allowed, delivery.capacity(claim))
    delivery.start_parked(q, claim, interleave(round))
    round_robin.end_round(q, round, claim.skips <= 0)
  until not round[1]
end

-- Starts tasks with and without a group. Those whose turn it is get half of the slots, and then what the others have left.
-- Returns false if the first side has more tasks to skip.
local function take_turns(q, claim)
  local first, second = start_grouped, start_ungrouped
  if claim.is_ungrouped_turn then first, second = second, first end

  local slots, reserved = claim.slots, math.floor(claim.slots / 2)
  claim.slots = slots - reserved
  first(q, claim, GROUP_PRIORITY)
  local has_used_half, is_finished = claim.slots == 0, claim.skips > 0
  -- Many tasks to park or to drop on one side must not delay the other.
  claim.slots, claim.skips = claim.slots + reserved, queue.BATCH
  if claim.slots < slots then
    if claim.is_ungrouped_turn then redis.call('DEL', q.root .. 'turn') else redis.call('SET', q.root .. 'turn', '1') end
  end

  second(q, claim, GROUP_PRIORITY)
  if has_used_half then first(q, claim, GROUP_PRIORITY) end
  return is_finished
end

-- Starts ready tasks until the claim is full. Returns true if no task is left that could start.
function selection.start_ready(q, claim, priorities)
  local are_groups_left = config.read(q).groups and allowances(q, claim, has_groups)
  for priority in string.gmatch(ready.without_grouped(priorities), '%d+') do
    if are_groups_left and priority == GROUP_PRIORITY then
      if not take_turns(q, claim) then return false end
      are_groups_left = false
    else
      if are_groups_left and tonumber(priority) < tonumber(GROUP_PRIORITY) then start_grouped(q, claim) end
      if not start_ungrouped(q, claim, priority) then return false end
    end
  end
  if not config.is_by_name(q) then return true end

  if are_groups_left then start_grouped(q, claim) end
  if delivery.capacity(claim) == 0 or eligible.any(q) then return false end
  config.set_has_parked(q, nil)
  return true
end

-- Returns whether the worker could start another task now if it had a slot.
function selection.has_ready(q, claim, priorities)
  return config.is_by_name(q) and eligible.any(q, claim.unknown) or ready.has_unread(q, priorities, claim.last_read)
end

-- Returns whether a task could start if the quota were larger.
function selection.is_over_quota(q, claim)
  for name in pairs(eligible.names(q)) do
    if claim.quota_names[name] then return true end
  end
  return false
end

return selection
end)()
modules['resumptions'] = (function(...)
-- resumptions.lua: the claim of started workflows. They have their own streams (see ready.lua), due times (`timers` in due.lua)
-- and notification (`resume` in queue.lua), so that they never wait behind other tasks. operations/claim.lua describes `claim`.

local backlog = require('backlog')
local config = require('limits/config')
local delivery = require('delivery')
local due = require('due')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local resumptions = {}

-- Promotes the workflows whose score in `timers` is at most `latest`. Returns whether there were any.
local function promote(q, latest)
  local timers = q.root .. 'timers'
  local ids = redis.call('ZRANGEBYSCORE', timers, '-inf', latest, 'LIMIT', 0, queue.BATCH)
  local bytes = 0
  for _, id in ipairs(ids) do
    local task = tasks.find_unfinished(q, id)
    local time = task and task.record.due
    if not time then
      redis.call('ZREM', timers, id)
    elseif time > q.now then
      redis.call('ZADD', timers, time, id) -- The clock was set back.
    else
      due.remove_task(q, task)
      backlog.promote(q, task)
      bytes = bytes + #task.payload
      if bytes >= ready.BYTES then break end
    end
  end
  return ids[1] ~= nil
end

-- Promotes and starts workflows, and completes the reply. `read_state()` updates `claim` after tasks became ready.
function resumptions.claim(q, claim, read_state)
  local is_paused = config.read(q).paused
  local latest = is_paused and 0 or q.now
  if promote(q, latest) then read_state() end
  local _, streams = ready.split(claim.streams)
  if is_paused then streams = string.match(streams, tostring(ready.CANCELLED)) or '' end

  local is_drained = delivery.start_resumptions(q, claim, streams)
  local first = tonumber(redis.call('ZRANGE', q.root .. 'timers', 0, 0, 'WITHSCORES')[2] or math.huge)
  claim.has_more = claim.has_more or first <= latest or not is_drained and ready.has_unread(q, streams, claim.last_read)
  if not is_paused and first < math.huge then claim.next_due = math.max(0, first - q.now) end

  claim.status = claim.has_more and 'more' or is_paused and 'paused' or ''
  q.has_resumptions = claim.has_more
end

return resumptions
end)()
modules['reclaim'] = (function(...)
-- reclaim.lua: reclaims tasks whose lease has expired, and removes old data.
--
--   sweep           when a claim checks for lost attempts next
--   expiry          when the earliest overdue lease expires, see leases.lua
--   cleanup         when a claim removes old dead letters and the names of old workers next
--   order_checked   how many waiting tasks `check_some_waiting` has checked in its current pass

local attempt = require('attempt')
local due = require('due')
local failing = require('failing')
local finished = require('finished')
local leases = require('leases')
local limits = require('limits')
local order = require('order')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')
local trim_before = require('trim_before')
local workflows = require('workflows')

local MAX_CHECKED = 32
local POSITION_RETENTION = 600000

local DELETED = 'payload missing: the entry of the task was deleted from its stream'

local reclaim = { INTERVAL = 500, CONSUMER_RETENTION = 600000, CLEANUP_INTERVAL = 60000 }

-- Ends a lost attempt, and adds it to `lost`. Returns the size of the payload.
local function close(q, entry, worker, reason, idle, lost)
  local fields = ready.read(q, entry)
  local task = tasks.load(q, entry, fields or { '', '' })
  task.started, task.worker = task.record.started or q.now - idle, worker
  local number = task.attempt
  local status
  if not fields then
    limits.release(q, task)
    ready.remove(q, entry)
    tasks.add_failure(q, task, 'undecodable', DELETED)
    status, reason = attempt.fail(q, task), DELETED
  elseif tasks.check_duplicate(q, task) then
    ready.remove(q, entry)
    queue.event(q, 'duplicate_absorbed', task.id, task.attempt)
  else
    status = attempt.close(q, task, 'lost', nil, 'worker_lost', reason)
  end
  if status then
    queue.extend(lost, { task.id, task.name, number, status, reason, cjson.encode(task.options.meta or {}) })
  end
  return #task.payload
end

-- Ends the lost attempts of an owner of overdue leases. `budget`: remaining tasks and bytes.
local function close_expired(q, owner, budget, lost)
  if budget.tasks == 0 then return end
  local reason = 'worker ' .. owner.worker .. ' died or was paused longer than its lease'
  for _, pending in ipairs(leases.older_than(owner, owner.length, budget.tasks)) do
    if budget.bytes <= 0 then return end
    budget.bytes = budget.bytes - close(q, owner.priority .. '-' .. pending[1], owner.worker, reason, pending[3], lost)
    budget.tasks = budget.tasks - 1
  end
end

-- Checks a batch of waiting tasks for stuck ones: their record is damaged, or the task that they wait for is gone. The next call
-- continues after them. Tasks with a due time are left out, because they do not wait forever.
local function check_some_waiting(q)
  local count = redis.call('ZCOUNT', due.key(q, 'waiting'), due.NEVER, '+inf')
  if count == 0 then return end

  local checked = tonumber(redis.call('GET', q.root .. 'order_checked') or 0)
  if checked >= count then checked = 0 end
  -- These tasks are the last members of their set, so their ranks are negative.
  local first = checked - count
  local bytes = 0
  for _, id in ipairs(redis.call('ZRANGE', due.key(q, 'waiting'), first, math.min(first + MAX_CHECKED - 1, -1))) do
    local task = tasks.find_unfinished(q, id)
    if task then
      if task.defect then due.hasten(q, id) end
      if order.applies(task.options) then order.continue(q, task.name, task.options) end
      if tasks.is_started_workflow(task) then workflows.end_lost_steps(q, id) end
      bytes = bytes + #task.payload
    end
    -- A member that is left over would count as a task.
    if not task or not task.record.status then due.remove_waiting(q, id) end
    checked = checked + 1
    if bytes >= ready.BYTES then break end
  end
  redis.call('SET', q.root .. 'order_checked', checked, 'PX', POSITION_RETENTION)
end

-- Removes old dead letters, the index entries of expired records, and the names of workers that own nothing and have been
-- gone for long. Their names are never used again.
local function clean_up(q, priorities, consumer)
  trim_before(q.root .. 'dead', (q.now - tasks.DEAD_LETTER_RETENTION) .. '-0')
  check_some_waiting(q)
  due.refresh(q)
  failing.remove_lost(q)
  local _, has_more = finished.remove_expired(q)
  for priority in string.gmatch(priorities, '%d+') do
    local stream = q.root .. 'p' .. priority
    local found = redis.pcall('XINFO', 'CONSUMERS', stream, ready.GROUP)
    for _, fields in ipairs(found.err and {} or found) do
      local info = {}
      for i = 1, #fields, 2 do info[fields[i]] = fields[i + 1] end
      if info.pending == 0 and info.idle > reclaim.CONSUMER_RETENTION and info.name ~= consumer then
        redis.call('XGROUP', 'DELCONSUMER', stream, ready.GROUP, info.name)
      end
    end
  end
  redis.call('SET', q.root .. 'cleanup', has_more and q.now or q.now + reclaim.CLEANUP_INTERVAL)
end

-- Ends lost attempts. Their tasks are ready or finished afterwards. Sets `claim.lost`, which has for each: task id, task name,
-- attempt, new status, reason, metadata. Updates `sweep` and `expiry` in `state`, and returns whether anything else has changed.
function reclaim.run(q, claim, state)
  local owners = leases.overdue_owners(q, claim)
  local budget = { tasks = queue.BATCH, bytes = ready.BYTES }
  claim.lost = {}
  for _, owner in ipairs(owners) do close_expired(q, owner, budget, claim.lost) end

  local expiry = leases.next_expiry(q, owners)
  if expiry then redis.call('SET', q.root .. 'expiry', expiry) elseif state.expiry then redis.call('DEL', q.root .. 'expiry') end
  local is_complete = budget.tasks > 0 and budget.bytes > 0
  state.expiry, state.sweep = expiry, is_complete and q.now + reclaim.INTERVAL or q.now
  redis.call('SET', q.root .. 'sweep', state.sweep)

  local is_cleanup_due = q.now >= tonumber(state.cleanup or 0)
  if is_cleanup_due then clean_up(q, ready.refresh(q), claim.consumer) end
  return is_cleanup_due or budget.tasks < queue.BATCH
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
--               only for `code`: declared_until, left (set if no worker declares it any more)
--
-- The set `due` contains the time at which a worker checks a schedule: its next run, or the end of its retention.

local due = require('due')
local parse = require('parse')

local schedules = { MAX = 1000, UNDECLARED_RETENTION = 30 * 86400000, VISIBILITY_TIMEOUT = 2000 }

-- Returns a schedule, and its text; nil if there is none of this name. Returns nil and the text if it is damaged, so
-- that a declaration or an addition replaces it.
function schedules.read(q, name)
  local text = redis.call('HGET', q.root .. 'schedules', name)
  if not text then return nil end
  local schedule, definition = parse.schedule(text)
  if schedule then schedule.definition = definition end
  return schedule, text
end

function schedules.write(q, name, schedule)
  local definition = schedule.definition
  schedule.definition = nil
  redis.call('HSET', q.root .. 'schedules', name, cjson.encode(schedule) .. '\n' .. definition)
  schedule.definition = definition
end

-- Returns the part by which definitions are compared: the first line, which has a hash of the payload that follows it.
function schedules.signature(definition)
  return string.match(definition, '^[^\n]*')
end

function schedules.is_defined_as(schedule, skips_overlaps, definition)
  return schedule.skips_overlaps == skips_overlaps and schedules.signature(schedule.definition) == schedules.signature(definition)
end

function schedules.remove(q, name)
  redis.call('HDEL', q.root .. 'schedules', name)
  due.remove(q, due.schedule(name))
end

function schedules.is_full(q)
  return redis.call('HLEN', q.root .. 'schedules') >= schedules.MAX
end

-- Sets when a worker checks the schedule next, or never if `time` is nil.
function schedules.set_next_check(q, name, time)
  if time then due.set(q, due.schedule(name), time) else due.remove(q, due.schedule(name)) end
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
function schedules.restart(q, name, schedule)
  schedule.revision, schedule.since, schedule.next = schedule.revision + 1, q.now, nil
  schedules.set_next_check(q, name, not schedule.paused and q.now or nil)
end

-- Checks a schedule that is due. Adds its name and text to `found` if a worker must compute its next run. The text of a
-- damaged one is empty, and the worker logs it.
function schedules.claim(q, name, found)
  local schedule, text = schedules.read(q, name)
  if not text or schedule and schedule.paused and not schedule.left then return end
  if not schedule or schedule.origin == 'client' or q.now < schedule.declared_until then
    found[#found + 1] = name
    found[#found + 1] = schedule and text or ''
    -- Hidden from other workers in the meantime.
    due.set(q, due.schedule(name), q.now + schedules.VISIBILITY_TIMEOUT)
  elseif not schedule.left then
    schedule.left = true
    schedules.write(q, name, schedule)
    due.set(q, due.schedule(name), q.now + schedules.UNDECLARED_RETENTION)
  else
    redis.call('HDEL', q.root .. 'schedules', name)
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
--   restarting   a status and a cursor in its set (see due.lua) while claims restart the delays of tasks, a batch at a time

local due = require('due')
local limits = require('limits')
local manifest = require('manifest')
local parse = require('parse')
local queue = require('queue')
local ready = require('ready')
local schedules = require('schedules')
local tasks = require('tasks')

local clock_steps = {}

-- Keys that only space out periodic work. Without them, that work is due.
local TIMERS = { 'sweep', 'expiry', 'cleanup', 'watch', 'alerted', 'exchanged', 'reclaimed' }

-- How many members one ZSCAN reads. It is small, because each may have a large payload.
local SCAN_COUNT = 16

local NEXT_STATUS = { delayed = 'retrying', retrying = 'waiting' }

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

-- Makes a worker compute the next run of a schedule again. The new revision rejects a run that was computed before the step.
local function restart_schedule(q, name)
  local schedule = schedules.read(q, name)
  if not schedule then return end
  schedule.revision = schedule.revision + 1
  schedule.declared_until = schedule.declared_until and math.min(schedule.declared_until, q.now + manifest.TTL)
  -- A suspended schedule gets its next run when a worker declares it again.
  if schedule.left and schedule.next and schedule.next > q.now then schedule.next, schedule.since = nil, q.now end
  schedules.write(q, name, schedule)
  if not schedule.left then due.hasten(q, due.schedule(name)) end
end

-- Restarts the delay of a task. Returns the size of its record.
local function restart_delay(q, id)
  local text = tasks.text(q, id)
  if not text then return 0 end
  local record, payload = parse.record(text)
  if record and record.status and record.delay and record.due > q.now + record.delay then
    record.due = q.now + record.delay
    tasks.write(q, id, record, payload)
    due.move_task(q, id, record)
  end
  return #text
end

-- Restarts the delays of a batch of tasks. Returns the next position, or nil after the last batch.
local function restart_delays(q, position)
  local status, cursor = string.match(position, '^(%l+) (%d+)$')
  local bytes = 0
  for _ = 1, queue.BATCH / SCAN_COUNT do
    if not status or bytes >= ready.BYTES then break end
    local page = redis.call('ZSCAN', due.key(q, status), cursor, 'COUNT', SCAN_COUNT)
    cursor = page[1]
    for i = 1, #page[2], 2 do bytes = bytes + restart_delay(q, page[2][i]) end
    if cursor == '0' then status = NEXT_STATUS[status] end
  end
  return status and status .. ' ' .. cursor
end

-- Restarts waits if the clock was set back, or continues to do so. `cursor`: the value of `restarting`. Returns whether
-- anything changed.
function clock_steps.recover(q, priorities, cursor)
  if q.now < q.clock then
    q.clock = q.now
    redis.call('SET', q.root .. 'clock', q.now)
    for _, name in ipairs(TIMERS) do redis.call('DEL', q.root .. name) end
    restart_leases(q, priorities)
    limits.restart_waits(q)
    for _, name in ipairs(redis.call('HKEYS', q.root .. 'schedules')) do restart_schedule(q, name) end
    cursor = 'delayed 0'
  end
  queue.record_time(q)
  if not cursor then return false end

  cursor = restart_delays(q, cursor)
  if not cursor then
    redis.call('DEL', q.root .. 'restarting')
  else
    redis.call('SET', q.root .. 'restarting', cursor)
  end
  due.flush(q)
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

local once = { IN_PROGRESS_TTL = 7 * 86400000 }

-- Returns the record of a key and its result; nil if there is none.
function once.read(q, key)
  local text = redis.call('GET', q.root .. 'once:' .. key)
  if not text then return nil end
  return queue.decode(text)
end

function once.write(q, key, entry, run, result, retention)
  local line = cjson.encode({ entry = entry, run = run, done = result and true })
  redis.call('SET', q.root .. 'once:' .. key, line .. '\n' .. (result or ''), 'PX', retention or once.IN_PROGRESS_TTL)
end

function once.delete(q, key)
  redis.call('DEL', q.root .. 'once:' .. key)
end

return once
end)()
modules['dead'] = (function(...)
-- dead.lua: manual actions on finished tasks, mainly on dead letters.
--
--   dead   stream: an entry for each dead letter, with `id` and `summary` (see tasks.lua). The record of the task
--          contains the id of the entry.

local backlog = require('backlog')
local finished = require('finished')
local flags = require('flags')
local keys = require('keys')
local order = require('order')
local queue = require('queue')
local reports = require('reports')
local tasks = require('tasks')
local workflows = require('workflows')

local dead = {}

-- Removes a dead letter from the list.
local function unlist(q, task)
  if not task.record.dead then return end
  -- A damaged record must not remove another dead letter.
  local entry = redis.call('XRANGE', q.root .. 'dead', task.record.dead, task.record.dead)[1]
  local id = entry and entry[2][2] == task.id and entry[1] or tasks.find_dead_entry(q, task.id)
  if id then redis.call('XDEL', q.root .. 'dead', id) end
  task.record.dead = nil
end

-- Removes a dead letter from the list, and keeps its record.
function dead.discard(q, task)
  unlist(q, task)
  task.record.discarded = q.now
  tasks.rewrite_finished(q, task)
end

-- Deletes a finished task with its keys, reports and record.
function dead.delete(q, task)
  unlist(q, task)
  finished.remove(q, task)
  tasks.delete_finished(q, task)
  reports.delete(q, task)
  keys.finish(q, task, task.status, 0)
end

-- Returns why a finished task cannot run again, or nil: `unique` and the id of the task that holds its unique key, `steps` if
-- it has steps that have not ended, or `pruned` or `damaged` if its payload is gone.
function dead.obstacle(q, task)
  if task.name == tasks.UNKNOWN_NAME then return 'damaged' end
  if tasks.is_pruned(task) then return 'pruned' end
  if workflows.has_steps(q, task) then return 'steps' end
  if task.options.merges then
    for _, other in ipairs(order.members(q, task.name, task.options)) do
      if tasks.find_unfinished(q, other) then return 'unique', other end
    end
  elseif task.options.unique_key then
    local _, other = keys.holder(q, task.name, task.options)
    if other and other ~= task.id then return 'unique', other end
  end
end

-- Requeues a finished task. The caller has checked `dead.obstacle`. The task keeps its id, and its attempts begin at 1. `changes`
-- may have `payload`, its new arguments, with their `payload_hash`; `step`, the step that it performs; and `restart`, if it
-- discards its checkpoint or history.
function dead.requeue(q, task, changes)
  finished.remove(q, task)
  if tasks.is_kept_step(task, task.status) then redis.call('ZREM', q.root .. 'kept_steps', task.id) end
  local options = task.options
  local owner = options.idempotency_key and keys.owner(q, task.name, options)
  local times, attempts = unpack(options.requeued or { 0, 0 })
  options.requeued = { times + 1, attempts + task.attempt, q.now }
  options.was_step = options.step or options.was_step
  task.record.cancel, options.ttl_from, options.crashes, options.step = nil, nil, nil, changes.step
  flags.clear(task, flags.CREATOR_LEFT)
  flags.clear(task, flags.JOINED)
  task.attempt, task.payload = 1, changes.payload or task.payload
  if changes.payload then tasks.set_payload_hash(task, changes.payload_hash) end
  tasks.delete_finished(q, task)
  unlist(q, task)
  reports.keep(q, task)
  local restart = changes.restart or task.status == 'succeeded'
  if restart or changes.payload then reports.drop_checkpoint(q, task) end
  if tasks.is_started_workflow(task) then
    workflows.append(q, task.id, cjson.encode({ requeue = { restart = restart } }), false)
    if redis.call('HGET', (workflows.keys(q, task.id)), 'unreadable') == '1' then
      redis.call('ZADD', q.root .. 'unreadable', q.now, task.id)
    end
  end
  if order.applies(options) and not order.rejoin(q, task) then
    order.wait(q, task)
  else
    backlog.make_ready(q, task, tasks.priority(task))
  end
  keys.take(q, task.id, task.name, options, owner and owner.id ~= task.id)
  queue.event(q, 'requeued', task.id, 1)
end

-- Returns why an action does not apply to a task, or nil if it applies. `statuses`: a set.
function dead.refusal(task, statuses, may_be_discarded)
  if not statuses[task.status] then return task.status end
  if task.record.discarded and not may_be_discarded then return 'discarded' end
end

return dead
end)()
modules['actions'] = (function(...)
-- actions.lua: the loop that all manual actions on tasks share.
--
-- Request  action (its name in the audit log), audit, dry_run, and targets: each with its id, and with finished_at if the caller
--          saw it finish
-- Reply    outcomes: for each target an outcome, which may be `not_found`, `changed` (it finished again meanwhile), or its status
--          if the action does not apply to that; and the holder of a key that is in the way

local dead = require('dead')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local actions = {}

-- Returns why an action does not apply to a task, or nil if it applies.
local function refusal_of(action, task, finished_at)
  if not task then return 'not_found' end
  if task.ended and not task.defect and finished_at and finished_at ~= task.ended then return 'changed' end
  return action.refusal(task)
end

-- Applies an action to the targets, or to the first ones if the payloads are large. Writes the audit log, and returns the reply.
-- An action has `refusal(task)`, which changes nothing, and `apply(task)`. Both return an outcome. A task has changed if that is
-- `done` or `requested`. A dead letter that is refused as `obsolete` is discarded.
function actions.apply(q, action, request)
  local outcomes = {}
  local changed, discarded = 0, 0
  local bytes = 0
  for i, target in ipairs(request.targets) do
    local task = tasks.find(q, target.id)
    local refusal, holder = refusal_of(action, task, target.finished_at)
    local outcome = refusal or request.dry_run and 'done' or action.apply(task)
    if outcome == 'done' or outcome == 'requested' then changed = changed + 1 end
    if outcome == 'obsolete' and not request.dry_run then
      dead.discard(q, task)
      discarded = discarded + 1
    end
    outcomes[i] = { outcome = outcome, holder = holder }
    bytes = bytes + (task and #task.payload or 0)
    if bytes >= ready.BYTES then break end
  end

  if request.audit.actor ~= '' and not request.dry_run then
    if discarded > 0 then queue.audit(q, 'discard', request.audit, discarded) end
    if changed > 0 then queue.audit(q, request.action, request.audit, changed) end
  end
  queue.close(q)
  return { outcomes = outcomes }
end

return actions
end)()
modules['steps'] = (function(...)
-- steps.lua: enqueues and cancels the tasks of a workflow's steps. workflows.lua describes steps and links.

local cancellation = require('cancellation')
local create = require('create')
local dead = require('dead')
local flags = require('flags')
local keys = require('keys')
local queue = require('queue')
local tasks = require('tasks')
local transfers = require('transfers')
local workflows = require('workflows')

local steps = {}

-- Why a step of the kind `StepKind::Compensate` is cancelled.
local GIVEN_UP = 'its workflow was cancelled'

-- Returns the end of a step that gets no task because of another one.
local function refuse(q, step, id, reason)
  local link = { queue = queue.name(q), id = id, shared = true }
  local message = 'not enqueued, because task ' .. link.queue .. ':' .. id .. ' ' .. reason
  return nil, workflows.step_entry(step, link, 'failed', cjson.encode(message))
end

-- Returns the link of a step that has its own task.
local function own(q, id)
  return { queue = queue.name(q), id = id }
end

-- Lets a step end as another task does.
local function share(q, step, task)
  local link = { queue = queue.name(q), id = task.id, shared = true }
  if task.ended then
    if task.status ~= 'succeeded' then workflows.mark(q, task, flags.WAITERS) end
    return nil, workflows.step_entry(step, link, task.status, workflows.value_of(task, task.status, task.result))
  end
  if workflows.add_waiter(q, task, step) then return link end
  return refuse(q, step, task.id, 'holds its key, and ' .. workflows.MAX_WAITERS .. ' steps already wait for that task')
end

local function has_failed(task)
  return task.ended and task.status ~= 'succeeded'
end

-- Returns whether a cancelled task has released the idempotency key of a call, and another task has taken it.
local function has_lost_key(q, task, call)
  local owner = task.status == 'cancelled' and call.options.idempotency_key and keys.owner(q, call.name, call.options)
  return owner and owner.id ~= task.id
end

-- Returns whether a task can run with the arguments of a call. Its group and its keys were built from its own arguments.
local function accepts_arguments(task, call)
  local old, new = task.options, call.options
  return tasks.has_payload(task, call.payload, new)
    or old.group == new.group and old.idempotency_key == new.idempotency_key and old.unique_key == new.unique_key
end

-- Continues a reopened step with its previous task, see `WorkflowStep::previous`. Returns nothing if it needs a new task.
local function continue_previous(q, call, step, how)
  local to, id = workflows.queue(q, how.previous[1]), how.previous[2]
  local compensates = how.step_kind == 'compensate'
  local task = tasks.find(to, id)
  if not task then return end
  if not has_failed(task) then return share(to, step, task) end
  if not tasks.is_started_workflow(task) or has_lost_key(to, task, call) then return end
  if compensates and task.status == 'cancelled' then return end
  local has_continued = redis.call('HEXISTS', (workflows.keys(to, id)), 'continued') == 1
  if not has_continued and not accepts_arguments(task, call) then return end

  local obstacle, holder = dead.obstacle(to, task)
  if obstacle == 'pruned' or obstacle == 'damaged' then return end
  if obstacle == 'steps' then return refuse(to, step, id, 'has steps that have not ended') end
  if obstacle then return refuse(to, step, holder, 'holds its unique key') end

  local payload = not has_continued and call.payload or nil
  dead.requeue(to, task, { payload = payload, payload_hash = call.options.payload_hash, step = step })
  if compensates then steps.cancel_task(to, step, id, { GIVEN_UP, false }) end
  return own(to, id)
end

-- Returns whether a task gives up its keys to a step, see `WorkflowStep::first_after_requeue`.
local function gives_up_keys(task, step, how)
  local old = task.options.step or task.options.was_step
  return has_failed(task) and old and old[1] == step[1] and old[2] == step[2] and old[3] < (how.first_after_requeue or 0)
end

local function create_task(q, call)
  local reply, is_new = create.enqueue(q, call.priority, call.name, call.payload, call.options, call.text, call.how)
  if is_new then queue.notify(q) end
  return reply, is_new
end

local function create_step(q, call, step, how)
  local reply, is_new = create_task(q, call)
  if is_new then return own(q, reply) end

  local word, id = string.match(reply, '^(%S+) (%S+)$')
  local holder = tasks.find(q, id)
  if not holder then return refuse(q, step, id, 'holds its unique key, and its record is deleted') end
  if gives_up_keys(holder, step, how) and keys.release_idempotency(q, holder) then return create_step(q, call, step, how) end
  if string.find(word, '_other$') then
    return refuse(q, step, id, 'has the same key but other arguments: use another key, or pass the same arguments')
  end
  -- A failover has lost the call of the workflow, but not its task.
  if not holder.ended and workflows.performs(holder, step) and not flags.has(holder, flags.CREATOR_LEFT) then
    return own(q, id)
  end
  return share(q, step, holder)
end

-- Enqueues a task of a workflow in the queue `name`. For the other arguments see enqueue.lua. Returns nothing for a task without
-- a step. Otherwise returns the step, and then its link, or nil and its entry if it has already ended.
function steps.enqueue(q, name, priority, task_name, payload, text, how_text)
  local options = tasks.decode(text)
  local call = { priority = priority, name = task_name, payload = payload, options = options, text = text, how = how_text }
  local step = options.step
  if not step then
    create_task(workflows.queue(q, name), call)
    return
  end

  local how = tasks.decode(how_text)
  if how.previous then
    local link, entry = continue_previous(q, call, step, how)
    if link or entry then return step, link, entry end
  end
  if how.step_kind == 'compensate' then return step, nil, workflows.step_entry(step, nil, 'cancelled', cjson.encode(GIVEN_UP)) end
  return step, create_step(workflows.queue(q, name), call, step, how)
end

-- Cancels a step whose task is in the queue `q`. It drops the task, unless somebody else needs that task or has already dropped
-- it. `cancel`: the reason, and whether it is forced.
function steps.cancel_task(q, step, id, cancel)
  local task = tasks.find_unfinished(q, id)
  if not task then return end
  local has_dropped = cjson.encode(task.record.dropped) == cjson.encode(step)
  if not has_dropped and workflows.has_other_owner(q, task, step) then return workflows.leave(q, task, step, cancel[1]) end
  if not task.record.cancel then task.record.dropped = step end
  cancellation.apply(q, task, cancel[1], cancel[2])
end

-- Cancels an orphan of the queue `q`, see transfers.lua. One with a key continues if it has started.
function steps.cancel_orphan(q, step, id)
  local task = tasks.find_unfinished(q, id)
  if not task or not workflows.performs(task, step) or workflows.has_other_owner(q, task, step) then return end
  local has_started = task.status == 'running' or tasks.is_started_workflow(task)
  if has_started and (task.options.idempotency_key or task.options.unique_key) then return end
  steps.cancel_task(q, step, id, { 'its workflow lost the step in a failover', false })
end

-- Cancels an unfinished step of a workflow in the queue `q`.
function steps.cancel(q, step, link, cancel)
  if not link.transfer then
    steps.cancel_task(workflows.queue(q, link.queue), step, link.id, cancel)
  else
    -- The id of the task may be unknown, or change in a failover. exchange.lua calls this again when it learns the id.
    link.cancel = link.cancel and link.cancel[2] and link.cancel or cancel
    workflows.set_link(q, step, link)
    transfers.expect(q, link.queue)
    if link.id then transfers.add(q, link.queue, { 'cancel', step, link.id, link.cancel }, '') end
  end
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

-- Returns the key of a series. `span` has its `name`, its `step` in ms and its number of `points`. `task` is empty for the
-- whole queue.
local function key_of(q, span, task)
  return q.root .. 'series:' .. span.name .. (task ~= '' and ':' .. task or '')
end

-- Returns the start and the field of the point that is `back` steps before the current one.
local function locate(q, span, back)
  local number = math.floor(q.now / span.step) - back
  return number * span.step, number % span.points
end

-- Lists a task name that has a new point, and removes the names whose points have left the span.
local function list_name(key, name, start, length)
  redis.call('ZADD', key, start, name)
  redis.call('ZREMRANGEBYSCORE', key, '-inf', start - length)
  redis.call('PEXPIRE', key, length)
end

-- Merges numbers into the current point of a series. The first `maxima` of them are maxima, and the others are sums.
function series.add(q, span, task, more, maxima)
  local key, start, field = key_of(q, span, task), locate(q, span, 0)
  local before = string.match(redis.call('HGET', key, field) or '', '^' .. start .. ' (.*)$')
  local numbers = before and cjson.decode(before) or {}
  for i, number in ipairs(more) do
    numbers[i] = i <= maxima and math.max(numbers[i] or 0, number) or (numbers[i] or 0) + number
  end
  redis.call('HSET', key, field, start .. ' ' .. (numbers[1] and cjson.encode(numbers) or '[]'))
  if before then return end
  redis.call('PEXPIRE', key, span.step * span.points)
  if task ~= '' then list_name(q.root .. 'counted:' .. span.name, task, start, span.step * span.points) end
end

-- Returns the series of one task name, or of each if `task` is nil: its `task` and its `values`. They include those of the latest
-- `steps` points, and false for missing ones.
function series.read(q, span, steps, task)
  if task then return { { task = task, values = redis.call('HVALS', key_of(q, span, task)) } } end
  local found, fields = {}, {}
  local first
  for back = 0, steps - 1 do first, fields[back + 1] = locate(q, span, back) end
  for i, name in ipairs(redis.call('ZRANGEBYSCORE', q.root .. 'counted:' .. span.name, first, '+inf')) do
    found[i] = { task = name, values = redis.call('HMGET', key_of(q, span, name), unpack(fields)) }
  end
  return found
end

return series
end)()
modules['operations/enqueue'] = (function(...)
-- enqueue.lua: stores tasks.
-- KEYS   1 root, `dtq:{queue}:`
-- ARGV   1 bound of the event stream, 2 sender, 3 number of the call, then for each run of tasks that differ only in their
--        payloads: priority, name, options (JSON, see tasks.lua; or empty), how they are enqueued, their number, their payloads.
--        How is `simple` for tasks without a delay, a key, an order or a time to live, followed by a space and their group if
--        they have one. Otherwise it is JSON or empty:
--          delay or at   ms, or the time at which it becomes ready
--          age           ms of its time to live that it has spent in an outbox
--          max_wait      if it is debounced: how long its task waits after it was enqueued, at most
--          previous      queue and id of the failed task that runs again instead, for a step (see steps.lua)
--          transfer      for a step: its queue may be on another node (see transfers.lua)
-- Reply  a text. Its first line is `new` if the queue is new, else empty. Then follows a line for each task: its id, or
--          existing <id>                task of its idempotency key or unique key; or `existing_other`, if that task has
--                                       other arguments
--          in_progress <id>             refused: this task of its idempotency key is unfinished; or `in_progress_other`
--          full <depth> <limit>         refused for the depth limit of the queue
--
-- A sender has at most one call in progress, and numbers its calls. After a lost reply it repeats the call.
--
--   sent:<sender>   number of the last call, and the reply to it. Expires after ten minutes.

local config = require('limits/config')
local create = require('create')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local DEDUPLICATION_TTL = '600000'

-- Returns how many tasks the depth limit still permits, and the depth.
local function free_depth(q, priorities, limit)
  local depth = ready.depth(q, priorities)
  return math.max(0, limit - depth), depth
end

-- Stores the tasks of a run one by one, and adds their lines to the reply.
local function store_each(q, call, run, ARGV)
  for i = run.first, run.last do
    local full = call.left == 0 and 'full ' .. call.depth .. ' ' .. config.read(q).depth
    local options = tasks.decode(run.text)
    local line, is_new, time = create.enqueue(q, run.priority, run.name, ARGV[i], options, run.text, run.how, full)
    if is_new then call.left, call.depth, call.is_ready = call.left - 1, call.depth + 1, call.is_ready or not time end
    call.lines[#call.lines + 1] = line
  end
end

-- Returns false, and deletes a new entry, if the clock was set back. The options must then record the time: see
-- `backlog.add_entry`.
local function check_time(q, run, entry)
  if not ready.is_ahead(q, run.priority, entry) then return true end
  redis.call('XDEL', ready.locate(q, entry))
  return false
end

local function add_ungrouped(q, call, run, ARGV, head)
  local id = ready.add(q, run.priority, head, ARGV[run.first])
  if not check_time(q, run, id) then return false end
  call.lines[#call.lines + 1] = id
  if run.last > run.first then ready.add_simple(q, run.priority, head, ARGV, run.first + 1, run.last, call.lines) end
  return true
end

local function add_grouped(q, call, run, ARGV, head)
  for i = run.first, run.last do
    local entry, id = ready.add_grouped(q, run.priority, head, ARGV[i])
    if i == run.first and not check_time(q, run, entry) then return false end
    limits.park(q, entry, run.name, run.group)
    call.lines[#call.lines + 1] = id
  end
  return true
end

-- The fast path: stores a run of simple tasks without decoding their options. Returns false if it has stored none.
local function store_simple(q, call, run, ARGV)
  local count, before = run.last - run.first + 1, #call.lines
  local add = run.group and add_grouped or add_ungrouped
  if run.how ~= 'simple' or count > call.left or not add(q, call, run, ARGV, tasks.head(run.name, run.text)) then return false end

  call.left, call.depth, call.is_ready = call.left - count, call.depth + count, true
  if count == 1 then
    queue.event(q, 'queued', call.lines[before + 1], 1)
  else
    queue.add_events(q, 'queued', { unpack(call.lines, before + 1) })
  end
  return true
end

-- Stores the tasks of the call. Returns the lines of the reply as one text, and whether a task is ready.
local function store_all(q, ARGV, priorities)
  local call = { left = math.huge, depth = 0, is_ready = false, lines = {} }
  local limit = config.read(q).depth
  if limit then call.left, call.depth = free_depth(q, priorities or '', limit) end

  local run = { priority = '', name = '', text = '', how = '', group = false, first = 0, last = 3 }
  while ARGV[run.last + 1] do
    local at = run.last + 1
    run.priority, run.name, run.text, run.how = ARGV[at], ARGV[at + 1], ARGV[at + 2], ARGV[at + 3]
    run.first, run.last = at + 5, at + 4 + ARGV[at + 4]
    run.group = run.how ~= 'simple' and string.match(run.how, '^simple (.*)$')
    if run.group then run.how = 'simple' end
    if not store_simple(q, call, run, ARGV) then store_each(q, call, run, ARGV) end
  end
  return table.concat(call.lines, '\n'), call.is_ready
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local sent_key = q.root .. 'sent:' .. ARGV[2]
  local number_line = ARGV[3] .. '\n'
  local sent, limits_text, backlog, priorities =
    unpack(redis.call('MGET', sent_key, q.root .. 'limits', q.root .. 'backlog', q.root .. 'priorities'))
  local first_line = priorities and '\n' or 'new\n'
  if sent and string.sub(sent, 1, #number_line) == number_line then
    redis.call('PEXPIRE', sent_key, DEDUPLICATION_TTL) -- WAIT covers the first call only if this one writes, too.
    return first_line .. string.sub(sent, #number_line + 1)
  end

  local all = config.load(q, limits_text)
  local lines, is_ready = store_all(q, ARGV, priorities)
  redis.call('SET', sent_key, number_line .. lines, 'PX', DEDUPLICATION_TTL)
  if is_ready and not backlog and not all.paused then queue.notify(q) end
  -- One notification is enough until a worker takes it.
  if queue.close(q) then redis.call('SET', q.root .. 'backlog', '1') end
  return first_line .. lines
end
end)()
modules['operations/relay'] = (function(...)
-- relay.lua: applies the rows of an outbox that have no receipt.
-- Request  retention (of a receipt), refused (order keys), rows: each with its token, its order_key, and a task, a signal or
--          neither. A signal has its entry (attached), its age, and its workflow: an id, or names and a key.
--          `expires` is set if the task expires on arrival.
-- Reply    is_new_queue, rows: each with its receipt_age, or with the outcome of its task (see enqueue.lua) or its signal
--
--   receipts          sorted set: the tokens of rows, by the time at which they were applied. It has no time to live, because a
--                     server with a `volatile-*` policy would evict it.
--   released:<token>  string: the same time, after the receipt was released
--   relayed           string: the time of the latest call

local attempt = require('attempt')
local create = require('create')
local keys = require('keys')
local protocol = require('protocol')
local queue = require('queue')
local signals = require('signals')
local tasks = require('tasks')

local function find_workflow(q, workflow)
  if workflow.id then return tasks.find(q, workflow.id) end
  for _, name in ipairs(workflow.names) do
    local task = keys.find(q, name, workflow.key)
    if task then return task end
  end
end

-- Stores a task that expires on arrival, and returns its outcome.
local function add_expired(q, call, payload)
  local line, task = create.expired(q, call.priority, call.name, payload, tasks.decode(call.options))
  if not task then return line end
  attempt.expire(q, task)
  if task.options.merges then keys.set_latest(q, task.id, task.name, task.options) end
  return line
end

-- Applies a row. Returns its reply, and whether it is accepted.
local function apply(q, row, attachments)
  local task, signal = row.task, row.signal
  if row.expires then
    return { task = add_expired(q, task, attachments[task.payload]) }, true
  elseif task then
    local line, is_new, due_time =
      create.enqueue(q, task.priority, task.name, attachments[task.payload], tasks.decode(task.options), task.options, task.how)
    if is_new and not due_time then queue.notify(q) end
    return { task = line }, true
  elseif signal then
    local outcome = signals.send(q, find_workflow(q, signal.workflow), attachments[signal.entry], math.max(0, q.now - signal.age))
    return { signal = outcome }, outcome ~= 'not_found' and outcome ~= 'too_many'
  end
  return {}, false
end

-- Returns the age of a receipt in ms, or nil if there is none.
local function receipt_age(call, token, retention)
  local applied_at = redis.call('ZSCORE', call.root .. 'receipts', token) or redis.call('GET', call.root .. 'released:' .. token)
  local age = applied_at and call.now - applied_at
  if not age or age >= retention then return nil end
  if age >= 0 then return age end
  -- The clock was set back.
  redis.call('ZADD', call.root .. 'receipts', call.now_text, token)
  return 0
end

-- Applies a row without a receipt, and returns its reply. Each row is complete before its receipt is written, because an
-- error in a later row does not undo it. `refused`: the set of order keys whose rows must wait.
local function relay(call, row, attachments, refused)
  if refused[row.order_key] then return {} end
  local q = queue.open(call.root, call.max_events)
  local reply, is_accepted = apply(q, row, attachments)
  queue.close(q)
  if is_accepted then
    redis.call('ZADD', call.root .. 'receipts', call.now_text, row.token)
  elseif row.order_key then
    refused[row.order_key] = true
  end
  return reply
end

local function delete_expired_receipts(call, retention)
  local key = call.root .. 'receipts'
  local expired = redis.call('ZRANGEBYSCORE', key, '-inf', call.now - retention, 'LIMIT', 0, queue.BATCH)
  if expired[1] then redis.call('ZREM', key, unpack(expired)) end
end

return protocol.operation(function(q, request, attachments)
  -- A repeated call writes, too, so that WAIT covers the first one.
  redis.call('SET', q.root .. 'relayed', q.now_text, 'PX', 60000)
  delete_expired_receipts(q, request.retention)

  local reply = { is_new_queue = redis.call('EXISTS', q.root .. 'priorities') == 0, rows = {} }
  local refused = queue.set_of(request.refused)
  for i, row in ipairs(request.rows) do
    local age = receipt_age(q, row.token, request.retention)
    reply.rows[i] = age and { receipt_age = age } or relay(q, row, attachments, refused)
  end
  return reply
end)
end)()
modules['operations/run_schedule'] = (function(...)
-- run_schedule.lua: enqueues the tasks of a schedule's due runs, and stores the time of its next run. See `ScheduleRun`.
-- Request  name, revision, from, next, latest, missed, count (of tasks), task, audit (if a person asked for the run)
-- Reply    outcome: `done` with the ids of the tasks, `skipped` (the last task is unfinished), or `outdated`

local backlog = require('backlog')
local config = require('limits/config')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local schedules = require('schedules')
local tasks = require('tasks')

-- Enqueues a task `count` times, and returns the ids.
local function enqueue(q, schedule, task, payload, count)
  local ids = {}
  local text = task.options ~= '' and task.options or nil
  for i = 1, count do
    ids[i] = ready.first_id(backlog.add_entry(q, tostring(task.priority), task.name, payload, tasks.decode(task.options), text))
    queue.event(q, 'queued', ids[i], 1)
  end
  schedule.last_task, schedule.runs = ids[count], schedule.runs + count
  if not config.read(q).paused then queue.notify(q) end
  return ids
end

return protocol.operation(function(q, request, attachments)
  local name, is_manual = request.name, request.audit ~= nil
  local schedule = schedules.read(q, name)
  if not schedule or schedule.revision ~= request.revision or schedule.next ~= request.from then
    return { outcome = 'outdated' }
  end
  if not is_manual and (config.read(q).paused or schedule.paused or schedule.left) then return { outcome = 'outdated' } end

  schedule.skipped = schedule.skipped + request.missed
  local reply = { outcome = 'done' }
  local may_skip = request.task and not is_manual and schedule.skips_overlaps
  if may_skip and schedule.last_task and tasks.find_unfinished(q, schedule.last_task) then
    reply.outcome, schedule.skipped = 'skipped', schedule.skipped + 1
  else
    reply.ids = request.task and enqueue(q, schedule, request.task, attachments[request.task.payload], request.count)
    schedule.last = request.latest or schedule.last
  end

  if is_manual then
    queue.audit(q, 'run_schedule', request.audit, request.count)
  else
    schedule.next = request.next
    schedules.set_next_check(q, name, schedule.next)
  end
  schedules.write(q, name, schedule)
  queue.close(q)
  return reply
end)
end)()
modules['operations/change_schedule'] = (function(...)
-- change_schedule.lua: adds, changes, pauses, resumes or removes a schedule.
-- Request  action, name, audit; to add or change: schedule (skips_overlaps, and its definition, attached)
-- Reply    outcome: `done`, `not_found`, `exists`, `in_code` (declared by workers), or `full`

local protocol = require('protocol')
local queue = require('queue')
local schedules = require('schedules')

local actions = {}

local function is_same(schedule, skips_overlaps, definition)
  return schedule.origin == 'client' and schedules.is_defined_as(schedule, skips_overlaps, definition)
end

function actions.add_schedule(q, name, schedule, in_code, skips_overlaps, definition)
  if schedule and schedule.origin == 'client' then
    return is_same(schedule, skips_overlaps, definition) and 'unchanged' or 'exists'
  end
  if in_code then return 'exists' end
  if not schedule and schedules.is_full(q) then return 'full' end
  local new = schedules.new(q, 'client', skips_overlaps, definition)
  new.paused = schedule ~= nil and schedule.paused
  schedules.restart(q, name, new)
  schedules.write(q, name, new)
end

function actions.change_schedule(q, name, schedule, in_code, skips_overlaps, definition)
  if in_code then return 'in_code' end
  if is_same(schedule, skips_overlaps, definition) then return 'unchanged' end
  schedule.origin, schedule.left, schedule.skips_overlaps, schedule.definition = 'client', nil, skips_overlaps, definition
  schedules.restart(q, name, schedule)
  schedules.write(q, name, schedule)
end

function actions.pause_schedule(q, name, schedule)
  if schedule.paused then return 'unchanged' end
  schedule.paused, schedule.revision = true, schedule.revision + 1
  if not schedule.left then schedules.set_next_check(q, name, nil) end
  schedules.write(q, name, schedule)
end

function actions.resume_schedule(q, name, schedule)
  if not schedule.paused then return 'unchanged' end
  schedule.paused = false
  if not schedule.left then schedules.restart(q, name, schedule) end
  schedules.write(q, name, schedule)
end

function actions.remove_schedule(q, name, _, in_code)
  if in_code then return 'in_code' end
  schedules.remove(q, name)
end

return protocol.operation(function(q, request, attachments)
  local action = request.action
  local name = request.name
  local new = request.schedule or {}
  local schedule, text = schedules.read(q, name)
  -- A schedule that no worker declares any more can be replaced, but keeps its pause.
  local in_code = schedule and schedule.origin == 'code' and q.now < schedule.declared_until
  local needs_no_schedule = action == 'add_schedule' or action == 'remove_schedule' and text
  if not schedule and not needs_no_schedule then return { outcome = 'not_found' } end
  local refusal = actions[action](q, name, schedule, in_code, new.skips_overlaps, attachments[new.definition])
  if refusal == 'unchanged' then return { outcome = 'done' } end
  if refusal then return { outcome = refusal } end
  queue.audit(q, action, request.audit, 0)
  queue.close(q)
  return { outcome = 'done' }
end)
end)()
modules['operations/claim'] = (function(...)
-- claim.lua: promotes due tasks, reclaims lost ones, and delivers ready ones to a worker. The main function is at the end.
-- KEYS   1 root
-- ARGV   1 bound of the event stream
--        2 the worker
--        3 its name in the consumer groups (see leases.lua)
--        4 maximum number of tasks
--        5 time until which it may reclaim tasks, or 0
--        6 `suspect` if the worker accepts one (see suspects.lua), `resumptions` to claim only those
--          (see resumptions.lua), or empty
--        7 the epoch of the limits that it has declared (see limits/config.lua), or 0
--        8 only if it has a field: a JSON object with
--            sweep       true to look for lost tasks now
--            unknown     names of the tasks that the worker does not know
--            quota       `names` of tasks, and the `max` number of them to deliver
--            running     if a reply to this worker may have been lost: the entries of all tasks that it runs
-- Reply  1 time of the store
--        2 `more` if other tasks are ready, `others` if the worker knows none of those, `paused`, `undeclared` if the
--          epoch differs, or empty
--        3 ms until the next task or schedule is due, or -1
--        4 ms until an overdue lease expires, or -1
--        5 name and text of each schedule that is due, or nil
--        6 lost attempts that ended (see reclaim.lua), or nil
--        7 1 if suspects are waiting, or nil
--        8 1 if tasks could start with a larger quota, or nil
--        then for each task: its entry, head (see ready.lua) and payload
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
local backlog = require('backlog')
local clock_steps = require('clock_steps')
local config = require('limits/config')
local consumer_groups = require('consumer_groups')
local delivery = require('delivery')
local due = require('due')
local eligible = require('limits/eligible')
local leases = require('leases')
local limits = require('limits')
local order = require('order')
local queue = require('queue')
local rate = require('limits/rate')
local ready = require('ready')
local reclaim = require('reclaim')
local resumptions = require('resumptions')
local schedules = require('schedules')
local selection = require('selection')
local suspects = require('suspects')
local tasks = require('tasks')

local WATCH_GRACE = 1000

-- A worker that may not reclaim yet checks again after this many ms.
local RECLAIM_PAUSE = 500

-- An empty table that is never changed.
local NONE = {}

-- Returns a claim: the request, what is left of its budget, and the reply so far. The phases add these fields when they apply:
--
--   is_limited               the limits of the queue permit fewer starts than the worker has slots
--   is_at_limit              the claim has used all of these starts
--   has_more                 the worker should claim again at once
--   has_suspect_for_others   a suspect is left for another worker
--   status, next_due, next_expiry, schedules, lost, has_suspects, over_quota   items of the reply
local function new_claim(ARGV)
  local rare = ARGV[8] and cjson.decode(ARGV[8]) or NONE
  local claim = {
    -- The request.
    worker = ARGV[2],
    consumer = ARGV[3],
    reclaims_until = tonumber(ARGV[5]),
    accepts_suspect = ARGV[6] == 'suspect',
    unknown = (rare.unknown or rare.quota) and queue.set_of(rare.unknown) or NONE,
    quota_names = rare.quota and queue.set_of(rare.quota.names) or NONE,

    -- The budget.
    slots = tonumber(ARGV[4]),
    skips = queue.BATCH, -- tasks to park or drop
    bytes = ready.BYTES,
    largest = false, -- the size of the largest payload, if it is large

    streams = '', -- all streams of the queue, including those of resumptions
    is_ungrouped_turn = false, -- see selection.lua
    free = {}, -- by task name: whether no limit concerns it
    deliveries = {},
  }
  if ARGV[8] then
    claim.forces_sweep = rare.sweep
    claim.running = rare.running and queue.set_of(rare.running) -- the set of entries that the worker has received
    if rare.quota then delivery.set_quota(claim, rare.quota.max) end
  end
  return claim
end

local function reply(q, claim)
  return {
    q.now, claim.status or '', claim.next_due or -1, claim.next_expiry or -1, claim.schedules or false, claim.lost or false,
    claim.has_suspects or false, claim.over_quota or false, unpack(claim.deliveries),
  }
end

-- Reads the state of the queue with one command.
local function read_state(q, claim)
  local root = q.root
  local values = redis.call('MGET',
    root .. 'limits', root .. 'next', root .. 'priorities', root .. 'clock', root .. 'turn', root .. 'large',
    root .. 'backlog', root .. 'sweep', root .. 'expiry', root .. 'cleanup', root .. 'watch', root .. 'restarting')
  local config_text, next_due, priorities, clock, turn, large,
    has_backlog, sweep, expiry, cleanup, watch, restarting = unpack(values)

  config.load(q, config_text)
  q.clock = tonumber(clock or 0)
  claim.largest = tonumber(large) or false
  claim.streams, claim.is_ungrouped_turn = priorities or '', turn
  return {
    has_limits = config_text and true, next_due = next_due and tonumber(next_due), priorities = (ready.split(claim.streams)),
    sweep = tonumber(sweep or 0), has_backlog = has_backlog, cleanup = cleanup, large = large, watch = watch,
    restarting = restarting, expiry = expiry and tonumber(expiry),
  }
end

local function promote(q, task)
  if not tasks.is_expired(q, task) then return order.promote(q, task) end
  attempt.expire(q, task)
end

-- Promotes due tasks and reclaims lost ones. Returns the state of the queue after that.
local function promote_and_reclaim(q, claim, state)
  local is_sweep = q.now <= claim.reclaims_until and (claim.forces_sweep or q.now >= state.sweep)
  if clock_steps.recover(q, claim.streams, state.restarting) then state = read_state(q, claim) end
  if state.has_limits then limits.backfill(q) end
  if is_sweep then consumer_groups.check(q, state.priorities) end
  if config.read(q).rebuilding then consumer_groups.rebuild(q, delivery.page_size(claim)) end

  local is_due = state.next_due and state.next_due <= q.now
  if is_due then
    claim.schedules = {}
    backlog.promote_due(q, function(task) promote(q, task) end, {
      schedule = function(name) schedules.claim(q, name, claim.schedules) end,
      limit = function(name) limits.name_due(q, name) end,
      hold = function(id) order.release(q, id) end,
    })
  end

  local has_reclaimed = is_sweep and reclaim.run(q, claim, state)
  return (is_due or has_reclaimed) and read_state(q, claim) or state
end

-- Returns the number of running tasks in some streams, without those that end in this call.
local function count_running(q, priorities)
  local _, count = ready.count(q, priorities)
  local ended = q.ended or NONE
  for priority in string.gmatch(priorities, '%d+') do count = count - #(ended[q.root .. 'p' .. priority] or NONE) end
  return count
end

-- Reduces the slots to what the rate and the concurrency limit of the whole queue permit.
local function apply_queue_limits(q, claim, state)
  local all = config.read(q)
  local permitted = rate.available(q, rate.QUEUE, all.rate)
  if all.concurrency then
    permitted = math.min(permitted, math.max(0, all.concurrency - count_running(q, state.priorities)))
  end
  claim.is_limited = permitted < claim.slots
  claim.slots = math.min(claim.slots, permitted)
end

-- Starts a suspect, then other ready tasks.
local function start_tasks(q, claim, state)
  local priorities, has_suspect_stream = suspects.split(state.priorities)
  if has_suspect_stream then
    local has_started_suspect
    claim.has_suspects, has_started_suspect = delivery.start_suspect(q, claim, state.expiry)
    claim.has_suspect_for_others = claim.has_suspects and (has_started_suspect or (claim.lost or NONE)[1] ~= nil)
  end

  local is_drained = selection.start_ready(q, claim, priorities)
  if not is_drained and selection.has_ready(q, claim, priorities) then claim.has_more = true end
end

-- Starts the tasks that the limits of the whole queue permit.
local function start_within_queue_limits(q, claim, state)
  apply_queue_limits(q, claim, state)
  local slots = claim.slots
  start_tasks(q, claim, state)
  rate.count_starts(q, rate.QUEUE, config.read(q).rate, slots - claim.slots)

  claim.is_at_limit = claim.is_limited and claim.slots == 0
  if claim.is_at_limit and (claim.has_more or claim.has_suspects or eligible.any(q)) then
    -- The next start follows the end of a running task, which notifies a worker, or a due time.
    limits.await_queue_rate(q)
    claim.has_more = false
  end
  if config.read(q).backfill or config.read(q).rebuilding then claim.has_more = true end -- They continue with each claim.
end

-- Returns whether the worker waits for work after this claim.
local function is_idle(claim)
  return claim.slots > 0 or claim.is_limited
end

-- Tells the worker when to claim again for the next due time. One idle worker watches that time, and the others are late.
local function watch_due_time(q, claim, state)
  local next_due = due.watch(q, state.next_due)
  if next_due == due.NEVER then
    if state.watch then redis.call('DEL', q.root .. 'watch') end
    return
  end

  claim.next_due = math.max(0, next_due - q.now)
  local watched_time, watcher = string.match(state.watch or '', '^(%d+) (.*)$')
  local is_watched = watched_time and tonumber(watched_time) <= next_due
  local is_watcher = watcher == claim.worker

  if not is_idle(claim) then
    -- If there is an idle worker, it takes over.
    if is_watcher then redis.call('DEL', q.root .. 'watch') end
    if is_watcher or not is_watched then queue.notify(q) end
  elseif is_watched and not is_watcher then
    claim.next_due = claim.next_due + WATCH_GRACE
  elseif watched_time ~= tostring(next_due) then
    redis.call('SET', q.root .. 'watch', next_due .. ' ' .. claim.worker, 'PX', claim.next_due + WATCH_GRACE)
  end
end

-- Tells this worker and the idle ones about the tasks that are left.
local function announce_backlog(q, claim, state)
  -- This replaces the notifications for tasks that became ready in this call: they are delivered, or count as more.
  q.notified = claim.has_more or claim.has_suspect_for_others or false
  if claim.has_more then
    claim.status = 'more'
    if not state.has_backlog then redis.call('SET', q.root .. 'backlog', '1') end
  else
    if state.has_backlog then redis.call('DEL', q.root .. 'backlog') end
    local is_by_name = config.is_by_name(q)
    local is_empty = state.large and not claim.is_at_limit and (not is_by_name or ready.count(q, claim.streams) == 0)
    if is_empty then redis.call('DEL', q.root .. 'large', q.root .. 'sizes') end
    -- The ready tasks wait for a limit, so the last notification is not needed.
    if claim.is_limited or is_by_name then redis.call('DEL', q.root .. 'wake') end
    if is_by_name and not claim.is_at_limit and eligible.any(q) then
      claim.status = 'others'
      redis.call('ZADD', q.root .. 'others', 0, 'claim')
    end
  end
  if claim.quota_left == 0 then claim.over_quota = selection.is_over_quota(q, claim) end
end

-- Tells an idle worker to claim again when an overdue lease expires.
local function watch_leases(q, claim, state)
  if not (state.expiry and is_idle(claim) and leases.should_watch(q)) then return end
  local pause = q.now <= claim.reclaims_until and 0 or RECLAIM_PAUSE
  claim.next_expiry = math.max(state.expiry - q.now, state.sweep - q.now, pause)
end

-- Ends a claim that may start no task.
local function refuse(q, claim, status)
  claim.status = status
  if status == 'paused' then redis.call('DEL', q.root .. 'wake', q.root .. 'watch') end
  if claim.deliveries[1] then queue.record_time(q) end
  return reply(q, claim)
end

-- Claims started workflows. This leaves limits, schedules and lost tasks to the other claims.
local function claim_resumptions(q, claim)
  local _, streams = ready.split(claim.streams)
  if claim.running then claim.has_more = not delivery.redeliver(q, claim, streams) end
  resumptions.claim(q, claim, function() read_state(q, claim) end)
  if claim.deliveries[1] then queue.record_time(q) end
  queue.close(q)
  return reply(q, claim)
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local claim = new_claim(ARGV)
  local state = read_state(q, claim)
  if ARGV[6] == 'resumptions' then return claim_resumptions(q, claim) end

  if claim.running then claim.has_more = not delivery.redeliver(q, claim, state.priorities) end
  if config.read(q).paused then return refuse(q, claim, 'paused') end
  if ARGV[7] ~= '0' and ARGV[7] ~= config.read(q).epoch then return refuse(q, claim, 'undeclared') end

  state = promote_and_reclaim(q, claim, state)
  q.has_new_tasks = false
  if state.has_limits then start_within_queue_limits(q, claim, state) else start_tasks(q, claim, state) end
  if state.restarting or q.has_new_tasks then claim.has_more = true end -- The next claim continues.
  eligible.flush(q)

  announce_backlog(q, claim, state)
  watch_due_time(q, claim, state)
  watch_leases(q, claim, state)

  queue.close(q)
  return reply(q, claim)
end
end)()
modules['operations/settle'] = (function(...)
-- settle.lua: settles attempts.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 number of attempts for the general path
--        then for each of them, in the order of their entries:
--        entry, task id, attempt number, when it began, worker, outcome (see attempt.lua), delay in ms or
--        empty, kind of failure, `result` or empty, text: the failure, the reason, the result, or empty; `workflow` if one
--        has failed, or empty
--        then for each run of successes (see successes.lua): worker, stream, attempt number or empty for first entries,
--        retention, `keys` or empty, number of tasks, their ids in the stream, their records, and unless these are first
--        entries, their task ids
-- Reply  for each attempt that did not end as wanted: its position in the call, from 1, and
--        the status of its task, or `stale` if nothing changed. Then 0 and the name of each peer that has new
--        transfers (see transfers.lua). Nil instead of an empty list, which is slower to send.
--
-- Each attempt has an entry of its own, so a lease is current as long as its worker holds the entry. No two attempts are of one
-- task.

local attempt = require('attempt')
local leases = require('leases')
local queue = require('queue')
local ready = require('ready')
local successes = require('successes')
local tasks = require('tasks')

local ARGS_PER_ATTEMPT = 10

-- The statuses that an outcome can lead to, each with the number of attempts that are added by then.
local LEADS_TO = {
  succeeded = { succeeded = 0 },
  retry = { retrying = 0, queued = 1, running = 1 },
  snooze = { delayed = 0 },
  rate_limited = { queued = 0, running = 0 },
  suspend = { waiting = 0, queued = 0, running = 0 }, -- Its attempts count from 1 again.
  release = { queued = 0, running = 0 },
  failed = { failed = 0, dead_lettered = 0 },
  cancelled = { cancelled = 0 },
}

-- Returns the reply for an attempt that has already ended: nil if an earlier copy of this call ended it.
local function ended_before(q, settlement)
  local outcome = settlement.outcome
  local task = tasks.find(q, settlement.id)
  if task and task.record.from and ready.first_id(task.record.from) == ready.first_id(settlement.entry) then
    local added = LEADS_TO[outcome][task.status]
    if added and (outcome == 'suspend' or added == task.attempt - settlement.number) then return nil end
    if task.record.cancel and task.status == 'cancelled' and outcome ~= 'succeeded' then return 'cancelled' end
  end
  if task then queue.event(q, 'duplicate_absorbed', settlement.id, settlement.number) end
  return 'stale'
end

-- Ends an attempt whose lease is current. Returns the status of its task if a cancellation request, a defect or a successor
-- may have changed it.
local function close(q, settlement, fields, record)
  local task = tasks.open(settlement.entry, fields)
  tasks.attach(task, record)
  task.started, task.worker = settlement.started, settlement.worker
  if settlement.is_workflow then task.options.workflow, task.options.max_attempts, task.options.timeout = true, 0, nil end
  local may_differ = (task.record.cancel or task.defect or task.options.merges) and settlement.outcome ~= 'succeeded'
  local status = attempt.close(q, task, settlement.outcome, settlement.delay, settlement.kind, settlement.text)
  return may_differ and status
end

-- Sets `is_held` of each settlement. The first `sorted` settlements are ordered by entry, so consecutive ones with the same
-- stream and worker are checked together.
local function check_holders(q, settlements, sorted)
  local first = 1
  while settlements[first] do
    local worker = settlements[first].worker
    local stream, id = ready.locate(q, settlements[first].entry)
    local ids = { id }
    for i = first + 1, sorted do
      local next_stream, next_id = ready.locate(q, settlements[i].entry)
      if next_stream ~= stream or settlements[i].worker ~= worker then break end
      ids[#ids + 1] = next_id
    end
    local not_held = leases.not_held(stream, ids, worker)
    for i = 1, #ids do settlements[first + i - 1].is_held = not not_held[i] end
    first = first + #ids
  end
end

-- The general path: settles a list of attempts, and adds the exceptions to the reply.
local function settle_all(q, settlements, reply)
  local entries = {}
  local ids = {}
  for i, settlement in ipairs(settlements) do entries[i], ids[i] = settlement.entry, settlement.id end
  local found = ready.read_many(q, entries)
  local records = tasks.records(q, ids)

  for i, settlement in ipairs(settlements) do
    local is_current = found[i] and settlement.is_held
    local status
    if is_current then status = close(q, settlement, found[i], records[i]) else status = ended_before(q, settlement) end
    if status then
      reply[#reply + 1] = settlement.position
      reply[#reply + 1] = status
    end
  end
end

-- Returns the attempts for the general path, and the index of the next argument.
local function read_settlements(ARGV)
  local settlements = {}
  local at = 3
  for position = 1, tonumber(ARGV[2]) do
    local entry, id, number, started, worker, outcome, delay, kind, text, workflow = unpack(ARGV, at, at + ARGS_PER_ATTEMPT - 1)
    if outcome == 'succeeded' and kind ~= 'result' then text = nil end
    settlements[position] = {
      position = position, entry = entry, id = id, number = tonumber(number), started = tonumber(started), worker = worker,
      outcome = outcome, delay = tonumber(delay), kind = kind, text = text, is_workflow = workflow ~= '', is_held = false,
    }
    at = at + ARGS_PER_ATTEMPT
  end
  return settlements, at
end

-- Returns the run of successes that starts at an argument, and the index of the next argument.
local function read_run(ARGV, at)
  local worker, priority, number, retention, has_keys, count = unpack(ARGV, at, at + 5)
  count, at = tonumber(count), at + 6
  local run = {
    worker = worker, priority = priority, attempt = tonumber(number) or 1, has_first_entries = number == '',
    retention = tonumber(retention), has_keys = has_keys == 'keys',
    stream_ids = { unpack(ARGV, at, at + count - 1) }, records = { unpack(ARGV, at + count, at + 2 * count - 1) }, ids = false,
  }
  at = at + 2 * count
  if not run.has_first_entries then
    run.ids = { unpack(ARGV, at, at + count - 1) }
    return run, at + count
  end

  local ids, prefix = { unpack(run.stream_ids) }, (ready.UNGROUPED[priority] or priority) .. '-'
  for i = 1, count do ids[i] = prefix .. ids[i] end
  run.ids = ids
  return run, at
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local settlements, at = read_settlements(ARGV)

  local preceding = #settlements
  local function fall_back(position, entry, task)
    settlements[#settlements + 1] = {
      position = preceding + position, entry = entry, id = task.id, number = task.attempt, started = task.record.started,
      worker = task.record.worker, outcome = 'succeeded', text = task.result,
    }
  end
  while ARGV[at] do
    local run
    run, at = read_run(ARGV, at)
    local count = #run.ids
    successes.settle(q, run, fall_back)
    preceding = preceding + count
  end

  local reply = {}
  check_holders(q, settlements, tonumber(ARGV[2]))
  if settlements[1] then settle_all(q, settlements, reply) end
  for peer in pairs(q.peers or {}) do
    reply[#reply + 1] = 0
    reply[#reply + 1] = peer
  end
  queue.close(q)
  return reply[1] and reply or false
end
end)()
modules['operations/renew'] = (function(...)
-- renew.lua: renews leases.
-- Request  consumer (see ../leases.lua), attempts: each with its lease
-- Reply    attempts: each with is_held, and with cancel, the reason of a cancellation request

local leases = require('leases')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

-- Restarts the leases that the worker holds. Returns them as a set of stream and id.
local function restart(q, request)
  local worker = leases.parse(request.consumer)
  local by_stream, renewed = {}, {}
  for _, one in ipairs(request.attempts) do
    if one.lease.worker == worker and leases.is_held(q, one.lease) then
      local stream, id = ready.locate(q, one.lease.entry)
      by_stream[stream] = queue.extend(by_stream[stream], { id })
    end
  end
  for stream, ids in pairs(by_stream) do
    ids[#ids + 1] = 'JUSTID'
    local claimed = redis.pcall('XCLAIM', stream, ready.GROUP, request.consumer, 0, unpack(ids))
    for _, id in ipairs(claimed.err and {} or claimed) do renewed[stream .. id] = true end
  end
  return renewed
end

return protocol.operation(function(q, request)
  queue.record_time(q)
  local renewed = restart(q, request)
  local ids, replies = {}, {}
  for i, one in ipairs(request.attempts) do ids[i] = one.lease.id end
  for i, text in ipairs(tasks.records(q, ids)) do
    local lease = request.attempts[i].lease
    local stream, id = ready.locate(q, lease.entry)
    local is_held = renewed[stream .. id]
    replies[i] = { is_held = is_held, cancel = is_held and tasks.record_start(q, lease.id, lease.entry, text, lease.started) }
  end
  return { attempts = replies }
end)
end)()
modules['operations/report'] = (function(...)
-- report.lua: stores the progress, log lines and checkpoints of running attempts.
-- Request  attempts: each with its lease, progress (millionths, message), checkpoint (attached), lines and first_line
-- Reply    attempts: each with is_held. Without that, nothing is stored.

local leases = require('leases')
local protocol = require('protocol')
local reports = require('reports')
local tasks = require('tasks')

return protocol.operation(function(q, request, attachments)
  local replies = {}
  for i, report in ipairs(request.attempts) do
    replies[i] = { is_held = leases.is_held(q, report.lease) }
    if replies[i].is_held then
      local task = { id = report.lease.id, entry = report.lease.entry, record = {} }
      tasks.attach(task, tasks.text(q, task.id))
      local before = task.record.flags
      reports.write(q, task, report, attachments[report.checkpoint])
      if task.record.flags ~= before then tasks.update(q, task) end
    end
  end
  return { attempts = replies }
end)
end)()
modules['operations/begin_once'] = (function(...)
-- begin_once.lua: begins work that is done at most once per key.
-- Request  lease, key, run
-- Reply    state: `begun`, `busy` (another attempt does it), `lost` (the lease is not current),
--          or `done` with the result (attached)

local leases = require('leases')
local once = require('once')
local protocol = require('protocol')
local ready = require('ready')

return protocol.operation(function(q, request)
  local entry = request.lease.entry
  if not leases.is_held(q, request.lease) then return { state = 'lost' } end
  local work, result = once.read(q, request.key)
  if work and work.done then return { state = 'done', result = protocol.attach(q, result) } end
  if work and work.entry ~= entry and ready.holder(q, work.entry) then return { state = 'busy' } end
  once.write(q, request.key, entry, request.run)
  return { state = 'begun' }
end)
end)()
modules['operations/end_once'] = (function(...)
-- end_once.lua: ends work that is done at most once per key.
-- Request  lease, key, run; if it was done: result (attached) and its retention
-- Reply    is_applied: the work belonged to this run

local leases = require('leases')
local once = require('once')
local protocol = require('protocol')
local queue = require('queue')

return protocol.operation(function(q, request, attachments)
  local entry, result = request.lease.entry, attachments[request.result]
  local work = once.read(q, request.key)
  if not work or work.entry ~= entry or work.run ~= request.run then return { is_applied = false } end
  if work.done then return { is_applied = result ~= nil } end -- an earlier copy of this call
  if result and not leases.is_held(q, request.lease) then return { is_applied = false } end

  if result then
    once.write(q, request.key, entry, request.run, result, queue.digits(request.retention))
  else
    once.delete(q, request.key)
  end
  return { is_applied = true }
end)
end)()
modules['operations/advance'] = (function(...)
-- advance.lua: adds a worker's entry to the history of a workflow, and enqueues tasks. See `AdvanceRequest` in workflows.rs.
-- Request  lease, cursor (position, fingerprint), writes, handled_signals, has_unreadable_signals, compensates, entry (attached);
--          then either steps: each with its queue and task; or replacement: payload (attached), payload_hash, and kept: each with
--          its time and entry (attached)
-- Reply    is_applied

local flags = require('flags')
local leases = require('leases')
local protocol = require('protocol')
local queue = require('queue')
local steps = require('steps')
local tasks = require('tasks')
local transfers = require('transfers')
local workflows = require('workflows')

local function enqueue(q, queue_name, task, payload)
  local step, link, entry
  if tasks.decode(task.how).transfer then
    local transfer = transfers.add(q, queue_name, { 'enqueue', task.priority, task.name, task.options, task.how }, payload)
    step, link = tasks.decode(task.options).step, { queue = queue_name, transfer = transfer }
  else
    step, link, entry = steps.enqueue(q, queue_name, task.priority, task.name, payload, task.options, task.how)
  end
  if entry then workflows.append(q, step[2], entry, true) elseif step then workflows.set_link(q, step, link) end
end

local function replace(q, task, request, attachments)
  local counters, history = workflows.keys(q, task.id)
  local new = request.replacement
  redis.call('LTRIM', history, request.cursor.position, -1)
  for i = #new.kept, 1, -1 do workflows.prepend(q, task.id, attachments[new.kept[i].entry], new.kept[i].time) end
  workflows.prepend(q, task.id, attachments[request.entry], q.now)
  redis.call('HINCRBY', counters, 'generation', 1)
  if not new.payload then return end

  redis.call('HSET', counters, 'continued', 1)
  task.record.payload_hash, task.new_payload = new.payload_hash, attachments[new.payload]
  tasks.update(q, task)
end

-- Reads and updates the record if the request concerns it. Returns false if the workflow was cancelled before it started.
local function update_record(q, task, request)
  if request.writes == 0 or request.compensates or request.replacement then tasks.attach(task, tasks.text(q, task.id)) end
  if request.compensates and task.record.dropped then
    task.record.dropped = nil
    tasks.update(q, task)
  end
  if request.writes > 0 then return true end
  if task.record.cancel then return false end
  flags.set(task, flags.WORKFLOW_KEYS)
  flags.set(task, flags.STARTED_WORKFLOW)
  tasks.update(q, task)
  return true
end

return protocol.operation(function(q, request, attachments)
  local lease, entry = request.lease, attachments[request.entry]
  if not leases.is_held(q, lease) then return { is_applied = false } end

  local counters, history = workflows.keys(q, lease.id)
  local stored, generation, last_write, had_unreadable =
    unpack(redis.call('HMGET', counters, 'writes', 'generation', 'last_write', 'unreadable'))
  local writes, cursor = request.writes, request.cursor
  local digest = redis.sha1hex(writes .. entry)
  -- This is a repeated call, unless a failover has given the attempt to two workers and the other one has written.
  if tonumber(stored or 0) > writes then return { is_applied = last_write == digest } end
  local last_read = cursor.position > 0 and redis.call('LINDEX', history, cursor.position - 1)
  local has_lost_entries = tonumber(stored or 0) < writes or workflows.fingerprint(generation, last_read) ~= cursor.fingerprint
  local task = { entry = lease.entry, id = lease.id, record = {} }
  if has_lost_entries or not update_record(q, task, request) then return { is_applied = false } end

  redis.call('HSET', counters, 'writes', writes + 1, 'last_write', digest, 'handled', request.handled_signals,
    'unreadable', request.has_unreadable_signals and '1' or '0')
  if request.has_unreadable_signals then
    redis.call('ZADD', q.root .. 'unreadable', 'NX', q.now, task.id)
  elseif had_unreadable == '1' then
    redis.call('ZREM', q.root .. 'unreadable', task.id)
  end

  if request.replacement then
    replace(q, task, request, attachments)
  else
    workflows.append(q, task.id, entry, false)
    for _, step in ipairs(request.steps) do enqueue(q, step.queue, step.task, attachments[step.task.payload]) end
  end
  queue.close(q)
  return { is_applied = true }
end)
end)()
modules['operations/cancel_steps'] = (function(...)
-- cancel_steps.lua: cancels a part of the unfinished steps of a workflow.
-- Request  lease, cursor (of HSCAN), reason, force, numbers (of the steps; all if it is missing)
-- Reply    cursor, peers (those that have new transfers, see ../transfers.lua)

local leases = require('leases')
local protocol = require('protocol')
local queue = require('queue')
local steps = require('steps')
local workflows = require('workflows')

-- Returns the next cursor, and the fields and links of some steps that include the wanted ones. A few steps with one task each
-- are read directly, so that cancelling them does not cost more in a wide workflow.
local function read_links(q, id, cursor, numbers)
  local key = q.root .. 'steps:' .. id
  local is_direct = cursor == '0' and numbers and #numbers <= queue.BATCH
  local links = {}
  for _, number in ipairs(is_direct and numbers or {}) do
    local link = redis.call('HGET', key, number)
    if link then
      links[#links + 1] = tostring(number)
      links[#links + 1] = link
    elseif redis.call('HEXISTS', q.root .. 'flow:' .. id, 'open:' .. number) == 1 then
      is_direct = false
    end
  end
  if is_direct then return '0', links end
  return unpack(redis.call('HSCAN', key, cursor, 'COUNT', queue.BATCH))
end

return protocol.operation(function(q, request)
  if not leases.is_held(q, request.lease) then return { cursor = '0' } end
  local id = request.lease.id
  local cancel = { request.reason, request.force }
  local wanted = queue.set_of(request.numbers)

  local cursor, links = read_links(q, id, request.cursor, request.numbers)
  for i = 1, #links, 2 do
    local step = workflows.step_at(q, id, links[i])
    if not request.numbers or wanted[step[3]] then steps.cancel(q, step, cjson.decode(links[i + 1]), cancel) end
  end
  queue.close(q)

  local peers = {}
  for peer in pairs(q.peers or {}) do peers[#peers + 1] = peer end
  return { cursor = cursor, peers = peers }
end)
end)()
modules['operations/signal'] = (function(...)
-- signal.lua: sends a signal to a workflow.
-- Request  id, token (a random text that identifies the call), entry (attached, for the history)
-- Reply    outcome: see `signals.send`

local protocol = require('protocol')
local queue = require('queue')
local signals = require('signals')
local tasks = require('tasks')

local DEDUPLICATION_TTL = 600000

return protocol.operation(function(q, request, attachments)
  local sent = q.root .. 'sent:' .. request.token
  -- A repeated call writes, too, so that WAIT covers the first one.
  if redis.call('PEXPIRE', sent, DEDUPLICATION_TTL) == 1 then return { outcome = 'stored' } end

  local outcome = signals.send(q, tasks.find(q, request.id), attachments[request.entry])
  if outcome == 'stored' then redis.call('SET', sent, 1, 'PX', DEDUPLICATION_TTL) end
  queue.close(q)
  return { outcome = outcome }
end)
end)()
modules['operations/exchange'] = (function(...)
-- exchange.lua: applies the transfers of a peer, and returns those for it. See ../transfers.lua.
-- Request  peer, and the batch in the peer's reply to this operation, if there is one
-- Reply    errors (of transfers that failed), and a batch for the peer. There is no batch if the peer's transfers are not the
--          next ones: another process was faster, or there was a failover.
--
-- A batch has `applied`, the last transfer of its receiver that the sender has applied; `transfers`, each with its id and
-- its text (attached); and `read_after`, the id after which these were read.

local flags = require('flags')
local protocol = require('protocol')
local queue = require('queue')
local steps = require('steps')
local tasks = require('tasks')
local transfers = require('transfers')
local workflows = require('workflows')

-- Returns the link of a step if it belongs to this task or transfer. After a failover, the workflow may have
-- called the step again.
local function link_of(q, peer, step, id)
  local link = workflows.link(q, step)
  return link and link.queue == peer and (id == link.id or id == link.transfer) and link
end

-- A function for each kind of transfer. It gets the id and the payload of the transfer, then the rest of its JSON.
local apply = {}

function apply.rewind() end

function apply.enqueue(q, peer, id, payload, priority, task_name, text, how)
  local step, link, entry = steps.enqueue(q, queue.name(q), priority, task_name, payload, text, how)
  if entry then
    transfers.add(q, peer, { 'ended', step, id }, entry)
  elseif step then
    local options = tasks.decode(text)
    link.transfer = id
    transfers.add(q, peer, { 'enqueued', step, link, (options.idempotency_key or options.unique_key) ~= nil }, '')
  end
end

function apply.enqueued(q, peer, _, _, step, link, has_key)
  local old = link_of(q, peer, step, link.transfer)
  if old then
    link.cancel = old.cancel
    workflows.set_link(q, step, link)
    if link.cancel then steps.cancel(q, step, link, link.cancel) end
  elseif not link.shared then
    local workflow = has_key and tasks.find_unfinished(q, step[2])
    if workflow then workflows.mark(q, workflow, flags.WORKFLOW_KEYS) end
    transfers.add_orphan(q, peer, step, link.id, workflow)
  end
end

function apply.ended(q, peer, _, entry, step, task_or_transfer)
  if link_of(q, peer, step, task_or_transfer) then workflows.end_step(q, step, entry) end
end

-- The task must have finished before a later transfer looks for the holder of its key.
local function cancel_now(q, cancel, ...)
  cancel(q, ...)
  queue.flush(q)
end

function apply.cancel(q, _, _, _, step, id, cancel)
  cancel_now(q, steps.cancel_task, step, id, cancel)
end

function apply.cancel_orphan(q, _, _, _, step, id)
  cancel_now(q, steps.cancel_orphan, step, id)
end

local function apply_text(q, peer, id, text)
  local transfer, payload = queue.decode(text)
  apply[transfer[1]](q, peer, id, payload, unpack(transfer, 2))
end

-- Ends the step of an `enqueue` transfer as failed, so that its workflow can react. Returns false for other transfers.
local function fail_step(q, peer, id, text, reason)
  local transfer = queue.decode(text)
  local step = transfer[1] == 'enqueue' and tasks.decode(transfer[4]).step
  if not step then return false end
  local entry = workflows.step_entry(step, nil, 'failed', cjson.encode('not enqueued: ' .. reason))
  transfers.add(q, peer, { 'ended', step, id }, entry)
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

return protocol.operation(function(q, request, attachments)
  local peer, received = request.peer, request.batch or { transfers = {} }
  local applied = redis.call('HGET', q.root .. 'peers', peer) or '0-0'
  if received.transfers[1] and received.read_after ~= applied then return end

  repeat_failed(q, peer)
  local errors = {}
  for _, transfer in ipairs(received.transfers) do
    local text = attachments[transfer.text]
    applied = transfer.id
    if transfers.receive(q, peer, applied, text) then errors[#errors + 1] = try_apply(q, peer, applied, text) end
  end
  queue.close(q)

  local outgoing = {}
  local function add(id, text) outgoing[#outgoing + 1] = { id = id, text = protocol.attach(q, text) } end
  if received.applied then transfers.read(q, peer, received.applied, add) end
  return { errors = errors, batch = { applied = applied, read_after = received.applied, transfers = outgoing } }
end)
end)()
modules['operations/due_kept_steps'] = (function(...)
-- due_kept_steps.lua: returns the kept steps whose check is due, and schedules their next one. See ../workflows.lua.
-- Request  min_pause and max_pause until the next check
-- Reply    steps: each with its id, finished_at, number and workflow (queue, id)

local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

return protocol.operation(function(q, request)
  local key = q.root .. 'kept_steps'
  local found, bytes = {}, 0
  for _, id in ipairs(redis.call('ZRANGEBYSCORE', key, '-inf', q.now, 'LIMIT', 0, queue.BATCH)) do
    local task = tasks.find_finished(q, id)
    if task and tasks.is_kept_step(task, task.status) then
      local step = task.options.step or task.options.was_step
      redis.call('ZADD', key, q.now + math.min(math.max(q.now - task.ended, request.min_pause), request.max_pause), id)
      found[#found + 1] = { id = id, finished_at = task.ended, number = step[3], workflow = { queue = step[1], id = step[2] } }
      bytes = bytes + #task.payload
    else
      redis.call('ZREM', key, id)
    end
    if bytes >= ready.BYTES then break end
  end
  return { steps = found }
end)
end)()
modules['operations/delete_kept_steps'] = (function(...)
-- delete_kept_steps.lua: deletes kept steps, unless they have been requeued meanwhile. See ../workflows.lua.
-- Request  steps: each with its id and finished_at

local dead = require('dead')
local protocol = require('protocol')
local queue = require('queue')
local tasks = require('tasks')

return protocol.operation(function(q, request)
  for _, step in ipairs(request.steps) do
    local task = tasks.find_finished(q, step.id)
    if task and task.ended == step.finished_at and tasks.is_kept_step(task, task.status) then
      dead.delete(q, task)
      redis.call('ZREM', q.root .. 'kept_steps', task.id)
    end
  end
  queue.close(q)
end)
end)()
modules['operations/cancel'] = (function(...)
-- cancel.lua: cancels tasks, see ../cancellation.lua.
-- Request  see ../actions.lua; reason, statuses (empty for all unfinished ones), force (workflows end without compensation),
--          delete (the tasks that end at once)
-- Reply    the outcomes `done`, `requested` and `requested_before`

local actions = require('actions')
local cancellation = require('cancellation')
local protocol = require('protocol')
local queue = require('queue')
local workflows = require('workflows')

return protocol.operation(function(q, request)
  local statuses = queue.set_of(request.statuses)
  local action = {}

  function action.refusal(task)
    if task.ended or next(statuses) and not statuses[task.status] then return task.status end
  end

  function action.apply(task)
    -- No later call revives a task that an operator has cancelled.
    if task.record.dropped then
      task.record.dropped = nil
      workflows.update(q, task)
    end
    return cancellation.apply(q, task, request.reason, request.force, request.delete)
  end

  return actions.apply(q, action, request)
end)
end)()
modules['operations/requeue'] = (function(...)
-- requeue.lua: runs finished tasks again. They keep their ids, and their attempts begin at 1.
-- Request  see ../actions.lua; statuses, may_be_discarded, restart (workflows discard their history), payload (attached)
--          and payload_hash of new arguments, cancel (a reason to cancel the tasks at once)
-- Reply    the outcomes `done`, `discarded`, `superseded`, `obsolete` (a superseded dead letter), and those of `dead.obstacle`

local actions = require('actions')
local cancellation = require('cancellation')
local dead = require('dead')
local keys = require('keys')
local protocol = require('protocol')
local queue = require('queue')
local tasks = require('tasks')

return protocol.operation(function(q, request, attachments)
  local changes = { payload = attachments[request.payload], payload_hash = request.payload_hash, restart = request.restart }
  local statuses = queue.set_of(request.statuses)
  local action = {}

  function action.refusal(task)
    local refusal = dead.refusal(task, statuses, request.may_be_discarded)
    if refusal then return refusal end
    local later = task.options.merges and not request.cancel and keys.later_call(q, task)
    if later then
      local discards = task.record.dead and not changes.payload and not tasks.is_started_workflow(task)
      return discards and 'obsolete' or 'superseded', later
    end
    return dead.obstacle(q, task)
  end

  function action.apply(task)
    dead.requeue(q, task, changes)
    if request.cancel then cancellation.apply(q, tasks.find_unfinished(q, task.id), request.cancel, false) end
    return 'done'
  end

  return actions.apply(q, action, request)
end)
end)()
modules['operations/run_now'] = (function(...)
-- run_now.lua: promotes delayed and retrying tasks before they are due, and resumes workflows that have unreadable signals.
-- Request  see ../actions.lua
-- Reply    the outcomes `done`, and `expired` if the time to live has ended

local actions = require('actions')
local due = require('due')
local order = require('order')
local protocol = require('protocol')
local tasks = require('tasks')
local workflows = require('workflows')

return protocol.operation(function(q, request)
  local action = {}

  function action.refusal(task)
    if task.status == 'waiting' and workflows.has_unreadable_signals(q, task) then return nil end
    if task.status == 'waiting' and order.applies(task.options) and order.is_behind_lost(q, task) then return nil end
    if task.status ~= 'delayed' and task.status ~= 'retrying' then return task.status end
    if (tasks.deadline(task) or math.huge) <= q.now then return 'expired' end -- The next claim records the expiry.
  end

  function action.apply(task)
    if task.status == 'waiting' and task.record.suspended then
      workflows.resume(q, task)
      return 'done'
    end
    if task.status == 'waiting' then
      order.continue(q, task.name, task.options)
      return tasks.find_unfinished(q, task.id).status == 'waiting' and 'waiting' or 'done'
    end
    due.remove_task(q, task)
    order.promote(q, task)
    return 'done'
  end

  return actions.apply(q, action, request)
end)
end)()
modules['operations/discard'] = (function(...)
-- discard.lua: removes dead letters from the list, or deletes them.
-- Request  see ../actions.lua; delete (the records, too)
-- Reply    the outcomes `done` and `discarded`

local actions = require('actions')
local dead = require('dead')
local order = require('order')
local protocol = require('protocol')

return protocol.operation(function(q, request)
  local action = {}

  function action.refusal(task)
    return dead.refusal(task, { dead_lettered = true }, false)
  end

  function action.apply(task)
    order.release(q, task.id)
    if request.delete or task.defect then dead.delete(q, task) else dead.discard(q, task) end
    return 'done'
  end

  return actions.apply(q, action, request)
end)
end)()
modules['operations/drop_signals'] = (function(...)
-- drop_signals.lua: requests that workflows drop their unreadable signals.
-- Request  see ../actions.lua
-- Reply    the outcomes `done` and `no_signals`

local actions = require('actions')
local protocol = require('protocol')
local workflows = require('workflows')

return protocol.operation(function(q, request)
  local action = {}

  function action.refusal(task)
    if task.ended then return task.status end
    if not workflows.has_unreadable_signals(q, task) then return 'no_signals' end
  end

  function action.apply(task)
    workflows.append(q, task.id, '"drop_signals"', true)
    return 'done'
  end

  return actions.apply(q, action, request)
end)
end)()
modules['operations/prune'] = (function(...)
-- prune.lua: prunes records of finished tasks, see ../finished.lua.
-- Request  keep (bytes), min_age, audit (for a manual action)
-- Reply    tasks, freed_bytes, kept_bytes

local finished = require('finished')
local protocol = require('protocol')
local queue = require('queue')

return protocol.operation(function(q, request)
  local count, freed, kept = finished.prune(q, request.keep, request.min_age)
  if count > 0 and request.audit then queue.audit(q, 'prune', request.audit, count) end
  queue.close(q)
  return { tasks = count, freed_bytes = freed, kept_bytes = kept }
end)
end)()
modules['operations/pause'] = (function(...)
-- pause.lua: pauses or resumes a queue. A paused queue accepts tasks, and delivers none. A resume also releases all holds.
-- Request  pause (false to resume), audit
-- Reply    has_changed

local config = require('limits/config')
local holds = require('limits/holds')
local limits = require('limits')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')

return protocol.operation(function(q, request)
  local is_pause = request.pause
  local all = config.read(q)
  if is_pause == (all.paused ~= nil) and (is_pause or not holds.any(q)) then return { has_changed = false } end
  all.paused = is_pause and { since = q.now, actor = request.audit.actor, reason = request.audit.reason } or nil
  if not is_pause then limits.release_holds(q) end
  config.write(q)
  queue.audit(q, is_pause and 'pause' or 'resume', request.audit, 0)
  if not is_pause then
    queue.notify(q)
    if redis.call('EXISTS', q.root .. 'timers', q.root .. 'p' .. ready.RESUMED) > 0 then queue.notify_resumptions(q) end
  end
  queue.close(q)
  return { has_changed = true }
end)
end)()
modules['operations/set_limits'] = (function(...)
-- set_limits.lua: changes limits by hand.
-- Request  changes (see ../limit_changes.lua), audit
-- Reply    has_changed

local limit_changes = require('limit_changes')
local protocol = require('protocol')
local queue = require('queue')

return protocol.operation(function(q, request)
  local has_changed = limit_changes.apply(q, request.changes)
  if has_changed then queue.audit(q, 'set_limits', request.audit, 0) end
  queue.close(q)
  return { has_changed = has_changed }
end)
end)()
modules['operations/list_queue'] = (function(...)
-- list_queue.lua: adds a queue to the set of queues. Unlike a plain SADD, it works on a server without free memory.
-- Request  name

local protocol = require('protocol')

return protocol.operation(function(q, request)
  redis.call('SADD', q.root .. 'queues', request.name)
end)
end)()
modules['operations/heartbeat'] = (function(...)
-- heartbeat.lua: sends a heartbeat to the registry, or to a queue of a cluster.
-- Request  manifest (a hash); for the registry: member and max_versions (see ../registry.lua)
-- Reply    now, needs_manifest; for a queue: the peers with which this worker exchanges transfers now (see ../transfers.lua)
--
--   exchanged   exists for a second after a worker got the peers, so that not every worker exchanges

local manifest = require('manifest')
local protocol = require('protocol')
local queue = require('queue')
local registry = require('registry')

-- Returns the queue's peers to one worker in each second, and an empty list to the others.
local function lock_peers(q)
  local peers = redis.call('HKEYS', q.root .. 'peers')
  if not peers[1] or not redis.call('SET', q.root .. 'exchanged', 1, 'NX', 'PX', 1000) then return {} end
  queue.record_time(q)
  return peers
end

return protocol.operation(function(q, request)
  local member = request.member
  if member and registry.renew(q, member) and member.kind == 'workers' then
    queue.event(q, 'worker_started', member.id, 1)
    registry.record_version(q, member, request.max_versions)
  end
  queue.close(q)
  return {
    now = q.now,
    needs_manifest = request.manifest and manifest.is_needed(q, request.manifest),
    peers = not member and lock_peers(q) or nil,
  }
end)
end)()
modules['operations/deregister'] = (function(...)
-- deregister.lua: removes a worker or a relay that stops.
-- Request  id

local protocol = require('protocol')
local queue = require('queue')
local registry = require('registry')

return protocol.operation(function(q, request)
  registry.remove(q, 'relays', request.id)
  if registry.remove(q, 'workers', request.id) then queue.event(q, 'worker_stopped', request.id, 1) end
  queue.close(q)
end)
end)()
modules['operations/declare'] = (function(...)
-- declare.lua: stores a part of a worker's manifest. See ../manifest.lua.
-- Request  stamp; then either definitions: each with its task and json; or for a queue limits: each with its task, concurrency,
--          rate and groups, queue_limits: its depth, concurrency and rate, and schedules: each with its name, skips_overlaps and
--          definition (attached)
-- Reply    stamp, epoch, and outcomes: for each schedule `current`, `new`, `outdated`, `taken` or `full`
--
--   definitions   hash, by task name

local config = require('limits/config')
local limit_changes = require('limit_changes')
local manifest = require('manifest')
local protocol = require('protocol')
local queue = require('queue')
local schedules = require('schedules')

local function declare_definitions(q, definitions, try_declare)
  local key = q.root .. 'definitions'
  local stored, changed = queue.read_hash(key), {}
  for _, one in ipairs(definitions) do
    if try_declare('definition ' .. one.task, one.json) and stored[one.task] ~= one.json then
      queue.extend(changed, { one.task, one.json })
    end
  end
  queue.in_parts(changed, function(...) redis.call('HSET', key, ...) end)
end

local function declare_limits(q, declared, of_queue, try_declare)
  local changes = {}
  local value = of_queue and cjson.encode({ of_queue.depth or false, of_queue.concurrency or false, of_queue.rate or false })
  if (of_queue or declared[1]) and try_declare('queue', value) then
    for i, field in ipairs({ 'depth', 'concurrency', 'rate' }) do
      changes[i] = { field = field, limit = of_queue and of_queue[field], is_declared = true }
    end
  end
  for _, one in ipairs(declared) do
    if try_declare('limits ' .. one.task, cjson.encode({ one.concurrency or false, one.rate or false, one.groups or false })) then
      queue.extend(changes, {
        { field = 'declared', task = one.task, limit = one.concurrency },
        { field = 'declared_rate', task = one.task, limit = one.rate },
        { field = 'groups', task = one.task, limit = one.groups },
      })
    end
  end
  limit_changes.apply(q, changes)
end

local function declare_schedule(q, name, skips_overlaps, definition)
  local schedule = schedules.read(q, name)
  if not schedule and schedules.is_full(q) then return 'full' end
  if schedule and schedule.origin ~= 'code' then return 'taken' end
  local differs = schedule and not schedules.is_defined_as(schedule, skips_overlaps, definition)
  local answer = schedule and 'current' or 'new'
  if not schedule then
    schedule = schedules.new(q, 'code', skips_overlaps, definition)
    schedules.restart(q, name, schedule)
  elseif differs then
    schedules.restart(q, name, schedule)
  elseif schedule.left then
    schedules.set_next_check(q, name, not schedule.paused and (schedule.next or q.now) or nil) -- Runs since then were missed.
  end
  schedule.skips_overlaps, schedule.definition = skips_overlaps, definition -- This also repairs a damaged payload.
  schedule.left = nil
  schedule.declared_until = math.max(schedule.declared_until or 0, q.now + manifest.TTL)
  schedules.write(q, name, schedule)
  return answer
end

return protocol.operation(function(q, request, attachments)
  local try_declare = manifest.declarer(q, request.stamp)
  local reply = { stamp = request.stamp or q.now, outcomes = {} }
  if request.definitions then declare_definitions(q, request.definitions, try_declare) end
  if request.limits then
    declare_limits(q, request.limits, request.queue_limits, try_declare)
    reply.epoch = tonumber(config.read(q).epoch)
  end

  for i, one in ipairs(request.schedules or {}) do
    local definition = attachments[one.definition]
    local is_newest = try_declare('schedule ' .. one.name, schedules.signature(definition))
    reply.outcomes[i] = is_newest and declare_schedule(q, one.name, one.skips_overlaps, definition) or 'outdated'
  end
  if reply.outcomes[1] then queue.record_time(q) end
  queue.close(q)
  return reply
end)
end)()
modules['operations/release_receipts'] = (function(...)
-- release_receipts.lua: shortens the retention of receipts (see relay.lua).
-- Request  tokens, retention

local protocol = require('protocol')

return protocol.operation(function(q, request)
  local receipts = q.root .. 'receipts'
  for _, token in ipairs(request.tokens) do
    local applied_at = redis.call('ZSCORE', receipts, token)
    if applied_at then
      redis.call('SET', q.root .. 'released:' .. token, applied_at, 'PX', request.retention)
      redis.call('ZREM', receipts, token)
    end
  end
end)
end)()
modules['operations/identity'] = (function(...)
-- identity.lua: returns the id by which outboxes know this store.
-- Request  proposed (the id to take if the store has none)
-- Reply    id
--
--   identity   string

local protocol = require('protocol')

return protocol.operation(function(q, request)
  local id = redis.call('GET', q.root .. 'identity')
  if not id then redis.call('SET', q.root .. 'identity', request.proposed) end
  return { id = id or request.proposed }
end)
end)()
modules['operations/add_to_series'] = (function(...)
-- add_to_series.lua: merges numbers into the current points of series. See `series.add`.
-- Request  maxima, and additions: each with its span, task and numbers

local protocol = require('protocol')
local series = require('series')

return protocol.operation(function(q, request)
  for _, one in ipairs(request.additions) do series.add(q, one.span, one.task, one.numbers, request.maxima) end
end)
end)()
modules['operations/try_lock_sampling'] = (function(...)
-- try_lock_sampling.lua: selects the process that samples the queues in this minute.
-- Reply    now, only for the first caller in a minute
--
--   sampled   string: the number of the latest minute that had a caller

local protocol = require('protocol')

return protocol.operation(function(q)
  local minute = tostring(math.floor(q.now / 60000))
  if redis.call('GET', q.root .. 'sampled') == minute then return nil end
  redis.call('SET', q.root .. 'sampled', minute)
  return { now = q.now }
end)
end)()
modules['operations/set_session'] = (function(...)
-- set_session.lua: starts or ends a login session of the dashboard. A start deletes the owner's expired and surplus sessions.
-- Request  owner, hash (of the token), ttl (unless it ends), max_sessions (of one owner)
--
--   sessions:<owner>   sorted set: hashes by the time at which they expire. It expires with the last one.

local protocol = require('protocol')
local queue = require('queue')

return protocol.operation(function(q, request)
  local key, ttl = q.root .. 'sessions:' .. request.owner, request.ttl
  redis.call('ZREM', key, request.hash)
  if not ttl then return end
  redis.call('ZREMRANGEBYSCORE', key, '-inf', q.now_text)
  redis.call('ZREMRANGEBYRANK', key, 0, -request.max_sessions)
  redis.call('ZADD', key, q.now + ttl, request.hash)
  if redis.call('PTTL', key) < ttl then redis.call('PEXPIRE', key, queue.digits(ttl)) end
end)
end)()
modules['operations/next_work'] = (function(...)
-- next_work.lua: finds the queues that need a claim. This is the only operation on unrelated queues, so a cluster cannot run it.
-- Request  roots (of the queues), resumptions (true for their claims), skipped (names of tasks)
-- Reply    waits: for each queue the time until a claim has work, or false

local config = require('limits/config')
local due = require('due')
local eligible = require('limits/eligible')
local protocol = require('protocol')
local queue = require('queue')
local rate = require('limits/rate')
local ready = require('ready')

local function has_entries(q, priorities)
  for priority in string.gmatch(priorities, '%d+') do
    if redis.call('XLEN', q.root .. 'p' .. priority) > 0 then return true end
  end
  return false
end

-- Returns when a ready task may start. A task that has not been parked yet counts, whatever the limits of its name are.
local function next_start(q, priorities, skipped)
  local all = config.read(q)
  if not ready.has_unread(q, priorities) and not eligible.any(q, skipped) then return due.NEVER end
  if all.concurrency and select(2, ready.count(q, priorities)) >= all.concurrency then return due.NEVER end
  return math.ceil(rate.next_start(q, rate.QUEUE, all.rate))
end

-- Returns when a claim of tasks has work.
local function for_tasks(q, skipped)
  local root = q.root
  local config_text, streams, next_due, sweep, clock =
    unpack(redis.call('MGET', root .. 'limits', root .. 'priorities', root .. 'next', root .. 'sweep', root .. 'clock'))
  if config.load(q, config_text).paused then return due.NEVER end
  if clock and tonumber(clock) > q.now then return q.now end -- See clock_steps.lua.

  next_due = tonumber(next_due or due.NEVER)
  if not streams or not has_entries(q, streams) then return next_due end
  local priorities = ready.split(streams)
  local is_sweep_due = not sweep or tonumber(sweep) <= q.now
  if is_sweep_due and select(2, ready.count(q, streams)) > 0 then return q.now end -- A running task may be lost.
  return math.min(next_due, next_start(q, priorities, skipped))
end

-- Returns when a claim of resumptions has work.
local function for_resumptions(q)
  local _, streams = ready.split(redis.call('GET', q.root .. 'priorities') or '')
  if has_entries(q, streams) and ready.has_unread(q, streams) then return q.now end
  return tonumber(redis.call('ZRANGE', q.root .. 'timers', '0', '0', 'WITHSCORES')[2] or due.NEVER)
end

return protocol.operation(function(q, request)
  local next_work = request.resumptions and for_resumptions or for_tasks
  local skipped = queue.set_of(request.skipped)
  local waits = {}
  for i, root in ipairs(request.roots) do
    local time = next_work({ root = root, now = q.now }, skipped)
    waits[i] = time < due.NEVER and math.max(0, time - q.now)
  end
  return { waits = waits }
end)
end)()
modules['operations/may_start'] = (function(...)
-- may_start.lua: checks whether tasks that waited after their claim may still start.
-- Request  attempts: each with its lease
-- Reply    attempts: each with may_start

local leases = require('leases')
local limits = require('limits')
local protocol = require('protocol')
local ready = require('ready')
local tasks = require('tasks')

return protocol.operation(function(q, request)
  local entries, ids = {}, {}
  for i, one in ipairs(request.attempts) do entries[i], ids[i] = one.lease.entry, one.lease.id end
  local found = ready.read_many(q, entries)
  local records = tasks.records(q, ids)

  local replies = {}
  for i, one in ipairs(request.attempts) do
    local task = found[i] and leases.is_held(q, one.lease) and tasks.open(entries[i], found[i])
    if task then tasks.attach(task, records[i]) end
    local is_refused = not task or task.record.cancel or tasks.is_expired(q, task) or limits.is_stopped(q, task)
    replies[i] = { may_start = not is_refused }
  end
  return { attempts = replies }
end)
end)()
modules['operations/get'] = (function(...)
-- get.lua: returns everything about a task.
-- Request  id
-- Reply    exists; progress and log (see ../reports.lua); attached: description (see ../tasks.lua), payload, result, checkpoint.
--          There is no description if the task has finished with an unknown status.

local leases = require('leases')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local reports = require('reports')
local tasks = require('tasks')

-- How often a lease is read at most.
local MAX_READS = 10

-- Returns the consumer that owns an entry, and when its lease began. The server reports only the age of a lease, so the time is
-- exact only if the clock does not tick meanwhile.
local function read_lease(q, entry)
  for read = 1, MAX_READS do
    local now = queue.read_time()
    local consumer, age = ready.holder(q, entry)
    if now == queue.read_time() or read == MAX_READS then return consumer, now - age end
  end
end

return protocol.operation(function(q, request)
  local task = tasks.find(q, request.id)
  if not task or task.defect and task.status == 'failed' then return { exists = task ~= nil } end
  if task.status == 'running' then
    local consumer, leased_at = read_lease(q, task.entry)
    task.record.started, task.record.worker = task.record.started or leased_at, leases.parse(consumer)
  end

  local progress, log, checkpoint = reports.read(q, task)
  return {
    exists = true, progress = progress, log = log,
    description = protocol.attach(q, tasks.describe(task, task.record.failures)),
    payload = protocol.attach(q, task.payload),
    result = protocol.attach(q, task.result),
    checkpoint = protocol.attach(q, checkpoint),
  }
end)
end)()
modules['operations/find_by_key'] = (function(...)
-- find_by_key.lua: returns the tasks with a key. See `KeyMatches`.
-- Request  key
-- Reply    idempotent, unique: lists of tasks, each with its id and the name under which it has the key

local keys = require('keys')
local order = require('order')
local protocol = require('protocol')
local tasks = require('tasks')

return protocol.operation(function(q, request)
  local reply = { idempotent = {}, unique = {} }
  for _, name in ipairs(redis.call('SMEMBERS', q.root .. 'keyed')) do
    local task = keys.find(q, name, request.key)
    if task then table.insert(reply.idempotent, { name = name, id = task.id }) end

    local ids = order.members(q, name, { merges = true, unique_key = request.key })
    local _, holder = keys.holder(q, name, { unique_key = request.key })
    ids[#ids + 1] = holder
    for _, id in ipairs(ids) do
      if tasks.find(q, id) then table.insert(reply.unique, { name = name, id = id }) end
    end
  end
  return reply
end)
end)()
modules['operations/list'] = (function(...)
-- list.lua: lists the tasks with a status.
-- Request  status, after (a position in the last reply), count (of tasks to examine), newest_first
-- Reply    now, next (the position to continue from), tasks: each with its id, position and summary (attached, see ../tasks.lua)
--
-- A call returns early if it has read many bytes, because a stream is read with its payloads.

local due = require('due')
local finished = require('finished')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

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

-- Returns a page of the ready or running entries of a stream after an id. It `is_complete` if there are no others.
local function read_stream(q, listing, priority, from)
  local low, high = '-', '+'
  if from and listing.is_newest then high = '(' .. from elseif from then low = '(' .. from end
  local each = listing.status == 'running' and each_running or each_entry
  local entries = {}
  local is_complete = each(q.root .. 'p' .. priority, low, high, listing.is_newest, function(id, fields)
    if #entries > listing.left then return nil end
    local time, number = string.match(id, '^(%d+)%-(%d+)$')
    entries[#entries + 1] = { name = priority .. '-' .. id, fields = fields, time = tonumber(time), number = tonumber(number) }
    return fields and #fields[2] or 0
  end)
  return { entries = entries, at = 1, is_complete = is_complete }
end

-- Returns whether a listing shows one entry before another.
local function precedes(listing, one, other)
  if listing.is_newest then one, other = other, one end
  return one.time < other.time or one.time == other.time and one.number < other.number
end

-- Removes and returns the next entry of several pages. Returns nil at their end, or if one of them must be continued first.
local function next_entry(listing, pages)
  local first, its_page
  for _, page in ipairs(pages) do
    local entry = page.entries[page.at]
    if not entry and not page.is_complete then return nil end
    if entry and (not first or precedes(listing, entry, first)) then first, its_page = entry, page end
  end
  if first then its_page.at = its_page.at + 1 end
  return first
end

-- Lists the ready or running tasks of a priority. Those with and without a group share one sequence of ids.
local function list_priority(q, listing, priority, from, exists)
  local function read(stream)
    return stream and exists(stream) and read_stream(q, listing, stream, from) or { entries = {}, at = 1, is_complete = true }
  end
  local ungrouped, grouped = read(priority), read(ready.GROUPED[priority])
  while true do
    local entry = next_entry(listing, { ungrouped, grouped })
    if not entry then return ungrouped.is_complete and grouped.is_complete end
    if listing.left == 0 then return false end
    listing.left, listing.reached = listing.left - 1, entry.name
    -- An entry without fields was deleted by hand.
    if entry.fields and (listing.status == 'running' or not ready.holder(q, entry.name)) then
      local task = tasks.load(q, entry.name, entry.fields)
      task.status = listing.status
      listing.add(task.id, tasks.summary(task))
    end
  end
end

local function list_streams(q, listing, cursor)
  local stream, from = string.match(cursor, '^(%d+)%-(.+)$')
  local first, last, step = ready.CANCELLED, 0, -1
  if listing.is_newest then first, last, step = 0, ready.CANCELLED, 1 end
  local existing = redis.call('GET', q.root .. 'priorities')
  local function exists(name) return not existing or string.find(' ' .. existing .. ' ', ' ' .. name .. ' ', 1, true) end
  for priority = math.min(ready.UNGROUPED[stream] or stream or first, ready.CANCELLED), last, step do
    if not list_priority(q, listing, queue.integer(priority), from, exists) then return false end
    from = nil
  end
  return true
end

-- Returns whether a member comes before another one with the same score. The `<` operator would use the server's locale.
local function sorts_before(member, other)
  for i = 1, #other do
    local byte, other_byte = string.byte(member, i) or -1, string.byte(other, i)
    if byte ~= other_byte then return byte < other_byte end
  end
  return false
end

-- Returns the number of members of a sorted set before a position. `after`: includes the member at the position.
local function rank(key, time, member, after)
  local low = redis.call('ZCOUNT', key, '-inf', '(' .. time)
  local high = redis.call('ZCOUNT', key, '-inf', time)
  while low < high do
    local middle = math.floor((low + high) / 2)
    local found = redis.call('ZRANGE', key, middle, middle)[1]
    if sorts_before(found, member) or after and found == member then low = middle + 1 else high = middle end
  end
  return low
end

local function list_due(q, listing, cursor)
  local time, member = string.match(cursor, '^(%S+) (.+)$')
  local key = due.key(q, listing.status)
  local total, at, bytes = redis.call('ZCARD', key), 0, 0
  if listing.is_newest then at = total - 1 end
  if time then at = listing.is_newest and rank(key, time, member, false) - 1 or rank(key, time, member, true) end
  while at >= 0 and at < total do
    if listing.left == 0 or bytes > ready.BYTES then return false end
    local found = redis.call('ZRANGE', key, at, at, 'WITHSCORES')
    listing.left, listing.reached = listing.left - 1, found[2] .. ' ' .. found[1]
    local task = tasks.find_unfinished(q, found[1])
    if task then bytes = bytes + #task.payload end
    if task and task.status == listing.status then listing.add(task.id, tasks.summary(task)) end
    at = at + (listing.is_newest and -1 or 1)
  end
  return true
end

-- Lists dead letters. Those whose retention is over remain in the stream until a claim trims it.
local function list_dead(q, listing, cursor)
  local oldest = math.max(0, q.now - tasks.DEAD_LETTER_RETENTION + 1)
  local low = string.format('%d', oldest)
  local high = '+'
  if cursor ~= '' and listing.is_newest then
    high = '(' .. cursor
  elseif cursor ~= '' and tonumber(string.match(cursor, '^%d+')) >= oldest then
    low = '(' .. cursor
  end

  return each_entry(q.root .. 'dead', low, high, listing.is_newest, function(entry, fields)
    if listing.left == 0 then return nil end
    listing.left, listing.reached = listing.left - 1, entry
    local summary = fields[4] or '' -- Another program may have added the entry.
    listing.add(fields[2], summary)
    return #summary
  end)
end

-- Returns a text by which ids sort in the order of their enqueues.
local function sort_key(id)
  local priority, time, number = string.match(id, '^(%d+)%-(%d+)%-(%d+)$')
  return priority and string.rep('0', 20 - #time) .. time .. string.rep('0', 20 - #number) .. number .. priority
end

-- Returns a set of ids as a list in the order of the listing. `last`: the id after which it begins, or nil.
local function sorted_after(listing, ids, last)
  local list, order_of = {}, { [last or ''] = last and sort_key(last) }
  local function is_before(one, other)
    if listing.is_newest then return order_of[one] > order_of[other] end
    return order_of[one] < order_of[other]
  end
  for id in pairs(ids) do
    order_of[id] = sort_key(id)
    if order_of[id] and (not last or is_before(last, id)) then list[#list + 1] = id end
  end
  table.sort(list, is_before)
  return list
end

-- Lists finished tasks other than dead letters. The summary of a damaged record is empty.
local function list_finished(q, listing, cursor)
  local expiry, last = string.match(cursor, '^(%d+) (.+)$')
  expiry = tonumber(expiry) or finished.next_expiry(q, listing.status, nil, listing.is_newest)
  local bytes = 0
  while expiry do
    for _, id in ipairs(sorted_after(listing, finished.expiring_at(q, listing.status, expiry), last)) do
      if listing.left == 0 or bytes > ready.BYTES then return false end
      listing.left, listing.reached = listing.left - 1, expiry .. ' ' .. id
      local task = tasks.find_finished(q, id)
      if task and (task.defect or task.status == listing.status and finished.expiry(task) == expiry) then
        listing.add(id, task.defect and '' or tasks.summary(task))
        bytes = bytes + #task.payload + #(task.result or '')
      end
    end
    expiry, last = finished.next_expiry(q, listing.status, expiry, listing.is_newest), nil
  end
  return true
end

local BY_STATUS = {
  queued = list_streams, running = list_streams, delayed = list_due, retrying = list_due, waiting = list_due,
  dead_lettered = list_dead,
  succeeded = list_finished, failed = list_finished, cancelled = list_finished, expired = list_finished,
}

return protocol.operation(function(q, request)
  local found = {}
  local listing = { status = request.status, left = request.count, is_newest = request.newest_first, reached = request.after }
  function listing.add(id, summary)
    found[#found + 1] = { id = id, position = listing.reached, summary = protocol.attach(q, summary) }
  end
  local is_complete = BY_STATUS[request.status](q, listing, request.after or '')
  return { now = q.now, next = not is_complete and listing.reached or nil, tasks = found }
end)
end)()
modules['operations/history'] = (function(...)
-- history.lua: returns a part of the history of a workflow. See `History` in workflows.rs.
-- Request  id, cursor (position, fingerprint)
-- Reply    now, writes, wakes, signals, position and fingerprint of the next cursor, has_more. The attachments are the entries.

local protocol = require('protocol')
local ready = require('ready')
local workflows = require('workflows')

local PAGE_SIZE = 16
local MAX_ENTRIES = 1024

-- Returns entries from a position, up to a number and an approximate size, and whether there may be more.
local function read(history, position)
  local found = {}
  local bytes = 0
  while #found < MAX_ENTRIES and bytes < ready.BYTES do
    local page = redis.call('LRANGE', history, position + #found, position + #found + PAGE_SIZE - 1)
    for _, entry in ipairs(page) do
      found[#found + 1] = entry
      bytes = bytes + #entry
    end
    if #page < PAGE_SIZE then return found, false end
  end
  return found, true
end

return protocol.operation(function(q, request)
  local counters, history = workflows.keys(q, request.id)
  local writes, wakes, signals, generation = unpack(redis.call('HMGET', counters, 'writes', 'wakes', 'signals', 'generation'))
  local position = request.cursor.position
  local last = position > 0 and redis.call('LINDEX', history, position - 1)
  if not last or workflows.fingerprint(generation, last) ~= request.cursor.fingerprint then position, last = 0, false end

  local entries, has_more = read(history, position)
  for i = 1, #entries do protocol.attach(q, entries[i]) end
  return {
    now = q.now, writes = tonumber(writes or 0), wakes = tonumber(wakes or 0), signals = tonumber(signals or 0),
    position = position + #entries,
    fingerprint = workflows.fingerprint(generation, entries[#entries] or last),
    has_more = has_more,
  }
end)
end)()
modules['operations/steps'] = (function(...)
-- steps.lua: returns a part of the unfinished steps of a workflow.
-- Request  id, cursor (of HSCAN)
-- Reply    cursor, steps: each with its number, its part if it has many, and the queue and the id of its task

local protocol = require('protocol')
local workflows = require('workflows')

return protocol.operation(function(q, request)
  local cursor, links = unpack(redis.call('HSCAN', q.root .. 'steps:' .. request.id, request.cursor, 'COUNT', 1000))
  local found = {}
  for i = 1, #links, 2 do
    local step, link = workflows.step_at(q, request.id, links[i]), cjson.decode(links[i + 1])
    -- There is no id until the transfer that enqueues the task has been exchanged.
    if link.id then found[#found + 1] = { number = step[3], part = step[4], queue = link.queue, id = link.id } end
  end
  return { cursor = cursor, steps = found }
end)
end)()
modules['operations/with_unreadable_signals'] = (function(...)
-- with_unreadable_signals.lua: returns workflows that have unreadable signals. See ../workflows.lua.
-- Request  limit
-- Reply    ids

local protocol = require('protocol')
local queue = require('queue')

return protocol.operation(function(q, request)
  return { ids = redis.call('ZRANGEBYSCORE', q.root .. 'unreadable', '-inf', '+inf', 'LIMIT', 0, queue.digits(request.limit)) }
end)
end)()
modules['operations/queue_status'] = (function(...)
-- queue_status.lua: returns the counts and waiting times of a queue.
-- Reply    counts (by status, dead_letters, and the counters of ../queue.lua), oldest_ready, failing_since,
--          next_due (the time until then)

local config = require('limits/config')
local due = require('due')
local failing = require('failing')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

-- How many running tasks of a stream are examined. Behind more of them, the result is approximate.
local MAX_RUNNING = 512

local function first_between(stream, low, high)
  return redis.call('XRANGE', stream, low, high, 'COUNT', 1)[1]
end

-- Returns the first entry of a stream that is not running.
local function first_ready(q, priority)
  local stream = q.root .. 'p' .. priority
  local group = ready.group(stream)
  if not group then return first_between(stream, '-', '+') end
  if redis.call('XLEN', stream) == group.pending then return nil end
  if config.is_by_name(q) or tonumber(priority) >= ready.SUSPECTS then
    -- Skipped tasks are in the gaps between the running ones.
    local low = '-'
    for _, running in ipairs(redis.call('XPENDING', stream, ready.GROUP, '-', '+', MAX_RUNNING)) do
      local skipped = first_between(stream, low, '(' .. running[1])
      if skipped then return skipped end
      low = '(' .. running[1]
    end
    if group.pending <= MAX_RUNNING or ready.UNGROUPED[priority] then return first_between(stream, low, '+') end
  end
  return first_between(stream, '(' .. group['last-delivered-id'], '+')
end

local function oldest_ready(q, priorities)
  local oldest
  for priority in string.gmatch(priorities, '%d+') do
    local first = first_ready(q, priority)
    if first then
      oldest = math.min(oldest or math.huge, tasks.ready_since(tasks.open(priority .. '-' .. first[1], first[2])))
    end
  end
  return oldest
end

return protocol.operation(function(q)
  local priorities, next_due = unpack(redis.call('MGET', q.root .. 'priorities', q.root .. 'next'))
  local counts = due.count(q)
  counts.dead_letters = redis.call('XLEN', q.root .. 'dead')
  counts.queued, counts.running = ready.count(q, priorities or '')
  for name, count in pairs(queue.read_hash(q.root .. 'counters')) do counts[name] = tonumber(count) end
  return {
    counts = counts,
    oldest_ready = counts.queued > 0 and oldest_ready(q, priorities) or nil,
    failing_since = failing.since(q),
    next_due = tonumber(next_due) and math.max(0, math.floor(next_due - q.now)),
  }
end)
end)()
modules['operations/limits'] = (function(...)
-- limits.lua: returns the limits of a queue and whether it is paused.
-- Request  groups (how many to list)
-- Reply    the fields of `QueueLimits`. Limits have the form of ../limits/config.lua.

local config = require('limits/config')
local eligible = require('limits/eligible')
local holds = require('limits/holds')
local order = require('order')
local parked = require('limits/parked')
local permits = require('limits/permits')
local protocol = require('protocol')
local ready = require('ready')
local round_robin = require('limits/round_robin')

local function largest_groups(q, name, count)
  local largest = round_robin.largest(q, name, count)
  local list = {}
  for i = 1, #largest, 2 do
    local held = holds.group_until(q, name, largest[i])
    list[#list + 1] = { group = largest[i], queued = tonumber(largest[i + 1]), rate_limited_until = held > q.now and held or nil }
  end
  return list
end

local function of_task(q, name, groups)
  local function own(field) return (config.read(q)[field] or {})[name] end
  return {
    task = name, declared_concurrency = own('declared'), concurrency_override = own('set'),
    declared_rate = own('declared_rate'), rate_override = own('set_rate'), groups = own('groups'),
    rate_limited_until = own('held'), running = permits.count(q, name), throttled = parked.count(q, name),
    queued_groups = round_robin.count(q, name), busiest_groups = largest_groups(q, name, groups),
  }
end

return protocol.operation(function(q, request)
  holds.drop_ended(q)
  local all = config.read(q)
  local reply = { paused = all.paused, max_depth = all.depth, concurrency = all.concurrency, rate = all.rate, tasks = {} }
  reply.declared = all.queue_declared
  reply.depth, reply.running = ready.depth(q, redis.call('GET', q.root .. 'priorities') or '')
  reply.held_group_count, reply.held_groups = order.held_groups(q, request.groups)

  local names = config.names(q)
  for name in pairs(eligible.names(q)) do names[name] = true end
  for name in pairs(names) do table.insert(reply.tasks, of_task(q, name, request.groups)) end
  return reply
end)
end)()
modules['operations/schedules'] = (function(...)
-- schedules.lua: returns the schedules of a queue.
-- Reply    now, schedules: each with its name and text (attached, see ../schedules.lua)

local protocol = require('protocol')
local queue = require('queue')

return protocol.operation(function(q)
  local found = {}
  for name, text in pairs(queue.read_hash(q.root .. 'schedules')) do
    found[#found + 1] = { name = name, text = protocol.attach(q, text) }
  end
  return { now = q.now, schedules = found }
end)
end)()
modules['operations/fleet'] = (function(...)
-- fleet.lua: returns the contents of the registry. See ../registry.lua.
-- Reply    workers, relays, versions

local protocol = require('protocol')
local registry = require('registry')

return protocol.operation(function(q)
  return { workers = registry.members(q, 'workers'), relays = registry.members(q, 'relays'), versions = registry.versions(q) }
end)
end)()
modules['operations/series'] = (function(...)
-- series.lua: returns the latest points of series. See `series.read`.
-- Request  span, steps, task
-- Reply    now, series

local protocol = require('protocol')
local series = require('series')

return protocol.operation(function(q, request)
  return { now = q.now, series = series.read(q, request.span, request.steps, request.task) }
end)
end)()
modules['operations/has_session'] = (function(...)
-- has_session.lua: checks a login session of the dashboard (see set_session.lua).
-- Request  owner, hash (of the token)
-- Reply    is_valid

local protocol = require('protocol')

return protocol.operation(function(q, request)
  local expires_at = redis.call('ZSCORE', q.root .. 'sessions:' .. request.owner, request.hash)
  return { is_valid = expires_at and tonumber(expires_at) > q.now }
end)
end)()
redis.register_function{ function_name = 'dtq_previous_enqueue', callback = modules['operations/enqueue'], flags = {  } }
redis.register_function{ function_name = 'dtq_previous_relay', callback = modules['operations/relay'], flags = {  } }
redis.register_function{ function_name = 'dtq_previous_run_schedule', callback = modules['operations/run_schedule'], flags = {  } }
redis.register_function{ function_name = 'dtq_previous_change_schedule', callback = modules['operations/change_schedule'], flags = {  } }
redis.register_function{ function_name = 'dtq_previous_claim', callback = modules['operations/claim'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_settle', callback = modules['operations/settle'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_renew', callback = modules['operations/renew'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_report', callback = modules['operations/report'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_begin_once', callback = modules['operations/begin_once'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_end_once', callback = modules['operations/end_once'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_advance', callback = modules['operations/advance'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_cancel_steps', callback = modules['operations/cancel_steps'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_signal', callback = modules['operations/signal'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_exchange', callback = modules['operations/exchange'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_due_kept_steps', callback = modules['operations/due_kept_steps'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_delete_kept_steps', callback = modules['operations/delete_kept_steps'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_cancel', callback = modules['operations/cancel'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_requeue', callback = modules['operations/requeue'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_run_now', callback = modules['operations/run_now'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_discard', callback = modules['operations/discard'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_drop_signals', callback = modules['operations/drop_signals'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_prune', callback = modules['operations/prune'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_pause', callback = modules['operations/pause'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_set_limits', callback = modules['operations/set_limits'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_list_queue', callback = modules['operations/list_queue'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_heartbeat', callback = modules['operations/heartbeat'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_deregister', callback = modules['operations/deregister'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_declare', callback = modules['operations/declare'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_release_receipts', callback = modules['operations/release_receipts'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_identity', callback = modules['operations/identity'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_add_to_series', callback = modules['operations/add_to_series'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_try_lock_sampling', callback = modules['operations/try_lock_sampling'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_set_session', callback = modules['operations/set_session'], flags = { 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_next_work', callback = modules['operations/next_work'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_may_start', callback = modules['operations/may_start'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_get', callback = modules['operations/get'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_find_by_key', callback = modules['operations/find_by_key'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_list', callback = modules['operations/list'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_history', callback = modules['operations/history'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_steps', callback = modules['operations/steps'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_with_unreadable_signals', callback = modules['operations/with_unreadable_signals'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_queue_status', callback = modules['operations/queue_status'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_limits', callback = modules['operations/limits'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_schedules', callback = modules['operations/schedules'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_fleet', callback = modules['operations/fleet'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_series', callback = modules['operations/series'], flags = { 'no-writes', 'allow-oom' } }
redis.register_function{ function_name = 'dtq_previous_has_session', callback = modules['operations/has_session'], flags = { 'no-writes', 'allow-oom' } }
