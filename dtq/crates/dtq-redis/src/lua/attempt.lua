-- attempt.lua: ends attempts, and finishes tasks.
--
-- `attempt.close`, at the end of this file, decides what follows an attempt: the task finishes, returns to the backlog,
-- or is superseded by a later task. `attempt.finish` writes a final status, and updates everything that depends on the
-- task.
--
-- A *dropped* task is one that a workflow's step has cancelled because no other caller needed it. If another caller
-- needs the task before the cancellation takes effect, the task is *revived*: it runs again.

local backlog = require('backlog')
local create = require('create')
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

-- Stores a call as a dead letter with this error message.
function attempt.refuse(q, priority, name, payload, options, message)
  local task = create.reserve(q, priority, name, payload, options)
  queue.event(q, 'queued', task.id, 1)
  tasks.add_failure(q, task, 'refused', message)
  attempt.fail(q, task)
end

-- Like `unread_signal` in workflows.rs.
local function keep_signals(q, payloads)
  for _, payload in ipairs(payloads) do
    attempt.refuse(q, '5', 'dtq.unread_signal', payload, { max_attempts = 1, max_crashes = 1, retention = 0 },
      'its workflow has ended without reading this signal; act on it if it still matters, then discard it')
  end
end

-- Finishes a task that has no entry any more, or whose entry the caller removes.
function attempt.finish(q, task, status, result)
  if task.record.damaged then reports.recover(q, task) end
  local signals = status ~= 'succeeded' and status ~= 'dead_lettered' and workflows.take_early_signals(q, task)
  local retention, size = tasks.write_finished(q, task, status, result)
  finished.add(q, task, status, retention, size, result)
  transfers.cancel_orphans(q, task)
  reports.finish(q, task, retention)
  local is_dropped = status == 'cancelled' and task.record.dropped
  local key_retention = is_dropped and 0 or retention -- A dropped task releases its idempotency key at once.
  keys.finish(q, task, status, key_retention)
  queue.count(q, status, 1)
  queue.event(q, status, task.id, task.attempt)
  workflows.task_ended(q, task, status, result)
  failing.remove(q, task)
  if order.applies(task.options) then order.finish(q, task, status, retention) end
  if signals then keep_signals(q, signals) end
end

-- Finishes a task whose time to live has ended.
function attempt.expire(q, task)
  local message = 'its time to live ended'
  local _, last_error = tasks.last_failure(task)
  if last_error then message = message .. '; last error: ' .. last_error end
  local holds_group = task.options.ordered == 'hold' -- Only a dead letter can do that.
  if holds_group then tasks.add_failure(q, task, 'expired', message) end
  attempt.finish(q, task, holds_group and 'dead_lettered' or 'expired')
  if task.options.on_failure then on_failure(q, task, 'expired', message) end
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
  local has_opted_out = task.options.dead_letter == false -- Without the option, a task gets a dead letter.
  local has_parent = task.options.step or task.options.was_step
  -- The parent of a cancelled workflow may no longer wait for it, so its failure would go unnoticed.
  local is_abandoned = has_parent and task.record.cancel and tasks.is_started_workflow(task)
  local needs_dead_letter = not has_opted_out
    or is_abandoned
    or flags.has(task, flags.WANTS_DEAD_LETTER)
    or workflows.has_committed(q, task)
    or tasks.may_owe_cleanups(task)
  local status = needs_dead_letter and 'dead_lettered' or 'failed'
  attempt.finish(q, task, status)
  if task.options.on_failure then on_failure(q, task, tasks.last_failure(task)) end
  return status
end

-- Returns a suspension from its JSON list. `kind` is `idle`, `backoff`, `yield` or `yield_until_timer`, and `message`
-- belongs to the failure of a backoff. `Suspension` in Rust describes the other fields.
local function decode_suspension(text)
  local kind, wakes, writes, waits_for, message = unpack(cjson.decode(text))
  return { kind = kind, wakes = wakes, writes = writes, waits_for = waits_for, message = message }
end

-- Returns whether the history of a workflow has changed since the worker read it.
local function has_history_changed(q, task, suspension)
  local wakes, writes = unpack(redis.call('HMGET', q.root .. 'flow:' .. task.id, 'wakes', 'writes'))
  return (wakes or '0') ~= suspension.wakes or (writes or '0') ~= suspension.writes
end

-- Queues a workflow that has yielded behind the begun work of its priority. At `time` it becomes a resumption.
local function queue_yielded(q, task, time)
  backlog.make_ready(q, task, tasks.own_priority(task), tasks.ready_since(task))
  due.set_timer(q, task, time)
  queue.event(q, 'released', task.id, task.attempt)
  return 'queued'
end

-- Suspends a workflow until a time, and returns its status. `has_failed`: this attempt has added a failure.
local function suspend(q, task, suspension, time, has_failed)
  local kind = suspension.kind
  local delay -- This stays nil if the workflow waits for an instant.
  if has_history_changed(q, task, suspension) then
    -- The workflow is due at once. Otherwise it would miss its wake-up.
    time = q.now
    delay = 0
  elseif kind ~= 'yield_until_timer' then
    task.suspended = suspension.waits_for -- While this is set, a new entry in its history wakes the workflow.
  end
  if kind == 'yield' or kind == 'yield_until_timer' then return queue_yielded(q, task, time) end

  local status, event = 'waiting', 'suspended'
  if kind == 'backoff' then
    status, event = 'retrying', 'retry_scheduled'
    -- An attempt does not count if the workflow was only resumed during its backoff.
    if not has_failed then task.attempt = math.max(task.attempt - 1, 1) end
    queue.count(q, 'retries', 1)
    failing.add(q, task)
  else
    task.attempt = 1 -- The workflow has made progress, so its next failure counts as the first.
    failing.remove(q, task)
  end
  backlog.delay(q, task, status, time, delay)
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

-- Returns how many more workers a task may lose. The caller has counted the one that it has just lost.
local function crashes_left(options)
  if options.workflow then return math.huge end
  return (options.max_crashes or tasks.MAX_CRASHES) - options.crashes
end

-- Returns how often a task that has lost its worker may still run.
local function runs_left(task)
  if tasks.is_started_workflow(task) then return math.huge end
  local attempts_left = tasks.max_attempts(task.options) - task.attempt
  return math.min(attempts_left, crashes_left(task.options))
end

-- Runs a task again whose worker was lost, or fails it if it has no attempts or crashes left. Returns its status.
local function recover(q, task)
  local runs = runs_left(task)
  if runs <= 0 then return attempt.fail(q, task) end

  queue.event(q, 'reclaimed', task.id, task.attempt)
  task.attempt = task.attempt + 1
  task.is_reclaimed = true
  local has_lost_two_in_a_row = task.options.reclaimed
  local is_suspect = has_lost_two_in_a_row or runs == 1
  local priority = ready.FRONT
  if is_suspect then
    priority = ready.SUSPECTS
  elseif tasks.is_started_workflow(task) then
    priority = tasks.ready_stream(task)
  end
  backlog.make_ready(q, task, priority)
  return 'queued'
end

-- Delays a task after a retry or a snooze, and returns its status.
local function run_later(q, task, outcome, delay, has_failed)
  local status = 'delayed'
  if outcome == 'retry' then
    status = 'retrying'
    queue.count(q, 'retries', 1)
    -- A workflow whose attempt was interrupted by a cancellation request handles it without a backoff.
    if task.record.interrupted then delay = 0 end
  end
  -- A snooze with a failure is a postponement, which keeps its turn.
  if outcome == 'retry' or not has_failed then order.step_aside(q, task) end
  backlog.delay(q, task, status, q.now + delay, delay)
  queue.event(q, 'retry_scheduled', task.id, task.attempt)
  return status
end

-- Makes a task ready again after a rate limit or a release, and returns its status.
local function release(q, task, outcome)
  local priority
  if outcome == 'rate_limited' then
    priority = ready.FRONT
  elseif task.options.suspect then
    priority = ready.SUSPECTS -- A suspect that is released remains a suspect.
    task.is_reclaimed = true
  else
    priority = tasks.ready_stream(task)
  end
  backlog.make_ready(q, task, priority, tasks.ready_since(task))
  queue.event(q, 'released', task.id, task.attempt)
  return 'queued'
end

-- Returns whether its successor runs instead of a task whose attempt has not succeeded. It does, unless the task is a
-- poison task, or has attempts left and a checkpoint from which it can continue.
local function gives_way(task, successor, outcome)
  if outcome == 'failed' then return true end
  if outcome == 'lost' then
    local is_poison = crashes_left(task.options) <= 0
    if is_poison then return false end
    local was_last_attempt = task.attempt >= tasks.max_attempts(task.options)
    if was_last_attempt then return true end
  end
  return not merging.continue_before(task, successor)
end

-- Decides what follows an attempt that has not succeeded. Returns the status of the task. `successor` is nil if the
-- task has none. `has_failed`: this attempt has added a failure.
local function follow_up(q, task, successor, outcome, delay, has_failed)
  if outcome == 'lost' then task.options.crashes = (task.options.crashes or 0) + 1 end
  if successor and gives_way(task, successor, outcome) then
    merging.take_over(q, task, successor, outcome, delay, has_failed)
    return supersede(q, task, successor.id)
  end
  if outcome == 'retry' and task.options.schedule then
    local later_run = schedules.later_run(q, task)
    if later_run then return attempt.supersede_run(q, task, later_run) end
  end
  if outcome == 'failed' then return attempt.fail(q, task) end

  if has_failed then
    failing.add(q, task)
  elseif outcome == 'snooze' then
    failing.remove(q, task)
  end
  if outcome == 'lost' then return recover(q, task) end
  if outcome == 'retry' or outcome == 'snooze' then return run_later(q, task, outcome, delay, has_failed) end
  return release(q, task, outcome)
end

-- Like `follow_up`, but finds the successor. If that has expired, the task continues without it.
local function follow_up_with_successor(q, task, outcome, delay, has_failed)
  local successor = merging.successor(q, task)
  local has_expired = successor and tasks.is_expired(q, successor)
  if not has_expired then return follow_up(q, task, successor, outcome, delay, has_failed) end

  local status = follow_up(q, task, nil, outcome, delay, has_failed)
  -- Expire the successor now. Otherwise a merged call could extend its time to live while the earlier task is in the
  -- backlog.
  backlog.withdraw(q, successor)
  attempt.expire(q, successor)
  return status
end

-- Records for the steps that may wait for a task that it has run without success.
local function note_attempt(task)
  local options = task.options
  -- A step has created the task, or can share it by its key.
  local may_be_awaited = options.step or options.was_step or options.idempotency_key or options.unique_key
  if may_be_awaited then flags.set(task, flags.ATTEMPTED) end
  if options.step_deadline and not options.first_claimed then options.first_claimed = task.started end
end

-- Cancels a task whose attempt has ended as `cancelled` or `dropped`, and returns its status. The reason of a
-- cancellation request takes precedence over that of the worker.
local function end_as_cancelled(q, task, outcome, reason)
  if task.record.cancel then return attempt.cancel(q, task, task.record.cancel) end
  if outcome == 'dropped' then task.record.dropped = task.options.step end
  -- For `workflows.failure_stage`: the effect of a task that has cancelled itself is not in doubt.
  task.cancels_itself = true
  return attempt.cancel(q, task, reason)
end

-- Ends the attempt of a running task, and returns the new status of the task. The caller sets `task.started` and
-- `task.worker`.
-- outcome    succeeded, retry, snooze, rate_limited, suspend, release, failed, cancelled, dropped, or lost (the worker
--            is gone)
-- delay      ms, for retry, snooze and rate_limited; for suspend the due time
-- kind       the kind of the failure, or empty. A snooze or a suspension may have a failure, too.
-- text       the message of the failure, except for these outcomes:
--              succeeded   the result, or nil
--              cancelled   the reason, as for dropped
--              suspend     see `decode_suspension`
function attempt.close(q, task, outcome, delay, kind, text)
  if outcome ~= 'lost' then task.from = task.entry end -- By this entry, settle.lua recognizes a repeated settlement.
  limits.release(q, task)
  ready.remove(q, task.entry)
  local is_workflow = tasks.is_started_workflow(task)
  if is_workflow then redis.call('ZREM', q.root .. 'timers', task.id) end -- It may have yielded before this attempt.
  if outcome == 'succeeded' then
    attempt.finish(q, task, 'succeeded', text)
    return 'succeeded'
  end

  note_attempt(task)
  if outcome == 'cancelled' or outcome == 'dropped' then return end_as_cancelled(q, task, outcome, text) end
  -- A cancellation request overrules any other outcome, except that a workflow decides itself when it ends.
  if task.record.cancel and not is_workflow then return attempt.cancel(q, task, task.record.cancel) end

  local has_failed = kind ~= ''
  local suspension = outcome == 'suspend' and decode_suspension(text)
  local message = suspension and suspension.message or text
  if has_failed then tasks.add_failure(q, task, kind, message) end
  if task.record.damaged then
    tasks.add_failure(q, task, 'undecodable', task.defect)
    return attempt.fail(q, task)
  end

  if suspension then return suspend(q, task, suspension, delay, has_failed) end
  if outcome == 'rate_limited' then limits.start_cooldown(q, task, delay) end
  return follow_up_with_successor(q, task, outcome, delay, has_failed)
end

return attempt
