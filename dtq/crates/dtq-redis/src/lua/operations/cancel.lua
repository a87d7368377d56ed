-- cancel.lua: cancels tasks, see ../cancellation.lua.
-- Request  see ../actions.lua; reason, statuses, force (workflows end without compensation). With the name
--          `purge_backlog`, the tasks that end at once are deleted.
-- Reply    the outcomes `done`, `requested`, `requested_before`, `too_late` and `protected`

local actions = require('actions')
local cancellation = require('cancellation')
local protocol = require('protocol')
local queue = require('queue')
local workflows = require('workflows')

return protocol.operation(function(q, request)
  local statuses = queue.set_of(request.statuses)
  local action = {}

  function action.refusal(task)
    if not statuses[task.status] then return task.status end
    if not request.force then return workflows.protection(q, task) end
  end

  function action.apply(task)
    -- No later call revives a task that an operator has cancelled.
    if task.record.dropped then
      task.record.dropped = nil
      workflows.update(q, task)
    end
    return cancellation.apply(q, task, request.reason, request.force == true, request.name == 'purge_backlog')
  end

  return actions.apply(q, action, request)
end)
