-- summary.lua: the fields of a task in a list.

local task = require('task')

-- As `TaskSummary::PAYLOAD_START`.
local PAYLOAD_START = 160

-- Returns JSON: status, name, options and record (see task.lua), with the latest failure only, and when the task got its
-- status. Then follow a line break and the start of the payload.
return function(it)
  local record = it.record
  local failures = record.failures
  return cjson.encode({
    status = it.status, name = it.name, options = it.options,
    since = it.status == 'queued' and task.ready_since(it) or record.since or record.ended,
    record = {
      due = record.due, ended = record.ended, cancel = record.cancel, discarded = record.discarded,
      suspended = record.suspended, failures = failures and { failures[#failures] },
    },
  }) .. '\n' .. string.sub(it.payload, 1, PAYLOAD_START)
end
