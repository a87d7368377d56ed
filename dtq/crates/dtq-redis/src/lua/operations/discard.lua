-- discard.lua: removes dead letters from the list, or deletes them.
-- Request  see ../actions.lua; delete (the records, too)
-- Reply    the outcomes `done` and `discarded`

local actions = require('actions')
local dead = require('dead')
local order = require('order')
local protocol = require('protocol')

return protocol.operation(function(q, request)
  local action = {}

  function action.refusal(task)
    return dead.refusal(task, { dead_lettered = true })
  end

  function action.apply(task)
    order.release(q, task.id)
    if request.delete or task.defect then
      dead.delete(q, task)
    else
      dead.discard(q, task)
    end
    return 'done'
  end

  return actions.apply(q, action, request)
end)
