-- drop_signals.lua: requests that workflows drop their unreadable signals.
-- KEYS   1 root
-- ARGV   1 to 5 see ../actions.lua, then the tasks
-- Reply  for each task: `done`, `not_found`, `no_signals`, or its status if it has finished

local actions = require('actions')
local queue = require('queue')
local workflows = require('workflows')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local action = { name = 'drop_signals' }

  function action.refusal(task)
    if task.ended then return task.status end
    if not workflows.has_unreadable_signals(q, task) then return 'no_signals' end
  end

  function action.apply(task)
    workflows.append(q, task.id, '"drop_signals"', true)
    return 'done'
  end

  return actions.apply(q, action, ARGV, 6)
end
