-- due_kept_steps.lua: returns the kept steps whose check is due, and schedules their next one. See ../workflows.lua.
-- KEYS   1 root
-- ARGV   1 shortest and 2 longest time until the next check, in ms
-- Reply  for each step: its id, the time at which it finished, the queue and the id of its workflow, and its number

local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local key = q.root .. 'kept_steps'
  local reply, bytes = {}, 0
  for _, id in ipairs(redis.call('ZRANGEBYSCORE', key, '-inf', q.now, 'LIMIT', 0, queue.BATCH)) do
    local task = tasks.find_finished(q, id)
    if task and tasks.is_kept_step(task, task.status) then
      local step = task.options.step or task.options.was_step
      redis.call('ZADD', key, q.now + math.min(math.max(q.now - task.ended, tonumber(ARGV[1])), tonumber(ARGV[2])), id)
      reply[#reply + 1] = { id, task.ended, step[1], step[2], step[3] }
      bytes = bytes + #task.payload
    else
      redis.call('ZREM', key, id)
    end
    if bytes >= ready.BYTES then break end
  end
  return reply
end
