-- prunable_bytes.lua: returns the size of the records that may be pruned, see ../finished.lua.

local finished = require('finished')
local protocol = require('protocol')

return protocol.operation(function(q)
  return finished.prunable_bytes(q)
end)
