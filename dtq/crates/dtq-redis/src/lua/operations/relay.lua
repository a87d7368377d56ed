-- relay.lua: applies the rows of an outbox that have no receipt.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 retention of a receipt in ms, then the rows. Each is its token, its order key
--        or empty, and one of:
--          `task`, priority, name, options, how it is enqueued (see enqueue.lua), payload
--          `signal`, the workflow, the entry for its history, its age in ms. The workflow is JSON: its `id`, or its `names`
--            and its `key`.
--          `unknown`, for a row that is only checked for its receipt
-- Reply  a text. Its first line is `new` if the queue was empty so far, else empty. Then follows a line for each row:
--          repeated <age>   the row has a receipt of this age in ms
--          task <reply>     see enqueue.lua
--          signal <reply>   see signal.lua
--          unknown row      it has no receipt
--
--   receipts          sorted set: the tokens of rows, by the time at which they were applied. It has no time to live, because a
--                     server with a `volatile-*` policy would evict it.
--   released:<token>  string: the same time, after the receipt was released
--   relayed           string: the time of the latest call

local create = require('create')
local keys = require('keys')
local queue = require('queue')
local signals = require('signals')
local tasks = require('tasks')

-- Each kind of row has a number of arguments, and a function that returns its reply and whether it is accepted.
local kinds = { task = { arguments = 5 }, signal = { arguments = 3 }, unknown = { arguments = 0 } }

function kinds.task.apply(q, priority, name, text, how, payload)
  local reply, is_new, due_time = create.enqueue(q, priority, name, payload, tasks.decode(text), text, how)
  if is_new and not due_time then queue.notify(q) end
  return reply, not string.find(reply, '^unique ')
end

local function find_workflow(q, workflow)
  if workflow.id then return tasks.find(q, workflow.id) end
  for _, name in ipairs(workflow.names) do
    local task = keys.find(q, name, workflow.key)
    if task then return task end
  end
end

function kinds.signal.apply(q, workflow, entry, age)
  local reply = signals.send(q, find_workflow(q, cjson.decode(workflow)), entry, math.max(0, q.now - age))
  return reply, reply ~= 'not_found' and reply ~= 'too_many'
end

function kinds.unknown.apply()
  return 'row', false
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

-- Applies the row whose token is at this position, and returns its line of the reply. Each row is complete before its receipt is
-- written, because an error in a later row does not undo it.
local function relay(call, ARGV, at)
  local age = receipt_age(call, ARGV[at], tonumber(ARGV[2]))
  if age then return string.format('repeated %.0f', age) end

  local order_key = ARGV[at + 1]
  local name = call.refused[order_key] and 'unknown' or ARGV[at + 2]
  local q = queue.open(call.root, ARGV[1])
  local reply, is_accepted = kinds[name].apply(q, unpack(ARGV, at + 3, at + 2 + kinds[name].arguments))
  queue.close(q)
  if is_accepted then
    redis.call('ZADD', call.root .. 'receipts', call.now_text, ARGV[at])
  elseif order_key ~= '' then
    call.refused[order_key] = true
  end
  return name .. ' ' .. reply
end

local function delete_expired_receipts(call, retention)
  local key = call.root .. 'receipts'
  local expired = redis.call('ZRANGEBYSCORE', key, '-inf', call.now - retention, 'LIMIT', 0, queue.BATCH)
  if expired[1] then redis.call('ZREM', key, unpack(expired)) end
end

return function(KEYS, ARGV)
  local call = queue.open(KEYS[1])
  -- A repeated call writes, too, so that WAIT covers the first one.
  redis.call('SET', call.root .. 'relayed', call.now_text, 'PX', 60000)
  delete_expired_receipts(call, ARGV[2])

  local lines = { redis.call('EXISTS', call.root .. 'priorities') == 1 and '' or 'new' }
  local at = 3
  call.refused = {}
  while ARGV[at] do
    lines[#lines + 1] = relay(call, ARGV, at)
    at = at + 3 + kinds[ARGV[at + 2]].arguments
  end
  return table.concat(lines, '\n')
end
