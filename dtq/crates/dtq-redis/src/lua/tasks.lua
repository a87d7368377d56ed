-- tasks.lua: the state of a task, and the format of its record. Only this file encodes records, except that workers
-- encode most of the record of a task that succeeded (see successes.lua).
--
-- The id of a task comes from the name of its first entry (see ready.lua). A task without a record is in its first
-- attempt, at that entry: running if the entry is pending, else queued. A record is a JSON object, then a line break
-- and the payload, if it has one:
--
--   tasks         hash: the records of unfinished tasks
--                   status         `delayed`, `retrying` or `waiting`: the record has the payload, `name`, `options`
--                                  and `due`
--                   since          with `due`: when the task got its status
--                   delay          with `due`: the length of the wait, unless the task waits for an instant
--                   entry          without `status`: its current entry. A payload in the record replaces that of the
--                                  entry.
--                   merged         the options in MERGED, which replace those of the entry
--                   payload_hash   with a payload: replaces this option of the entry
--                   cancel         reason of a cancellation request
--                   dropped        the step that made this request, see `StepStore::cancel_steps`
--                   interrupted    the request came during this attempt of a workflow, so a retry has no delay
--                   permit         see limits/permits.lua
--                   suspended      what a workflow waits for, see workflows.lua
--                   started        when the attempt began, if its lease was renewed
--                   damaged        the record replaces one that could not be parsed
--   done:<time>   hash: a record for each task that was enqueued in this tenth of a second and is finished. It
--                 expires with the last of them. After the payload follows the result: the last `result` bytes.
--   done:<id>     string: the record of a finished task whose retention is not the default hour
--                   name, options, ended
--                   status            unless it is `succeeded`
--                   started, worker   of the attempt that succeeded
--                   dead, discarded   its entry in the stream of dead letters, or when it was discarded
--
-- A record begins with `{ "entry"`, with that space, until it first changes after its task got that entry: see
-- `tasks.is_fresh`.
--
-- All records may have: `failures`, a list of texts, see `tasks.add_failure`; `flags`, see flags.lua;
-- `from`, the entry of the attempt whose settlement led here, which is left out after a first attempt that succeeded.
-- Times are in ms.
--
-- Options are a JSON object, too. An entry has them if any differs from the default:
--   id, attempt, reclaimed, checkpoint     of later entries than the first
--   suspect                                see suspects.lua
--   ready                                  when the task became ready, if that is not the time in the entry's name
--   enqueued                               when it was enqueued, if that is not the time in its id
--   max_attempts (0 for no limit), max_crashes, timeout, retention, dead_letter, ttl, workflow, keeps_record
--   crashes                                how many attempts were lost with their worker
--   priority                               replaces the one in the id, after a merged call or a change
--   ttl_from                               when `ttl` began, if at a merged call or at the insert into an outbox
--   requeued                               `[times, attempts before, time]`
--   group                                  see limits.lua
--   schedule                               the schedule whose later runs supersede its retries and cover its period
--   ordered, order, position               see order.lua
--   submitter                              see `NewTask::submitter`
--   on_failure                             see on_failure.lua
--   meta                                   the metadata: an object of strings
--   step, was_step                         see workflows.lua; `was_step`: its step before it was requeued
--   step_kind, inherits_protection,
--   step_deadline                          see `WorkflowStep`
--   first_claimed                          see `StepDeadline::first_claimed_at`
--   idempotency_key, unique_key, ..        see keys.lua
--   merges                                 see merging.lua
--   payload_hash                           of a task with a key: equal arguments have the same one, see canonical.rs
--
-- A task with a damaged record has a `defect`, like one with an invalid entry. It does not start again: the claim or
-- the settlement that finds it makes it a dead letter.

local due = require('due')
local flags = require('flags')
local parse = require('parse')
local queue = require('queue')
local ready = require('ready')

local tasks = {
  RETENTION = 3600000, DEAD_LETTER_RETENTION = 30 * 86400000, FAILURES = 20, MAX_ATTEMPTS = 30, MAX_CRASHES = 5,
}

-- The name of a task whose name was lost with its record. It is not a valid name.
tasks.UNKNOWN_NAME = '(unknown)'

local DAMAGED = 'its stored record is damaged; another program may have overwritten it'

-- As `TaskSummary::PAYLOAD_PREVIEW`.
local PAYLOAD_PREVIEW = 160

local MAX_COUNT = 2 ^ 32 - 1

-- REPLACED: the options that a merged call overwrites. MERGED: all options that it can change without a new entry.
tasks.REPLACED = { 'meta', 'timeout', 'max_crashes', 'dead_letter', 'on_failure' }
local MERGED = queue.extend({ 'ttl', 'ttl_from', 'retention', 'max_attempts', 'checkpoint' }, tasks.REPLACED)

-- Returns the options of a new task from their JSON text, which is empty if it has none.
function tasks.decode(text)
  if text == '' then return {} end
  return cjson.decode(text)
end

-- Returns whether a task is a workflow that has started.
function tasks.is_started_workflow(task)
  return flags.has(task, flags.STARTED_WORKFLOW)
end

-- Returns whether a task is begun work, see `TaskStore::claim`.
function tasks.is_begun(task)
  local options = task.options
  return not options.group and (options.step or options.was_step or tasks.is_started_workflow(task))
end

-- Returns the priority of a task, from 0 to 9. It is the first digit of the id, unless it was changed.
function tasks.own_priority(task)
  return task.options.priority or tonumber(string.sub(task.id, 1, 1))
end

-- Returns the stream in which a task becomes ready.
function tasks.ready_stream(task)
  if not tasks.is_started_workflow(task) then return tasks.own_priority(task) end
  return task.record.cancel and ready.CANCELLED or ready.RESUMED
end

-- Returns the limit of attempts in some options, which may be infinite.
function tasks.max_attempts(options)
  if options.max_attempts == 0 then return math.huge end
  return options.max_attempts or tasks.MAX_ATTEMPTS
end

-- Returns how many attempts a task in the backlog has used.
function tasks.used_attempts(task)
  if task.status == 'retrying' then return task.attempt end -- The number grows when the retry is promoted.
  return task.attempt - 1
end

-- Sets the limit of attempts. MAX_COUNT (`UNLIMITED_ATTEMPTS` in Rust) or more means no limit.
function tasks.set_max_attempts(task, limit)
  if limit >= MAX_COUNT then
    task.options.max_attempts = 0
  elseif limit == tasks.MAX_ATTEMPTS then
    task.options.max_attempts = nil -- Defaults are not stored.
  else
    task.options.max_attempts = limit
  end
end

-- Raises the retention of a task to at least this many ms.
function tasks.raise_retention(task, retention)
  retention = math.max(retention, task.options.retention or tasks.RETENTION)
  if retention == tasks.RETENTION then retention = nil end -- Defaults are not stored.
  task.options.retention = retention
end

-- Raises the limit of attempts, so that `count` are left.
function tasks.allow_attempts(task, used, count)
  tasks.set_max_attempts(task, math.max(tasks.max_attempts(task.options), used + count))
end

-- Returns when a task was enqueued.
function tasks.enqueued_at(task)
  return task.options.enqueued or ready.time(task.id)
end

-- Returns the time after which a task must not start, or nil.
function tasks.deadline(task)
  if not task.options.ttl or tasks.is_started_workflow(task) then return nil end
  -- A requeue removes the time to live, but in format 1 it has started it again.
  local requeued_at = task.options.requeued and task.options.requeued[3]
  return task.options.ttl + (task.options.ttl_from or requeued_at or tasks.enqueued_at(task))
end

-- Returns whether the time to live of a task has ended. It does not apply to a reclaimed task, which had started.
function tasks.is_expired(q, task)
  if task.options.reclaimed then return false end
  local deadline = tasks.deadline(task)
  return deadline ~= nil and deadline <= q.now
end

-- Returns when the task at an entry became ready.
function tasks.ready_since(task)
  return task.options.ready or ready.time(task.entry)
end

-- Returns the records of unfinished tasks as text; false for a task without a record.
function tasks.records(q, ids)
  return redis.call('HMGET', q.root .. 'tasks', unpack(ids))
end

-- Returns the record of one unfinished task as text; false if it has none.
function tasks.text(q, id)
  return redis.call('HGET', q.root .. 'tasks', id)
end

-- Returns the start of a *fresh* record: one that is unchanged since its task got this entry. A claim need not decode
-- such a record. The space marks it, because cjson writes no spaces when it encodes a changed record.
local function fresh_start(entry)
  return '{ "entry":"' .. entry .. '"'
end

-- Returns whether the text of a record is unchanged since its task got this entry.
function tasks.is_fresh(text, entry)
  local start = fresh_start(entry)
  return string.sub(text, 1, #start) == start and string.sub(text, -1) == '}'
end

-- Returns whether the text of a record is fresh, and has no other field than this entry.
function tasks.has_only_entry(text, entry)
  return text == fresh_start(entry) .. '}'
end

-- Returns the record of an unfinished task from its text, and its payload if it has one. The record is empty without a
-- text.
local function decode_record(text)
  if not text then return {} end
  local record, payload = parse.record(text)
  return record or { damaged = true }, payload
end

-- Marks a task whose record cannot be trusted.
function tasks.set_damaged(task)
  task.record.damaged = true
  task.defect = DAMAGED
end

-- Writes the record of an unfinished task.
function tasks.write(q, id, record, payload)
  local text = cjson.encode(record)
  if payload then text = text .. '\n' .. payload end
  redis.call('HSET', q.root .. 'tasks', id, text)
end

-- Writes the changed record of a task at an entry.
function tasks.update(q, task)
  task.record.entry = task.entry
  tasks.write(q, task.id, task.record, task.new_payload)
  task.has_record = true
end

-- Like `update`, after a merged call has changed options. An entry cannot be changed.
function tasks.update_merged(q, task)
  task.record.merged = {}
  task.record.payload_hash = task.options.payload_hash
  task.new_payload = task.payload
  for _, name in ipairs(MERGED) do task.record.merged[name] = task.options[name] end
  tasks.update(q, task)
end

-- Records when a running attempt began. Until the first renewal, the lease contains that time. Returns the reason of a
-- requested cancellation.
function tasks.record_start(q, id, entry, text, started)
  local record, payload = decode_record(text)
  if not record.started then
    record.entry = entry
    record.started = started
    tasks.write(q, id, record, payload)
  end
  return record.cancel
end

-- Adds a decoded record to a task. Its payload and its merged options replace those of the entry.
local function attach_record(task, record, payload)
  task.record = record
  task.new_payload = payload
  task.has_record = true
  task.payload = payload or task.payload
  if record.damaged then tasks.set_damaged(task) end
  if not task.options then return end -- The caller knows only the id of the task.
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

-- Returns whether a task has the arguments of a call, or had them before it was pruned. `options`: those of the call.
-- `other_hashes`: see `PayloadHashes::others`; may be nil. A damaged record may have had any arguments.
function tasks.has_payload(task, payload, options, other_hashes)
  if task.record.damaged then return true end
  local hash = task.options.payload_hash
  if not hash then return task.payload == payload end
  for _, other in ipairs(other_hashes or {}) do
    if other == hash then return true end
  end
  return options.payload_hash == hash
end

-- Returns the submitter of a task, or nil. Up to format 3, only its key has it.
function tasks.submitter(task)
  return task.options.submitter or string.match(task.options.idempotency_key or '', '^dtq%-submitter:([^:]*):')
end

-- Returns whether a payload has secrets, which the hash of a call that merges ignores.
function tasks.has_secrets(payload)
  return (string.find(payload, '{"$secret":"', 1, true) or string.find(payload, ',"$secret":"', 1, true)) ~= nil
end

-- Replaces the hash of a task's payload, if it has one.
function tasks.set_payload_hash(task, hash)
  task.options.payload_hash = task.options.payload_hash and hash
end

-- Returns the head of a task (see ready.lua). `text`: its options as JSON, or nil or empty.
function tasks.head(name, text)
  if not text or text == '' then return name end
  return name .. ' ' .. text
end

-- Returns the name in a head, and the options as JSON if there are any.
function tasks.split_head(head)
  local name_end = string.find(head, ' {', 1, true)
  if not name_end then return head end
  return string.sub(head, 1, name_end - 1), string.sub(head, name_end + 1)
end

-- Returns the options of an entry as JSON if it has the form `<name> <payload> options <JSON>`. In the other forms
-- (see ready.lua), any options are in the head.
local function separate_options(fields)
  local form, value = fields[3], fields[4]
  return form ~= 'id' and value
end

-- Returns the head of the task at an entry.
function tasks.head_of_entry(fields)
  return tasks.head(fields[1], separate_options(fields))
end

-- Returns the task at an entry, without its record. `defect` is set if another program has written an invalid entry.
function tasks.open(entry, fields)
  local name, payload = fields[1], fields[2]
  local text = separate_options(fields)
  if not text then name, text = tasks.split_head(name) end
  local options
  if text then
    options = parse.options(text)
  else
    options = {}
  end

  local defect = false
  if not options then
    defect = 'invalid options: ' .. text
    options = {}
  elseif not parse.is_name(name) then
    defect = 'invalid task name: it has a brace or is not ASCII'
  end
  return {
    id = options.id or ready.first_id(entry), entry = entry, attempt = options.attempt or 1,
    name = name, payload = payload,
    options = options, record = {}, defect = defect,
    has_record = false, -- A ninth field makes Lua allocate 16 slots, so later fields need no rehash.
  }
end

-- Returns the task at an entry, with its record.
function tasks.load(q, entry, fields)
  local task = tasks.open(entry, fields)
  tasks.attach(task, tasks.text(q, task.id))
  return task
end

-- Returns a delayed, retrying or waiting task, whose record has everything about it.
local function delayed_task(id, record, payload)
  return {
    id = id, status = record.status, attempt = record.options.attempt or 1, name = record.name, payload = payload,
    options = record.options, record = record, has_record = true, defect = record.damaged and DAMAGED,
  }
end

-- Returns the queued or running task with this id, without its record; nil if it is not at the entry. Without an
-- `entry`, looks at the task's first one.
local function find_at_entry(q, id, entry)
  local fields
  if entry then
    fields = ready.read(q, entry)
  else
    entry, fields = ready.read_first(q, id)
  end
  local task = fields and tasks.open(entry, fields)
  if not task or task.id ~= id then return nil end
  task.status = ready.owner(q, entry) and 'running' or 'queued'
  return task
end

-- Returns a task whose damaged record does not say where it is. It is looked up among the due times, and then at its
-- first entry. If it is at neither, it counts as queued, and has no `entry`.
local function find_misplaced(q, id, text, record, payload)
  local status, time = due.find(q, id)
  if status then
    local replacement = { damaged = true, status = status, name = tasks.UNKNOWN_NAME, options = {}, due = time }
    return delayed_task(id, replacement, text) -- The damaged text is kept as the payload.
  end

  local task = find_at_entry(q, id, nil)
    or { id = id, status = 'queued', attempt = 1, name = tasks.UNKNOWN_NAME, payload = '', options = {} }
  attach_record(task, record, payload)
  return task
end

-- Returns an unfinished task, with its status; nil if the task is unknown or finished.
function tasks.find_unfinished(q, id)
  local text = tasks.text(q, id)
  local record, payload = decode_record(text)
  if record.status then return delayed_task(id, record, payload) end
  if record.damaged and not record.entry then return find_misplaced(q, id, text, record, payload) end

  local task = find_at_entry(q, id, record.entry)
  if task and text then attach_record(task, record, payload) end
  return task
end

-- Returns whether a task is unfinished, without decoding it in its first attempt.
function tasks.is_unfinished(q, id)
  local _, fields = ready.read_first(q, id)
  return (fields or tasks.find_unfinished(q, id)) ~= nil
end

-- Returns whether an entry repeats a task that is elsewhere or has finished. If the record names a place where the task
-- is not, this marks it as damaged instead.
function tasks.check_duplicate(q, task)
  local is_first_entry = not task.options.id
  local is_current_entry = task.record.entry == task.entry
  if is_first_entry or is_current_entry or task.record.damaged then return false end

  local is_delayed_or_finished = not task.record.entry
  if is_delayed_or_finished or tasks.find_unfinished(q, task.id) then return true end
  tasks.set_damaged(task)
  return false
end

-- Returns the key of the records of the tasks that were enqueued in the same tenth of a second: `done:17960251401` for
-- the task `5-1796025140123-7`.
local function finished_key(q, id)
  local time_end = string.find(id, '-', 3, true) - 1 -- The time begins at 3, after the priority and a hyphen.
  return q.root .. 'done:' .. string.sub(id, 3, time_end - 2)
end

-- Returns whether a task that has ended with a status is a kept step, see workflows.lua.
function tasks.is_kept_step(task, status)
  local options = task.options
  if not (options.step or options.was_step) or status == 'dead_lettered' then return false end
  if status == 'succeeded' then return options.requeued ~= nil end
  return tasks.is_started_workflow(task)
end

-- Returns whether a task is a workflow that may not have finished its cleanups, judging by its latest failure.
function tasks.may_owe_cleanups(task)
  local kind = tasks.is_started_workflow(task) and tasks.last_failure(task)
  return kind == 'cleanup' or kind == 'unknown_task'
end

-- Returns for how many more ms the record of the dead letter with this id is kept: 0 if it is gone, or infinity.
function tasks.time_left(q, id)
  local left = redis.call('PTTL', q.root .. 'done:' .. (id or ''))
  return left == -1 and math.huge or math.max(0, left)
end

-- Returns for how many ms the record of a task is kept after it has ended with a status. That is infinite for a dead
-- letter that holds its group or may owe a cleanup.
function tasks.retention(task, status)
  local own = task.options.retention or tasks.RETENTION
  if status == 'dead_lettered' then
    local is_needed = task.options.ordered == 'hold' or tasks.may_owe_cleanups(task)
    return is_needed and not task.record.discarded and math.huge or math.max(own, tasks.DEAD_LETTER_RETENTION)
  end
  if tasks.is_kept_step(task, status) then return math.max(own, tasks.DEAD_LETTER_RETENTION) end
  return own
end

-- Returns a finished task from its decoded record. `body`: its payload, followed by its result if it has one.
local function finished_task(id, record, body)
  local options = record.options or {}
  if not record.status then
    record.status = 'succeeded'
    record.from = record.from or id
  end
  local payload, result = body, nil
  if record.result then
    local payload_size = #body - record.result
    payload, result = string.sub(body, 1, payload_size), string.sub(body, payload_size + 1)
  end
  return {
    id = id, status = record.status, attempt = options.attempt or 1, name = record.name, options = options,
    payload = payload, result = result, record = record, ended = record.ended,
  }
end

-- Returns a finished task from the record that a worker has just encoded.
function tasks.decode_finished(id, text)
  return finished_task(id, queue.decode(text))
end

-- Returns a finished task from its stored record. Returns nil if its retention is over, and nil and true if the record
-- is damaged.
local function open_finished(q, id, text)
  local record, body = parse.finished(text)
  if not record then return nil, true end
  local task = finished_task(id, record, body)
  if task.ended + tasks.retention(task, task.status) <= q.now then return nil end
  return task
end

-- Searches the dead letters since a task was enqueued, and returns the id of its entry. Only a damaged record needs
-- this.
function tasks.find_dead_entry(q, id)
  local from = queue.digits(ready.time(id))
  repeat
    local page = redis.call('XRANGE', q.root .. 'dead', from, '+', 'COUNT', queue.BATCH)
    for _, entry in ipairs(page) do
      -- `entry[2][2]` is the value of the `id` field, see `add_dead_letter`.
      if entry[2][2] == id then return entry[1] end
      from = '(' .. entry[1]
    end
  until #page < queue.BATCH
end

-- Returns the record of a finished task as text, or false. Also returns whether it is in a hash.
function tasks.finished_text(q, id)
  local hashed = redis.call('HGET', finished_key(q, id), id)
  return hashed or redis.call('GET', q.root .. 'done:' .. id), hashed ~= false
end

-- Returns a finished task; nil if the task is unknown or unfinished. If its record is damaged, it counts as a dead
-- letter if it is in their list, and else as failed.
function tasks.find_finished(q, id)
  local text, hashed = tasks.finished_text(q, id)
  if not text then return nil end
  local task, is_damaged = open_finished(q, id, text)
  if not is_damaged then return task end

  local dead -- A dead letter has a key of its own, because of its long retention.
  if not hashed then dead = tasks.find_dead_entry(q, id) end
  task =
    finished_task(id, { status = dead and 'dead_lettered' or 'failed', name = tasks.UNKNOWN_NAME, ended = q.now }, text)
  task.record.dead = dead
  tasks.set_damaged(task)
  tasks.add_failure(q, task, 'undecodable', task.defect)
  return task
end

-- Returns a task, with its status; nil if the task is unknown.
function tasks.find(q, id)
  local is_valid_id = string.find(id, '^%d%-%d%d%d+%-%d+$')
  if not is_valid_id then return nil end
  return tasks.find_unfinished(q, id) or tasks.find_finished(q, id)
end

-- Returns a failure as the text `<attempt> <start> <end> <kind> <length of worker> <worker><message>`. It is not an
-- object, because each later attempt decodes and encodes it several times, and cjson is much slower with numbers.
local function encode_failure(q, task, kind, message)
  local worker = task.worker or ''
  return queue.digits(task.attempt) .. ' ' .. queue.digits(task.started or q.now) .. ' ' .. q.now_text .. ' '
    .. kind .. ' ' .. queue.integer(#worker) .. ' ' .. worker .. message
end

-- Returns the kind and the message of a failure; nil if there is no text.
local function read_failure(text)
  local kind, worker_length, rest = string.match(text or '', '^%d+ %d+ %d+ ([^ =]+)%S* (%d+) (.*)$')
  if not kind then return nil, nil end
  return kind, string.sub(rest, worker_length + 1)
end

-- Adds a failure to the record of a task, which keeps the latest FAILURES. If an attempt failed, `task.started` and
-- `task.worker` describe it. `superseded_by` is the full id of a task, or nil. It follows the kind, as in
-- `superseded=default:5-1700000000000-0`.
function tasks.add_failure(q, task, kind, message, superseded_by)
  local failures = task.record.failures or {}
  -- Of repeated postponements only the first and the latest are kept, so that they do not displace other failures.
  local is_postponement = kind == 'missing_key' or kind == 'undecodable'
  local is_third_in_a_row = is_postponement
    and read_failure(failures[#failures]) == kind and read_failure(failures[#failures - 1]) == kind
  if is_third_in_a_row then table.remove(failures) end

  if superseded_by then kind = kind .. '=' .. superseded_by end
  failures[#failures + 1] = encode_failure(q, task, kind, message)
  if #failures > tasks.FAILURES then table.remove(failures, 1) end
  task.record.failures = failures
end

-- Returns the kind and the message of the latest failure of a task, or nil.
function tasks.last_failure(task)
  local failures = task.record.failures
  return read_failure(failures and failures[#failures])
end

-- Options that belong to one entry of a task, and to no later one.
local OF_ENTRY = { id = true, attempt = true, reclaimed = true, suspect = true, checkpoint = true, ready = true }

-- Returns the options of a task without an entry; nil if all have their default values.
function tasks.own_options(task)
  local own
  if task.attempt ~= 1 then own = { attempt = task.attempt } end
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
    status = status, name = task.name, options = tasks.own_options(task) or {},
    due = time, delay = delay, since = q.now,
    from = task.from, dropped = record.dropped,
    failures = record.failures, flags = record.flags, cancel = record.cancel, suspended = task.suspended,
  }, task.payload)
end

-- Writes the record of a task that has a new entry. It is fresh, unless the old record was damaged.
function tasks.write_ready(q, task, entry)
  local old = task.record
  local record = {
    from = task.from, failures = old.failures, flags = old.flags, cancel = old.cancel, dropped = old.dropped,
    suspended = task.suspended,
  }
  if old.damaged then
    record.entry = entry
    record.damaged = true
    return tasks.write(q, task.id, record)
  end
  local rest = '}'
  if next(record) then rest = ',' .. string.sub(cjson.encode(record), 2) end -- The JSON without its opening brace.
  redis.call('HSET', q.root .. 'tasks', task.id, fresh_start(entry) .. rest)
end

-- Returns a task as JSON for task_format.rs, with these of its failures.
function tasks.describe(task, failures)
  local record = task.record
  local since = record.since or record.ended
  if task.status == 'queued' and task.entry then since = tasks.ready_since(task) end
  return cjson.encode({
    status = task.status, name = task.name, options = task.options, failures = failures, since = since,
    due = record.due, started = record.started, ended = record.ended, discarded = record.discarded,
    worker = record.worker, cancel = record.cancel, suspended = task.status == 'waiting' and record.suspended or nil,
    submitter = tasks.submitter(task),
    is_started_workflow = tasks.is_started_workflow(task) or nil,
    wants_dead_letter = flags.has(task, flags.WANTS_DEAD_LETTER) or nil,
    has_waiters = flags.has(task, flags.WAITERS) or nil,
    is_joined = flags.has(task, flags.JOINED) or nil,
  })
end

-- Returns a task as listings show it: its description with the latest failure, a line break, and the start of the
-- payload.
function tasks.summary(task)
  local failures = task.record.failures
  return tasks.describe(task, failures and { failures[#failures] }) .. '\n'
    .. string.sub(task.payload, 1, PAYLOAD_PREVIEW)
end

-- Adds a dead letter to the list, and returns the id of its entry there. The entry has the summary, so that a listing
-- reads no payloads.
local function add_dead_letter(q, task)
  local summary = tasks.summary({
    status = 'dead_lettered', name = task.name, options = tasks.own_options(task) or {}, payload = task.payload,
    record = { ended = q.now, failures = task.record.failures, flags = task.record.flags },
  })
  local entry = redis.call('XADD', q.root .. 'dead', '*', 'id', task.id, 'summary', summary)
  if tasks.last_failure(task) == 'cleanup' then
    -- If `dead` was deleted by hand, the id may be too small for this stream.
    redis.pcall('XADD', q.root .. 'unfinished_sagas', entry, 'id', task.id, 'summary', summary)
  end
  return entry
end

-- Deletes the records of unfinished tasks.
function tasks.delete_records(q, ids)
  redis.call('HDEL', q.root .. 'tasks', unpack(ids))
end

-- Stores the encoded records of tasks that finish. `fields`: pairs of id and record. Takes ownership of that list.
-- `retention`: in ms, more than 0. `is_sorted`: the ids are in order.
function tasks.store_finished(q, fields, retention, is_sorted)
  if retention ~= tasks.RETENTION then
    local expiry = retention < math.huge and { 'PX', queue.digits(retention) } or {}
    for i = 1, #fields, 2 do redis.call('SET', q.root .. 'done:' .. fields[i], fields[i + 1], unpack(expiry)) end
    return
  end

  -- These records are only buffered here. queue.lua writes them.
  local by_key = q.finished or {}
  q.finished = by_key
  q.finished_retention = retention
  -- If the first and the last of the sorted ids have the same key, all of them do.
  local first_id, last_id = fields[1], fields[#fields - 1]
  local key = is_sorted and finished_key(q, first_id)
  local have_same_key = key and (first_id == last_id or key == finished_key(q, last_id))
  if have_same_key then
    by_key[key] = queue.extend(by_key[key], fields)
    return
  end
  for i = 1, #fields, 2 do
    key = finished_key(q, fields[i])
    local list = by_key[key] or {}
    by_key[key] = list
    list[#list + 1] = fields[i]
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
    record.started = task.started
    record.worker = task.worker
    record.result = result and #result
    if task.options.id then record.from = task.from end -- A first entry follows from the id.
  else
    record.status = status
    record.from = task.from
    record.cancel = task.record.cancel
    if status == 'dead_lettered' then record.dead = add_dead_letter(q, task) end
  end
  local text = cjson.encode(record) .. '\n' .. task.payload .. (result or '')
  tasks.store_finished(q, { task.id, text }, retention, true) -- One id is always sorted.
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
