-- drop_signals.lua: requests that workflows drop their unreadable signals.
-- Request  see ../actions.lua
-- Reply    the outcomes `done` and `no_unreadable_signals`

local actions = require('actions')
local protocol = require('protocol')
local workflows = require('workflows')

return protocol.operation(function(q, request)
  local action = {}

  function action.refusal(task)
    if task.ended then return task.status end
    if not workflows.has_unreadable_signals(q, task) then return 'no_unreadable_signals' end
  end

  function action.apply(task)
    workflows.append_and_wake(q, task.id, '"drop_signals"')
    return 'done'
  end

  return actions.apply(q, action, request)
end)
