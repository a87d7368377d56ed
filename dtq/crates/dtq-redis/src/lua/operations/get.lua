-- get.lua: returns everything about a task.
-- Request  id
-- Reply    exists; blocked_by; progress and log (see ../reports.lua); attached: description (see ../tasks.lua),
--          payload, result, checkpoint. There is no description if the task has finished with an unknown status.

local leases = require('leases')
local order = require('order')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local reports = require('reports')
local tasks = require('tasks')

-- How often a lease is read at most.
local MAX_READS = 10

-- Returns the consumer that owns an entry, and when its lease began. The server reports only the age of a lease, so the
-- time is exact only if the clock does not tick meanwhile.
local function read_lease(q, entry)
  for read = 1, MAX_READS do
    local now = queue.read_time()
    local consumer, age = ready.owner(q, entry)
    if now == queue.read_time() or read == MAX_READS then return consumer, now - age end
  end
end

return protocol.operation(function(q, request)
  q.task_id = request.id
  local task = tasks.find(q, request.id)
  -- Unless it is a dead letter, the status of a damaged finished record is unknown: `failed` is a placeholder.
  if not task or (task.defect and task.status == 'failed') then return { exists = task ~= nil } end
  if task.status == 'running' then
    local consumer, leased_at = read_lease(q, task.entry)
    task.record.started = task.record.started or leased_at
    task.record.worker = leases.parse(consumer)
  end

  if task.options.ordered then task.options.order = order.name(q, task.name, task.options) end

  local progress, log, checkpoint = reports.read(q, task)
  local blocker = order.blocker(q, task)
  return {
    exists = true, progress = progress, log = log, blocked_by = blocker and queue.full_id(q, blocker),
    description = protocol.attach(q, tasks.describe(task, task.record.failures)),
    payload = protocol.attach(q, task.payload),
    result = protocol.attach(q, task.result),
    checkpoint = protocol.attach(q, checkpoint),
  }
end)
