-- signal.lua: sends a signal to a workflow.
-- Request  id, token (a random text that identifies the call), entry (attached, for the history)
-- Reply    outcome: see `signals.send`

local protocol = require('protocol')
local queue = require('queue')
local signals = require('signals')
local tasks = require('tasks')

local DEDUPLICATION_TTL = 600000

return protocol.operation(function(q, request, attachments)
  local sent = q.root .. 'sent:' .. request.token
  -- PEXPIRE instead of EXISTS, because a repeated call must write. See ../protocol.lua.
  if redis.call('PEXPIRE', sent, DEDUPLICATION_TTL) == 1 then return { outcome = 'stored' } end

  local outcome = signals.send(q, tasks.find(q, request.id), attachments[request.entry])
  if outcome == 'stored' then redis.call('SET', sent, 1, 'PX', DEDUPLICATION_TTL) end
  queue.close(q)
  return { outcome = outcome }
end)
