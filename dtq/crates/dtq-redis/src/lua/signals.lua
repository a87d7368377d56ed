-- signals.lua: adds signals to the histories of workflows.

local flags = require('flags')
local reports = require('reports')
local tasks = require('tasks')
local workflows = require('workflows')

local signals = {}

-- Sends a signal to a task, which may be nil. `entry`: the entry for its history. `at`: when it was sent, if not now. Returns
-- `stored`, `too_many`, `not_found`, or the status of a finished task.
function signals.send(q, task, entry, at)
  if not task then return 'not_found' end
  -- A dead letter keeps its signals for a requeue. Its new keys get the rest of its retention below.
  if task.ended and not task.record.dead then return task.status end
  local counters = workflows.keys(q, task.id)
  local sent, handled = unpack(redis.call('HMGET', counters, 'signals', 'handled'))
  if (sent or 0) - (handled or 0) >= workflows.MAX_UNREAD_SIGNALS then return 'too_many' end

  workflows.mark(q, task, flags.WORKFLOW_KEYS)
  redis.call('HINCRBY', counters, 'signals', 1)
  workflows.append_and_wake(q, task.id, entry, at)
  if task.ended then reports.finish(q, task, task.ended + tasks.DEAD_LETTER_RETENTION - q.now) end
  return 'stored'
end

return signals
