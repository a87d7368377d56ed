-- series.lua: returns the latest points of series.
-- KEYS   1 root
-- ARGV   1 span, 2 its step in ms, 3 its number of points, 4 number of steps to read, 5 task name, or empty for the whole
--        queue; without it, each task name
-- Reply  time of the store, then for each series: its name, and a list of values (see ../series.lua). The list may also
--        contain nil, and points outside of these steps.

local queue = require('queue')
local series = require('series')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local span = ARGV[1]
  if ARGV[5] then return { q.now, ARGV[5], redis.call('HVALS', series.key(q, span, ARGV[5])) } end
  local reply = { q.now }
  local fields = {}
  local first
  for back = 0, ARGV[4] - 1 do first, fields[back + 1] = series.locate(q, ARGV[2], ARGV[3], back) end
  for _, name in ipairs(redis.call('ZRANGEBYSCORE', q.root .. 'counted:' .. span, first, '+inf')) do
    reply[#reply + 1] = name
    reply[#reply + 1] = redis.call('HMGET', series.key(q, span, name), unpack(fields))
  end
  return reply
end
