-- schedules.lua: returns the schedules of a queue.
-- KEYS   1 root
-- Reply  time of the store, then name and text of each schedule (see ../schedules.lua)

local queue = require('queue')

return function(KEYS)
  local q = queue.open(KEYS[1])
  return { q.now, unpack(redis.call('HGETALL', q.root .. 'schedules')) }
end
