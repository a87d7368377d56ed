-- renew.lua: renews leases.
-- KEYS   1 root
-- ARGV   1 name of the worker in the consumer groups, then for each attempt: entry, task id, when it began
-- Reply  for each attempt: `held`, `lost`, or `cancel ` with the reason of a cancellation request

local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')
local workers = require('workers')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local ids = {}
  local streams = {}
  local held = {}
  local reply = {}
  local worker = workers.parse(ARGV[1])
  for i = 2, #ARGV, 3 do
    if workers.holds(q, ARGV[i], worker) then
      local stream, id = ready.locate(q, ARGV[i])
      streams[stream] = streams[stream] or {}
      table.insert(streams[stream], id)
    end
    ids[#ids + 1] = ARGV[i + 1]
  end
  queue.record_time(q)
  -- XCLAIM restarts the lease of each pending entry, and returns their ids.
  for stream, wanted in pairs(streams) do
    wanted[#wanted + 1] = 'JUSTID'
    local claimed = redis.pcall('XCLAIM', stream, ready.GROUP, ARGV[1], 0, unpack(wanted))
    for _, id in ipairs(claimed.err and {} or claimed) do held[stream .. id] = true end
  end
  for n, text in ipairs(tasks.records(q, ids)) do
    local entry, id, started = unpack(ARGV, 3 * n - 1, 3 * n + 1)
    local stream, position = ready.locate(q, entry)
    if held[stream .. position] then
      local reason = tasks.record_start(q, id, entry, text, tonumber(started))
      reply[n] = reason and 'cancel ' .. reason or 'held'
    else
      reply[n] = 'lost'
    end
  end
  return reply
end
