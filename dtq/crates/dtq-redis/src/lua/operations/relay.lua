-- relay.lua: applies the rows of an outbox that have no receipt.
-- `OutboxStore::relay` states the rules, and `OutboxRow` defines tokens and order keys.
-- Request  retention      of a receipt
--          refused        the order keys of rows that earlier calls have refused
--          rows           a list of `{ token, order_key }`. A row with neither a task nor a signal only asks for its receipt.
--            task         see ../protocol.lua
--            expires      true if the task expires on arrival
--            signal       `{ entry (attached), age, workflow }`, where `workflow` is `{ id }` or `{ names, key }`
-- Reply    is_new_queue
--          rows           for each row `{ receipt_age }`, `{ task }` or `{ signal }` with its outcome, or `{}` if it was skipped
--
--   receipts          sorted set: the tokens of rows, by the time at which they were applied. It has no time to live, because a
--                     server with a `volatile-*` policy would evict it.
--   released:<token>  string: the same time, after the receipt was released
--   relayed           string: the time of the latest call

local attempt = require('attempt')
local create = require('create')
local keys = require('keys')
local latest_calls = require('latest_calls')
local order = require('order')
local protocol = require('protocol')
local queue = require('queue')
local signals = require('signals')
local tasks = require('tasks')

local function find_workflow(q, workflow)
  if workflow.id then return tasks.find(q, workflow.id) end
  for _, name in ipairs(workflow.names) do
    local task = keys.find(q, name, workflow.key)
    if task then return task end
  end
  local options = { unique_key = workflow.key, merges = true, aliases = { unpack(workflow.names, 2) } }
  local _, id = keys.unique_owner(q, workflow.names[1], options)
  -- A successor must not take the signal that the running workflow waits for.
  id = id or table.remove(order.members(q, workflow.names[1], options))
  return id and tasks.find(q, id)
end

-- Stores a task that expires on arrival, and returns its outcome. `newer`: the call that outdates it, if any.
local function add_expired(q, call, payload, options, newer)
  local line, task = create.expired(q, call.priority, call.name, payload, options)
  if not task then return line end
  if newer then
    latest_calls.restore(q, newer, task.name, options, tasks.decode(call.how))
  elseif options.merges then
    latest_calls.set(q, task.id, task.name, payload, options, tasks.decode(call.how))
  end
  attempt.expire(q, task)
  return line
end

-- Stores or merges the task of a row, and returns its outcome. `text`: the options as JSON.
local function add_task(q, row, payload, options, text)
  local call = row.task
  if row.expires then return add_expired(q, call, payload, options) end
  local line, is_new, due_time = create.enqueue(q, call.priority, call.name, payload, options, text, call.how)
  if is_new and not due_time then queue.notify(q) end
  return line
end

-- Returns the payload that an outdated row runs instead of its own, and changes its options to match. Returns nil if the row is
-- skipped.
local function with_newer_arguments(q, payload, options, newer)
  local own_payload -- Set if the row has the same arguments as the newer call.
  if newer.hash == options.payload_hash then own_payload = payload end
  local task = tasks.find(q, newer.id)
  if not task or task.defect or task.status == 'cancelled' or task.record.cancel or tasks.is_pruned(task) then
    return own_payload
  end
  -- A workflow replaces its arguments when it continues as new.
  if redis.call('HEXISTS', q.root .. 'flow:' .. task.id, 'continued') == 1 then return own_payload end
  options.payload_hash = task.options.payload_hash
  options.group = task.options.group
  for _, name in ipairs(tasks.REPLACED) do options[name] = task.options[name] end
  return task.payload
end

-- Like `add_task`, but a row never overwrites the arguments of a newer call.
local function relay_task(q, row, payload)
  local name = row.task.name
  local options = tasks.decode(row.task.options)
  local how, newer
  if options.merges then
    how = tasks.decode(row.task.how)
    latest_calls.add_outbox_names(q, name, options)
    newer = latest_calls.newer_call(q, name, options, how)
  end
  if not newer then return add_task(q, row, payload, options, row.task.options) end

  local duplicate = create.duplicate(q, name, payload, options)
  if duplicate then return duplicate end
  payload = with_newer_arguments(q, payload, options, newer)
  if not payload then return 'existing_other ' .. newer.id end
  -- An expired task does not run in place of the newer call's task, so `newer.id` stays, and that task can still be requeued.
  if row.expires then return add_expired(q, row.task, payload, options, newer) end
  local line = add_task(q, row, payload, options, cjson.encode(options))
  -- `add_task` has recorded the row as the latest call. The newer call is restored with the id of the task that now runs its
  -- arguments, because only the task with that id may be requeued. The id is the last word of the outcome.
  newer.id = string.match(line, '%S+$')
  latest_calls.restore(q, newer, name, options, how)
  return line
end

-- Applies a row. Returns its reply, and whether it is accepted.
local function apply(q, row, attachments)
  local task = row.task
  local signal = row.signal
  if task then
    return { task = relay_task(q, row, attachments[task.payload]) }, true
  elseif signal then
    local outcome = signals.send(q, find_workflow(q, signal.workflow), attachments[signal.entry], math.max(0, q.now - signal.age))
    return { signal = outcome }, outcome ~= 'not_found' and outcome ~= 'too_many'
  end
  return {}, false
end

-- Returns the age of a receipt in ms, or nil if there is none.
local function receipt_age(call, token, retention)
  local applied_at = redis.call('ZSCORE', call.root .. 'receipts', token) or redis.call('GET', call.root .. 'released:' .. token)
  local age = applied_at and call.now - applied_at
  if not age or age >= retention then return nil end
  if age >= 0 then return age end
  -- The clock was set back.
  redis.call('ZADD', call.root .. 'receipts', call.now_text, token)
  return 0
end

-- Applies a row without a receipt, and returns its reply. Each row is complete before its receipt is written, because an
-- error in a later row does not undo it. `refused`: the set of order keys whose rows must wait.
local function relay(call, row, attachments, refused)
  if refused[row.order_key] then return {} end
  -- Closing the row's own `q` writes its buffered changes before its receipt, as `queue.flush` would. `call` buffers nothing,
  -- so it is never closed.
  local q = queue.open(call.root, call.max_events)
  local reply, is_accepted = apply(q, row, attachments)
  queue.close(q)
  if is_accepted then
    redis.call('ZADD', call.root .. 'receipts', call.now_text, row.token)
  elseif row.order_key then
    refused[row.order_key] = true
  end
  return reply
end

local function delete_expired_receipts(call, retention)
  local key = call.root .. 'receipts'
  local expired = redis.call('ZRANGEBYSCORE', key, '-inf', call.now - retention, 'LIMIT', 0, queue.BATCH)
  if #expired > 0 then redis.call('ZREM', key, unpack(expired)) end
end

return protocol.operation(function(q, request, attachments)
  -- Nothing reads this key. It exists because a repeated call must write, see ../protocol.lua.
  redis.call('SET', q.root .. 'relayed', q.now_text, 'PX', 60000)
  delete_expired_receipts(q, request.retention)

  local reply = { is_new_queue = redis.call('EXISTS', q.root .. 'priorities') == 0, rows = {} }
  local refused = queue.set_of(request.refused)
  for i, row in ipairs(request.rows) do
    local age = receipt_age(q, row.token, request.retention)
    if age then
      reply.rows[i] = { receipt_age = age }
    else
      reply.rows[i] = relay(q, row, attachments, refused)
    end
  end
  return reply
end)
