-- cancellation.lua: cancels tasks in the backlog, and requests the cancellation of running tasks and of workflows.
--
--   cancelled   stream: ids of running tasks whose cancellation was requested. Workers read it, and then renew their
--               leases.

local attempt = require('attempt')
local backlog = require('backlog')
local ready = require('ready')
local tasks = require('tasks')
local workflows = require('workflows')

-- The maximum length of the `cancelled` stream (cancellations.rs has the same constant), and its time to live in ms.
local MAX_REQUESTS = 1024
local REQUEST_RETENTION = 3600000

local cancellation = {}

local function notify_worker(q, task)
  redis.call('XADD', q.root .. 'cancelled', 'MAXLEN', MAX_REQUESTS, '*', 'id', task.id)
  redis.call('PEXPIRE', q.root .. 'cancelled', REQUEST_RETENTION)
end

local function request_of_running(q, task, reason)
  if task.record.cancel then return 'requested_before' end -- The first reason is kept.
  task.record.cancel = reason
  tasks.update(q, task)
  notify_worker(q, task)
  return 'requested'
end

local function cancel_entry(reason, force)
  return cjson.encode({ cancel = { reason = reason, force = force or false } })
end

-- Ends a workflow that is not running and has no steps. This needs no worker, so the function need not exist any more.
local function end_by_force(q, task, reason)
  task.record.cancel = task.record.cancel or reason
  local force = true
  workflows.append(q, task.id, cancel_entry(task.record.cancel, force))
  redis.call('ZREM', q.root .. 'timers', task.id)
  backlog.withdraw(q, task)
  attempt.cancel(q, task, task.record.cancel)
  return 'done'
end

-- A workflow learns of the request from its history. It cancels its steps, and may compensate.
local function request_of_workflow(q, task, reason, force)
  local is_first = not task.record.cancel
  task.record.cancel = task.record.cancel or reason
  if task.status == 'running' then
    task.record.interrupted = true
    tasks.update(q, task)
    notify_worker(q, task) -- It may be running an inline step.
  elseif task.status ~= 'queued' then
    workflows.resume(q, task)
  elseif is_first or force then
    backlog.withdraw(q, task)
    backlog.make_ready(q, task, ready.CANCELLED)
  end

  if not is_first and not force then return 'requested_before' end
  workflows.append_and_wake(q, task.id, cancel_entry(task.record.cancel, force))
  redis.call('HSET', workflows.counters_key(q, task.id), 'cancelled', '1')
  return 'requested'
end

-- Cancels an unfinished task. `force`: a workflow ends without compensation. `is_purge`: a task that ends at once
-- is deleted. Returns `done`, `requested`, or `requested_before` for a repeated request, which the audit log does not
-- count.
function cancellation.apply(q, task, reason, force, is_purge)
  -- If a damaged record has lost the entry, the claim or the settlement that finds it applies the request.
  local must_wait = task.status == 'running' or (task.status == 'queued' and not task.entry)
  if tasks.is_started_workflow(task) then
    if force then redis.call('HSET', workflows.counters_key(q, task.id), 'forced', '1') end
    if force and not must_wait and not workflows.has_steps(q, task) then return end_by_force(q, task, reason) end
    return request_of_workflow(q, task, reason, force)
  end
  if must_wait then return request_of_running(q, task, reason) end

  backlog.withdraw(q, task)
  if is_purge then task.options.retention = 0 end
  attempt.cancel(q, task, reason)
  return 'done'
end

return cancellation
