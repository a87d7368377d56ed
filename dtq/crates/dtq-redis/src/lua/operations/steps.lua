-- steps.lua: returns a part of the unfinished steps of a workflow.
-- Request  id, cursor (of HSCAN)
-- Reply    cursor, steps: each with its number, its part if it has many, and the queue and the id of its task

local protocol = require('protocol')
local workflows = require('workflows')

return protocol.operation(function(q, request)
  local cursor, links = unpack(redis.call('HSCAN', q.root .. 'steps:' .. request.id, request.cursor, 'COUNT', 1000))
  local found = {}
  for i = 1, #links, 2 do
    local step = workflows.step_at(q, request.id, links[i])
    local link = cjson.decode(links[i + 1])
    -- There is no id until the transfer that enqueues the task has been exchanged.
    if link.id then found[#found + 1] = { number = step[3], part = step[4], queue = link.queue, id = link.id } end
  end
  return { cursor = cursor, steps = found }
end)
