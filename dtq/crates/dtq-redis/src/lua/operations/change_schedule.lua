-- change_schedule.lua: adds, changes, pauses, resumes or removes a schedule.
-- Request  action, name, audit; to add or change: schedule (see declare.lua)
-- Reply    `done`, `not_found`, `exists`, or `in_code` (declared by workers)

local due = require('due')
local protocol = require('protocol')
local queue = require('queue')
local schedules = require('schedules')

-- A function for each action. It returns `changed`, `unchanged`, or the reply that refuses the action. `definition` and
-- `timing` are those of a schedule to add or change.
local actions = {}

-- Returns whether a client has already defined a schedule as the request does.
local function is_as_wanted(schedule, definition)
  return schedule.origin == 'client' and schedules.is_defined_as(schedule, definition)
end

-- Adds a schedule. It replaces an `old` one that no worker declares any more, and keeps its pause.
function actions.add(q, name, old, definition, timing)
  if old then
    if is_as_wanted(old, definition) then return 'unchanged' end
    if old.origin == 'client' or schedules.is_declared(q, old) then return 'exists' end
  end
  local schedule = schedules.new(q, name, 'client', definition, timing)
  if old then schedule.paused = old.paused end
  schedules.restart(q, name, schedule, q.now)
  schedules.write(q, name, schedule)
  return 'changed'
end

-- Replaces the definition of a schedule. One that no worker declares any more belongs to the clients from then on.
function actions.change(q, name, schedule, definition, timing)
  if schedules.is_declared(q, schedule) then return 'in_code' end
  if is_as_wanted(schedule, definition) then return 'unchanged' end
  schedule.origin = 'client'
  schedule.undeclared = nil
  schedule.definition = definition
  schedules.restart_after_change(q, name, schedule, timing)
  schedules.write(q, name, schedule)
  return 'changed'
end

-- Pauses a schedule. The new revision rejects the runs that a worker is computing.
function actions.pause(q, name, schedule)
  if schedule.paused then return 'unchanged' end
  schedule.paused = true
  schedule.revision = schedule.revision + 1
  -- An undeclared schedule keeps its next check, which deletes it.
  if not schedule.undeclared then due.set_schedule(q, name, nil) end
  schedules.write(q, name, schedule)
  return 'changed'
end

-- Resumes a schedule from now, without the runs of its pause. An undeclared one waits until a worker declares it.
function actions.resume(q, name, schedule)
  if not schedule.paused then return 'unchanged' end
  schedule.paused = false
  if not schedule.undeclared then schedules.restart(q, name, schedule, q.now) end
  schedules.write(q, name, schedule)
  return 'changed'
end

-- Removes a schedule. `schedule` is nil if it is damaged.
function actions.remove(q, name, schedule)
  if schedule and schedules.is_declared(q, schedule) then return 'in_code' end
  schedules.remove(q, name)
  return 'changed'
end

return protocol.operation(function(q, request, attachments)
  local action = request.action
  q.schedule_name = request.name
  local schedule, is_damaged = schedules.read(q, request.name)
  local applies_without_schedule = action == 'add' or (action == 'remove' and is_damaged)
  if not schedule and not applies_without_schedule then return 'not_found' end

  local definition = request.schedule and schedules.definition(request.schedule, attachments)
  local outcome = actions[action](q, request.name, schedule, definition, definition and request.schedule.timing)
  if outcome == 'unchanged' then return 'done' end
  if outcome ~= 'changed' then return outcome end

  local changed_tasks = 0
  queue.audit(q, request.audit, changed_tasks)
  queue.close(q)
  return 'done'
end)
