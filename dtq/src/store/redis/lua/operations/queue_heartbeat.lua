-- queue_heartbeat.lua: on a cluster, sends the heartbeat of a worker to one of its queues.
-- KEYS   1 root
-- ARGV   1 heartbeat timeout in ms, 2 the worker, if it owns tasks of the queue
-- Reply  time of the node, then the peers with which this worker exchanges transfers now (see outbox.lua)
--
--   exchanged   exists for a second after a worker got the peers, so that not every worker exchanges

local queue = require('queue')
local workers = require('workers')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  if ARGV[2] then workers.beat(q, ARGV[2], ARGV[1]) end
  local peers = redis.call('HKEYS', q.root .. 'peers')
  local has_turn = peers[1] and redis.call('SET', q.root .. 'exchanged', 1, 'NX', 'PX', 1000)
  if has_turn then queue.record_time(q) end
  return { q.now, has_turn and peers or {} }
end
