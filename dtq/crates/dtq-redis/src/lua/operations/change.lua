-- change.lua: gives tasks in the backlog new options. `TaskAction::Change` states the rules.
-- Request  see ../actions.lua; any of priority, max_attempts, max_crashes, ttl_ms, retention_ms, dead_letter, and
--          either delay_ms or due_at_ms
-- Reply    the outcomes `done`, `damaged`, `expired` if the time to live has ended, and `unchangeable` with a
--          `ChangeRefusal`

local actions = require('actions')
local backlog = require('backlog')
local due = require('due')
local order = require('order')
local protocol = require('protocol')
local tasks = require('tasks')

-- Returns when the time to live of a task ends after a change, which may be never.
local function new_expiry(task, changes)
  local expiry = tasks.deadline(task)
  return expiry and expiry + math.max(0, (changes.ttl_ms or 0) - task.options.ttl) or math.huge
end

-- Returns why a task in the backlog cannot be changed, or nil.
local function refusal_of_change(task, changes, time)
  local options = task.options
  local used_attempts = tasks.used_attempts(task)
  local concerns_start = changes.priority or time or changes.max_attempts
  local is_step = options.step or options.was_step
  if tasks.is_started_workflow(task) and concerns_start then return 'started_workflow' end
  if options.reclaimed then return 'reclaimed' end
  if (changes.max_attempts or changes.max_crashes) and options.workflow then return 'workflow_attempts' end
  if changes.max_attempts and changes.max_attempts <= used_attempts then return 'no_attempt_left' end
  if time and options.ordered then return 'ordered' end
  if changes.dead_letter and options.dead_letter == false and is_step then return 'step_dead_letter' end
  if time and time >= new_expiry(task, changes) then return 'would_expire' end
end

-- Returns the options that a change can set, with their defaults, as a string for comparison.
local function changeable_options(task)
  local options = task.options
  return table.concat({
    tasks.own_priority(task), tasks.max_attempts(options), options.max_crashes or tasks.MAX_CRASHES,
    options.ttl or 'none', options.retention or tasks.RETENTION, tostring(options.dead_letter ~= false),
  }, ' ')
end

-- Returns whether an option differs. The caller stores the task.
local function set_options(task, changes)
  local options = task.options
  local before = changeable_options(task)
  options.priority = changes.priority or options.priority
  options.max_crashes = changes.max_crashes or options.max_crashes
  options.ttl = options.ttl and math.max(options.ttl, changes.ttl_ms or 0)
  if changes.max_attempts then tasks.set_max_attempts(task, changes.max_attempts) end
  if changes.retention_ms then tasks.raise_retention(task, changes.retention_ms) end
  if changes.dead_letter then options.dead_letter = nil end
  return changeable_options(task) ~= before
end

local function change_task(q, task, changes, time)
  local record = task.record
  -- A task that expires before it is due stores its expiry, which may change, in place of its due time.
  local stores_expiry = record.due and record.due == tasks.deadline(task)
  local has_new_options = set_options(task, changes)
  task.from = record.from -- A repeated settlement is still recognized.
  if time and time > q.now then
    backlog.withdraw(q, task)
    backlog.reschedule(q, task, task.status == 'retrying' and 'retrying' or 'delayed', time, changes.delay_ms)
  elseif time and (task.status == 'delayed' or task.status == 'retrying') then
    backlog.withdraw(q, task)
    order.promote(q, task)
  elseif task.status ~= 'queued' and tasks.is_started_workflow(task) then
    tasks.write(q, task.id, record, task.payload)
  elseif task.status ~= 'queued' then
    if stores_expiry then record.due = record.delay and record.since + record.delay or due.NEVER end
    backlog.rewrite(q, task)
    -- If its time to live had ended when it became the first of its group, it was not started then.
    if task.status == 'waiting' then order.continue(q, task.name, task.options) end
  elseif has_new_options then
    backlog.withdraw(q, task)
    backlog.make_ready(q, task, tasks.ready_stream(task), tasks.ready_since(task))
  end
  return 'done'
end

return protocol.operation(function(q, request)
  local time = request.due_at_ms
  if not time and request.delay_ms then time = q.now + request.delay_ms end
  local action = {}

  function action.refusal(task)
    if task.ended or task.status == 'running' then return task.status end
    if task.defect then return 'damaged' end
    -- The next claim records the expiry.
    if tasks.is_expired(q, task) and new_expiry(task, request) <= q.now then return 'expired' end
    local reason = refusal_of_change(task, request, time)
    if reason then return 'unchangeable', reason end
  end

  function action.apply(task) return change_task(q, task, request, time) end
  return actions.apply(q, action, request)
end)
