-- find_by_key.lua: returns the tasks with an idempotency key.
-- Request  key
-- Reply    tasks: each with its id, and the name under which it has the key

local keys = require('keys')
local protocol = require('protocol')

return protocol.operation(function(q, request)
  local found = {}
  for _, name in ipairs(redis.call('SMEMBERS', q.root .. 'keyed')) do
    local task = keys.find(q, name, request.key)
    if task then found[#found + 1] = { name = name, id = task.id } end
  end
  return { tasks = found }
end)
