-- drop_signals.lua: requests that workflows drop their unreadable signals, or the unread ones with a name.
-- Request  see ../actions.lua; signal (that name)
-- Reply    the outcomes `done` and `no_unreadable_signals`

local actions = require('actions')
local protocol = require('protocol')
local workflows = require('workflows')

return protocol.operation(function(q, request)
  local action = {}

  function action.refusal(task)
    if task.ended then return task.status end
    local sent, handled = unpack(redis.call('HMGET', workflows.counters_key(q, task.id), 'signals', 'handled'))
    if request.signal and (sent or 0) - (handled or 0) > 0 then return nil end
    if not workflows.has_unreadable_signals(q, task) then return 'no_unreadable_signals' end
  end

  function action.apply(task)
    local entry = request.signal and { drop_signals_named = request.signal } or 'drop_signals'
    workflows.append_and_wake(q, task.id, cjson.encode(entry))
    return 'done'
  end

  return actions.apply(q, action, request)
end)
