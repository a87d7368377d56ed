-- workers.lua: returns the workers with a current heartbeat.
-- KEYS   1 root, `dtq:{@fleet}:`
-- Reply  for each worker: its id, and `<started> <latest heartbeat> <description>` (see register_worker.lua)

local queue = require('queue')

return function(KEYS)
  local q = queue.open(KEYS[1])
  local reply = {}
  local alive = redis.call('ZRANGEBYSCORE', q.root .. 'alive', '(' .. q.now, '+inf', 'WITHSCORES')
  for i = 1, #alive, 2 do
    local text = redis.call('HGET', q.root .. 'workers', alive[i])
    local started, counts, description = string.match(text or '', '^(%d+) (%d+) (.*)$')
    -- After the clock was set back, a heartbeat may be in the future. It counts only if it is less than its timeout ahead.
    if started and alive[i + 1] - counts < q.now + counts then
      reply[#reply + 1] = alive[i]
      reply[#reply + 1] = started .. ' ' .. alive[i + 1] - counts .. ' ' .. description
    end
  end
  return reply
end
