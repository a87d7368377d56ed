-- discard.lua: removes dead letters from the list, or deletes them.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 target, 3 actor and 4 reason for the audit log, 5 whether the records are
--        deleted, too (1 or 0), then the tasks (see ../actions.lua)
-- Reply  for each task, see requeue.lua

local actions = require('actions')
local dead = require('dead')
local order = require('order')
local queue = require('queue')
local tasks = require('tasks')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local is_deleted = ARGV[5] == '1'

  local function discard(task)
    local refusal = dead.refusal(task, 'dead_lettered ', false)
    if refusal then return refusal end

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

  return actions.apply(q, is_deleted and 'purge_dead_letters' or 'discard', ARGV, 6, discard)
end
