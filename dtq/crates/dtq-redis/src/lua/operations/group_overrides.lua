-- group_overrides.lua: lists the overrides of groups.
-- Request  from (the first group), limit
-- Reply    a list: each with its group and json (see ../limits/overrides.lua)

local overrides = require('limits/overrides')
local protocol = require('protocol')

return protocol.operation(function(q, request)
  return overrides.page(q, request.from, request.limit)
end)
