-- heartbeat.lua: sends a heartbeat to the registry, or to a queue of a cluster.
-- Request  manifest (a hash); for the registry: member (see ../registry.lua)
-- Reply    now, needs_manifest; for a queue: the peers with which this worker exchanges transfers now (see
--          ../transfers.lua)
--
--   exchanged   exists for a second after a worker got the peers, so that not every worker exchanges

local manifest = require('manifest')
local protocol = require('protocol')
local queue = require('queue')
local registry = require('registry')

-- Returns the queue's peers to one worker in each second, and an empty list to the others.
local function lock_peers(q)
  local peers = redis.call('HKEYS', q.root .. 'peers')
  if #peers == 0 or not redis.call('SET', q.root .. 'exchanged', 1, 'NX', 'PX', 1000) then return {} end
  queue.record_time(q)
  return peers
end

return protocol.operation(function(q, request)
  local member = request.member
  if member and registry.renew(q, member) and member.is_worker then
    queue.event(q, 'worker_started', member.id, 1)
    registry.record_version(q, member)
  end
  queue.close(q)
  return {
    now = q.now,
    needs_manifest = request.manifest and manifest.is_needed(q, request.manifest),
    peers = not member and lock_peers(q) or nil,
  }
end)
