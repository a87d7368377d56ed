-- create.lua: creates tasks, unless another task has one of their keys.

local backlog = require('backlog')
local due = require('due')
local keys = require('keys')
local latest_calls = require('latest_calls')
local merging = require('merging')
local order = require('order')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')
local workflows = require('workflows')

local create = {}

-- Returns the time at which a task becomes ready; nil if it is ready now. `from`: when its delay begins.
local function due_time(q, how, from)
  local time = how.at
  if not time and how.delay then time = (from or q.now) + how.delay end
  if time and time > q.now then return time end
  return nil
end

-- Returns the reply for an existing task: `<word> <id>`, or `<word>_other <id>` if that task has other arguments.
local function existing(word, owner, payload, options, id)
  local is_other = owner and not tasks.has_payload(owner, payload, options)
  return word .. (is_other and '_other ' or ' ') .. id
end

-- Returns the reply if a call is merged into another task. Otherwise returns nil, and true if that task needs a
-- successor.
local function merge(q, priority, name, payload, options, how)
  local task, continues = merging.merge(q, name, {
    payload = payload, options = options, priority = tonumber(priority),
    time = due_time(q, how) or q.now, is_fixed = (how.at or 0) > q.now, delay = how.delay, max_wait = how.max_wait,
  })
  if not task or continues then return nil, continues end
  keys.merge(q, task.id, name, options)
  latest_calls.set(q, task.id, name, options)
  return 'existing ' .. task.id
end

-- Returns the reply if another task has the idempotency key of the new task.
function create.duplicate(q, name, payload, options)
  local task = options.idempotency_key and keys.find(q, name, options.idempotency_key)
  if not task then return nil end
  if not task.ended then workflows.join(q, task, options) end
  return existing(task.ended and 'existing' or 'in_progress', task, payload, options, task.id)
end

-- A dropped step does not count, because a call that joins it revives it.
local function is_being_cancelled(q, task)
  return task.record.cancel and not task.record.dropped and not workflows.has_committed(q, task)
end

-- Returns the reply if another task has the unique key of the new task. Otherwise returns nil, and whether the new task
-- is the successor of a task that continues from its checkpoint. The depth limit does not apply to such a successor.
-- `tail`: see `order.tail`.
local function conflict(q, priority, name, payload, options, how, tail)
  if options.merges then
    if not tail.is_empty then return merge(q, priority, name, payload, options, how) end
  elseif options.unique_key then
    local owner, id = keys.unique_owner(q, name, options)
    local is_cancelled = owner and is_being_cancelled(q, owner)
    if not id or (is_cancelled and not tasks.is_started_workflow(owner)) then return nil end
    if owner then workflows.join(q, owner, options) end
    return existing(is_cancelled and 'in_progress' or 'existing', owner or tasks.find(q, id), payload, options, id)
  end
end

-- Returns a new task that is not ready yet.
function create.reserve(q, priority, name, payload, options)
  local id = ready.reserve(q, priority)
  if ready.is_ahead(q, priority, id) then options.enqueued = q.now end
  return { id = id, attempt = 1, name = name, payload = payload, options = options, record = {} }
end

-- Stores a task, unless another task owns one of its keys or the queue is full.
-- text   the options as JSON
-- how    see operations/enqueue.lua
-- full   if the queue is at its depth limit: the reply that refuses a new task
-- Returns the reply. For a new task, returns its id, `true`, and its due time if it is not ready.
function create.enqueue(q, priority, name, payload, options, text, how, full)
  priority = tostring(priority)
  if string.find(how, '^simple') then
    how = {}
  else
    how = tasks.decode(how)
  end
  if how.age then
    options.ttl_from = math.max(0, q.now - how.age)
    text = cjson.encode(options)
  end
  local tail = order.applies(options) and order.tail(q, name, options)
  local duplicate = create.duplicate(q, name, payload, options)
  if duplicate then return duplicate end
  local answer, needs_successor = conflict(q, priority, name, payload, options, how, tail)
  if answer then return answer end
  if full and not needs_successor then return full end

  local time = due_time(q, how)
  local id
  if tail and order.must_wait(q, tail, name, options) and not (time and options.merges) then
    local task = create.reserve(q, priority, name, payload, options)
    id = task.id
    time = due.NEVER
    order.wait(q, task)
  elseif time then
    local task = create.reserve(q, priority, name, payload, options)
    id = task.id
    -- The delay counts from the time in the id, which readers show as the time of the enqueue.
    time = due_time(q, how, options.enqueued or math.min(ready.time(id), q.now + 1))
    backlog.delay(q, task, 'delayed', time, how.delay)
  else
    id = ready.first_id(backlog.add_entry(q, priority, name, payload, options, text))
  end
  if tail then order.join(tail, id) end
  if options.merges then latest_calls.set(q, id, name, options) end
  keys.take(q, id, name, options)
  queue.event(q, 'queued', id, 1)
  return id, true, time
end

return create
