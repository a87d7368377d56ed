-- heartbeat.lua: sends the heartbeat of a worker to one of its queues.
-- KEYS   1 root
-- ARGV   1 the worker if it owns tasks of the queue, or empty, 2 heartbeat timeout in ms, 3 `peers` on a cluster, or empty
-- Reply  time of the server, then the peers with which this worker exchanges transfers now (see transfers.lua)
--
--   exchanged   exists for a second after a worker got the peers, so that not every worker exchanges

local queue = require('queue')
local workers = require('workers')

-- Returns the queue's peers to one worker in each second, and an empty list to the others.
local function lock_peers(q)
  local peers = redis.call('HKEYS', q.root .. 'peers')
  if not peers[1] or not redis.call('SET', q.root .. 'exchanged', 1, 'NX', 'PX', 1000) then return {} end
  queue.record_time(q)
  return peers
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  if ARGV[1] ~= '' then workers.heartbeat(q, ARGV[1], ARGV[2]) end
  return { q.now, ARGV[3] == 'peers' and lock_peers(q) or {} }
end
