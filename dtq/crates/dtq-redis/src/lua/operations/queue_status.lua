-- queue_status.lua: returns the counts and waiting times of a queue.
-- Reply    counts (by status, dead_letters, and the counters of ../queue.lua), oldest_ready, failing_since,
--          next_due_ms (the time until then)

local config = require('limits/config')
local due = require('due')
local failing = require('failing')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

-- How many running tasks of a stream are examined. If it has more, `oldest_ready` is approximate.
local MAX_RUNNING = 512

local function first_between(stream, low, high)
  return redis.call('XRANGE', stream, low, high, 'COUNT', 1)[1]
end

-- Returns the first entry of a stream that is not running.
local function first_ready(q, priority)
  local stream = ready.key(q, priority)
  local group = ready.group(stream)
  if not group then return first_between(stream, '-', '+') end
  if redis.call('XLEN', stream) == group.pending then return nil end
  if config.is_by_name(q) or tonumber(priority) >= ready.SUSPECTS then
    -- Skipped tasks are in the gaps between the running ones.
    local low = '-'
    for _, running in ipairs(redis.call('XPENDING', stream, ready.GROUP, '-', '+', MAX_RUNNING)) do
      local skipped = first_between(stream, low, '(' .. running[1])
      if skipped then return skipped end
      low = '(' .. running[1]
    end
    if group.pending <= MAX_RUNNING then return first_between(stream, low, '+') end
    if ready.UNPARKED[priority] then
      -- Parked tasks mostly start in their order, so the ready ones follow the last that is running.
      local last_running = redis.call('XPENDING', stream, ready.GROUP)[3]
      return first_between(stream, '(' .. last_running, '+') or first_between(stream, low, '+')
    end
  end
  return first_between(stream, '(' .. group['last-delivered-id'], '+')
end

local function oldest_ready(q, priorities)
  local oldest
  for priority in ready.each(priorities) do
    local first = first_ready(q, priority)
    if first then
      oldest = math.min(oldest or math.huge, tasks.ready_since(tasks.open(priority .. '-' .. first[1], first[2])))
    end
  end
  return oldest
end

-- Returns whether a cancelled workflow is ready or due. In `timers`, its score is then 0 (see ../resumptions.lua).
local function has_cancelled_workflow(q, priorities)
  local queued = ready.count(q, string.match(priorities, tostring(ready.CANCELLED)) or '')
  return queued > 0 or redis.call('ZCOUNT', q.root .. 'timers', '-inf', 0) > 0
end

return protocol.operation(function(q)
  local config_text, priorities, next_due =
    unpack(redis.call('MGET', q.root .. 'limits', q.root .. 'priorities', q.root .. 'next'))
  -- A paused queue runs only workflows whose cancellation was requested, so no other due time counts.
  if config.load(q, config_text).paused then next_due = has_cancelled_workflow(q, priorities or '') and q.now end
  local counts = due.count(q)
  counts.dead_letters = redis.call('XLEN', q.root .. 'dead')
  counts.queued, counts.running = ready.count(q, priorities or '')
  for name, count in pairs(queue.read_hash(q.root .. 'counters')) do counts[name] = tonumber(count) end
  return {
    counts = counts,
    oldest_ready = counts.queued > 0 and oldest_ready(q, priorities) or nil,
    failing_since = failing.since(q),
    next_due_ms = tonumber(next_due) and math.max(0, math.floor(next_due - q.now)),
  }
end)
