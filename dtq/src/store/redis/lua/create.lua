-- create.lua: creates tasks, unless another task has one of their keys.

local due = require('due')
local keys = require('keys')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local reports = require('reports')
local task = require('task')

local create = {}

-- Returns the time at which a task becomes ready; nil if it is ready now. `from`: when its delay begins.
local function due_time(q, how, from)
  local time = how.at or how.delay and (from or q.now) + how.delay
  return time and time > q.now and time or nil
end

-- Changes the due time of a waiting task. If `time` is nil, the task becomes ready, or stays ready.
local function reschedule(q, holder, time, delay)
  if holder.status ~= 'queued' then
    if not time then time, delay = q.now, 0 end
    holder.record.delay = delay
    holder.record.due = math.min(time, task.deadline(holder) or time)
    task.write(q, holder.id, holder.record, holder.payload)
    due.set(q, holder.id, holder.record.due)
  elseif time then
    limits.withdraw(q, holder)
    ready.remove(q, holder.entry)
    due.add(q, holder, 'pending', time, delay)
  else
    return
  end
  queue.event(q, 'retry_scheduled', holder.id, holder.attempt)
end

-- Replaces the payload of a waiting task. The task keeps its place.
local function replace(q, holder, payload)
  ready.note_size(q, payload)
  holder.payload = payload
  if holder.status == 'queued' then
    holder.new_payload = payload
    task.update(q, holder)
  else
    task.write(q, holder.id, holder.record, payload)
  end
end

-- Returns the reply for an existing task. `word` is changed if that task has another payload.
local function existing(word, holder, payload, id)
  local is_other = holder and holder.payload ~= payload
  return word .. (is_other and '_other ' or ' ') .. id
end

-- Applies the conflict rule of a new task whose unique key is held, and returns the reply.
local function resolve(q, how, holder, id, payload)
  local wish = how.on_conflict
  if not wish then return existing('existing', holder or task.find(q, id), payload, id) end
  -- A workflow that has begun is like a running task.
  local is_waiting = holder and holder.status ~= 'running' and not reports.has(holder, 'f')
  if wish == 'error' or not is_waiting then return 'unique ' .. id end
  if wish ~= 'reschedule' then replace(q, holder, payload) end
  if wish == 'replace' then return 'existing ' .. id end
  local time = due_time(q, how)
  local latest = wish == 'debounce' and ready.time(holder.id) + how.max_wait
  if latest and time and time > latest then time = latest > q.now and latest or nil end
  reschedule(q, holder, time, how.delay)
  return existing('existing', holder, payload, id)
end

-- Returns the reply if another task has a key of the new task; nil otherwise.
local function conflict(q, name, payload, options, how)
  if options.idempotency_key then
    local it = keys.find(q, options.idempotency_key)
    if it then return existing(it.ended and 'existing' or 'in_progress', it, payload, it.id) end
  end
  if options.unique_key then
    local holder, id = keys.holder(q, name, options)
    if id then return resolve(q, how, holder, id, payload) end
  end
end

-- Stores a task, unless another one has one of its keys, or `full` is the reply that refuses it. `text`: its options as
-- JSON. Returns the reply; for a new task the reply is its id, followed by `true` and its due time if it is delayed.
function create.enqueue(q, priority, name, payload, options, text, how, full)
  how = task.decode(how)
  local answer = conflict(q, name, payload, options, how) or full
  if answer then return answer end
  local time = due_time(q, how)
  local id
  if time then
    id = ready.reserve(q, priority)
    -- The delay counts from the time in the id, which readers show as the time of the enqueue. That is much later than
    -- now if the clock went back.
    time = due_time(q, how, math.min(ready.time(id), q.now + 1))
    local it = { id = id, attempt = 1, name = name, payload = payload, options = options, record = {} }
    due.add(q, it, 'pending', time, how.delay)
  else
    id = ready.add(q, priority, name, payload, text ~= '' and text or nil)
  end
  keys.take(q, id, name, options)
  queue.event(q, 'queued', id, 1)
  return id, true, time
end

return create
