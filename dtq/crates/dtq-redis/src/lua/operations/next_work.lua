-- next_work.lua: finds the queues that need a claim. This is the only operation on unrelated queues, so a cluster
-- cannot run it.
-- Request  roots (of the queues), resumptions (true for their claims), skipped (names of tasks)
-- Reply    waits: for each queue the time until a claim has work, or false

local config = require('limits/config')
local due = require('due')
local eligible = require('limits/eligible')
local limits = require('limits')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')

local function has_entries(q, priorities)
  for priority in ready.each(priorities) do
    if redis.call('XLEN', ready.key(q, priority)) > 0 then return true end
  end
  return false
end

-- Returns when a ready task may start. A task that has not been parked yet counts, whatever the limits of its name are.
local function next_start(q, priorities, skipped)
  local all = config.read(q)
  if all.backfill or all.rescoring then return q.now end
  if not ready.has_unread(q, priorities) and not eligible.any(q, skipped) then return due.NEVER end
  if all.concurrency and select(2, ready.count(q, priorities)) >= all.concurrency then return due.NEVER end
  return limits.queue_start_time(q)
end

-- Returns when a claim of tasks has work.
local function for_tasks(q, skipped)
  local root = q.root
  local config_text, streams, next_due, sweep, clock =
    unpack(redis.call('MGET', root .. 'limits', root .. 'priorities', root .. 'next', root .. 'sweep', root .. 'clock'))
  if config.load(q, config_text).paused then return due.NEVER end
  if clock and tonumber(clock) > q.now then return q.now end -- See clock_changes.lua.

  next_due = tonumber(next_due or due.NEVER)
  if not streams or not has_entries(q, streams) then return next_due end
  local priorities = ready.task_streams(streams)
  local is_sweep_due = not sweep or tonumber(sweep) <= q.now
  if is_sweep_due and select(2, ready.count(q, streams)) > 0 then return q.now end -- A running task may be lost.
  return math.min(next_due, next_start(q, priorities, skipped))
end

-- Returns when a claim of resumptions has work.
local function for_resumptions(q)
  local streams = ready.resumption_streams(redis.call('GET', q.root .. 'priorities') or '')
  if has_entries(q, streams) and ready.has_unread(q, streams) then return q.now end
  return queue.first_score(q.root .. 'timers') or due.NEVER
end

return protocol.operation(function(q, request)
  local next_work = request.resumptions and for_resumptions or for_tasks
  local skipped = queue.set_of(request.skipped)
  local waits = {}
  for i, root in ipairs(request.roots) do
    q.root = root -- An error names this queue.
    local time = next_work({ root = root, now = q.now }, skipped)
    waits[i] = time < due.NEVER and math.max(0, time - q.now)
  end
  return { waits = waits }
end)
