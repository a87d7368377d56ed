-- set_limits.lua: changes limits by hand.
-- Request  changes (a list of `{ field, task, value }`), group (unless they are for the queue), audit
-- Reply    has_changed

local limit_changes = require('limit_changes')
local protocol = require('protocol')
local queue = require('queue')

return protocol.operation(function(q, request)
  local changes = {}
  for i, change in ipairs(request.changes) do
    changes[i] = {
      field = change.task and change.field .. '_override' or change.field, task = change.task, limit = change.value,
    }
  end
  local has_changed
  if request.group then
    has_changed = limit_changes.apply_to_group(q, request.group, changes)
  else
    has_changed = limit_changes.apply(q, changes)
  end
  if has_changed then queue.audit(q, request.audit, 0) end
  queue.close(q)
  return { has_changed = has_changed }
end)
