-- due.lua: delayed, retrying and waiting tasks, and the times of schedules and rates.
--
--   due    sorted set, by time (ms): ids of tasks, `@<name>` of schedules (see schedules.lua), and `~<name>` of task names
--          that wait for a time, or `~` for a queue that does (see limits.lua)
--   next   the first of these times. A claim reads only this string while nothing is due.

local queue = require('queue')
local ready = require('ready')
local reports = require('reports')
local task = require('task')

local due = {}

-- Updates `next`. Notifies an idle worker if it is earlier than before, because workers wait until the time that they
-- know. `q.is_watched`: a worker learns of it from the reply.
function due.refresh(q)
  local first = redis.call('ZRANGE', q.root .. 'due', 0, 0, 'WITHSCORES')[2]
  local before = redis.call('GET', q.root .. 'next')
  if first == before then return end
  if not first then return redis.call('DEL', q.root .. 'next') end
  redis.call('SET', q.root .. 'next', first)
  if not q.is_watched and (not before or tonumber(first) < tonumber(before)) then queue.notify(q) end
end

-- Sets the time of a task or schedule, at the end of the call.
function due.set(q, member, time)
  if not q.due then
    q.due = {}
    queue.record_time(q)
    queue.afterwards(q, function()
      redis.call('ZADD', q.root .. 'due', unpack(q.due))
      q.due = nil -- A later step may set other times.
      due.refresh(q)
    end)
  end
  q.due[#q.due + 1] = time
  q.due[#q.due + 1] = member
end

-- Returns the first of a time and of those that this call sets.
function due.first(q, time)
  for i = 1, #(q.due or {}), 2 do time = math.min(time, q.due[i]) end
  return time
end

-- Removes tasks or schedules, at the end of the call.
function due.remove(q, member)
  queue.afterwards(q, function()
    redis.call('ZREM', q.root .. 'due', member)
    due.refresh(q)
  end)
end

-- Stores a task until it is due. A task that expires before it is due is checked when it expires.
-- status: `delayed`, `retrying` or `waiting`. delay: the length of the wait in ms, or nil if the task waits for an instant.
function due.add(q, it, status, time, delay)
  time = math.min(time, task.deadline(it) or time)
  task.write_delayed(q, it, status, time, delay)
  due.set(q, it.id, time)
  queue.count(q, status, 1)
end

-- Makes a task ready, or calls `expire(it)` if its time to live has ended. The caller removes the task from `due`.
-- Returns whether it is ready.
function due.promote_task(q, it, expire)
  queue.count(q, it.status, -1)
  if (task.deadline(it) or math.huge) <= q.now then
    expire(it)
    return false
  end

  local is_retry = it.status == 'retrying'
  if is_retry then it.attempt = it.attempt + 1 end
  if it.record.suspended then redis.call('RPUSH', q.root .. 'messages:' .. it.id, q.now .. ' "timer"') end
  if is_retry or reports.has(it, 'f') then it.from = it.record.from end
  task.make_ready(q, it, task.priority(it))
  queue.event(q, is_retry and 'retried' or 'queued', it.id, it.attempt)
  return true
end

-- Promotes due tasks, up to BATCH tasks and a number of bytes. Calls `expire(it)` for tasks whose time to live has
-- ended, `schedule(name)` for schedules, and `reached(name)` for task names.
function due.promote(q, expire, schedule, reached)
  -- All tasks are read first, because the expiry of a step changes the record of its workflow.
  local tasks = {}
  local bytes = 0
  for _, member in ipairs(redis.call('ZRANGEBYSCORE', q.root .. 'due', '-inf', q.now, 'LIMIT', 0, queue.BATCH)) do
    local kind, name = string.match(member, '^([@~])(.*)$')
    local it = not name and task.find_unfinished(q, member)
    if kind ~= '@' then redis.call('ZREM', q.root .. 'due', member) end
    if kind == '@' then schedule(name) elseif kind == '~' then reached(name) end
    if it and it.record.due then
      tasks[#tasks + 1] = it
      bytes = bytes + #it.payload
      if bytes >= ready.BYTES then break end
    elseif not name then
      queue.event(q, 'duplicate_absorbed', member, it and it.attempt or 1)
    end
  end

  for _, it in ipairs(tasks) do
    if it.status == 'waiting' and q.due then due.remove(q, it.id) end -- Such an expiry may have resumed it.
    due.promote_task(q, it, expire)
  end
  due.refresh(q)
end

return due
