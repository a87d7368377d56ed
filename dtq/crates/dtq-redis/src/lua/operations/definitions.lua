-- definitions.lua: returns the stored definitions of tasks, see declare.lua.
-- Request  name (of the only one to return)
-- Reply    the definitions by task name

local protocol = require('protocol')
local queue = require('queue')

return protocol.operation(function(q, request)
  local key = q.root .. 'definitions'
  if not request.name then return queue.read_hash(key) end
  return { [request.name] = redis.call('HGET', key, request.name) or nil }
end)
