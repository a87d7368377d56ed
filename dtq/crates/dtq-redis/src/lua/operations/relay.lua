-- relay.lua: applies the rows of an outbox that have no receipt.
-- `OutboxStore::relay` states the rules.
-- Request  retention      of a receipt
--          rows           a list of `{ token, task }`, see ../protocol.lua. A row without a task only asks for its
--                         receipt.
-- Reply    is_new_queue
--          rows           for each row `{ receipt_age }`, `{ task }` with its outcome, or `{}` if it has neither
--
--   receipts          sorted set: the tokens of rows, by the time at which they were applied. It has no time to live,
--                     because a server with a `volatile-*` policy would evict it.
--   released:<token>  string: the same time, after the receipt was released
--   relayed           string: the time of the latest call

local create = require('create')
local protocol = require('protocol')
local queue = require('queue')
local refused = require('refused')
local tasks = require('tasks')

-- Returns the age of a receipt in ms, or nil if there is none.
local function receipt_age(call, token, retention)
  local applied_at = redis.call('ZSCORE', call.root .. 'receipts', token)
    or redis.call('GET', call.root .. 'released:' .. token)
  local age = applied_at and call.now - applied_at
  if not age or age >= retention then return nil end
  if age >= 0 then return age end
  -- The clock was set back.
  redis.call('ZADD', call.root .. 'receipts', call.now_text, token)
  return 0
end

-- Stores the task of a row and then its receipt, and returns the outcome. Each row is complete before the next begins,
-- because an error in a later row does not undo it.
local function relay(call, row, attachments)
  local task = row.task
  call.task_name = task.name
  -- Closing the row's own `q` writes its buffered changes before its receipt, as `queue.flush` would. `call` buffers
  -- nothing, so it is never closed.
  local q = queue.open(call.root, call.max_events)
  local line, is_new, due_time =
    create.enqueue(q, task.priority, task.name, attachments[task.payload], tasks.decode(task.options), task.options,
      task.how)
  if is_new and not due_time then queue.notify(q) end
  refused.keep(q, line, task, attachments[task.payload], task.options)
  queue.close(q)
  redis.call('ZADD', call.root .. 'receipts', call.now_text, row.token)
  call.task_name = false
  return line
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
  for i, row in ipairs(request.rows) do
    local age = receipt_age(q, row.token, request.retention)
    if age then
      reply.rows[i] = { receipt_age = age }
    else
      reply.rows[i] = { task = row.task and relay(q, row, attachments) }
    end
  end
  return reply
end)
