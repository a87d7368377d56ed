-- cancel.lua: cancels tasks, see ../cancellation.lua.
-- KEYS   1 root
-- ARGV   1 to 5 see ../actions.lua, 6 reason for the records, 7 statuses that are meant, with a space after each (empty: all
--        unfinished ones), 8 `force` if workflows end without compensation, `purge` if the tasks that end at once are deleted, or
--        empty, then the tasks
-- Reply  for each task: `done`, `requested`, `requested_before`, `not_found`, or its status if nothing changed

local actions = require('actions')
local cancellation = require('cancellation')
local queue = require('queue')
local workflows = require('workflows')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local statuses, is_purge = ARGV[7], ARGV[8] == 'purge'
  local action = { name = is_purge and 'purge_backlog' or 'cancel' }

  function action.refusal(task)
    if task.ended or statuses ~= '' and not string.find(statuses, task.status .. ' ', 1, true) then return task.status end
  end

  function action.apply(task)
    -- No later call revives a task that an operator has cancelled.
    if task.record.dropped then
      task.record.dropped = nil
      workflows.update(q, task)
    end
    return cancellation.apply(q, task, ARGV[6], ARGV[8] == 'force', is_purge)
  end

  return actions.apply(q, action, ARGV, 9)
end
