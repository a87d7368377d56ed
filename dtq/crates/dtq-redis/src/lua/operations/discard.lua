-- discard.lua: removes dead letters from the list, or deletes them.
-- KEYS   1 root
-- ARGV   1 to 5 see ../actions.lua, 6 whether the records are deleted, too (1 or 0), then the tasks
-- Reply  for each task, see requeue.lua

local actions = require('actions')
local dead = require('dead')
local order = require('order')
local queue = require('queue')
local tasks = require('tasks')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local is_deleted = ARGV[6] == '1'
  local action = { name = is_deleted and 'purge_dead_letters' or 'discard' }

  function action.refusal(task)
    return dead.refusal(task, 'dead_lettered ', false)
  end

  function action.apply(task)
    dead.unlist(q, task)
    order.release(q, task.id)
    if is_deleted or task.defect then
      dead.delete(q, task)
    else
      task.record.discarded = q.now
      tasks.rewrite_finished(q, task)
    end
    return 'done'
  end

  return actions.apply(q, action, ARGV, 7)
end
