-- discard.lua: removes dead letters from the list, or deletes them. A damaged record is always deleted.
-- Request  see ../actions.lua. With the name `purge`, the records are deleted, too.
-- Reply    the outcome `done`, or the refusal `discarded` if the task was already discarded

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
    -- A discard rewrites the record, which is impossible if it could not be read.
    if request.name == 'purge' or task.defect then
      dead.delete(q, task)
    else
      dead.discard(q, task)
    end
    return 'done'
  end

  return actions.apply(q, action, request)
end)
