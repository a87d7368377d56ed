-- due.lua: the times at which a claim has work. backlog.lua stores the tasks that wait for them.
--
--   due:<status>   sorted set, by time (ms): the ids of the delayed, retrying or waiting tasks
--   due:urgent     sorted set: a copy of the delayed and retrying tasks above priority 0, by priority and then by time.
--                  It is only a hint.
--   due:expiry     sorted set: the ready tasks that have a time to live, by its end
--   due:schedules  sorted set: the names of schedules, by their next check. However many are due, they delay no other
--                  member.
--   due            sorted set, by time: limits and held groups, see KINDS
--   next           the first of all these times. A claim reads only this string while nothing is due.
--   timers         sorted set: the started workflows in these sets that have a time, for the claims of resumptions. The
--                  score is 0 if the workflow is due and its cancellation was requested, because a pause does not stop
--                  it. A workflow that has yielded may be a member too, until its next attempt ends.
--
-- Changes are written at the end of the call. Until then, `q.due[set][member]` is the new time, or false for a removal.
-- `q.first_added` and `q.first_removed` are the earliest times that they add and remove.

local queue = require('queue')

-- NEVER: the due time of a workflow without a timer, as `Timestamp::NEVER`. CANCELLED_TIMER: the score in `timers` of a
-- due workflow whose cancellation was requested.
local due = { NEVER = 99999999999999, CANCELLED_TIMER = 0 }

-- The former time of a member, if the caller does not know it. It may have been the earliest, so `next` is computed
-- again.
local UNKNOWN_TIME = 0

local OTHERS = 'due'
local EXPIRY = 'due:expiry'
local SCHEDULES = 'due:schedules'
local URGENT = 'due:urgent'
local OF_STATUS = { delayed = 'due:delayed', retrying = 'due:retrying', waiting = 'due:waiting' }
local TASK_SETS = { OF_STATUS.delayed, OF_STATUS.retrying, OF_STATUS.waiting }
local SETS = queue.extend({ OTHERS, EXPIRY, SCHEDULES }, TASK_SETS)

-- The range of scores that each priority has in URGENT.
local PRIORITY_SPAN = due.NEVER + 1

-- The kinds of members that are not tasks, by their first character.
local KINDS = { ['~'] = 'limit' }

-- Returns the member for a task name that waits for a time, or without a name for a queue that does. See
-- limits/eligible.lua.
function due.limit(name) return '~' .. (name or '') end

-- Returns the key of the tasks with a status.
function due.key(q, status) return q.root .. OF_STATUS[status] end

-- Returns the number of tasks by status.
function due.count(q)
  local counts = {}
  for status, set in pairs(OF_STATUS) do counts[status] = redis.call('ZCARD', q.root .. set) end
  return counts
end

-- Returns the stored status and time of a task, or nil.
function due.find(q, id)
  for status, set in pairs(OF_STATUS) do
    local time = redis.call('ZSCORE', q.root .. set, id)
    if time then return status, tonumber(time) end
  end
end

-- Returns the first time in the stored sets, or NEVER.
local function read_first_time(q)
  local first = due.NEVER
  for _, set in ipairs(SETS) do first = math.min(first, queue.first_score(q.root .. set) or due.NEVER) end
  return first
end

-- Updates `next`, given the earliest times that were added and removed, each of which is NEVER if there was none.
local function update_next(q, first_added, first_removed)
  local old = tonumber(redis.call('GET', q.root .. 'next')) or due.NEVER
  local may_have_removed_old = first_removed <= old and first_removed < due.NEVER
  local new = math.min(old, first_added)
  if may_have_removed_old then new = read_first_time(q) end

  if new == old then return end
  if new == due.NEVER then return redis.call('DEL', q.root .. 'next') end
  redis.call('SET', q.root .. 'next', queue.digits(new))
  -- Idle workers sleep until the old time. After `due.watch`, the reply tells one of them the new time.
  if new < old and not q.is_watched then queue.notify(q) end
end

-- Computes `next` from the sets.
function due.refresh(q) update_next(q, due.NEVER, UNKNOWN_TIME) end

-- Writes the changes of the call so far.
function due.flush(q)
  if not q.due then return end
  for set, times in pairs(q.due) do queue.write_times(q.root .. set, times) end
  local may_change_next = q.first_added < due.NEVER or q.first_removed < due.NEVER
  if may_change_next then update_next(q, q.first_added, q.first_removed) end
  q.due = nil
end

-- Buffers the new `time` of a member, or false for its removal. `before`: its former time, or NEVER if it had none.
local function change(q, set, member, before, time)
  if not q.due then
    q.due = {}
    q.first_added = due.NEVER
    q.first_removed = due.NEVER
    queue.defer(q, due.flush)
  end
  q.due[set] = q.due[set] or {}
  q.due[set][member] = time
  if before < q.first_removed then q.first_removed = before end
  if time and time < q.first_added then
    q.first_added = time
    queue.record_time(q)
  end
end

-- Sets the time of a member from `due.limit`.
function due.set(q, member, time) change(q, OTHERS, member, UNKNOWN_TIME, time) end

-- Removes such a member.
function due.remove(q, member) change(q, OTHERS, member, UNKNOWN_TIME, false) end

-- Sets when a worker checks a schedule next, or never if `time` is nil.
function due.set_schedule(q, name, time) change(q, SCHEDULES, name, UNKNOWN_TIME, time or false) end

-- Returns the names of the first `count` schedules whose check is due by `time`.
function due.schedules(q, time, count)
  return redis.call('ZRANGEBYSCORE', q.root .. SCHEDULES, '-inf', time, 'LIMIT', '0', queue.integer(count))
end

-- Gives a task its time among the urgent ones if it belongs there, or removes it if `time` is false.
function due.update_urgent(q, task, time)
  local priority = task.options.priority or tonumber(string.sub(task.id, 1, 1))
  local score = false
  if time and priority > 0 then score = priority * PRIORITY_SPAN + math.min(time, due.NEVER) end
  change(q, URGENT, task.id, due.NEVER, score)
end

-- Adds a task that gets a status.
function due.add_task(q, id, status, time) change(q, OF_STATUS[status], id, due.NEVER, time) end

-- Gives a task the changed time of its record.
function due.move_task(q, id, record) change(q, OF_STATUS[record.status], id, UNKNOWN_TIME, record.due) end

-- Removes a task whose status ends.
function due.remove_task(q, task)
  change(q, OF_STATUS[task.status], task.id, task.record.due, false)
  due.update_urgent(q, task, false)
end

-- Removes a waiting task that has no due time.
function due.remove_waiting(q, id) change(q, OF_STATUS.waiting, id, due.NEVER, false) end

-- Adds the time at which a task that becomes ready expires.
function due.add_expiry(q, id, time) change(q, EXPIRY, id, due.NEVER, time) end

-- Changes when a ready task expires, or removes its expiry if `time` is nil.
function due.set_expiry(q, id, time) change(q, EXPIRY, id, UNKNOWN_TIME, time or false) end

-- Makes a member of any set due now, if it has a time.
function due.hasten(q, member)
  for _, set in ipairs(SETS) do redis.call('ZADD', q.root .. set, 'XX', 'LT', q.now_text, member) end
  due.refresh(q)
end

-- Sets the time of a started workflow in `timers`. Notifies a worker if the workflow is due or has the first time.
function due.set_timer(q, task, time)
  if time >= due.NEVER then return end
  local is_due = time <= q.now
  local score = time
  if is_due and task.record.cancel then score = due.CANCELLED_TIMER end
  redis.call('ZADD', q.root .. 'timers', score, task.id)
  local needs_worker = is_due or redis.call('ZRANGE', q.root .. 'timers', 0, 0)[1] == task.id
  if needs_worker then queue.notify_resumptions(q) end
end

-- Writes the changes of this call, and returns the first due time or NEVER. It notifies no worker, because the caller
-- sends that time in its reply. `stored`: the value of `next` that the call has read, if there was one.
function due.watch(q, stored)
  if not q.due then return stored or due.NEVER end
  q.is_watched = true
  due.flush(q)
  return tonumber(redis.call('GET', q.root .. 'next')) or due.NEVER
end

-- Returns up to BATCH due members of a set, earliest first.
local function read_due(q, set)
  return redis.call('ZRANGEBYSCORE', q.root .. set, '-inf', q.now_text, 'LIMIT', '0', queue.integer(queue.BATCH))
end

-- Sorts ids by their due times. `pages`: the same ids, in one sorted list for each set.
local function sort_by_time(q, ids, pages, set_of)
  local time_of = {}
  for _, page in ipairs(pages) do
    local set = set_of[page[1]]
    local times = redis.call('ZMSCORE', q.root .. set, unpack(page))
    -- The fraction keeps the order within one ms.
    for i, id in ipairs(page) do time_of[id] = (times[i] or 0) + i / (queue.BATCH + 1) end
  end
  table.sort(ids, function(one, other) return time_of[one] < time_of[other] end)
end

-- Returns the ids of up to BATCH due tasks of each status, earliest first, and the set of each by id.
local function due_tasks(q)
  local ids = {}
  local set_of = {}
  local pages = {}
  for _, set in ipairs(TASK_SETS) do
    local page = read_due(q, set)
    if #page > 0 then pages[#pages + 1] = page end
    for _, id in ipairs(page) do
      if not set_of[id] then
        ids[#ids + 1] = id
        set_of[id] = set
      end
    end
  end
  if #pages > 1 then sort_by_time(q, ids, pages, set_of) end
  return ids, set_of
end

-- Returns a batch of the due members of URGENT, highest priority first.
local function read_urgent(q)
  local ids = {}
  for priority = 9, 1, -1 do
    local offset = priority * PRIORITY_SPAN
    local from, to = queue.digits(offset), queue.digits(offset + q.now)
    local count = queue.integer(queue.BATCH - #ids)
    queue.extend(ids, redis.call('ZRANGEBYSCORE', q.root .. URGENT, from, to, 'LIMIT', '0', count))
    if #ids == queue.BATCH then break end
  end
  return ids
end

-- Returns a batch of urgent tasks that are due, followed by the other `ids`. Adds their sets to `set_of`.
local function with_urgent_first(q, ids, set_of)
  local all = {}
  for _, id in ipairs(read_urgent(q)) do
    if not set_of[id] then
      local status, time = due.find(q, id)
      if status and time <= q.now then set_of[id] = OF_STATUS[status] end
    end
    if set_of[id] then
      all[#all + 1] = id
    else
      change(q, URGENT, id, due.NEVER, false) -- The hint is outdated.
    end
  end
  local is_urgent = queue.set_of(all)
  for _, id in ipairs(ids) do
    if not is_urgent[id] then all[#all + 1] = id end
  end
  return all
end

-- Removes a batch of the ready tasks whose expiry is due. Calls `take_task(id)` for each until it returns false.
function due.take_expiries(q, take_task)
  for _, id in ipairs(read_due(q, EXPIRY)) do
    due.set_expiry(q, id, nil)
    if not take_task(id) then break end
  end
  due.flush(q)
end

-- Removes a batch of due members. Calls `take_task(id)` for each task until it returns false, and
-- `others[kind](name)` for the rest. The caller flushes the changes.
function due.take(q, take_task, others)
  for _, member in ipairs(read_due(q, OTHERS)) do
    due.remove(q, member)
    local kind, name = KINDS[string.sub(member, 1, 1)], string.sub(member, 2)
    if kind then others[kind](name) end
  end

  local ids, set_of = due_tasks(q)
  local may_leave_some = #ids >= queue.BATCH
  if may_leave_some then ids = with_urgent_first(q, ids, set_of) end
  for _, id in ipairs(ids) do
    change(q, set_of[id], id, UNKNOWN_TIME, false)
    if not take_task(id) then break end
  end
  -- If `next` was due but no member is, another program has removed them.
  if not q.due then due.refresh(q) end
end

return due
