-- set_limits.lua: changes limits by hand.
-- Request  changes (see ../limit_changes.lua), group (unless they are for the queue), audit
-- Reply    has_changed

local limit_changes = require('limit_changes')
local protocol = require('protocol')
local queue = require('queue')

return protocol.operation(function(q, request)
  local has_changed
  if request.group then
    has_changed = limit_changes.apply_to_group(q, request.group, request.changes)
  else
    has_changed = limit_changes.apply(q, request.changes)
  end
  if has_changed then queue.audit(q, 'set_limits', request.audit, 0) end
  queue.close(q)
  return { has_changed = has_changed }
end)
