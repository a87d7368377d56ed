-- find_by_key.lua: returns the tasks with an idempotency key.
-- KEYS   1 root
-- ARGV   1 key
-- Reply  for each task name under which a task has the key: the name, and the id of the task

local keys = require('keys')
local queue = require('queue')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local reply = {}
  for _, name in ipairs(redis.call('SMEMBERS', q.root .. 'keyed')) do
    local task = keys.find(q, name, ARGV[1])
    if task then
      reply[#reply + 1] = name
      reply[#reply + 1] = task.id
    end
  end
  return reply
end
