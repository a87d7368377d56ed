-- report_relay.lua: stores or removes the report of a relay, and deletes the expired ones.
-- KEYS   1 root, `dtq:{@fleet}:`
-- ARGV   1 time to live of a report in ms, 2 id of the relay, 3 its report as JSON, or empty
--
--   relays   hash by id: the time of the report, a space, and the report

local queue = require('queue')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local key = q.root .. 'relays'
  local fields = redis.call('HGETALL', key)
  for i = 1, #fields, 2 do
    local has_expired = math.abs(q.now - string.match(fields[i + 1], '^%d+')) >= tonumber(ARGV[1])
    if has_expired or fields[i] == ARGV[2] then redis.call('HDEL', key, fields[i]) end
  end
  if ARGV[3] ~= '' then
    redis.call('HSET', key, ARGV[2], q.now_text .. ' ' .. ARGV[3])
    redis.call('PEXPIRE', key, ARGV[1])
  end
end
