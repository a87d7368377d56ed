-- signal.lua: sends a signal to a workflow.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 task id, 3 a random text that identifies the call, 4 the entry for the history
-- Reply  `stored`, `too_many`, `not_found`, or the status of a finished task

local queue = require('queue')
local signals = require('signals')
local tasks = require('tasks')

local DEDUPLICATION_TTL = 600000

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local sent = q.root .. 'sent:' .. ARGV[3]
  -- A repeated call writes, too, so that WAIT covers the first one.
  if redis.call('PEXPIRE', sent, DEDUPLICATION_TTL) == 1 then return 'stored' end

  local outcome = signals.send(q, tasks.find(q, ARGV[2]), ARGV[4])
  if outcome == 'stored' then redis.call('SET', sent, 1, 'PX', DEDUPLICATION_TTL) end
  queue.close(q)
  return outcome
end
