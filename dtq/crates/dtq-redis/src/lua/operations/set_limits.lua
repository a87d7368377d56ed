-- set_limits.lua: changes limits by hand.
-- Request  changes (see ../limit_changes.lua), audit
-- Reply    has_changed

local limit_changes = require('limit_changes')
local protocol = require('protocol')
local queue = require('queue')

return protocol.operation(function(q, request)
  local has_changed = limit_changes.apply(q, request.changes)
  if has_changed then queue.audit(q, 'set_limits', request.audit, 0) end
  queue.close(q)
  return { has_changed = has_changed }
end)
