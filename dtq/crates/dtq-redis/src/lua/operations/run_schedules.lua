-- run_schedules.lua: enqueues the tasks of due runs, and stores the times of the next ones. See `ScheduleRun`.
-- Request  runs, each with name, revision, from, next, latest, missed, progress, is_backfill, skips_overlaps, tasks,
--          their payloads (attached), and audit if a person asked for the run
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
local schedules = require('schedules')
local tasks = require('tasks')

local MAX_RECENT = 20

-- Enqueues the task of a new run in place of one that is retrying, and returns its id. The new task continues the
-- attempt numbers, so that the backoff keeps growing during an outage.
local function replace(q, retrying, new_task, payload)
  local task = create.reserve(q, tostring(new_task.priority), new_task.name, payload, tasks.decode(new_task.options))
  task.attempt = retrying.attempt + 1
  tasks.allow_attempts(task, retrying.attempt, 1)
  backlog.make_ready(q, task, tasks.ready_stream(task))
  queue.event(q, 'queued', task.id, 1)

  backlog.withdraw(q, retrying)
  retrying.from = retrying.record.from -- A repeated settlement of its last attempt is still recognized.
  attempt.supersede_run(q, retrying, task.id)
  return task.id
end

-- Enqueues the task of a run, and returns its id. Returns nil if another task has its unique key.
local function add(q, new_task, payload, is_backfill)
  local options = tasks.decode(new_task.options)
  local how = cjson.encode({ is_backfill = is_backfill })
  local id, is_new = create.enqueue(q, new_task.priority, new_task.name, payload, options, new_task.options, how)
  return is_new and id or nil
end

-- Enqueues the tasks of a request, counts them in the schedule, and returns their full ids, or nil if there is no new
-- task. `superseded`: the retrying task that the first one replaces, or nil.
local function enqueue(q, schedule, request, attachments, superseded)
  local ids, recent = {}, {}
  for id in string.gmatch(schedule.recent or '', '%S+') do recent[#recent + 1] = id end
  for i, task in ipairs(request.tasks) do
    local payload = attachments[request.payloads[i]]
    local id = i == 1 and superseded and replace(q, superseded, task, payload)
      or add(q, task, payload, request.is_backfill)
    if not id then return nil end
    if not request.is_backfill then schedule.last_task = id end
    ids[i] = queue.full_id(q, id)
    table.insert(recent, 1, ids[i])
  end
  schedule.recent = table.concat(recent, ' ', 1, math.min(#recent, MAX_RECENT))
  schedule.runs = schedule.runs + #ids
  if not config.read(q).paused then queue.notify(q) end
  return ids
end

local function is_manual(request) return request.audit ~= nil end

-- Returns whether a request must change nothing: its schedule was changed or run since the worker read it, or may not
-- run now.
local function is_stale(q, schedule, request)
  if schedule.revision ~= request.revision or schedule.next ~= request.from then return true end
  if is_manual(request) then return false end
  return config.read(q).paused or schedule.paused or schedule.undeclared
end

-- Returns whether a limit keeps the previous task of a schedule from starting. A task from before the last change of
-- the schedule does not count.
local function is_throttled(q, schedule, previous)
  local is_since_last_change = tasks.enqueued_at(previous) >= schedule.since
  return previous.status == 'queued' and is_since_last_change and limits.is_blocked(q, previous)
end

-- Decides what a run does while the previous task of its schedule is unfinished. Returns `supersede`, `skip` or
-- `overlap`.
local function resolve_overlap(q, schedule, request, previous)
  local options = tasks.decode(request.tasks[1].options)
  local is_replaceable = schedules.yields_to_later_runs(previous) and options.schedule and not options.ordered
  if is_replaceable and previous.status == 'retrying' then return 'supersede' end

  local would_pile_up = is_replaceable and is_throttled(q, schedule, previous)
  if is_manual(request) then return 'overlap' end
  if request.skips_overlaps or would_pile_up then return 'skip' end
  return 'overlap'
end

-- Enqueues or skips the tasks of a request, and returns its reply. The caller writes the schedule.
local function enqueue_or_skip(q, schedule, request, attachments)
  if #request.tasks == 0 then return { outcome = 'applied' } end -- The worker has only computed the next run.
  local previous = schedule.last_task and tasks.find_unfinished(q, schedule.last_task)
  local decision = previous and resolve_overlap(q, schedule, request, previous)
  if decision == 'skip' then return { outcome = 'skipped' } end

  local superseded
  if decision == 'supersede' then superseded = previous end
  local ids = enqueue(q, schedule, request, attachments, superseded)
  return { outcome = ids and 'applied' or 'skipped', ids = ids }
end

-- Applies the request for one schedule, and returns its reply. A manual run leaves the next run as it is.
local function run(q, request, attachments)
  local name = request.name
  local schedule = schedules.read(q, name)
  if not schedule or is_stale(q, schedule, request) then return { outcome = 'stale' } end

  local reply = enqueue_or_skip(q, schedule, request, attachments)
  if request.progress then schedule.covered, schedule.edits = request.progress, nil end
  schedule.skipped = schedule.skipped + request.missed
  if reply.outcome == 'skipped' then
    schedule.skipped = schedule.skipped + 1
  elseif request.latest then
    schedule.last = request.latest
  end

  if is_manual(request) then
    schedule.revision = schedule.revision + 1 -- A worker may be computing a run from the earlier progress.
    queue.audit(q, request.audit, #(reply.ids or {}))
  else
    schedule.next = request.next -- This is nil if the schedule has no further run.
    due.set_schedule(q, name, schedule.next)
  end
  schedules.write(q, name, schedule)
  return reply
end

return protocol.operation(function(q, request, attachments)
  local outcomes = {}
  for i, one in ipairs(request.runs) do
    q.schedule_name = one.name
    outcomes[i] = run(q, one, attachments)
    queue.flush(q) -- Redis does not roll this run back if a later one fails.
  end
  return { outcomes = outcomes }
end)
