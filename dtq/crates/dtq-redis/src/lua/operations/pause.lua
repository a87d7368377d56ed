-- pause.lua: pauses or resumes a queue. A paused queue accepts tasks, and delivers none. A resume also releases all
-- holds.
-- KEYS   1 root
-- ARGV   1 `pause` or `resume`, 2 target, 3 actor and 4 reason for the audit log
-- Reply  1, or 0 if the queue was in this state before

local config = require('limits/config')
local holds = require('limits/holds')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local is_pause = ARGV[1] == 'pause'
  local all = config.read(q)
  if is_pause == (all.paused ~= nil) and (is_pause or not holds.any(q)) then return 0 end
  all.paused = is_pause and { q.now, ARGV[3], ARGV[4] } or nil
  if not is_pause then limits.release_holds(q) end
  config.write(q)
  queue.audit(q, ARGV[1], ARGV[2], 0, { ARGV[3], ARGV[4] })
  if not is_pause then
    queue.notify(q)
    if redis.call('EXISTS', q.root .. 'timers', q.root .. 'p' .. ready.RESUMED) > 0 then queue.notify_resumptions(q) end
  end
  queue.close(q)
  return 1
end
