-- oldest_ready.lua: returns since when the oldest ready task is ready.
-- KEYS   1 root
-- Reply  time in ms, or nil

local config = require('limits/config')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

-- How many running tasks of a stream are examined. Skipped tasks behind more of them are not found.
local MAX_RUNNING = 512

local function first_between(stream, low, high)
  return redis.call('XRANGE', stream, low, high, 'COUNT', 1)[1]
end

-- Returns the first entry of a stream that is not running.
local function first_ready(q, priority)
  local stream = q.root .. 'p' .. priority
  local group = ready.group(stream)
  if not group then return first_between(stream, '-', '+') end
  if redis.call('XLEN', stream) == group.pending then return nil end
  if config.is_by_name(q) or tonumber(priority) == ready.SUSPECTS then
    -- Skipped tasks are in the gaps between the running ones.
    local low = '-'
    for _, running in ipairs(redis.call('XPENDING', stream, ready.GROUP, '-', '+', MAX_RUNNING)) do
      local skipped = first_between(stream, low, '(' .. running[1])
      if skipped then return skipped end
      low = '(' .. running[1]
    end
    if group.pending <= MAX_RUNNING then return first_between(stream, low, '+') end
  end
  return first_between(stream, '(' .. group['last-delivered-id'], '+')
end

return function(KEYS)
  local q = queue.open(KEYS[1])
  local oldest
  for priority in string.gmatch(redis.call('GET', q.root .. 'priorities') or '', '%d+') do
    local first = first_ready(q, priority)
    if first then
      oldest = math.min(oldest or math.huge, tasks.ready_since(tasks.open(priority .. '-' .. first[1], first[2])))
    end
  end
  return oldest
end
