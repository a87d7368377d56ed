-- change_schedule.lua: adds, changes, pauses, resumes or removes a schedule.
-- Request  action, name, audit; to add or change: schedule (see declare.lua)
-- Reply    `done`, `not_found`, `exists`, or `in_code` (declared by workers)

local due = require('due')
local protocol = require('protocol')
local queue = require('queue')
local schedules = require('schedules')

-- A function for each action. It returns nothing if it has changed the schedule, and otherwise `unchanged` or the
-- outcome.
local actions = {}

local function is_same(schedule, skips_overlaps, definition)
  return schedule.origin == 'client' and schedules.is_defined_as(schedule, skips_overlaps, definition)
end

function actions.add(q, name, schedule, in_code, skips_overlaps, definition)
  if schedule and schedule.origin == 'client' then
    return is_same(schedule, skips_overlaps, definition) and 'unchanged' or 'exists'
  end
  if in_code then return 'exists' end
  local new = schedules.new(q, name, 'client', skips_overlaps, definition)
  new.paused = schedule ~= nil and schedule.paused
  schedules.restart(q, name, new, q.now)
  schedules.write(q, name, new)
end

function actions.change(q, name, schedule, in_code, skips_overlaps, definition)
  if in_code then return 'in_code' end
  if is_same(schedule, skips_overlaps, definition) then return 'unchanged' end
  schedule.origin = 'client'
  schedule.undeclared = nil
  schedule.skips_overlaps = skips_overlaps
  schedule.definition = definition
  schedules.restart(q, name, schedule, schedules.handled_until(q, schedule))
  schedules.write(q, name, schedule)
end

function actions.pause(q, name, schedule)
  if schedule.paused then return 'unchanged' end
  schedule.paused = true
  schedule.revision = schedule.revision + 1
  if not schedule.undeclared then due.set_schedule(q, name, nil) end
  schedules.write(q, name, schedule)
end

function actions.resume(q, name, schedule)
  if not schedule.paused then return 'unchanged' end
  schedule.paused = false
  if not schedule.undeclared then schedules.restart(q, name, schedule, q.now) end
  schedules.write(q, name, schedule)
end

function actions.remove(q, name, _, in_code)
  if in_code then return 'in_code' end
  schedules.remove(q, name)
end

return protocol.operation(function(q, request, attachments)
  local action = request.action
  local name = request.name
  local new = request.schedule
  local schedule, text = schedules.read(q, name)
  -- A schedule that no worker declares any more can be replaced, but keeps its pause.
  local in_code = schedule and schedule.origin == 'code' and q.now < schedule.declared_until
  local needs_no_schedule = action == 'add' or (action == 'remove' and text)
  if not schedule and not needs_no_schedule then return 'not_found' end
  local definition = new and schedules.definition(new, attachments)
  local refusal = actions[action](q, name, schedule, in_code, new and new.skips_overlaps, definition)
  if refusal == 'unchanged' then return 'done' end
  if refusal then return refusal end
  queue.audit(q, request.audit, 0)
  queue.close(q)
  return 'done'
end)
