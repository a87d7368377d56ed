-- cancel.lua: cancels tasks in the backlog, and requests the cancellation of running ones.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 target, 3 actor and 4 reason for the audit log, 5 reason for the records,
--        6 statuses that are meant, with a space after each (empty: all unfinished ones), then the tasks (see ../actions.lua)
-- Reply  for each task, or for the first ones if the payloads are large: `done`, `requested`, `requested_before`,
--        `not_found`, or its status if nothing changed
--
--   cancelled   stream: ids of running tasks whose cancellation was requested. Workers read it, and then renew their
--               leases.

local actions = require('actions')
local attempt = require('attempt')
local due = require('due')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')
local workflows = require('workflows')

local REQUESTS, REQUEST_RETENTION = 1024, 3600000

local function request(q, task, reason)
  if task.record.cancel then return 'requested_before' end -- The first reason is kept.
  task.record.cancel = reason
  if task.entry then tasks.update(q, task) else workflows.resume(q, task) end -- A workflow cancels its steps first.
  redis.call('XADD', q.root .. 'cancelled', 'MAXLEN', REQUESTS, '*', 'id', task.id)
  redis.call('PEXPIRE', q.root .. 'cancelled', REQUEST_RETENTION)
  return 'requested'
end

local function cancel(q, task, reason, statuses)
  if task.ended or statuses ~= '' and not string.find(statuses, task.status .. ' ', 1, true) then return task.status end
  if task.status == 'running' or workflows.has_history(q, task) then return request(q, task, reason) end
  if task.status == 'queued' then
    limits.withdraw(q, task)
    ready.remove(q, task.entry)
  else
    due.remove(q, task.id)
    queue.count(q, task.status, -1)
  end
  attempt.cancel(q, task, reason)
  return 'done'
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  return actions.apply(q, 'cancel', ARGV, 7, function(task) return cancel(q, task, ARGV[5], ARGV[6]) end)
end
