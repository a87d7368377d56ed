-- relays.lua: returns the current reports of relays (see report_relay.lua).
-- KEYS   1 root, `dtq:{@fleet}:`
-- ARGV   1 time to live of a report in ms
-- Reply  the reports as JSON

local queue = require('queue')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local reply = {}
  for _, text in ipairs(redis.call('HVALS', q.root .. 'relays')) do
    local time, report = string.match(text, '^(%d+) (.*)$')
    -- After the clock was set back, a report may be in the future.
    if math.abs(q.now - time) < tonumber(ARGV[1]) then reply[#reply + 1] = report end
  end
  return reply
end
