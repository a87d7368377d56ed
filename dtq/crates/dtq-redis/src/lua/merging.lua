-- merging.lua: unique keys that merge calls. Their tasks have the `merges` option, and form an ordered group (see
-- order.lua) of at most two: one that has started, and its *successor*. `TaskStore::enqueue` and `TaskStore::settle`
-- state the rules.

local backlog = require('backlog')
local due = require('due')
local failing = require('failing')
local flags = require('flags')
local order = require('order')
local queue = require('queue')
local ready = require('ready')
local reports = require('reports')
local tasks = require('tasks')

-- If the arguments of a task have changed since it failed, its backoff is capped. The cap doubles between these bounds,
-- in ms.
local MIN_CHANGED_BACKOFF = 1000
local MAX_CHANGED_BACKOFF = 60000

local merging = {}

-- Returns the task with an id if a call may change it.
local function find_changeable(q, id)
  local task = id and tasks.find_unfinished(q, id)
  -- A task with a defect never runs, so a call that was merged into it would be lost.
  if not task or task.status == 'running' or task.defect then return nil end
  if tasks.is_started_workflow(task) or not task.options.merges then return nil end
  return task
end

-- Returns the task that supersedes a running one if its attempt does not succeed, or nil.
function merging.successor(q, task)
  if not task.options.merges or flags.has(task, flags.WORKFLOW_KEYS) then return nil end
  local last = order.members(q, task.name, task.options)[1]
  if last == task.id then return nil end
  local successor = find_changeable(q, last)
  if successor and successor.record.due then return successor end
  return nil
end

-- Returns whether a task has a checkpoint that is valid for the arguments of a call or a successor.
local function continues(task, call)
  return flags.has(task, flags.CHECKPOINT) and tasks.has_payload(task, call.payload, call.options)
end

-- Returns whether a task that would run again continues although it has a successor. It then gets the newer secrets.
function merging.continue_before(task, successor)
  if not continues(task, successor) then return false end
  task.payload = successor.payload
  return true
end

-- Returns the longest backoff after the failed attempt of a task, if the next one has the arguments of a call or a
-- successor.
local function max_backoff(task, call)
  local may_differ = tasks.has_secrets(call.payload) or not tasks.has_payload(task, call.payload, call.options)
  if not may_differ then return math.huge end
  return math.min(MIN_CHANGED_BACKOFF * 2 ^ (task.attempt - 1), MAX_CHANGED_BACKOFF)
end

-- Replaces the time to live of a task, unless its current one ends later. `ttl` and `deadline` are nil for no limit.
local function extend_ttl(task, ttl, deadline)
  if (deadline or math.huge) < (tasks.deadline(task) or math.huge) then return end
  task.options.ttl = ttl
  task.options.ttl_from = ttl and deadline - ttl
end

local function raise_priority(task, priority)
  if priority > tasks.own_priority(task) then task.options.priority = priority end
end

-- Returns when a task that is not retrying is due. Returns infinity if the task expires first, because its record then
-- contains the expiry instead of the due time.
local function own_due_time(q, task)
  if task.status ~= 'delayed' then return q.now end
  if task.record.due == tasks.deadline(task) then return math.huge end
  return math.max(q.now, task.record.due)
end

-- Gives a task the arguments and options of a call.
local function adopt(q, task, call)
  local own = task.options
  local new = call.options
  if task.entry then ready.record_size(q, task.entry, call.payload) end
  task.payload = call.payload
  own.payload_hash = new.payload_hash
  own.group = new.group
  for _, name in ipairs(tasks.REPLACED) do own[name] = new[name] end
  extend_ttl(task, new.ttl, new.ttl and new.ttl + (new.ttl_from or q.now))
  tasks.raise_retention(task, new.retention or tasks.RETENTION)
  raise_priority(task, call.priority)
  tasks.allow_attempts(task, tasks.used_attempts(task), tasks.max_attempts(new))
end

-- Returns the new due time of a task into which a call is merged, or nil if it keeps its own.
local function merged_due_time(q, task, call)
  if call.is_fixed then return call.time end
  if task.status == 'retrying' or task.options.suspect then return nil end
  local own = own_due_time(q, task)
  -- Only a debounced call can postpone the task, and only up to its `max_wait`.
  local latest = own
  if call.max_wait then latest = tasks.enqueued_at(task) + call.max_wait end
  local time = math.max(q.now, math.min(call.time, latest))
  if time == own then return nil end
  return time
end

-- Cuts the backoff of a retrying task if a call changes its arguments.
local function update_backoff(q, task, call)
  local record = task.record
  -- The call may extend the time to live of a retry that would have expired first.
  if record.due == tasks.deadline(task) then record.due = (record.since or record.due) + (record.delay or 0) end
  local failed_at = math.min(record.since or q.now, q.now)
  local time = math.max(failed_at + max_backoff(task, call), call.time)
  if time < record.due then
    record.due = time
    record.delay = time - failed_at
  end
end

-- Adds a withdrawn task to the suspects.
local function make_suspect(q, task)
  task.is_reclaimed = true
  backlog.make_ready(q, task, ready.SUSPECTS)
end

-- Merges a call into one task. Returns whether the task continues from its checkpoint.
local function merge_into(q, task, call)
  local is_continued = continues(task, call)
  local time = not is_continued and merged_due_time(q, task, call)
  local changes_lane = task.options.group ~= call.options.group or call.priority > tasks.own_priority(task)
  local moves = time or (task.status == 'queued' and changes_lane)
  local has_expiry = task.options.ttl and not task.options.reclaimed
  if moves then backlog.withdraw(q, task) end
  if task.status == 'retrying' then update_backoff(q, task, call) end
  if not is_continued then
    reports.drop_checkpoint(q, task)
    task.options.checkpoint = nil
  end
  adopt(q, task, call)

  if time then
    if call.is_fixed then failing.remove(q, task) end
    backlog.reschedule(q, task, 'delayed', time, call.delay)
  elseif moves and task.options.suspect then
    make_suspect(q, task)
  elseif moves then
    backlog.make_ready(q, task, tasks.ready_stream(task))
  elseif task.status == 'queued' then
    tasks.update_merged(q, task)
    if has_expiry then due.set_expiry(q, task.id, tasks.deadline(task)) end
  else
    backlog.rewrite(q, task)
    -- If the task's time to live had ended when its predecessor finished, it was not started then.
    if task.status == 'waiting' then order.continue(q, task.name, task.options) end
  end
  return is_continued
end

-- Merges a call into the tasks that wait with its key. Returns the newest of them, or nil if there are none. The second
-- result is true if that task continues from its checkpoint, in which case the caller must also create a successor.
--
-- `call` has `payload`, `options`, `priority` and its due `time`, which `is_fixed` if it is a future instant. It may
-- have `delay` and `max_wait`, see operations/enqueue.lua.
function merging.merge(q, name, call)
  local members = order.members(q, name, call.options)
  local last = find_changeable(q, members[1])
  if not last then return nil end
  local predecessor = find_changeable(q, members[2])
  if predecessor and not flags.has(predecessor, flags.WORKFLOW_KEYS) then merge_into(q, predecessor, call) end
  return last, merge_into(q, last, call)
end

-- Lets a successor take over from a task. See `attempt.close` for `outcome` and `delay`. `has_failed`: the attempt has
-- an error.
function merging.take_over(q, task, successor, outcome, delay, has_failed)
  local own_due = own_due_time(q, successor)
  raise_priority(successor, tasks.own_priority(task))
  successor.options.crashes = task.options.crashes
  if has_failed then successor.record.failures = { task.record.failures[#task.record.failures] } end
  local keeps_time = own_due > q.now and not successor.record.delay
  if keeps_time then return backlog.rewrite(q, successor) end

  extend_ttl(successor, task.options.ttl, tasks.deadline(task))
  if has_failed or outcome == 'release' then failing.pass_on(q, task, successor, has_failed) end

  if outcome ~= 'retry' and outcome ~= 'snooze' then delay = 0 end
  if outcome == 'lost' and task.options.crashes > 1 then
    backlog.withdraw(q, successor)
    make_suspect(q, successor)
    queue.event(q, 'queued', successor.id, successor.attempt)
  elseif outcome == 'retry' then
    backlog.withdraw(q, successor)
    successor.attempt = task.attempt
    tasks.allow_attempts(successor, task.attempt, tasks.max_attempts(successor.options))
    queue.count(q, 'retries', 1)
    delay = math.min(delay, math.max(max_backoff(task, successor), own_due - q.now))
    backlog.reschedule(q, successor, 'retrying', q.now + delay, delay)
  elseif q.now + delay < own_due then
    backlog.withdraw(q, successor)
    backlog.reschedule(q, successor, 'delayed', q.now + delay, delay)
  else
    backlog.rewrite(q, successor)
  end
end

return merging
