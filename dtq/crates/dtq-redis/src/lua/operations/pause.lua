-- pause.lua: pauses or resumes a queue or a group. While paused, it accepts tasks but delivers none. Resuming also ends
-- its cooldowns.
-- Request  paused (false to resume), group (unless it is for the queue), audit
-- Reply    has_changed

local config = require('limits/config')
local cooldowns = require('limits/cooldowns')
local limit_changes = require('limit_changes')
local limits = require('limits')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')

local function pause_queue(q, pause)
  local all = config.read(q)
  if all.paused then return false end
  all.paused = pause
  config.write(q)
  return true
end

local function resume_queue(q)
  local all = config.read(q)
  if not all.paused and not cooldowns.any(q) then return false end
  all.paused = nil
  limits.end_cooldowns(q)
  config.write(q)
  limits.catch_up(q)
  queue.notify(q)
  if redis.call('EXISTS', q.root .. 'timers', ready.key(q, ready.RESUMED)) > 0 then queue.notify_resumptions(q) end
  return true
end

return protocol.operation(function(q, request)
  local pause
  if request.paused then pause = { since = q.now, actor = request.audit.actor, reason = request.audit.reason } end
  local has_changed
  if request.group then
    has_changed = limit_changes.pause_group(q, request.group, pause)
  elseif pause then
    has_changed = pause_queue(q, pause)
  else
    has_changed = resume_queue(q)
  end
  if has_changed then queue.audit(q, request.audit, 0) end
  queue.close(q)
  return { has_changed = has_changed }
end)
