-- backlog.lua: adds tasks to the backlog, and moves them within it. A task is either in a stream (see ready.lua), or
-- has a due time (see due.lua).

local due = require('due')
local flags = require('flags')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local backlog = {}

-- Adds an entry with the fewest fields that its options permit (see ready.lua), and returns its name. `add` is
-- `ready.add` or `ready.add_parked`.
local function add_fields(q, add, priority, name, payload, options, text)
  if options.ttl then return add(q, priority, name, payload, 'options', text) end
  local head = tasks.head(name, text)
  if not options.id and not options.merges then return add(q, priority, head, payload) end
  return add(q, priority, head, payload, 'id', options.id or '', 'attempt', queue.digits(options.attempt or 1))
end

-- Adds an entry for a task, and returns its name. Begun work, and a task with a group or a limit, goes straight to its
-- lane. `text`: the options as JSON, if there are any. `record`: nil for a new task.
--
-- Readers take the time at which a task became ready from its entry's name. After the clock was set back, that time is
-- in the future. The entry is then added again, with the true time in its options.
function backlog.add_entry(q, priority, name, payload, options, text, record)
  local task = { name = name, options = options, record = record or {} }
  local can_be_parked = ready.PARKED[priority] and not options.reclaimed
  local is_begun = tonumber(priority) < ready.FRONT and tasks.is_begun(task)
  local is_parked = can_be_parked and (options.group or is_begun or limits.parks(q, name))
  local add = is_parked and ready.add_parked or ready.add
  local entry = add_fields(q, add, priority, name, payload, options, text)
  if not options.ready and ready.is_ahead(q, priority, entry) then
    redis.call('XDEL', ready.locate(q, entry))
    options.ready = q.now
    if not options.id then options.enqueued = q.now end
    entry = add_fields(q, add, priority, name, payload, options, cjson.encode(options))
  end
  if not is_parked and not options.ttl then return entry end

  task.id, task.entry = options.id or ready.first_id(entry), entry
  if is_parked then limits.park(q, task) end
  -- Reclaimed tasks and resumptions have already started, so their time to live does not apply.
  local can_expire = options.ttl and not options.reclaimed and tonumber(priority) < ready.RESUMED
  if can_expire then due.add_expiry(q, task.id, tasks.deadline(task)) end
  return entry
end

-- Adds a task to the end of a stream. `time`: when the task had become ready, if it was released.
function backlog.make_ready(q, task, priority, time)
  local options = tasks.own_options(task) or {}
  options.id = task.id
  if time then options.ready = time end
  if task.is_reclaimed then options.reclaimed = true end
  if priority == ready.SUSPECTS then options.suspect = true end
  if flags.has(task, flags.CHECKPOINT) then options.checkpoint = true end

  local text = cjson.encode(options)
  local entry = backlog.add_entry(q, queue.integer(priority), task.name, task.payload, options, text, task.record)
  tasks.write_ready(q, task, entry)
  local is_resumption = priority >= ready.RESUMED
  if is_resumption then
    redis.call('ZREM', q.root .. 'timers', task.id)
    queue.notify_resumptions(q)
  else
    queue.notify(q)
  end
end

-- Stores a task until it is due. A task that expires before it is due is checked when it expires.
-- status: `delayed`, `retrying` or `waiting`. delay: the length of the wait in ms, or nil if the task waits for an
-- instant.
function backlog.delay(q, task, status, time, delay)
  time = math.min(time, tasks.deadline(task) or time)
  tasks.write_delayed(q, task, status, time, delay)
  due.add_task(q, task.id, status, time)
  if status ~= 'waiting' then due.update_urgent(q, task, time) end
  if tasks.is_started_workflow(task) then due.set_timer(q, task, time) end
end

-- Stores the changes of a task with a due time that keeps its status.
function backlog.rewrite(q, task)
  local record = task.record
  local time = task.status == 'waiting' and due.NEVER or record.due
  record.due = math.min(time, tasks.deadline(task) or math.huge)
  tasks.write(q, task.id, record, task.payload)
  due.move_task(q, task.id, record)
  due.update_urgent(q, task, task.status ~= 'waiting' and record.due)
end

-- Takes a task that is not running out of the backlog.
function backlog.withdraw(q, task)
  if task.status ~= 'queued' then return due.remove_task(q, task) end
  if task.options.ttl then due.set_expiry(q, task.id, nil) end
  limits.withdraw(q, task)
  ready.remove(q, task.entry)
  ready.forget_size(q, task.entry, task.payload)
end

-- Adds a withdrawn task with a new due time.
function backlog.reschedule(q, task, status, time, delay)
  backlog.delay(q, task, status, time, time == q.now and 0 or delay)
  if status ~= task.status then queue.event(q, 'retry_scheduled', task.id, task.attempt) end
end

-- Makes a task ready. The caller has removed its due time.
function backlog.promote(q, task)
  local is_retry = task.status == 'retrying'
  if is_retry then task.attempt = task.attempt + 1 end
  if is_retry or tasks.is_started_workflow(task) then task.from = task.record.from end
  backlog.make_ready(q, task, tasks.ready_stream(task))
  queue.event(q, is_retry and 'retried' or 'queued', task.id, task.attempt)
end

-- Withdraws ready tasks whose time to live has ended, up to a batch and a number of bytes. Calls `expire(q, task)` for
-- each.
function backlog.expire_ready(q, expire)
  local bytes = 0
  due.take_expiries(q, function(id)
    q.task_id = id
    local task = tasks.find_unfinished(q, id)
    -- A task with a defect does not expire: the claim that finds it makes it a dead letter.
    local can_expire = task and task.status == 'queued' and not task.defect
    if can_expire and tasks.is_expired(q, task) then
      backlog.withdraw(q, task)
      expire(q, task)
      bytes = bytes + #task.payload
    end
    q.task_id = false
    return bytes < ready.BYTES
  end)
  if q.ended then queue.flush(q) end -- This claim must not read their entries.
end

-- Calls `promote(task)` for due tasks, up to a batch and a number of bytes. For `others` see `due.take`.
function backlog.promote_due(q, promote, others)
  local found = {}
  local bytes = 0
  due.take(q, function(id)
    q.task_id = id
    local task = tasks.find_unfinished(q, id)
    q.task_id = false
    if task and task.record.status then
      found[#found + 1] = task
      bytes = bytes + #task.payload
    else
      queue.event(q, 'duplicate_absorbed', id, task and task.attempt or 1)
    end
    return bytes < ready.BYTES
  end, others)

  for _, task in ipairs(found) do
    q.task_id = task.id
    due.update_urgent(q, task, false)
    -- Since a suspended workflow was read, the expiry of one of its steps may have made it ready.
    local is_already_ready = task.record.suspended and not tasks.find_unfinished(q, task.id).record.status
    if not is_already_ready then promote(task) end
  end
  q.task_id = false
  due.flush(q)
end

return backlog
