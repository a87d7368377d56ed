-- attempt.lua: ends attempts, and finishes tasks.
--
-- `attempt.close`, at the end of this file, decides what follows an attempt: the task finishes, returns to the backlog,
-- or is superseded by a later task. `attempt.finish` writes a final status, and updates everything that depends on the
-- task.
--
-- A *dropped* task is one that a workflow's step has cancelled because no other caller needed it. If another caller
-- needs the task before the cancellation takes effect, the task is *revived*: it runs again.

local backlog = require('backlog')
local due = require('due')
local failing = require('failing')
local finished = require('finished')
local flags = require('flags')
local keys = require('keys')
local limits = require('limits')
local merging = require('merging')
local on_failure = require('on_failure')
local order = require('order')
local queue = require('queue')
local ready = require('ready')
local reports = require('reports')
local schedules = require('schedules')
local tasks = require('tasks')
local transfers = require('transfers')
local workflows = require('workflows')

local attempt = {}

-- Finishes a task that has no entry any more, or whose entry the caller removes.
function attempt.finish(q, task, status, result)
  if task.record.damaged then reports.recover(q, task) end
  local retention, size = tasks.write_finished(q, task, status, result)
  finished.add(q, task, status, retention, size, result)
  transfers.cancel_orphans(q, task)
  reports.finish(q, task, retention)
  local is_dropped = status == 'cancelled' and task.record.dropped
  keys.finish(q, task, status, is_dropped and 0 or retention) -- A dropped task releases its idempotency key at once.
  queue.count(q, status, 1)
  queue.event(q, status, task.id, task.attempt)
  workflows.task_ended(q, task, status, result)
  failing.remove(q, task)
  if order.applies(task.options) then order.finish(q, task, status, retention) end
end

-- Finishes a task whose time to live has ended.
function attempt.expire(q, task)
  attempt.finish(q, task, 'expired')
  if not task.options.on_failure then return end
  local _, last = tasks.last_failure(task)
  on_failure(q, task, 'expired', 'its time to live ended' .. (last and '; last error: ' .. last or ''))
end

-- Runs a dropped task again instead of ending it as cancelled. A workflow starts from the beginning.
local function revive(q, task, reason)
  workflows.leave(q, task, task.record.dropped, reason)
  task.record.cancel = nil
  task.record.dropped = nil
  if tasks.is_started_workflow(task) then workflows.requeue(q, task.id, { restart = true }) end
  backlog.make_ready(q, task, tasks.ready_stream(task))
  queue.event(q, 'released', task.id, task.attempt)
  return 'queued'
end

-- Cancels a task that is not running. Returns its status, which is `queued` for a dropped task that is needed again.
function attempt.cancel(q, task, reason)
  if task.record.dropped and workflows.is_needed_by_others(q, task, task.record.dropped) then
    return revive(q, task, reason)
  end
  tasks.add_failure(q, task, 'cancelled', reason)
  attempt.finish(q, task, 'cancelled')
  return 'cancelled'
end

-- Finishes a task that failed permanently, and returns its status.
function attempt.fail(q, task)
  -- The parent of a cancelled workflow may no longer wait for it, so its failure would go unnoticed.
  local is_abandoned = (task.options.step or task.options.was_step) and task.record.cancel
    and tasks.is_started_workflow(task)
  local needs_dead_letter = task.options.dead_letter ~= false
    or is_abandoned
    or flags.has(task, flags.WANTS_DEAD_LETTER)
    or workflows.has_committed(q, task)
    or workflows.may_owe_cleanups(task)
  local status = needs_dead_letter and 'dead_lettered' or 'failed'
  attempt.finish(q, task, status)
  if task.options.on_failure then on_failure(q, task, tasks.last_failure(task)) end
  return status
end

-- Suspends a workflow until a time, and returns its status. For the other arguments see `Suspension`.
local function suspend(q, task, time, has_failed, kind, wakes, writes, waits_for)
  local counters = redis.call('HMGET', q.root .. 'flow:' .. task.id, 'wakes', 'writes')
  -- If the history has changed since the worker read it, the workflow is due at once. Otherwise it would miss its
  -- wake-up.
  local has_new_entries = (counters[1] or '0') ~= wakes or (counters[2] or '0') ~= writes
  if has_new_entries then time = q.now end
  task.suspended = not has_new_entries and kind ~= 'yield_until_timer' and waits_for or nil
  if kind == 'yield' or kind == 'yield_until_timer' then
    backlog.make_ready(q, task, tasks.own_priority(task), tasks.ready_since(task))
    due.set_timer(q, task, time)
    queue.event(q, 'released', task.id, task.attempt)
    return 'queued'
  end

  local status, event = 'waiting', 'suspended'
  if kind == 'backoff' then
    status, event = 'retrying', 'retry_scheduled'
    if not has_failed then task.attempt = math.max(task.attempt - 1, 1) end
    queue.count(q, 'retries', 1)
    failing.add(q, task)
  else
    task.attempt = 1 -- The workflow has made progress, so its next failure counts as the first.
    failing.remove(q, task)
  end
  backlog.delay(q, task, status, time, has_new_entries and 0 or nil)
  queue.event(q, event, task.id, task.attempt)
  return status
end

-- Ends a task because the one with this id runs instead.
local function supersede(q, task, id)
  local full_id = queue.full_id(q, id)
  task.record.cancel = 'superseded by task ' .. full_id
  tasks.add_failure(q, task, 'superseded', task.record.cancel, full_id)
  attempt.finish(q, task, 'cancelled')
  return 'cancelled'
end

-- Ends a schedule's failed run, because a later run replaces its retries.
function attempt.supersede_run(q, task, later_id)
  local later = tasks.find_unfinished(q, later_id)
  local has_failed = true
  if later and later.options.schedule then failing.pass_on(q, task, later, has_failed) end
  return supersede(q, task, later_id)
end

local function crashes_left(options)
  if options.workflow then return math.huge end
  return (options.max_crashes or tasks.MAX_CRASHES) - options.crashes
end

-- Runs a task again whose worker was lost, unless it has no attempts or crashes left. Returns its status.
local function recover(q, task)
  local options = task.options
  local is_workflow = tasks.is_started_workflow(task)
  local runs_left = math.huge
  if not is_workflow then runs_left = math.min(tasks.max_attempts(options) - task.attempt, crashes_left(options)) end
  if runs_left <= 0 then return attempt.fail(q, task) end

  queue.event(q, 'reclaimed', task.id, task.attempt)
  task.attempt = task.attempt + 1
  task.is_reclaimed = true
  -- A task is a suspect if it has lost two workers in a row, or if it has only one run left.
  local is_suspect = options.reclaimed or runs_left == 1
  local priority = ready.FRONT
  if is_suspect then
    priority = ready.SUSPECTS
  elseif is_workflow then
    priority = tasks.ready_stream(task)
  end
  backlog.make_ready(q, task, priority)
  return 'queued'
end

-- Returns a task to the backlog after a retry, a snooze, a rate limit or a release. Returns its status.
local function run_again(q, task, outcome, delay)
  if outcome == 'retry' or outcome == 'snooze' then
    local status = 'delayed'
    if outcome == 'retry' then
      status = 'retrying'
      queue.count(q, 'retries', 1)
      if task.record.interrupted then delay = 0 end
    end
    backlog.delay(q, task, status, q.now + delay, delay)
    queue.event(q, 'retry_scheduled', task.id, task.attempt)
    return status
  end

  if outcome == 'rate_limited' then
    backlog.make_ready(q, task, ready.FRONT, tasks.ready_since(task))
  else
    task.is_reclaimed = task.options.suspect -- A suspect that is released remains a suspect.
    local priority = task.options.suspect and ready.SUSPECTS or tasks.ready_stream(task)
    backlog.make_ready(q, task, priority, tasks.ready_since(task))
  end
  queue.event(q, 'released', task.id, task.attempt)
  return 'queued'
end

-- Decides what follows an attempt that has not succeeded. Returns the status of the task.
local function follow_up(q, task, successor, outcome, delay, has_failed)
  if outcome == 'lost' then task.options.crashes = (task.options.crashes or 0) + 1 end
  local is_poison = outcome == 'lost' and crashes_left(task.options) <= 0
  local is_last = outcome == 'failed' or (outcome == 'lost' and task.attempt >= tasks.max_attempts(task.options))
  if successor and not is_poison and (is_last or not merging.continue_before(task, successor)) then
    merging.take_over(q, task, successor, outcome, delay, has_failed)
    return supersede(q, task, successor.id)
  end
  local later_run = outcome == 'retry' and task.options.schedule and schedules.later_run(q, task)
  if later_run then return attempt.supersede_run(q, task, later_run) end
  if outcome == 'failed' then return attempt.fail(q, task) end
  if has_failed then
    failing.add(q, task)
  elseif outcome == 'snooze' then
    failing.remove(q, task)
  end
  if outcome == 'lost' then return recover(q, task) end
  return run_again(q, task, outcome, delay)
end

-- Returns whether a step has created a task, or can share it.
local function may_be_awaited(options)
  return options.step or options.was_step or options.idempotency_key or options.unique_key
end

-- Ends the attempt of a running task, and returns the new status of the task. The caller sets `task.started` and
-- `task.worker`.
-- outcome    succeeded, retry, snooze, rate_limited, suspend, release, failed, cancelled, dropped, or lost (the worker
--            is gone)
-- delay      ms, for retry, snooze and rate_limited; for suspend the due time, see `suspend`
-- kind       the kind of the failure, or empty. A snooze or a suspension may have a failure, too.
-- text       the message of the failure, except for these outcomes:
--              succeeded   the result, or nil
--              cancelled   the reason, as for dropped
--              suspend     a JSON list: the arguments of `suspend` from `kind` on, and the message
function attempt.close(q, task, outcome, delay, kind, text)
  local entry = task.entry
  local reason = task.record.cancel
  task.from = outcome ~= 'lost' and entry or nil -- By this entry, settle.lua recognizes a repeated settlement.
  limits.release(q, task)
  ready.remove(q, entry)
  local is_workflow = tasks.is_started_workflow(task)
  if is_workflow then redis.call('ZREM', q.root .. 'timers', task.id) end -- It may have yielded before this attempt.
  if outcome == 'succeeded' then
    attempt.finish(q, task, 'succeeded', text)
    return 'succeeded'
  end
  if outcome == 'dropped' then
    if not reason then task.record.dropped = task.options.step end
    outcome = 'cancelled'
  end
  if may_be_awaited(task.options) then flags.set(task, flags.ATTEMPTED) end
  if task.options.step_deadline then task.options.first_claimed = task.options.first_claimed or task.started end
  -- For `workflows.failure_stage`: the effect of a task that has cancelled itself is not in doubt.
  task.cancels_itself = outcome == 'cancelled' and not reason
  -- A workflow decides itself when it ends as cancelled.
  if (reason and not is_workflow) or outcome == 'cancelled' then return attempt.cancel(q, task, reason or text) end
  local suspension = outcome == 'suspend' and cjson.decode(text)
  if kind ~= '' then tasks.add_failure(q, task, kind, suspension and suspension[5] or text) end
  if task.record.damaged then
    tasks.add_failure(q, task, 'undecodable', task.defect)
    return attempt.fail(q, task)
  end
  if suspension then return suspend(q, task, delay, kind ~= '', unpack(suspension)) end
  if outcome == 'rate_limited' then limits.start_cooldown(q, task, delay) end

  local successor = merging.successor(q, task)
  local has_expired = successor and tasks.is_expired(q, successor)
  local status = follow_up(q, task, not has_expired and successor, outcome, delay, kind ~= '')
  if has_expired then
    -- Expire the successor now. Otherwise a merged call could extend its time to live while the earlier task is in the
    -- backlog.
    backlog.withdraw(q, successor)
    attempt.expire(q, successor)
  end
  return status
end

return attempt
