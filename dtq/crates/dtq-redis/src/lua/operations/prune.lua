-- prune.lua: prunes records of finished tasks, see ../finished.lua.
-- Request  keep (bytes), min_age_ms, audit (for a manual action)
-- Reply    tasks, freed_bytes, kept_bytes

local finished = require('finished')
local protocol = require('protocol')
local queue = require('queue')

return protocol.operation(function(q, request)
  local count, freed, kept = finished.prune(q, request.keep, request.min_age_ms)
  if count > 0 and request.audit then queue.audit(q, request.audit, count) end
  queue.close(q)
  return { tasks = count, freed_bytes = freed, kept_bytes = kept }
end)
