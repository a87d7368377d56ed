-- find_by_key.lua: returns the tasks with a key. See `KeyMatches`.
-- Request  key
-- Reply    a list of `{ name, id, is_unique }`

local keys = require('keys')
local order = require('order')
local protocol = require('protocol')
local queue = require('queue')
local tasks = require('tasks')

return protocol.operation(function(q, request)
  local reply = {}
  for _, name in ipairs(redis.call('SMEMBERS', q.root .. 'keyed')) do
    local task = keys.find(q, name, request.key)
    if task then table.insert(reply, { name = name, id = queue.full_id(q, task.id) }) end

    local ids = order.members(q, name, { merges = true, unique_key = request.key })
    local _, owner = keys.unique_owner(q, name, { unique_key = request.key })
    ids[#ids + 1] = owner
    for _, id in ipairs(ids) do
      if tasks.find(q, id) then table.insert(reply, { name = name, id = queue.full_id(q, id), is_unique = true }) end
    end
  end
  return reply
end)
