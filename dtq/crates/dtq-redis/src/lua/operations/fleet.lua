-- fleet.lua: returns the contents of the registry. See ../registry.lua.
-- Reply    members, versions

local protocol = require('protocol')
local queue = require('queue')
local registry = require('registry')

return protocol.operation(function(q)
  local members = queue.extend(registry.members(q, 'workers'), registry.members(q, 'relays'))
  return { members = members, versions = registry.versions(q) }
end)
