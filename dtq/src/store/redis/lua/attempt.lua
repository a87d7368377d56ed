-- attempt.lua: ends attempts, and finishes tasks.

local due = require('due')
local flow = require('flow')
local keys = require('keys')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local reports = require('reports')
local retained = require('retained')
local suspects = require('suspects')
local task = require('task')

local attempt = { MAX_ATTEMPTS = 5 }

-- Finishes a task that has no entry any more, or whose entry the caller removes.
function attempt.finish(q, it, status, result)
  local retention, size = task.write_finished(q, it, status, result)
  retained.add(q, it, status, retention, size)
  reports.finish(q, it, retention)
  keys.finish(q, it, status, retention)
  queue.count(q, status, 1)
  queue.event(q, status, it.id, it.attempt)
  if it.options.step then flow.task_ended(q, it, status, result) end
end

-- Finishes a task whose time to live has ended.
function attempt.expire(q, it)
  attempt.finish(q, it, 'expired')
end

-- Cancels a task that is not running. `started`: when its attempt began, if there was one.
function attempt.cancel(q, it, reason, started)
  task.add_failure(q, it, started or q.now, 'cancelled', reason)
  attempt.finish(q, it, 'cancelled')
end

-- Finishes a task that failed for good, and returns its status.
function attempt.fail(q, it)
  local status = it.options.dead_letter == false and 'failed' or 'dead_lettered'
  attempt.finish(q, it, status)
  return status
end

-- Suspends a workflow until a time, unless a message came that it has not read. `seen`: the number of messages that could
-- resume it, as the attempt has read it. `known`: the number of its entries. If a failover has lost some, the workflow
-- would wait for steps that do not exist.
local function suspend(q, it, time, seen, known, waits_for)
  local is_awake = it.record.cancel or redis.call('HGET', q.root .. 'flow:' .. it.id, 'wakes') ~= seen
    or redis.call('LLEN', q.root .. 'entries:' .. it.id) < tonumber(known)
  it.suspended, it.options.ttl = not is_awake and waits_for or nil, nil
  it.attempt = 1 -- It has made progress, so the next failure is the first.
  due.add(q, it, 'waiting', is_awake and q.now or time, is_awake and 0 or nil)
  queue.event(q, 'retry_scheduled', it.id, it.attempt)
  return 'waiting'
end

-- Ends the attempt of a running task, and returns the new status of the task.
-- outcome    succeeded, retry, snooze, rate_limited, suspend, release, failed, cancelled, or lost (the worker is gone)
-- started    when the attempt began
-- delay      ms, for retry, snooze and rate_limited; for suspend the due time, see `suspend`
-- kind, text kind and message of the failure. `text` is the reason for cancelled, the result or nil for succeeded, and for
--            suspend `<seen> <known> <waits_for>`
function attempt.close(q, it, outcome, started, delay, kind, text)
  local entry, reason = it.entry, it.record.cancel
  it.from = outcome ~= 'lost' and entry or nil -- The settlement of this entry leads to the next state of the task.
  limits.release(q, it)
  ready.remove(q, entry)
  if outcome == 'succeeded' then
    attempt.finish(q, it, 'succeeded', text)
    return 'succeeded'
  end
  if outcome == 'suspend' then return suspend(q, it, delay, string.match(text, '^(%d+) (%d+) (.*)$')) end
  -- A workflow cancels its steps before it ends as cancelled.
  if reason and not flow.has_called(q, it) or outcome == 'cancelled' then
    attempt.cancel(q, it, reason or text, started)
    return 'cancelled'
  end
  if outcome == 'release' then
    it.is_reclaimed = it.options.suspect -- A released suspect has not been cleared.
    local priority = it.options.suspect and ready.SUSPECTS or task.priority(it)
    task.make_ready(q, it, priority, it.options.ready or ready.time(entry))
    queue.event(q, 'released', it.id, it.attempt)
    return 'queued'
  end
  if outcome == 'rate_limited' then
    task.add_failure(q, it, started, kind, text)
    limits.hold(q, it, delay)
    task.make_ready(q, it, ready.FRONT)
    queue.event(q, 'released', it.id, it.attempt)
    return 'queued'
  end
  if outcome == 'snooze' then
    due.add(q, it, 'delayed', q.now + delay, delay)
    queue.event(q, 'retry_scheduled', it.id, it.attempt)
    return 'delayed'
  end

  task.add_failure(q, it, started, kind, text)
  if outcome == 'retry' then
    due.add(q, it, 'retrying', q.now + delay, delay)
    queue.count(q, 'retries', 1)
    queue.event(q, 'retry_scheduled', it.id, it.attempt)
    return 'retrying'
  end
  local max_attempts = it.options.max_attempts or attempt.MAX_ATTEMPTS
  if outcome == 'lost' and it.attempt < max_attempts then
    queue.event(q, 'reclaimed', it.id, it.attempt)
    it.attempt, it.is_reclaimed = it.attempt + 1, true
    local is_suspect = it.options.reclaimed or it.attempt == max_attempts
    task.make_ready(q, it, is_suspect and ready.SUSPECTS or ready.FRONT)
    if not is_suspect then suspects.note_reclaimed(q) end
    return 'queued'
  end
  return attempt.fail(q, it)
end

return attempt
