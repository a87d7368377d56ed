-- protocol.lua: how operations receive requests and return replies. `dtq_core::store::remote` describes them, and
-- builds most of them. Only enqueue, claim and settle have positional arguments, because they run for every task.
--
-- KEYS[1] is the root of the keys. ARGV has the attachments, and then the request as JSON. A reply has the same order.
-- A field that is marked "(attached)" contains the position of its attachment.
--
-- Several requests have these objects:
--
--   lease   `entry`, `id`, `attempt`, `started` and `worker` of an attempt
--   audit   `action`, `target`, `actor` and `reason` for the audit log
--   task    `priority`, `name`, `options`, `how` (see operations/enqueue.lua) and `payload` (attached) of a new task
--
-- With the `replicas` option, the client sends WAIT after an enqueue, a signal or a relay's call. WAIT covers only what
-- precedes the last write of its connection. So a call that is repeated on a new connection must write, even if it has
-- nothing to change.
--
-- If an operation raises an error, the reply adds the queue and what the call was working on. So code that handles one
-- of several tasks or schedules sets `q.task_id`, `q.task_name` (before the task has an id) or `q.schedule_name`, and
-- resets it to false if more work follows. The client adds the name of the operation.

local format = require('format')
local queue = require('queue')

local protocol = {}

-- The queue name in the root of the keys that belong to no queue, see key_names.rs.
local NO_QUEUE = '@fleet'

-- The level of a failed command's caller in the stack, above `pcall`, `to_message` and `redis.call`.
local CALLER_LEVEL = 4

-- Returns an error as a text that begins with its code, and has the line that raised it. `failure` is a text, or from
-- Redis 7 on a table for the error of a command. This runs as the handler of `xpcall`, while the stack still exists.
local function to_message(failure)
  local message
  if type(failure) == 'table' then
    message = failure.err
  else
    message = 'ERR ' .. failure
  end
  local has_line = string.find(message, 'user_%l+:%d')
  if has_line then return message end

  -- The server offers no `debug` library, but `error` puts the line of any level before its text.
  local _, prefix = pcall(error, '', CALLER_LEVEL)
  local line = string.match(prefix, '^(.+): $')
  if not line then return message end
  return message .. ', at ' .. line
end

-- Returns what a call is working on, such as ` (queue mail, task mail:5-1796025140123-7)`.
local function subject(q)
  if queue.name(q) == NO_QUEUE then return '' end
  local parts = { 'queue ' .. queue.name(q) }
  if q.schedule_name then parts[#parts + 1] = 'schedule ' .. q.schedule_name end
  if q.task_name then parts[#parts + 1] = 'task ' .. q.task_name end
  if q.task_id then parts[#parts + 1] = 'task ' .. queue.full_id(q, q.task_id) end
  return ' (' .. table.concat(parts, ', ') .. ')'
end

-- Returns the result of `run`, or an error reply if the keys have another format. If `run` raises an error, the reply
-- has the subject of the call.
local function reply_or_error(q, run)
  local is_ok, result = xpcall(function() return format.guard(q.root, run) end, to_message)
  if is_ok then return result end
  return { err = result .. subject(q) }
end

-- Returns the id of the task if a request is about a single one, and otherwise false.
local function only_task(request)
  if request.lease then return request.lease.id end
  if request.workflow then return queue.local_id(request.workflow) end
  return false
end

-- Returns the function that the server calls. `run(q, request, attachments)` returns the reply, if there is one.
function protocol.operation(run)
  return function(KEYS, ARGV)
    local request = cjson.decode(ARGV[#ARGV])
    local q = queue.open(KEYS[1], request.max_events)
    q.task_id = only_task(request)
    q.reply = {}
    return reply_or_error(q, function()
      local body = cjson.encode(run(q, request, ARGV) or false)
      q.reply[#q.reply + 1] = body
      return q.reply
    end)
  end
end

-- Like `operation`, for one with positional arguments. `run(q, ARGV)` returns the reply.
function protocol.positional_operation(run)
  return function(KEYS, ARGV)
    local root, max_events = KEYS[1], ARGV[1]
    local q = queue.open(root, max_events)
    return reply_or_error(q, function() return run(q, ARGV) end)
  end
end

-- Attaches a text to the reply, and returns its position. Returns nil if there is no text.
function protocol.attach(q, text)
  if not text then return nil end
  q.reply[#q.reply + 1] = text
  return #q.reply
end

return protocol
