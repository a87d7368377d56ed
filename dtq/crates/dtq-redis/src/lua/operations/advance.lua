-- advance.lua: adds a worker's entry to the history of a workflow, and enqueues tasks. See `AdvanceRequest` in
-- workflows.rs.
-- Request  lease, writes, handled_signals, has_unreadable_signals, unless_cancelled, closes_after, milestone, entry
--          (attached), awaited_signals
--          cursor        `{ position, fingerprint }`
--          steps         a list of `{ queue, task }`
--          replacement   instead of steps: `{ payload (attached), kept }`
--                        `kept` is a list of `{ time, entry (attached) }`.
-- Reply    is_applied

local flags = require('flags')
local leases = require('leases')
local protocol = require('protocol')
local queue = require('queue')
local steps = require('steps')
local tasks = require('tasks')
local transfers = require('transfers')
local workflows = require('workflows')

-- Enqueues the task of a step, or stores a transfer that will. Then records the step's link, or its end if it has
-- already ended.
local function enqueue(q, queue_name, task, payload)
  local options = tasks.decode(task.options)
  local step, link, entry
  if tasks.decode(task.how).transfer then
    local transfer =
      transfers.add(q, queue_name, { 'enqueue', task.priority, task.name, task.options, task.how }, payload)
    step = options.step
    link = { queue = queue_name, transfer = transfer }
  else
    step, link, entry = steps.enqueue(q, queue_name, {
      priority = task.priority, name = task.name, payload = payload, options = options,
      text = task.options, how = task.how,
    })
  end

  local is_pivot = options.step_kind == 'pivot' or nil
  if entry then
    if is_pivot then workflows.end_pivot(q, step, entry) end
    workflows.append_and_wake(q, step[2], entry)
  elseif step then
    link.pivot = is_pivot
    workflows.set_link(q, step, link)
  end
end

-- Replaces the part of the history that the worker has read with the request's entry and the `kept` entries. Entries
-- that arrived after the worker's cursor stay behind them.
local function replace(q, task, request, attachments)
  local counters, history = workflows.keys(q, task.id)
  local new = request.replacement
  local later = redis.call('LRANGE', history, request.cursor.position, -1)
  redis.call('UNLINK', history) -- Unlike LTRIM, this leaves the freeing to another thread.
  redis.call('HDEL', counters, 'committed', 'bytes')
  redis.call('HINCRBY', counters, 'generation', 1)
  workflows.append(q, task.id, attachments[request.entry])
  for _, kept in ipairs(new.kept) do workflows.push(q, task.id, kept.time .. ' ' .. attachments[kept.entry]) end
  for _, text in ipairs(later) do workflows.push(q, task.id, text) end
  if not new.payload then return end

  task.new_payload = attachments[new.payload]
  tasks.update(q, task)
end

-- Reads and updates the record if the request concerns it. Returns false if the workflow was cancelled before it
-- started.
local function update_record(q, task, request)
  local is_compensating = request.milestone == 'compensating'
  if request.writes == 0 or is_compensating or request.replacement then
    tasks.attach(task, tasks.text(q, task.id))
  end
  -- A workflow that compensates must not be revived: a second run would skip its steps with keys, although they were
  -- undone.
  if is_compensating and task.record.dropped then
    task.record.dropped = nil
    tasks.update(q, task)
  end
  if request.writes > 0 then return true end
  if task.record.cancel then return false end
  flags.set(task, flags.WORKFLOW_KEYS)
  flags.set(task, flags.STARTED_WORKFLOW)
  tasks.update(q, task)
  return true
end

return protocol.operation(function(q, request, attachments)
  local lease = request.lease
  local entry = attachments[request.entry]
  if not leases.is_owned(q, lease) then return { is_applied = false } end

  local counters, history = workflows.keys(q, lease.id)
  local stored_writes, generation, last_write, had_unreadable, is_cancelled, signals =
    unpack(redis.call('HMGET', counters, 'writes', 'generation', 'last_write', 'unreadable', 'cancelled', 'signals'))
  local writes = request.writes
  local cursor = request.cursor
  local digest = redis.sha1hex(writes .. entry)
  -- This is a repeated call, unless a failover has given the attempt to two workers and the other one has written.
  if tonumber(stored_writes or 0) > writes then return { is_applied = last_write == digest } end
  local last_read = cursor.position > 0 and redis.call('LINDEX', history, cursor.position - 1)
  local has_lost_entries = tonumber(stored_writes or 0) < writes
    or workflows.fingerprint(generation, last_read) ~= cursor.fingerprint
  local task = { entry = lease.entry, id = lease.id, record = {} }
  if has_lost_entries or (is_cancelled and request.unless_cancelled) then return { is_applied = false } end
  if request.closes_after and tonumber(signals or 0) > request.closes_after then return { is_applied = false } end
  if not update_record(q, task, request) then return { is_applied = false } end

  if request.milestone == 'committed' then redis.call('HSET', counters, 'committed', '1') end
  redis.call('HSET', counters, 'writes', writes + 1, 'last_write', digest, 'handled', request.handled_signals,
    'unreadable', request.has_unreadable_signals and '1' or '0', 'closed', request.closes_after and '1' or '0',
    'awaited', cjson.encode(request.awaited_signals))
  if request.has_unreadable_signals then
    redis.call('ZADD', q.root .. 'unreadable', 'NX', q.now, task.id)
  elseif had_unreadable == '1' then
    redis.call('ZREM', q.root .. 'unreadable', task.id)
  end

  if request.replacement then
    replace(q, task, request, attachments)
  else
    workflows.append(q, task.id, entry)
    for _, step in ipairs(request.steps) do enqueue(q, step.queue, step.task, attachments[step.task.payload]) end
  end
  queue.close(q)
  return { is_applied = true }
end)
