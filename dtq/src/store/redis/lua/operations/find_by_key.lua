-- find_by_key.lua: returns the tasks with an idempotency key.
-- KEYS   1 root
-- ARGV   1 key
-- Reply  for each task name under which a task has the key: the name, and the id of the task

local keys = require('keys')
local queue = require('queue')

return function(KEYS, ARGV)
  local q, reply = queue.open(KEYS[1]), {}
  for _, name in ipairs(redis.call('SMEMBERS', q.root .. 'keyed')) do
    local it = keys.find(q, name, ARGV[1])
    if it then
      reply[#reply + 1] = name
      reply[#reply + 1] = it.id
    end
  end
  return reply
end
