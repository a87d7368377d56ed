-- history.lua: returns a part of the history of a workflow. See `History` in workflows.rs.
-- Request  workflow, after (a cursor: position, fingerprint)
-- Reply    now, writes, wakes, signals, end (the next cursor), has_more. The attachments are the entries.

local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local workflows = require('workflows')

local PAGE_SIZE = 16
local MAX_ENTRIES = 1024

-- Returns entries from a position, up to a number and an approximate size, and whether there may be more.
local function read(history, position)
  local found = {}
  local bytes = 0
  while #found < MAX_ENTRIES and bytes < ready.BYTES do
    local page = redis.call('LRANGE', history, position + #found, position + #found + PAGE_SIZE - 1)
    for _, entry in ipairs(page) do
      found[#found + 1] = entry
      bytes = bytes + #entry
    end
    if #page < PAGE_SIZE then return found, false end
  end
  return found, true
end

return protocol.operation(function(q, request)
  local counters, history = workflows.keys(q, queue.local_id(request.workflow))
  local writes, wakes, signals, generation =
    unpack(redis.call('HMGET', counters, 'writes', 'wakes', 'signals', 'generation'))
  local position = request.after.position
  local last = position > 0 and redis.call('LINDEX', history, position - 1)
  -- If the history was replaced or has lost entries since the cursor was made, it is read from the beginning.
  if not last or workflows.fingerprint(generation, last) ~= request.after.fingerprint then
    position = 0
    last = false
  end

  local entries, has_more = read(history, position)
  for i = 1, #entries do protocol.attach(q, entries[i]) end
  return {
    now = q.now, writes = tonumber(writes or 0), wakes = tonumber(wakes or 0), signals = tonumber(signals or 0),
    ['end'] = {
      position = position + #entries, fingerprint = workflows.fingerprint(generation, entries[#entries] or last),
    },
    has_more = has_more,
  }
end)
