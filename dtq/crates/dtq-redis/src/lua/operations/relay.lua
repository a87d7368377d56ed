-- relay.lua: applies the rows of an outbox that have no receipt.
-- Request  retention (of a receipt), refused (order keys), rows: each with its token, its order_key, and a task, a signal or
--          neither. A signal has its entry (attached), its age, and its workflow: an id, or names and a key.
--          `expires` is set if the task expires on arrival.
-- Reply    is_new_queue, rows: each with its receipt_age, or with the outcome of its task (see enqueue.lua) or its signal
--
--   receipts          sorted set: the tokens of rows, by the time at which they were applied. It has no time to live, because a
--                     server with a `volatile-*` policy would evict it.
--   released:<token>  string: the same time, after the receipt was released
--   relayed           string: the time of the latest call

local attempt = require('attempt')
local create = require('create')
local keys = require('keys')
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
end

-- Stores a task that expires on arrival, and returns its outcome.
local function add_expired(q, call, payload)
  local line, task = create.expired(q, call.priority, call.name, payload, tasks.decode(call.options))
  if not task then return line end
  attempt.expire(q, task)
  if task.options.merges then keys.set_latest(q, task.id, task.name, task.options) end
  return line
end

-- Applies a row. Returns its reply, and whether it is accepted.
local function apply(q, row, attachments)
  local task, signal = row.task, row.signal
  if row.expires then
    return { task = add_expired(q, task, attachments[task.payload]) }, true
  elseif task then
    local line, is_new, due_time =
      create.enqueue(q, task.priority, task.name, attachments[task.payload], tasks.decode(task.options), task.options, task.how)
    if is_new and not due_time then queue.notify(q) end
    return { task = line }, true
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
  if expired[1] then redis.call('ZREM', key, unpack(expired)) end
end

return protocol.operation(function(q, request, attachments)
  -- A repeated call writes, too, so that WAIT covers the first one.
  redis.call('SET', q.root .. 'relayed', q.now_text, 'PX', 60000)
  delete_expired_receipts(q, request.retention)

  local reply = { is_new_queue = redis.call('EXISTS', q.root .. 'priorities') == 0, rows = {} }
  local refused = queue.set_of(request.refused)
  for i, row in ipairs(request.rows) do
    local age = receipt_age(q, row.token, request.retention)
    reply.rows[i] = age and { receipt_age = age } or relay(q, row, attachments, refused)
  end
  return reply
end)
