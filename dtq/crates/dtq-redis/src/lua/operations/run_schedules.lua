-- run_schedules.lua: enqueues the tasks of due runs, and stores the times of the next ones. See `ScheduleRun`.
-- Request  runs, each with name, revision, from, next, latest, missed, count (of tasks), task, payload (attached),
--          and audit (if a person asked for the run)
-- Reply    outcomes: for each run `applied` with the ids of its tasks, `skipped` (the last task is unfinished), or
--          `stale`

local attempt = require('attempt')
local backlog = require('backlog')
local config = require('limits/config')
local create = require('create')
local due = require('due')
local limits = require('limits')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local schedules = require('schedules')
local tasks = require('tasks')

-- Replaces a retrying run with a new one, and returns its id. The new run continues the attempt numbers, so that the
-- backoff keeps growing during an outage.
local function replace(q, retrying, call, payload)
  local task = create.reserve(q, tostring(call.priority), call.name, payload, tasks.decode(call.options))
  task.attempt = retrying.attempt + 1
  tasks.allow_attempts(task, retrying.attempt, 1)
  backlog.make_ready(q, task, tasks.ready_stream(task))
  queue.event(q, 'queued', task.id, 1)

  backlog.withdraw(q, retrying)
  retrying.from = retrying.record.from -- A repeated settlement of its last attempt is still recognized.
  attempt.supersede_run(q, retrying, task.id)
  return task.id
end

-- Enqueues a task `count` times, and returns the ids. `retrying`: the run that the first one supersedes, if any.
local function enqueue(q, schedule, task, payload, count, retrying)
  local ids = {}
  if retrying then ids[1] = replace(q, retrying, task, payload) end
  local text = task.options ~= '' and task.options or nil
  for i = #ids + 1, count do
    ids[i] = ready.first_id(
      backlog.add_entry(q, tostring(task.priority), task.name, payload, tasks.decode(task.options), text))
    queue.event(q, 'queued', ids[i], 1)
  end
  schedule.last_task = ids[count]
  schedule.runs = schedule.runs + count
  if not config.read(q).paused then queue.notify(q) end
  for i, id in ipairs(ids) do ids[i] = queue.full_id(q, id) end
  return ids
end

local function run(q, request, attachments)
  local name = request.name
  local is_manual = request.audit ~= nil
  local schedule = schedules.read(q, name)
  if not schedule or schedule.revision ~= request.revision or schedule.next ~= request.from then
    return { outcome = 'stale' }
  end
  if not is_manual and (config.read(q).paused or schedule.paused or schedule.undeclared) then
    return { outcome = 'stale' }
  end

  schedule.skipped = schedule.skipped + request.missed
  local reply = { outcome = 'applied' }
  local task = request.task
  local previous = task and schedule.last_task and tasks.find_unfinished(q, schedule.last_task)
  local is_replaceable = previous and schedules.yields_to_later_runs(previous) and tasks.decode(task.options).schedule
  local supersedes = is_replaceable and previous.status == 'retrying'
  -- While a limit stops the previous run from starting, further runs would only queue up behind it.
  local would_pile_up = is_replaceable and previous.status == 'queued' and tasks.enqueued_at(previous) >= schedule.since
    and limits.is_blocked(q, previous)
  if previous and not supersedes and not is_manual and (schedule.skips_overlaps or would_pile_up) then
    reply.outcome = 'skipped'
    schedule.skipped = schedule.skipped + 1
  else
    if task then
      reply.ids = enqueue(q, schedule, task, attachments[request.payload], request.count, supersedes and previous)
    end
    schedule.last = request.latest or schedule.last
  end

  if is_manual then
    queue.audit(q, request.audit, request.count)
  else
    schedule.next = request.next
    due.set_schedule(q, name, schedule.next)
  end
  schedules.write(q, name, schedule)
  return reply
end

return protocol.operation(function(q, request, attachments)
  local outcomes = {}
  for i, one in ipairs(request.runs) do
    outcomes[i] = run(q, one, attachments)
    queue.flush(q) -- Redis does not roll this run back if a later one fails.
  end
  return { outcomes = outcomes }
end)
