-- signal.lua: sends a signal to a workflow.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 task id, 3 a random text that identifies the call, 4 the entry for the history
-- Reply  `stored`, `too_many`, `not_found`, or the status of a finished task

local queue = require('queue')
local reports = require('reports')
local tasks = require('tasks')
local workflows = require('workflows')

local DEDUPLICATION_TTL = 600000

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local sent = q.root .. 'sent:' .. ARGV[3]
  -- A repeated call writes, too, so that WAIT covers the first one.
  if redis.call('PEXPIRE', sent, DEDUPLICATION_TTL) == 1 then return 'stored' end

  local task = tasks.find(q, ARGV[2])
  if not task then return 'not_found' end
  if task.ended and not task.record.dead then return task.status end
  local counters = workflows.keys(q, task.id)
  local signals, handled = unpack(redis.call('HMGET', counters, 'signals', 'handled'))
  if (signals or 0) - (handled or 0) >= workflows.MAX_UNREAD_SIGNALS then return 'too_many' end

  redis.call('SET', sent, 1, 'PX', DEDUPLICATION_TTL)
  workflows.mark(q, task, 'f')
  redis.call('HINCRBY', counters, 'signals', 1)
  workflows.append(q, task.id, ARGV[4], true)
  if task.ended then reports.finish(q, task, task.ended + tasks.DEAD_LETTER_RETENTION - q.now) end
  queue.close(q)
  return 'stored'
end
