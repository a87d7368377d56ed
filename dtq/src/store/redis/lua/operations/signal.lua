-- signal.lua: sends a signal to a workflow.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 task id, 3 a random text that identifies the call, 4 message (see workflows.lua)
-- Reply  1, or 0 if the task is finished or unknown

local queue = require('queue')
local tasks = require('tasks')
local workflows = require('workflows')

local DEDUPLICATION_TTL = 600000

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local sent = q.root .. 'sent:' .. ARGV[3]
  -- A repeated call writes, too, so that WAIT covers the first one.
  if redis.call('PEXPIRE', sent, DEDUPLICATION_TTL) == 1 then return 1 end
  local task = tasks.find_unfinished(q, ARGV[2])
  if not task then return 0 end
  redis.call('SET', sent, 1, 'PX', DEDUPLICATION_TTL)
  workflows.begin(q, task)
  workflows.send(q, task.id, ARGV[4], true)
  queue.close(q)
  return 1
end
