-- exchange.lua: applies the transfers of a peer, and returns those for it. See outbox.lua.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 peer, then the peer's reply to this operation, if there is one
-- Reply  1 last transfer of the peer that this queue has applied, 2 id after which the following transfers were read, then
--        id and text of each transfer for the peer. Empty if the peer's transfers are not the next ones: another process
--        was faster, or there was a failover.

local flow = require('flow')
local outbox = require('outbox')
local queue = require('queue')
local steps = require('steps')

-- Returns whether a workflow waits for this task or transfer. After a failover it may have called the step again.
local function is_awaited(q, peer, step, id)
  local name, task_id, transfer = string.match(flow.place(q, step) or '', '^(%S+) (%S+) (%S+)$')
  return name == peer and (id == task_id or id == transfer)
end

-- A function for each kind of transfer. It gets the id and the payload of the transfer, then the rest of its JSON.
local apply = {}

function apply.enqueue(q, peer, id, payload, priority, task_name, text, how)
  local step, place, ended = steps.enqueue(q, queue.name(q), priority, task_name, payload, text, how)
  if step then outbox.add(q, peer, { ended and 'ended' or 'enqueued', step, id }, ended or place) end
end

function apply.enqueued(q, peer, _, place, step, transfer)
  if is_awaited(q, peer, step, transfer) then flow.set_place(q, step, place .. ' ' .. transfer) end
end

function apply.ended(q, peer, _, message, step, task_or_transfer)
  if is_awaited(q, peer, step, task_or_transfer) then flow.end_step(q, step, message) end
end

return function(KEYS, ARGV)
  local q, peer, applied_there, read_after = queue.open(KEYS[1], ARGV[1]), ARGV[2], ARGV[3], ARGV[4]
  local applied = redis.call('HGET', q.root .. 'peers', peer) or '0-0'
  if ARGV[5] and read_after ~= applied then return {} end
  for i = 5, #ARGV, 2 do
    local transfer, payload = queue.decode(ARGV[i + 1])
    applied = ARGV[i]
    apply[transfer[1]](q, peer, applied, payload, unpack(transfer, 2))
    redis.call('HSET', q.root .. 'peers', peer, applied)
  end
  queue.close(q)
  local reply = { applied, applied_there or '' }
  if applied_there then outbox.read(q, peer, applied_there, reply) end
  return reply
end
