-- renew.lua: renews leases.
-- Request  consumer (see ../leases.lua), attempts: each with its lease
-- Reply    attempts: each with is_owned, and with cancel, the reason of a cancellation request

local leases = require('leases')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

-- Restarts the leases that the worker owns. Returns them as a set of stream and id.
local function restart(q, request)
  local worker = leases.parse(request.consumer)
  local by_stream = {}
  local renewed = {}
  for _, one in ipairs(request.attempts) do
    if one.lease.worker == worker and leases.is_owned(q, one.lease) then
      local stream, id = ready.locate(q, one.lease.entry)
      by_stream[stream] = queue.extend(by_stream[stream], { id })
    end
  end
  for stream, ids in pairs(by_stream) do
    ids[#ids + 1] = 'JUSTID'
    local claimed = redis.pcall('XCLAIM', stream, ready.GROUP, request.consumer, 0, unpack(ids))
    if not claimed.err then
      for _, id in ipairs(claimed) do renewed[stream .. id] = true end
    end
  end
  return renewed
end

return protocol.operation(function(q, request)
  queue.record_time(q)
  local renewed = restart(q, request)
  local ids = {}
  local replies = {}
  for i, one in ipairs(request.attempts) do ids[i] = one.lease.id end
  for i, text in ipairs(tasks.records(q, ids)) do
    local lease = request.attempts[i].lease
    local stream, id = ready.locate(q, lease.entry)
    if renewed[stream .. id] then
      replies[i] = { is_owned = true, cancel = tasks.record_start(q, lease.id, lease.entry, text, lease.started) }
    else
      replies[i] = {}
    end
  end
  return { attempts = replies }
end)
