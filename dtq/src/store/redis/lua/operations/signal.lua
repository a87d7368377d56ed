-- signal.lua: sends a signal to a workflow.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 task id, 3 a random text that identifies the call, 4 message (see flow.lua)
-- Reply  1, or 0 if the task is finished or unknown

local flow = require('flow')
local queue = require('queue')
local task = require('task')

local REMEMBERED = 600000

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local sent = q.root .. 'sent:' .. ARGV[3]
  -- A repeated call writes, too, so that WAIT covers the first one.
  if redis.call('PEXPIRE', sent, REMEMBERED) == 1 then return 1 end
  local it = task.find_unfinished(q, ARGV[2])
  if not it then return 0 end
  redis.call('SET', sent, 1, 'PX', REMEMBERED)
  flow.begin(q, it)
  flow.send(q, it.id, ARGV[4], true)
  queue.close(q)
  return 1
end
