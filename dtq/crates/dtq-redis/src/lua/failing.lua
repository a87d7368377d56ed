-- failing.lua: since when tasks have been failing. See `QueueStatus::failing_since`.
--
--   failing   sorted set: unfinished tasks, by the time of their first failure

local queue = require('queue')
local tasks = require('tasks')

local failing = {}

local function key(q) return q.root .. 'failing' end

local function write(q)
  queue.write_times(key(q), q.failing, 'LT')
  q.failing = nil
end

-- Buffers the time of a task's failure, or false to remove the task. An earlier stored time stays.
local function change(q, id, since)
  if not q.failing then
    q.failing = {}
    queue.defer(q, write)
  end
  q.failing[id] = since
end

-- Called when an attempt has failed and another one follows.
function failing.add(q, task)
  change(q, task.id, q.now)
end

-- Gives the time of a task to its successor. `has_failed`: the task has failed just now.
function failing.pass_on(q, task, successor, has_failed)
  local since = redis.call('ZSCORE', key(q), task.id)
  if not since and has_failed then since = q.now_text end
  if since then redis.call('ZADD', key(q), since, successor.id) end
end

function failing.remove(q, task)
  -- This saves a command for most tasks. Through `pass_on`, a successor or a schedule's run can be in the set without
  -- failures.
  local may_be_failing = task.record.failures or task.record.damaged or task.options.merges or task.options.schedule
  if may_be_failing then change(q, task.id, false) end
end

-- Returns the earliest time, or nil.
function failing.since(q)
  return tonumber(redis.call('ZRANGE', key(q), 0, 0, 'WITHSCORES')[2])
end

-- Removes the first members if another program has deleted their tasks.
function failing.remove_lost(q)
  for _, id in ipairs(redis.call('ZRANGE', key(q), 0, queue.BATCH - 1)) do
    if tasks.find_unfinished(q, id) then return end
    redis.call('ZREM', key(q), id)
  end
end

return failing
