-- transfers.lua: on a cluster, a call can use the keys of only one queue. If a workflow and its step are in two queues,
-- a call stores a *transfer* for the other queue, its *peer*. transfers.rs passes it on, and exchange.lua applies it.
--
--   outbox:<peer>   stream: the transfers for a peer, each as a line of JSON and a payload
--   peers           hash, by peer: id of its last transfer that this queue has applied
--   applied:<peer>  list: digests of the last MAX_DIGESTS transfers of a peer that this queue has applied
--   failed:<peer>   list: id and text of the transfers of a peer that raised an error, and are repeated
--   passed          hash, by peer: id of the last transfer that was sent to it
--   trims           hash, by peer: when the outbox is trimmed next, and the last transfer to delete then
--
-- Transfers are applied once and in order. If a failover loses their effect, it also resets `peers`, so that they are
-- sent again. That is why a transfer stays in the outbox for RETENTION ms after it was applied.
--
-- A failover can also lose transfers that the peer has applied. If the clock of the new primary is behind, later
-- transfers then get lower ids than the peer expects. The queue notices that the peer is ahead of `passed`, and sends
-- the transfer `rewind`, whose id is that of `passed`. The peer continues from there, and skips the transfers in
-- `applied`.
--
-- A step takes three transfers, and a fourth if it is cancelled. workflows.lua describes steps and links.
--
--   JSON                                         payload
--   enqueue, priority, name, options, how        the arguments
--   enqueued, step, link, whether it has a key
--   ended, step, task id                         the entry for the history
--   refused, step                                the entry for a detached task that was not enqueued
--   cancel, step, task id, the `cancel` argument of `steps.cancel_task`
--   cancel_orphan, step, task id
--
-- If the step ends at once, there is no `enqueued`, and `ended` has the id of the first transfer in place of a task id.
--
-- An *orphan* is a task whose step was lost in a failover of the workflow's queue. It is cancelled, because the
-- workflow calls the step again. If the orphan has a key, that call adopts it, so it is cancelled only when the
-- workflow has ended. A failover of the step's queue can also create an orphan, by repeating the `enqueue` of a step
-- that has ended.

local flags = require('flags')
local parse = require('parse')
local queue = require('queue')
local ready = require('ready')
local trim_before = require('trim_before')

local transfers = { RETENTION = 60000, MAX_DIGESTS = 1024, DIGEST_TTL = 86400000 }

-- Returns whether a queue is reached by transfers.
function transfers.is_peer(q, name)
  return redis.call('HEXISTS', q.root .. 'peers', name) == 1
end

-- Adds a peer to the set `q.peers`, with which the caller starts an exchange.
function transfers.expect(q, peer)
  q.peers = q.peers or {}
  if not q.peers[peer] then redis.call('HSETNX', q.root .. 'peers', peer, '0-0') end
  q.peers[peer] = true
end

-- Stores a transfer and returns its id. `payload` is optional.
function transfers.add(q, peer, transfer, payload)
  transfers.expect(q, peer)
  return redis.call('XADD', q.root .. 'outbox:' .. peer, '*', '', cjson.encode(transfer) .. '\n' .. (payload or ''))
end

local function cancel_orphan(q, peer, step, id)
  transfers.add(q, peer, { 'cancel_orphan', step, id })
end

local function orphans_of(q, workflow)
  local key = q.root .. 'flow:' .. workflow.id
  local orphans = parse.orphans(redis.call('HGET', key, 'orphans') or '[]')
  if not orphans then redis.log(redis.LOG_WARNING, 'dtq: orphans not cancelled: their list is damaged in ' .. key) end
  return orphans or {}
end

-- Cancels an orphan. `workflow`: the unfinished workflow if it may adopt the task.
function transfers.add_orphan(q, peer, step, id, workflow)
  if not workflow then return cancel_orphan(q, peer, step, id) end
  local orphans = orphans_of(q, workflow)
  orphans[#orphans + 1] = { peer, step, id }
  redis.call('HSET', q.root .. 'flow:' .. workflow.id, 'orphans', cjson.encode(orphans))
end

-- Called when a task finishes. Cancels the orphans of a workflow.
function transfers.cancel_orphans(q, task)
  if not flags.has(task, flags.WORKFLOW_KEYS) then return end
  local orphans = orphans_of(q, task)
  for _, orphan in ipairs(orphans) do cancel_orphan(q, orphan[1], orphan[2], orphan[3]) end
  if #orphans > 0 then redis.call('HDEL', q.root .. 'flow:' .. task.id, 'orphans') end
end

-- Deletes the transfers that a peer applied long enough ago.
local function trim(q, peer, applied)
  local at, time, number = string.match(redis.call('HGET', q.root .. 'trims', peer) or '0 0-0', '(%d+) (%d+)-(%d+)')
  if q.now < tonumber(at) then return end
  local key = q.root .. 'outbox:' .. peer
  local last = time .. '-' .. number
  -- After a failover, the peer may be behind the transfer that it had reached, and needs the later ones again.
  local has_lost_some = redis.call('XRANGE', key, '(' .. applied, last, 'COUNT', 1)[1]
  if not has_lost_some then trim_before(key, time .. '-' .. (number + 1)) end
  redis.call('HSET', q.root .. 'trims', peer, (q.now + transfers.RETENTION) .. ' ' .. applied)
end

-- Returns whether a stream id is greater than another one.
local function is_after(id, other)
  local time, number = string.match(id, '(%d+)-(%d+)')
  local other_time, other_number = string.match(other, '(%d+)-(%d+)')
  if time ~= other_time then return tonumber(time) > tonumber(other_time) end
  return tonumber(number) > tonumber(other_number)
end

-- Calls `visit(id, text)` for the next transfers. `applied`: the last one that the peer has.
function transfers.read(q, peer, applied, visit)
  local passed = redis.call('HGET', q.root .. 'passed', peer) or '0-0'
  if is_after(applied, passed) then return visit(passed, '["rewind"]') end

  local key = q.root .. 'outbox:' .. peer
  local after = applied
  local bytes = 0
  trim(q, peer, applied)
  for _ = 1, queue.BATCH do
    if bytes >= ready.BYTES then break end
    local entry = redis.call('XRANGE', key, '(' .. after, '+', 'COUNT', 1)[1]
    if not entry then break end
    after = entry[1]
    bytes = bytes + #entry[2][2]
    visit(after, entry[2][2])
  end
  if is_after(after, passed) then redis.call('HSET', q.root .. 'passed', peer, after) end
end

-- Records that this queue has reached a transfer of a peer. Returns false if it has applied the transfer before.
function transfers.receive(q, peer, id, text)
  redis.call('HSET', q.root .. 'peers', peer, id)
  local key = q.root .. 'applied:' .. peer
  local digest = redis.sha1hex(id .. text)
  if redis.call('LPOS', key, digest) then return false end
  redis.call('LPUSH', key, digest)
  redis.call('LTRIM', key, 0, transfers.MAX_DIGESTS - 1)
  redis.call('PEXPIRE', key, transfers.DIGEST_TTL)
  return true
end

return transfers
