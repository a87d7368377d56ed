-- outbox.lua: on a cluster, a call can use the keys of only one queue. If a workflow and its step are in two queues, a call
-- stores a *transfer* for the other queue, its *peer*. exchange.rs passes it on, and exchange.lua applies it.
--
--   outbox:<peer>   stream: the transfers for a peer, each as a line of JSON and a payload
--   peers           hash, by peer: id of its last transfer that this queue has applied
--
-- Transfers are applied once and in order. If a failover loses their effect, it also resets `peers`, so that they are
-- sent again. That is why a transfer stays in the outbox for a while after it was applied.

local queue = require('queue')
local ready = require('ready')

local outbox = { KEPT = 60000 }

-- Returns whether a queue is reached by transfers.
function outbox.is_peer(q, name)
  return redis.call('HEXISTS', q.root .. 'peers', name) == 1
end

-- Stores a transfer and returns its id. Adds the peer to the set `q.peers`.
function outbox.add(q, peer, transfer, payload)
  q.peers = q.peers or {}
  if not q.peers[peer] then redis.call('HSETNX', q.root .. 'peers', peer, '0-0') end
  q.peers[peer] = true
  return redis.call('XADD', q.root .. 'outbox:' .. peer, '*', '', cjson.encode(transfer) .. '\n' .. payload)
end

-- Adds the id and the text of the next transfers to `list`. `applied`: the last one that the peer has.
function outbox.read(q, peer, applied, list)
  local key, after, bytes = q.root .. 'outbox:' .. peer, applied, 0
  local time, number = string.match(applied, '(%d+)-(%d+)')
  local oldest = q.now - outbox.KEPT
  redis.call('XTRIM', key, 'MINID', tonumber(time) < oldest and time .. '-' .. (number + 1) or oldest)
  for _ = 1, queue.BATCH do
    local entry = bytes < ready.BYTES and redis.call('XRANGE', key, '(' .. after, '+', 'COUNT', 1)[1]
    if not entry then return end
    after, bytes = entry[1], bytes + #entry[2][2]
    list[#list + 1] = after
    list[#list + 1] = entry[2][2]
  end
end

return outbox
