-- report.lua: stores the progress, log lines and checkpoints of running attempts.
-- Request  attempts: each with its lease, progress (millionths, message), checkpoint (attached), chunk and written
-- Reply    for each whether its lease is current. Otherwise nothing is stored.

local leases = require('leases')
local protocol = require('protocol')
local reports = require('reports')
local tasks = require('tasks')

return protocol.operation(function(q, request, attachments)
  local replies = {}
  for i, report in ipairs(request.attempts) do
    q.task_id = report.lease.id
    replies[i] = leases.is_owned(q, report.lease) or false
    if replies[i] then
      local task = { id = report.lease.id, entry = report.lease.entry, record = {} }
      tasks.attach(task, tasks.text(q, task.id))
      local before = task.record.flags
      reports.write(q, task, report, attachments[report.checkpoint])
      if task.record.flags ~= before then tasks.update(q, task) end
    end
  end
  return replies
end)
