-- schedules.lua: returns the schedules of a queue.
-- Reply    now. The attachments are the descriptions, see ../schedules.lua.

local protocol = require('protocol')
local schedules = require('schedules')

return protocol.operation(function(q)
  for _, name in ipairs(redis.call('HKEYS', q.root .. 'schedules')) do
    protocol.attach(q, schedules.describe(q, name, schedules.read(q, name)))
  end
  return { now = q.now }
end)
