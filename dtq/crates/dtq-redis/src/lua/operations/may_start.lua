-- may_start.lua: checks whether tasks that waited after their claim may still start.
-- Request  attempts: each with its lease
-- Reply    true or false for each

local leases = require('leases')
local limits = require('limits')
local protocol = require('protocol')
local ready = require('ready')
local tasks = require('tasks')

return protocol.operation(function(q, request)
  local entries = {}
  local ids = {}
  for i, one in ipairs(request.attempts) do
    entries[i] = one.lease.entry
    ids[i] = one.lease.id
  end
  local found = ready.read_many(q, entries)
  local records = tasks.records(q, ids)

  local replies = {}
  for i, one in ipairs(request.attempts) do
    q.task_id = one.lease.id
    local task = found[i] and leases.is_owned(q, one.lease) and tasks.open(entries[i], found[i])
    if task then tasks.attach(task, records[i]) end
    local is_refused = not task or task.record.cancel or tasks.is_expired(q, task) or limits.is_stopped(q, task)
    replies[i] = not is_refused
  end
  return replies
end)
