-- due.lua: delayed, retrying and waiting tasks, and the times of schedules and rates.
--
--   due    sorted set, by time (ms): ids of tasks, and the members below
--   next   the first of these times. A claim reads only this string while nothing is due.
--   timers sorted set: the started workflows in `due` that have a time, for the claims of resumptions. The score is 0 if the
--          workflow is due and its cancellation was requested, because a pause does not stop it.

local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

-- NEVER: the due time of a workflow without a timer, as `Timestamp::NEVER`.
local due = { NEVER = 99999999999999 }

-- The kinds of members that are not tasks, by their first character.
local KINDS = { ['@'] = 'schedule', ['~'] = 'limit', ['!'] = 'hold' }

-- Returns the member for the next check of a schedule, see schedules.lua.
function due.schedule(name) return '@' .. name end

-- Returns the member for a task name that waits for a time, or without a name for a queue that does. See limits/eligible.lua.
function due.limit(name) return '~' .. (name or '') end

-- Returns the member for the end of a dead letter that holds a group, see order.lua.
function due.hold(id) return '!' .. id end

-- Returns the kind and the name of a member; nil for a task.
function due.parse(member)
  local kind = KINDS[string.sub(member, 1, 1)]
  return kind, kind and string.sub(member, 2)
end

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
    queue.defer(q, function()
      queue.in_parts(q.due, function(...) redis.call('ZADD', q.root .. 'due', ...) end)
      q.due = nil -- A later deferred function may set other times.
      due.refresh(q)
    end)
  end
  q.due[#q.due + 1] = time
  q.due[#q.due + 1] = member
end

-- Makes a task with a damaged record due now, if it is in `due`. The next claim makes it a dead letter.
function due.hasten(q, id)
  redis.call('ZADD', q.root .. 'due', 'XX', 'LT', q.now, id)
  due.refresh(q)
end

-- Sets the time of a started workflow in `timers`. Notifies a worker if the workflow is due or has the first time.
function due.set_timer(q, task, time)
  if time >= due.NEVER then return end
  local is_due = time <= q.now
  redis.call('ZADD', q.root .. 'timers', is_due and task.record.cancel and 0 or time, task.id)
  if is_due or redis.call('ZRANGE', q.root .. 'timers', 0, 0)[1] == task.id then queue.notify_resumptions(q) end
end

-- Takes back the times that this call has set for a member.
local function unset(q, member)
  for i = #(q.due or {}), 2, -2 do
    if q.due[i] == member then
      table.remove(q.due, i)
      table.remove(q.due, i - 1)
    end
  end
end

-- Removes a task at once, so that the same call can add it again. The caller changes the counter of its status.
function due.withdraw(q, id)
  unset(q, id)
  redis.call('ZREM', q.root .. 'due', id)
  due.refresh(q)
end

-- Returns the first of a time and of those that this call sets.
function due.first(q, time)
  for i = 1, q.due and #q.due or 0, 2 do time = math.min(time, q.due[i]) end
  return time
end

-- Removes tasks or schedules, at the end of the call.
function due.remove(q, member)
  queue.defer(q, function()
    redis.call('ZREM', q.root .. 'due', member)
    due.refresh(q)
  end)
end

-- Stores a task until it is due. A task that expires before it is due is checked when it expires.
-- status: `delayed`, `retrying` or `waiting`. delay: the length of the wait in ms, or nil if the task waits for an instant.
function due.add(q, task, status, time, delay)
  time = math.min(time, tasks.deadline(task) or time)
  tasks.write_delayed(q, task, status, time, delay)
  due.set(q, task.id, time)
  if tasks.is_started_workflow(task) then due.set_timer(q, task, time) end
  queue.count(q, status, 1)
end

-- Makes a task ready. The caller removes the task from `due`.
function due.promote_task(q, task)
  queue.count(q, task.status, -1)
  local is_retry = task.status == 'retrying'
  if is_retry then task.attempt = task.attempt + 1 end
  local is_workflow = tasks.is_started_workflow(task)
  if is_workflow then redis.call('ZREM', q.root .. 'timers', task.id) end
  if is_retry or is_workflow then task.from = task.record.from end
  tasks.make_ready(q, task, tasks.priority(task))
  queue.event(q, is_retry and 'retried' or 'queued', task.id, task.attempt)
end

-- Removes due members, up to BATCH and a number of bytes. Calls `promote(task)` for tasks, and `others[kind](name)` for the rest.
function due.promote(q, promote, others)
  -- All tasks are read first, because the expiry of a step changes the record of its workflow.
  local found = {}
  local bytes = 0
  for _, member in ipairs(redis.call('ZRANGEBYSCORE', q.root .. 'due', '-inf', q.now, 'LIMIT', 0, queue.BATCH)) do
    local kind, name = due.parse(member)
    local task = not name and tasks.find_unfinished(q, member)
    if kind ~= 'schedule' then redis.call('ZREM', q.root .. 'due', member) end
    if kind then others[kind](name) end
    if task and task.record.due then
      found[#found + 1] = task
      bytes = bytes + #task.payload
      if bytes >= ready.BYTES then break end
    elseif not name then
      queue.event(q, 'duplicate_absorbed', member, task and task.attempt or 1)
    end
  end

  for _, task in ipairs(found) do
    if task.status == 'waiting' then unset(q, task.id) end -- Such an expiry may have resumed it.
    promote(task)
  end
  due.refresh(q)
end

return due
