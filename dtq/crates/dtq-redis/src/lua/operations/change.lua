-- change.lua: gives tasks in the backlog new options. `TaskAction::Change` states the rules.
-- Request  see ../actions.lua; any of priority, max_attempts, max_crashes, ttl_ms, retention_ms, dead_letter, and
--          either delay_ms or due_at_ms
-- Reply    the outcomes `done`, `damaged`, `expired` if the time to live has ended, and `unchangeable` with a
--          `ChangeRefusal`

local actions = require('actions')
local backlog = require('backlog')
local order = require('order')
local protocol = require('protocol')
local tasks = require('tasks')

local function keeps_less(options, changes)
  return changes.ttl_ms and changes.ttl_ms < (options.ttl or math.huge)
    or changes.retention_ms and changes.retention_ms < (options.retention or tasks.RETENTION)
    or changes.dead_letter == false and options.dead_letter ~= false
end

-- Returns why a task in the backlog cannot be changed, or nil.
local function refusal_of_change(task, changes, time)
  local options = task.options
  local used_attempts = tasks.used_attempts(task)
  if tasks.is_started_workflow(task) then return 'started_workflow' end
  if options.reclaimed then return 'reclaimed' end
  if (changes.max_attempts or changes.max_crashes) and options.workflow then return 'workflow_attempts' end
  if changes.max_attempts and changes.max_attempts <= used_attempts then return 'no_attempt_left' end
  if time and options.ordered then return 'ordered' end
  if keeps_less(options, changes) then return 'would_keep_less' end
  if changes.dead_letter and options.dead_letter == false and options.step then return 'step_dead_letter' end

  local expiry = tasks.deadline(task) or math.huge
  local added_ttl = changes.ttl_ms and changes.ttl_ms - options.ttl or 0
  -- The record of such a task has its expiry in place of its due time.
  local expires_first = (task.status == 'delayed' or task.status == 'retrying') and task.record.due == expiry
  if added_ttl > 0 and expires_first and not time then return 'needs_due_time' end
  if time and time >= expiry + added_ttl then return 'would_expire' end
end

-- Returns the options that a change can set, with their defaults, as a text that can be compared.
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
  options.ttl = changes.ttl_ms or options.ttl
  if changes.max_attempts then tasks.set_max_attempts(task, changes.max_attempts) end
  if changes.retention_ms then tasks.raise_retention(task, changes.retention_ms) end
  if changes.dead_letter then options.dead_letter = nil end
  return changeable_options(task) ~= before
end

local function change_task(q, task, changes, time)
  local has_new_options = set_options(task, changes)
  task.from = task.record.from -- A repeated settlement is still recognized.
  if time and time > q.now then
    backlog.withdraw(q, task)
    backlog.reschedule(q, task, task.status == 'retrying' and 'retrying' or 'delayed', time, changes.delay_ms)
  elseif time and (task.status == 'delayed' or task.status == 'retrying') then
    backlog.withdraw(q, task)
    order.promote(q, task)
  elseif task.status ~= 'queued' then
    backlog.rewrite(q, task)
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
    if tasks.is_expired(q, task) then return 'expired' end -- The next claim records the expiry.
    local reason = refusal_of_change(task, request, time)
    if reason then return 'unchangeable', reason end
  end

  function action.apply(task) return change_task(q, task, request, time) end
  return actions.apply(q, action, request)
end)
