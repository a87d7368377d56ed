-- create.lua: creates tasks, unless another task has one of their keys.

local due = require('due')
local flags = require('flags')
local keys = require('keys')
local limits = require('limits')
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

-- Gives a waiting task the time to live of a call, from the time of that call, and the longer of their retentions.
local function merge_lifetime(q, holder, options)
  local own = holder.options
  own.ttl, own.ttl_from = options.ttl, options.ttl and (options.ttl_from or q.now)
  local retention = math.max(own.retention or tasks.RETENTION, options.retention or tasks.RETENTION)
  own.retention = retention ~= tasks.RETENTION and retention or nil
end

-- Merges a call into a waiting task. `changes`: its new `payload`, `group` and `meta` if `replaces` is set, and if `reschedules`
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
    ready.record_size(q, changes.payload)
    holder.payload, holder.new_payload, holder.options.group = changes.payload, changes.payload, options.group
    holder.options.meta, holder.options.payload_hash = options.meta, options.payload_hash
  end

  if not is_queued then
    local time = changes.reschedules and (changes.time or q.now) or holder.record.due
    if changes.reschedules then holder.record.delay = not changes.time and 0 or changes.delay end
    holder.record.due = math.min(time, tasks.deadline(holder) or time)
    tasks.write(q, holder.id, holder.record, holder.payload)
    due.set(q, holder.id, holder.record.due)
  elseif changes.time then
    due.add(q, holder, 'delayed', changes.time, changes.delay)
  elseif moves then
    tasks.make_ready(q, holder, tasks.priority(holder))
  else
    tasks.update_merged(q, holder)
  end
  if changes.reschedules and (changes.time or not is_queued) then
    queue.event(q, 'retry_scheduled', holder.id, holder.attempt)
  end
end

-- Returns the reply for an existing task. `word` is changed if that task has another payload.
local function existing(word, holder, payload, options, id)
  local is_other = holder and not tasks.has_payload(holder, payload, options)
  return word .. (is_other and '_other ' or ' ') .. id
end

-- Applies the conflict rule of a new task whose unique key is held, and returns the reply.
local function resolve(q, name, payload, options, how, holder, id)
  local rule = how.on_conflict
  if not rule and holder then workflows.join(q, holder, options) end
  if not rule then return existing('existing', holder or tasks.find(q, id), payload, options, id) end
  -- A workflow that has begun is like a running task.
  local is_waiting = holder and holder.status ~= 'running' and not holder.defect and not flags.has(holder, flags.WORKFLOW_KEYS)
  if rule == 'error' or not is_waiting then return 'unique ' .. id end
  -- A workflow must get the result of exactly the call that it made.
  local is_awaited = holder.options.step or holder.options.was_step or flags.has(holder, flags.WAITERS)
  if options.step or is_awaited or holder.options.ordered then return 'unique ' .. id end

  -- A task that would expire before it is due has no due time to keep.
  local would_expire = holder.record.due and holder.record.due == tasks.deadline(holder)
  local changes = { replaces = rule ~= 'reschedule', reschedules = rule ~= 'replace' or would_expire, payload = payload }
  local time = changes.reschedules and due_time(q, how)
  if time and rule == 'debounce' then time = math.min(time, tasks.enqueued_at(holder) + how.max_wait) end
  changes.time, changes.delay = time and time > q.now and time or nil, how.delay
  merge(q, holder, options, changes)
  keys.merge(q, id, name, options)
  return existing('existing', holder, payload, options, id)
end

-- Returns the reply if another task has a key of the new task; nil otherwise.
local function conflict(q, name, payload, options, how)
  if options.idempotency_key then
    local task = keys.owner(q, name, options)
    if task and not task.ended then workflows.join(q, task, options) end
    if task then return existing(task.ended and 'existing' or 'in_progress', task, payload, options, task.id) end
  end
  if options.unique_key then
    local holder, id = keys.holder(q, name, options)
    if id then return resolve(q, name, payload, options, how, holder, id) end
  end
end

-- Returns a new task that is not ready yet.
local function reserve(q, priority, name, payload, options)
  local id = ready.reserve(q, priority)
  if ready.is_ahead(q, id) then options.enqueued = q.now end
  return { id = id, attempt = 1, name = name, payload = payload, options = options, record = {} }
end

-- Stores a task, unless another one has one of its keys, or `full` is the reply that refuses it. `text`: its options as
-- JSON. `how`: see operations/enqueue.lua. Returns the reply; for a new task the reply is its id, followed by `true` and its due
-- time if it is not ready.
function create.enqueue(q, priority, name, payload, options, text, how, full)
  local is_simple = how == 'simple' or how == 'keyed'
  how = is_simple and {} or tasks.decode(how)
  if how.age then
    options.ttl_from = math.max(0, q.now - how.age)
    text = cjson.encode(options)
  end
  local answer = conflict(q, name, payload, options, how) or full
  if answer then return answer end
  local time = due_time(q, how)
  local id
  if options.ordered then order.continue(q, name, options) end
  if options.ordered and not order.is_first(q, nil, name, options) then
    local task = reserve(q, priority, name, payload, options)
    id = task.id
    time = due.NEVER
    order.wait(q, task)
  elseif time then
    local task = reserve(q, priority, name, payload, options)
    id = task.id
    -- The delay counts from the time in the id, which readers show as the time of the enqueue.
    time = due_time(q, how, options.enqueued or math.min(ready.time(id), q.now + 1))
    due.add(q, task, 'delayed', time, how.delay)
  else
    id = tasks.add_entry(q, priority, name, payload, options, text ~= '' and text or nil, is_simple)
  end
  if options.ordered then order.join(q, id, name, options) end
  keys.take(q, id, name, options)
  queue.event(q, 'queued', id, 1)
  return id, true, time
end

return create
