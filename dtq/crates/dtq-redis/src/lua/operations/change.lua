-- change.lua: gives tasks in the backlog new options. `TaskAction::Change` states the rules.
-- Request  see ../actions.lua; any of priority, max_attempts, and either delay_ms or due_at_ms
-- Reply    the outcomes `done`, `damaged`, `expired` if the time to live has ended, and `unchangeable` with a
--          `ChangeRefusal`

local actions = require('actions')
local backlog = require('backlog')
local due = require('due')
local order = require('order')
local protocol = require('protocol')
local tasks = require('tasks')

-- Returns why a task in the backlog cannot be changed, or nil.
local function refusal_of_change(task, changes, time)
  local options = task.options
  local used_attempts = tasks.used_attempts(task)
  if tasks.is_started_workflow(task) then return 'started_workflow' end
  if options.reclaimed then return 'reclaimed' end
  if changes.max_attempts and options.workflow then return 'workflow_attempts' end
  if changes.max_attempts and changes.max_attempts <= used_attempts then return 'no_attempt_left' end
  if time and options.ordered then return 'ordered' end
  if time and time >= (tasks.deadline(task) or math.huge) then return 'would_expire' end
end

-- Returns whether an option differs. The caller stores the task.
local function set_options(task, changes)
  local priority = tasks.own_priority(task)
  local max_attempts = tasks.max_attempts(task.options)
  if changes.priority then task.options.priority = changes.priority end
  if changes.max_attempts then tasks.set_max_attempts(task, changes.max_attempts) end
  return priority ~= tasks.own_priority(task) or max_attempts ~= tasks.max_attempts(task.options)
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
    tasks.write(q, task.id, task.record, task.payload)
    due.update_urgent(q, task, task.status ~= 'waiting' and task.record.due)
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
