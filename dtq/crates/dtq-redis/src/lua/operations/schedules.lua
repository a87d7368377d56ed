-- schedules.lua: returns the schedules of a queue.
-- Reply    now, schedules: each with its name and text (attached, see ../schedules.lua)

local protocol = require('protocol')
local queue = require('queue')

return protocol.operation(function(q)
  local found = {}
  for name, text in pairs(queue.read_hash(q.root .. 'schedules')) do
    found[#found + 1] = { name = name, text = protocol.attach(q, text) }
  end
  return { now = q.now, schedules = found }
end)
