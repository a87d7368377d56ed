-- steps.lua: returns a part of the unfinished steps of a workflow.
-- Request  workflow, cursor (of HSCAN)
-- Reply    cursor, steps: each with its number, its part if it has many, and its task

local parse = require('parse')
local protocol = require('protocol')
local queue = require('queue')
local workflows = require('workflows')

return protocol.operation(function(q, request)
  local id = queue.local_id(request.workflow)
  local cursor, links = unpack(redis.call('HSCAN', q.root .. 'steps:' .. id, request.cursor, 'COUNT', 1000))
  local found = {}
  for i = 1, #links, 2 do
    local step = workflows.step_at(q, id, links[i])
    local link = step and parse.link(links[i + 1]) or {}
    -- There is no id until the transfer that enqueues the task has been exchanged.
    if link.id then found[#found + 1] = { number = step[3], part = step[4], task = link.queue .. ':' .. link.id } end
  end
  return { cursor = cursor, steps = found }
end)
