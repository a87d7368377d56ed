-- fleet.lua: returns the contents of the registry. See ../registry.lua.
-- Reply    workers, relays, versions

local protocol = require('protocol')
local registry = require('registry')

return protocol.operation(function(q)
  return { workers = registry.members(q, 'workers'), relays = registry.members(q, 'relays'), versions = registry.versions(q) }
end)
