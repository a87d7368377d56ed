-- exchange.lua: applies the transfers of a peer, and returns those for it. See ../transfers.lua.
-- Request  peer, and the batch in the peer's reply to this operation, if there is one
-- Reply    errors (of transfers that failed), and a batch for the peer. There is no batch if the peer's transfers are
--          not the next ones: another process was faster, or there was a failover.
--
-- A batch has:
--   transfers    a list of `{ id, text (attached) }`
--   read_after   the id that precedes the first of them
--   applied      the id of the last transfer in the opposite direction that the batch's sender has applied

local flags = require('flags')
local protocol = require('protocol')
local queue = require('queue')
local steps = require('steps')
local tasks = require('tasks')
local transfers = require('transfers')
local workflows = require('workflows')

-- Returns the link of a step if it belongs to this task or transfer. After a failover, the workflow may have
-- called the step again.
local function link_of(q, peer, step, id)
  local link = workflows.link(q, step)
  if not link or link.queue ~= peer then return nil end
  if id == link.id or id == link.transfer then return link end
  return nil
end

-- A function for each kind of transfer. It gets the id and the payload of the transfer, then the rest of its JSON.
local apply = {}

-- `transfers.receive` has already reset the position in `peers`, which is all that a rewind does.
function apply.rewind() end

function apply.enqueue(q, peer, id, payload, priority, task_name, text, how)
  local options = tasks.decode(text)
  local call = { priority = priority, name = task_name, payload = payload, options = options, text = text, how = how }
  local step, link, entry = steps.enqueue(q, queue.name(q), call)
  if entry then
    transfers.add(q, peer, { options.step and 'ended' or 'refused', step, id }, entry)
  elseif step then
    link.transfer = id
    transfers.add(q, peer, { 'enqueued', step, link, (options.idempotency_key or options.unique_key) ~= nil })
  end
end

-- Tells a workflow the id of a step's task. If the workflow no longer has that step, a task that the step created is an
-- orphan.
function apply.enqueued(q, peer, _, _, step, link, has_key)
  local old = link_of(q, peer, step, link.transfer)
  if old then
    link.cancel = old.cancel
    link.pivot = old.pivot
    workflows.set_link(q, step, link)
    if link.cancel then steps.cancel(q, step, link, link.cancel) end
  elseif not link.shared then
    -- An orphan with a key is cancelled only when its workflow ends. `transfers.cancel_orphans` needs the flag to find
    -- it then.
    local workflow = has_key and tasks.find_unfinished(q, step[2])
    if workflow then workflows.mark(q, workflow, flags.WORKFLOW_KEYS) end
    transfers.add_orphan(q, peer, step, link.id, workflow)
  end
end

function apply.ended(q, peer, _, entry, step, task_or_transfer)
  if link_of(q, peer, step, task_or_transfer) then workflows.end_step(q, step, entry) end
end

-- The end of a detached task that was not enqueued. Its workflow may be gone by now.
function apply.refused(q, _, _, entry, step)
  if tasks.find(q, step[2]) then workflows.append(q, step[2], entry) end
end

-- Cancels a task and flushes the call, because the task must have finished before a later transfer looks up the owner
-- of its key.
local function cancel_now(q, cancel, ...)
  cancel(q, ...)
  queue.flush(q)
end

function apply.cancel(q, _, _, _, step, id, cancel)
  cancel_now(q, steps.cancel_task, step, tasks.find_unfinished(q, id), cancel)
end

function apply.cancel_orphan(q, _, _, _, step, id)
  cancel_now(q, steps.cancel_orphan, step, id)
end

local function apply_text(q, peer, id, text)
  local transfer, payload = queue.decode(text)
  apply[transfer[1]](q, peer, id, payload, unpack(transfer, 2))
end

-- Ends the step of an `enqueue` transfer as failed, so that its workflow can react. Returns false for other transfers.
local function fail_step(q, peer, id, text, reason)
  local transfer = queue.decode(text)
  local step = transfer[1] == 'enqueue' and tasks.decode(transfer[4]).step
  if not step then return false end
  local entry = workflows.step_entry(step, nil, 'failed', cjson.encode('not enqueued: ' .. reason), 'never_started')
  transfers.add(q, peer, { 'ended', step, id }, entry)
  return true
end

-- Applies a transfer. Returns its error if it fails, for example because another program has overwritten a key. It then
-- ends its step, or is set aside, so that it blocks no later transfer.
local function try_apply(q, peer, id, text)
  local is_applied, failure = pcall(apply_text, q, peer, id, text)
  if is_applied then return nil end
  local reason = type(failure) == 'table' and failure.err or tostring(failure)
  local is_ok, has_ended = pcall(fail_step, q, peer, id, text, reason)
  if not (is_ok and has_ended) then redis.call('RPUSH', q.root .. 'failed:' .. peer, id .. ' ' .. text) end
  return id .. ' ' .. string.match(text, '^[^\n]*') .. ': ' .. reason
end

-- Repeats the oldest transfer that was set aside. Its error was reported when it first failed.
local function repeat_failed(q, peer)
  local failed = redis.call('LPOP', q.root .. 'failed:' .. peer)
  if failed then try_apply(q, peer, string.match(failed, '^(%S+) (.*)$')) end
end

return protocol.operation(function(q, request, attachments)
  local peer = request.peer
  local received = request.batch or { transfers = {} }
  local applied = redis.call('HGET', q.root .. 'peers', peer) or '0-0'
  if #received.transfers > 0 and received.read_after ~= applied then return end

  repeat_failed(q, peer)
  local errors = {}
  for _, transfer in ipairs(received.transfers) do
    local text = attachments[transfer.text]
    applied = transfer.id
    if transfers.receive(q, peer, applied, text) then errors[#errors + 1] = try_apply(q, peer, applied, text) end
  end
  queue.close(q)

  local outgoing = {}
  local function add(id, text) outgoing[#outgoing + 1] = { id = id, text = protocol.attach(q, text) } end
  if received.applied then transfers.read(q, peer, received.applied, add) end
  return { errors = errors, batch = { applied = applied, read_after = received.applied, transfers = outgoing } }
end)
