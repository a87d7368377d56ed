-- attempt.lua: ends attempts, and finishes tasks.

local due = require('due')
local keys = require('keys')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local reports = require('reports')
local retained = require('retained')
local suspects = require('suspects')
local tasks = require('tasks')
local workflows = require('workflows')

local attempt = { MAX_ATTEMPTS = 5 }

-- Finishes a task that has no entry any more, or whose entry the caller removes.
function attempt.finish(q, task, status, result)
  local retention, size = tasks.write_finished(q, task, status, result)
  retained.add(q, task, status, retention, size)
  reports.finish(q, task, retention)
  keys.finish(q, task, status, retention)
  queue.count(q, status, 1)
  queue.event(q, status, task.id, task.attempt)
  if task.options.step then workflows.task_ended(q, task, status, result) end
end

-- Finishes a task whose time to live has ended.
function attempt.expire(q, task)
  attempt.finish(q, task, 'expired')
end

-- Cancels a task that is not running. `started`: when its attempt began, if there was one.
function attempt.cancel(q, task, reason, started)
  tasks.add_failure(q, task, started or q.now, 'cancelled', reason)
  attempt.finish(q, task, 'cancelled')
end

-- Finishes a task that failed permanently, and returns its status.
function attempt.fail(q, task)
  local status = task.options.dead_letter == false and 'failed' or 'dead_lettered'
  attempt.finish(q, task, status)
  return status
end

-- Suspends a workflow until a time, unless a message came that it has not read. `seen`: the number of messages that could
-- resume it, as the attempt has read it. `known`: the number of its entries. If a failover has lost some, the workflow
-- would wait for steps that do not exist.
local function suspend(q, task, time, seen, known, waits_for)
  local is_awake = task.record.cancel or redis.call('HGET', q.root .. 'flow:' .. task.id, 'wakes') ~= seen
    or redis.call('LLEN', q.root .. 'entries:' .. task.id) < tonumber(known)
  task.suspended, task.options.ttl = not is_awake and waits_for or nil, nil
  task.attempt = 1 -- It has made progress, so the next failure is the first.
  due.add(q, task, 'waiting', is_awake and q.now or time, is_awake and 0 or nil)
  queue.event(q, 'retry_scheduled', task.id, task.attempt)
  return 'waiting'
end

-- Ends the attempt of a running task, and returns the new status of the task.
-- outcome    succeeded, retry, snooze, rate_limited, suspend, release, failed, cancelled, or lost (the worker is gone)
-- started    when the attempt began
-- delay      ms, for retry, snooze and rate_limited; for suspend the due time, see `suspend`
-- kind, text kind and message of the failure. `text` is the reason for cancelled, the result or nil for succeeded, and for
--            suspend `<seen> <known> <waits_for>`
function attempt.close(q, task, outcome, started, delay, kind, text)
  local entry = task.entry
  local reason = task.record.cancel
  task.from = outcome ~= 'lost' and entry or nil -- The settlement of this entry leads to the next state of the task.
  limits.release(q, task)
  ready.remove(q, entry)
  if outcome == 'succeeded' then
    attempt.finish(q, task, 'succeeded', text)
    return 'succeeded'
  end
  if outcome == 'suspend' then return suspend(q, task, delay, string.match(text, '^(%d+) (%d+) (.*)$')) end
  -- A workflow cancels its steps before it ends as cancelled.
  if reason and not workflows.has_history(q, task) or outcome == 'cancelled' then
    attempt.cancel(q, task, reason or text, started)
    return 'cancelled'
  end
  if outcome == 'release' then
    task.is_reclaimed = task.options.suspect -- A released suspect has not been cleared.
    local priority = task.options.suspect and ready.SUSPECTS or tasks.priority(task)
    tasks.make_ready(q, task, priority, task.options.ready or ready.time(entry))
    queue.event(q, 'released', task.id, task.attempt)
    return 'queued'
  end
  if outcome == 'rate_limited' then
    tasks.add_failure(q, task, started, kind, text)
    limits.hold(q, task, delay)
    tasks.make_ready(q, task, ready.FRONT)
    queue.event(q, 'released', task.id, task.attempt)
    return 'queued'
  end
  if outcome == 'snooze' then
    due.add(q, task, 'delayed', q.now + delay, delay)
    queue.event(q, 'retry_scheduled', task.id, task.attempt)
    return 'delayed'
  end

  tasks.add_failure(q, task, started, kind, text)
  if outcome == 'retry' then
    due.add(q, task, 'retrying', q.now + delay, delay)
    queue.count(q, 'retries', 1)
    queue.event(q, 'retry_scheduled', task.id, task.attempt)
    return 'retrying'
  end
  local max_attempts = task.options.max_attempts or attempt.MAX_ATTEMPTS
  if outcome == 'lost' and task.attempt < max_attempts then
    queue.event(q, 'reclaimed', task.id, task.attempt)
    task.attempt, task.is_reclaimed = task.attempt + 1, true
    local is_suspect = task.options.reclaimed or task.attempt == max_attempts
    tasks.make_ready(q, task, is_suspect and ready.SUSPECTS or ready.FRONT)
    if not is_suspect then suspects.record_reclaim(q) end
    return 'queued'
  end
  return attempt.fail(q, task)
end

return attempt
