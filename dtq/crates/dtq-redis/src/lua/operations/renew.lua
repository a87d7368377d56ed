-- renew.lua: renews leases.
-- Request  consumer (see ../leases.lua), attempts: each with its lease
-- Reply    attempts: each with is_owned, and with cancel, the reason of a cancellation request

local leases = require('leases')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

-- Returns the entries of a request that its worker owns, as a list of their ids for each stream.
local function owned_entries(q, request)
  local worker = leases.parse(request.consumer)
  local by_stream = {}
  for _, one in ipairs(request.attempts) do
    if one.lease.worker == worker and leases.is_owned(q, one.lease) then
      local stream, entry_id = ready.locate(q, one.lease.entry)
      by_stream[stream] = queue.extend(by_stream[stream], { entry_id })
    end
  end
  return by_stream
end

-- Restarts the leases that the worker owns. Returns the set of their entries, each as its stream followed by its id.
local function restart(q, request)
  local renewed = {}
  for stream, entry_ids in pairs(owned_entries(q, request)) do
    -- The age of a lease is the idle time of its entry, which XCLAIM resets. 0 is the minimum idle time, and JUSTID
    -- makes the reply a list of ids.
    local arguments = queue.extend(entry_ids, { 'JUSTID' })
    -- Fails if the stream or its consumer group is missing. Its leases are then lost.
    local claimed = redis.pcall('XCLAIM', stream, ready.GROUP, request.consumer, 0, unpack(arguments))
    if not claimed.err then
      for _, entry_id in ipairs(claimed) do renewed[stream .. entry_id] = true end
    end
  end
  return renewed
end

return protocol.operation(function(q, request)
  queue.record_time(q)
  local renewed = restart(q, request)
  local task_ids = {}
  for i, one in ipairs(request.attempts) do task_ids[i] = one.lease.id end
  local records = tasks.records(q, task_ids)

  local replies = {}
  for i, one in ipairs(request.attempts) do
    local lease = one.lease
    q.task_id = lease.id
    local stream, entry_id = ready.locate(q, lease.entry)
    if renewed[stream .. entry_id] then
      local cancel_reason = tasks.record_start(q, lease.id, lease.entry, records[i], lease.started)
      replies[i] = { is_owned = true, cancel = cancel_reason }
    else
      replies[i] = {}
    end
  end
  return { attempts = replies }
end)
