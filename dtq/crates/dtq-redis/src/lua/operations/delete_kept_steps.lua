-- delete_kept_steps.lua: deletes kept steps, unless they have been requeued meanwhile. See ../workflows.lua.
-- Request  steps: each with its id and finished_at

local dead = require('dead')
local protocol = require('protocol')
local queue = require('queue')
local tasks = require('tasks')

return protocol.operation(function(q, request)
  for _, step in ipairs(request.steps) do
    local task = tasks.find_finished(q, queue.local_id(step.id))
    if task and task.ended == step.finished_at and tasks.is_kept_step(task, task.status) then
      dead.delete(q, task)
      redis.call('ZREM', q.root .. 'kept_steps', task.id)
    end
  end
  queue.close(q)
end)
