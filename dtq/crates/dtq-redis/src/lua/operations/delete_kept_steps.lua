-- delete_kept_steps.lua: deletes kept steps, unless they have been requeued meanwhile. See ../workflows.lua.
-- KEYS   1 root
-- ARGV   for each step: its id, and the time at which it finished

local dead = require('dead')
local queue = require('queue')
local tasks = require('tasks')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  for i = 1, #ARGV, 2 do
    local task = tasks.find_finished(q, ARGV[i])
    if task and task.ended == tonumber(ARGV[i + 1]) and tasks.is_kept_step(task, task.status) then
      dead.delete(q, task)
      redis.call('ZREM', q.root .. 'kept_steps', task.id)
    end
  end
  queue.close(q)
end
