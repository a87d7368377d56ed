-- pause.lua: pauses or resumes a queue. A paused queue accepts tasks, and delivers none. A resume also releases all holds.
-- Request  pause (false to resume), audit
-- Reply    has_changed

local config = require('limits/config')
local holds = require('limits/holds')
local limits = require('limits')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')

return protocol.operation(function(q, request)
  local is_pause = request.pause
  local all = config.read(q)
  if is_pause == (all.paused ~= nil) and (is_pause or not holds.any(q)) then return { has_changed = false } end
  all.paused = is_pause and { since = q.now, actor = request.audit.actor, reason = request.audit.reason } or nil
  if not is_pause then limits.release_holds(q) end
  config.write(q)
  queue.audit(q, is_pause and 'pause' or 'resume', request.audit, 0)
  if not is_pause then
    queue.notify(q)
    if redis.call('EXISTS', q.root .. 'timers', q.root .. 'p' .. ready.RESUMED) > 0 then queue.notify_resumptions(q) end
  end
  queue.close(q)
  return { has_changed = true }
end)
