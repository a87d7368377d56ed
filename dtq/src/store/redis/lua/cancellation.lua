-- cancellation.lua: cancels tasks in the backlog, and requests the cancellation of running tasks and of workflows.
--
--   cancelled   stream: ids of running tasks whose cancellation was requested. Workers read it, and then renew their
--               leases.

local attempt = require('attempt')
local due = require('due')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')
local workflows = require('workflows')

local REQUESTS, REQUEST_RETENTION = 1024, 3600000

local cancellation = {}

local function request_of_running(q, task, reason)
  if task.record.cancel then return 'requested_before' end -- The first reason is kept.
  task.record.cancel = reason
  tasks.update(q, task)
  redis.call('XADD', q.root .. 'cancelled', 'MAXLEN', REQUESTS, '*', 'id', task.id)
  redis.call('PEXPIRE', q.root .. 'cancelled', REQUEST_RETENTION)
  return 'requested'
end

local function withdraw(q, task)
  limits.withdraw(q, task)
  ready.remove(q, task.entry)
end

-- A workflow learns of the request from its history. It cancels its steps, and may compensate.
local function request_of_workflow(q, task, reason, force)
  local is_first = not task.record.cancel
  task.record.cancel = task.record.cancel or reason
  if task.status == 'running' then
    task.record.interrupted = true
    tasks.update(q, task)
  elseif task.status ~= 'queued' then
    workflows.resume(q, task)
  elseif is_first then
    withdraw(q, task)
    tasks.make_ready(q, task, ready.CANCELLED)
  end

  if not is_first and not force then return 'requested_before' end
  workflows.append(q, task.id, cjson.encode({ cancel = { reason = task.record.cancel, force = force } }), true)
  return 'requested'
end

-- Cancels an unfinished task. `force`: a workflow ends without compensation. `is_purge`: a task that ends at once
-- is deleted. Returns `done`, `requested` or `requested_before`.
function cancellation.apply(q, task, reason, force, is_purge)
  if tasks.is_started_workflow(task) then return request_of_workflow(q, task, reason, force) end
  -- If a damaged record has lost the entry, the claim or the settlement that finds it applies the request.
  if task.status == 'running' or task.status == 'queued' and not task.entry then return request_of_running(q, task, reason) end

  if task.status == 'queued' then
    withdraw(q, task)
  else
    due.remove(q, task.id)
    queue.count(q, task.status, -1)
  end
  if is_purge then task.options.retention = 0 end
  attempt.cancel(q, task, reason)
  return 'done'
end

return cancellation
