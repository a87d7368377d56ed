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

local queue = require('queue')

local protocol = {}

-- Returns the function that the server calls. `run(q, request, attachments)` returns the reply, if there is one.
function protocol.operation(run)
  return function(KEYS, ARGV)
    local request = cjson.decode(ARGV[#ARGV])
    local q = queue.open(KEYS[1], request.max_events)
    q.reply = {}
    local body = cjson.encode(run(q, request, ARGV) or false)
    q.reply[#q.reply + 1] = body
    return q.reply
  end
end

-- Attaches a text to the reply, and returns its position. Returns nil if there is no text.
function protocol.attach(q, text)
  if not text then return nil end
  q.reply[#q.reply + 1] = text
  return #q.reply
end

return protocol
