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
local flow = require('flow')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local task = require('task')

local REQUESTS, REQUEST_RETENTION = 1024, 3600000

local function request(q, it, reason)
  if it.record.cancel then return 'requested_before' end -- The first reason is kept.
  it.record.cancel = reason
  if it.entry then task.update(q, it) else flow.resume(q, it) end -- A workflow cancels its steps first.
  redis.call('XADD', q.root .. 'cancelled', 'MAXLEN', REQUESTS, '*', 'id', it.id)
  redis.call('PEXPIRE', q.root .. 'cancelled', REQUEST_RETENTION)
  return 'requested'
end

local function cancel(q, it, reason, statuses)
  if it.ended or statuses ~= '' and not string.find(statuses, it.status .. ' ', 1, true) then return it.status end
  if it.status == 'running' or flow.has_called(q, it) then return request(q, it, reason) end
  if it.status == 'queued' then
    limits.withdraw(q, it)
    ready.remove(q, it.entry)
  else
    due.remove(q, it.id)
    queue.count(q, it.status, -1)
  end
  attempt.cancel(q, it, reason)
  return 'done'
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  return actions.apply(q, 'cancel', ARGV, 7, function(it) return cancel(q, it, ARGV[5], ARGV[6]) end)
end
