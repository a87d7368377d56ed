-- due_kept_steps.lua: returns the kept steps whose check is due, and schedules their next one. See ../workflows.lua.
-- Request  min_pause and max_pause until the next check
-- Reply    steps: each with its id, finished_at, number and workflow (queue, id)

local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

return protocol.operation(function(q, request)
  local key = q.root .. 'kept_steps'
  local found = {}
  local bytes = 0
  for _, id in ipairs(redis.call('ZRANGEBYSCORE', key, '-inf', q.now, 'LIMIT', 0, queue.BATCH)) do
    local task = tasks.find_finished(q, id)
    if task and tasks.is_kept_step(task, task.status) then
      local workflow_queue, workflow_id, number = unpack(task.options.step or task.options.was_step)
      -- The pause is the time since the step ended, so it doubles with each check.
      local pause = math.min(math.max(q.now - task.ended, request.min_pause), request.max_pause)
      redis.call('ZADD', key, q.now + pause, id)
      local workflow = { queue = workflow_queue, id = workflow_id }
      found[#found + 1] = { id = id, finished_at = task.ended, number = number, workflow = workflow }
      bytes = bytes + #task.payload
    else
      redis.call('ZREM', key, id)
    end
    if bytes >= ready.BYTES then break end
  end
  return { steps = found }
end)
