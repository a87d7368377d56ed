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
