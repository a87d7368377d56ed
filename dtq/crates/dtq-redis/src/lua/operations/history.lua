-- history.lua: returns a part of the history of a workflow. See `History` in workflows.rs.
-- KEYS   1 root
-- ARGV   1 task id, 2 position and 3 fingerprint of the cursor
-- Reply  time of the store; the counters `writes`, `wakes` and `signals`; position and fingerprint of the next cursor; 1 if
--        there may be more entries, else 0; a list of the entries, each after its time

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

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local counters, history = workflows.keys(q, ARGV[1])
  local writes, wakes, signals, generation = unpack(redis.call('HMGET', counters, 'writes', 'wakes', 'signals', 'generation'))

  local position = tonumber(ARGV[2])
  local last = position > 0 and redis.call('LINDEX', history, position - 1)
  if not last or workflows.fingerprint(generation, last) ~= ARGV[3] then position, last = 0, false end

  local entries, has_more = read(history, position)
  return {
    q.now, tonumber(writes or 0), tonumber(wakes or 0), tonumber(signals or 0),
    position + #entries, workflows.fingerprint(generation, entries[#entries] or last), has_more and 1 or 0, entries,
  }
end
