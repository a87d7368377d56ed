-- history.lua: returns a part of the history of a workflow.
-- KEYS   1 root
-- ARGV   1 task id, 2 number of entries and 3 number of messages that the caller has already
-- Reply  reason of a requested cancellation, or nil; number of messages that resume it; the next entries; the next messages
--        (see workflows.lua); 1 if there may be more, else 0

local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local PAGE_SIZE = 16
local MAX_ITEMS = 1024

-- Returns values of a list, up to a number and an approximate size, and whether these are the last.
local function read(key, first)
  local found = {}
  local bytes = 0
  while #found < MAX_ITEMS and bytes < ready.BYTES do
    local next = redis.call('LRANGE', key, first + #found, first + #found + PAGE_SIZE - 1)
    for _, value in ipairs(next) do
      found[#found + 1] = value
      bytes = bytes + #value
    end
    if #next < PAGE_SIZE then return found, true end
  end
  return found, false
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local id = ARGV[1]
  local entries, is_last_entry = read(q.root .. 'entries:' .. id, ARGV[2])
  local messages, is_last_message = read(q.root .. 'messages:' .. id, ARGV[3])
  return {
    tasks.cancellation(tasks.text(q, id)) or false, redis.call('HGET', q.root .. 'flow:' .. id, 'wakes') or '0',
    entries, messages, is_last_entry and is_last_message and 0 or 1,
  }
end
