-- run_now.lua: promotes delayed and retrying tasks before they are due, and resumes workflows that have unreadable signals.
-- KEYS   1 root
-- ARGV   1 to 5 see ../actions.lua, then the tasks
-- Reply  for each task: `done`, `not_found`, `expired` if its time to live has ended, or its status if nothing changed

local actions = require('actions')
local due = require('due')
local order = require('order')
local queue = require('queue')
local tasks = require('tasks')
local workflows = require('workflows')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local action = { name = 'run_now' }

  function action.refusal(task)
    if task.status == 'waiting' and workflows.has_unreadable_signals(q, task) then return nil end
    if task.status == 'waiting' and task.options.ordered and order.is_behind_lost(q, task) then return nil end
    if task.status ~= 'delayed' and task.status ~= 'retrying' then return task.status end
    if (tasks.deadline(task) or math.huge) <= q.now then return 'expired' end -- The next claim records the expiry.
  end

  function action.apply(task)
    if task.status == 'waiting' and task.record.suspended then
      workflows.resume(q, task)
      return 'done'
    end
    if task.status == 'waiting' then
      order.continue(q, task.name, task.options)
      return tasks.find_unfinished(q, task.id).status == 'waiting' and 'waiting' or 'done'
    end
    due.remove(q, task.id)
    due.promote_task(q, task)
    return 'done'
  end

  return actions.apply(q, action, ARGV, 6)
end
