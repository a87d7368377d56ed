-- due_kept_steps.lua: returns the kept steps whose check is due, and schedules their next one. See ../workflows.lua.
-- Reply    a list of `{ id, finished_at, number, workflow }`

local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

-- See `KeptStep`.
local MIN_PAUSE, MAX_PAUSE = 5000, 3600000

return protocol.operation(function(q)
  local key = q.root .. 'kept_steps'
  local found = {}
  local bytes = 0
  for _, id in ipairs(redis.call('ZRANGEBYSCORE', key, '-inf', q.now, 'LIMIT', 0, queue.BATCH)) do
    local task = tasks.find_finished(q, id)
    if task and tasks.is_kept_step(task, task.status) then
      local workflow_queue, workflow_id, number = unpack(task.options.step or task.options.was_step)
      -- The pause is the time since the step ended, so it doubles with each check.
      local pause = math.min(math.max(q.now - task.ended, MIN_PAUSE), MAX_PAUSE)
      redis.call('ZADD', key, q.now + pause, id)
      local workflow = workflow_queue .. ':' .. workflow_id
      found[#found + 1] = { id = queue.full_id(q, id), finished_at = task.ended, number = number, workflow = workflow }
      bytes = bytes + #task.payload
    else
      redis.call('ZREM', key, id)
    end
    if bytes >= ready.BYTES then break end
  end
  return found
end)
