-- order.lua: ordered groups. Only the first unfinished task of such a group is ready, running or delayed. The others
-- are `waiting` and have no entry, so no retry, release or reclaim can change the order.
--
-- The `ordered` option says what follows a dead letter. With `release`, the next task starts. With `hold`, the dead
-- letter keeps its position and *holds* the group, until it is requeued, discarded or purged.
--
-- The `order` option names the order, and `position` is the task's score in it, to which a requeue returns it. If a
-- later task has already begun, that one is *pinned* at the front, with the score 0, until it ends. A run of a schedule
-- can *step aside*: it leaves its group while it snoozes or waits for a retry, and then returns in the same way.
--
--   ordered:<length>:<order>:<group>
--                          sorted set: the ids of the group's unfinished tasks and of the dead letters that hold it
--   orders                 hash, by task name: the order of the tasks from before format 4, which have no such option
--   order:<name>/<key>     sorted set: the unfinished tasks with a unique key that merges calls, see merging.lua
--   held_groups            sorted set: the dead letters that hold a group, by the time of their failure
--   holds                  hash, by id: the `name`, `order` and `group` of each, so that a listing reads no record
--
-- A task is *lost* if it has ended without leaving its group, because its record was damaged or its entry was deleted.

local backlog = require('backlog')
local due = require('due')
local latest_calls = require('latest_calls')
local parse = require('parse')
local queue = require('queue')
local tasks = require('tasks')

-- How many lost tasks one call removes from the front of a group.
local MAX_LOST = 8

-- Added to the positions of a backfill's tasks.
local BACKFILL = 2 ^ 52

local order = {}

-- Returns the name of the order of a task in an ordered group.
function order.name(q, name, options)
  return options.order or redis.call('HGET', q.root .. 'orders', name) or name
end

local function key(q, name, options)
  if options.merges then return q.root .. 'order:' .. name .. '/' .. options.unique_key end
  local own = order.name(q, name, options)
  return q.root .. 'ordered:' .. queue.integer(#own) .. ':' .. own .. ':' .. options.group
end
order.key = key

-- Returns the position of a task that has no such option.
function order.position_of(id)
  local time, number = string.match(id, '^%d+%-(%d+)%-(%d+)$')
  return queue.digits((time or 0) * 1000 + math.min(number or 0, 999))
end

local function position(task)
  return task.options.position or order.position_of(task.id)
end

-- Returns whether a task with these options waits for earlier ones.
function order.applies(options)
  return options.ordered or options.merges
end

-- Returns the ids of the tasks with a unique key that merges calls, newest first.
function order.members(q, name, options)
  return redis.call('ZREVRANGE', key(q, name, options), '0', '-1')
end

local function first_of(group_key)
  return redis.call('ZRANGE', group_key, '0', '0')[1]
end

-- Returns whether no other task precedes a task. `id`: nil for a task that is not stored yet.
function order.is_first(q, id, name, options)
  local first = first_of(key(q, name, options))
  return not first or first == id
end

-- Returns the id of the first task of a task's group, or nil.
function order.first(q, task)
  return first_of(key(q, task.name, task.options))
end

-- Returns the id of the first task of the group in which a task waits, or nil.
function order.blocker(q, task)
  local first = task.status == 'waiting' and order.applies(task.options) and order.first(q, task)
  if first and first ~= task.id then return first end
end

-- Returns the end of a task's group: its `key`, the next `position`, and whether it is empty.
function order.tail(q, name, options)
  local group_key = key(q, name, options)
  local last = redis.call('ZRANGE', group_key, '-1', '-1', 'WITHSCORES')[2]
  -- With the time, positions keep growing after the group has been empty.
  return { key = group_key, position = queue.digits(math.max((last or 0) + 1, q.now * 1000)), is_empty = not last }
end

-- Appends a task at a result of `order.tail`, unless the group already contains it.
function order.join(tail, id)
  redis.call('ZADD', tail.key, 'NX', tail.position, id)
end

-- Moves the position of a backfill's new task behind all others. Lets any other run of a schedule pass those tasks,
-- except the one that is first.
function order.place_run(q, tail, is_backfill)
  local earliest = q.now * 1000
  if is_backfill then
    tail.position = queue.digits(math.max(tonumber(tail.position), earliest + BACKFILL))
    return
  end
  local first, score = unpack(redis.call('ZRANGE', tail.key, '0', '0', 'WITHSCORES'))
  if first and tonumber(score) >= BACKFILL then redis.call('ZADD', tail.key, 0, first) end
  local last = redis.call('ZREVRANGEBYSCORE', tail.key, queue.digits(BACKFILL), '0', 'WITHSCORES', 'LIMIT', '0', '1')[2]
  tail.position = queue.digits(math.max((last or 0) + 1, earliest))
end

-- Lets a new task take the position of a dead letter that holds the same group.
function order.inherit(q, tail, old)
  if old.options.ordered == 'hold' and key(q, old.name, old.options) == tail.key then tail.position = position(old) end
end

-- Stores a task until it is the first of its group, or until it expires.
function order.wait(q, task)
  backlog.delay(q, task, 'waiting', due.NEVER)
end

local function steps_aside(task)
  return task.options.schedule and task.options.ordered and not tasks.is_started_workflow(task)
end

-- Makes a due task ready, unless it must wait for an earlier one. The caller has removed its due time.
function order.promote(q, task)
  if task.status ~= 'waiting' and steps_aside(task) and not order.rejoin(q, task) then
    if task.status == 'retrying' then task.attempt = task.attempt + 1 end
    task.from = task.record.from -- A repeated settlement is still recognized.
    return order.wait(q, task)
  end
  local may_follow = task.options.merges and task.status == 'delayed' and not tasks.is_started_workflow(task)
  if not may_follow or order.is_first(q, task.id, task.name, task.options) then return backlog.promote(q, task) end
  order.wait(q, task)
end

-- Returns whether a task belongs to a group according to its own options.
local function is_member(q, task, group_key)
  return order.applies(task.options) and key(q, task.name, task.options) == group_key
end

-- Makes the first task of a group ready if it is waiting. A task whose time to live has ended is left to the next
-- promotion, so that one call does not expire a whole group. `name` and `options`: those of a task of the group.
local function start_first(q, task, group_key, name, options)
  if not task.record.due or math.min(task.record.due, tasks.deadline(task) or math.huge) <= q.now then return end
  if not is_member(q, task, group_key) then
    -- The record is damaged. It gets the group's options, so that the dead letter that it becomes holds or leaves this
    -- group.
    tasks.set_damaged(task)
    task.name = name
    task.options = {
      group = options.group, ordered = options.ordered, order = options.order,
      merges = options.merges, unique_key = options.merges and options.unique_key,
    }
  elseif task.status ~= 'waiting' or tasks.is_started_workflow(task) then
    return
  end

  due.remove_task(q, task)
  backlog.promote(q, task)
  q.has_new_tasks = true
end

-- Records that a dead letter holds its group.
local function start_hold(q, id, name, options)
  local hold = { name = name, group = options.group, order = options.order }
  redis.call('HSET', q.root .. 'holds', id, cjson.encode(hold))
  redis.call('ZADD', q.root .. 'held_groups', q.now, id)
end

-- Returns whether a task waits only for tasks that have ended without leaving its group.
function order.is_behind_lost(q, task)
  local has_lost = false
  for _, id in ipairs(redis.call('ZRANGE', key(q, task.name, task.options), 0, MAX_LOST)) do
    if id == task.id then break end
    if tasks.find_unfinished(q, id) or redis.call('HEXISTS', q.root .. 'holds', id) == 1 then return false end
    has_lost = true
  end
  return has_lost
end

-- Removes lost tasks from the front of a group, and starts the first other task if it may start.
function order.continue(q, name, options)
  local group_key = key(q, name, options)
  for _ = 1, MAX_LOST do
    local first = first_of(group_key)
    if not first then return end
    local task = tasks.find_unfinished(q, first)
    if task then return start_first(q, task, group_key, name, options) end
    if redis.call('HEXISTS', q.root .. 'holds', first) == 1 then return end

    local finished = options.ordered == 'hold' and tasks.find_finished(q, first)
    if finished and finished.record.dead and finished.options.ordered ~= 'release' then
      return start_hold(q, first, name, options)
    end
    redis.call('ZREM', group_key, first)
  end
end

-- Returns whether a new task must wait. Continues its group if the first task is lost.
function order.must_wait(q, tail, name, options)
  if tail.is_empty then return false end
  if options.ordered and tasks.is_unfinished(q, first_of(tail.key)) then return true end
  order.continue(q, name, options)
  return not order.is_first(q, nil, name, options)
end

local function leave(q, id, name, options)
  redis.call('ZREM', key(q, name, options), id)
  order.continue(q, name, options)
end

-- Called when a task snoozes, or begins to wait for a retry.
function order.step_aside(q, task)
  if steps_aside(task) then leave(q, task.id, task.name, task.options) end
end

-- Undoes `start_hold`. The dead letter keeps its position. Returns its value in `holds`, or nil if it held no group.
local function end_hold(q, id)
  local text = redis.call('HGET', q.root .. 'holds', id)
  if not text then return nil end
  redis.call('HDEL', q.root .. 'holds', id)
  redis.call('ZREM', q.root .. 'held_groups', id)
  return parse.hold(text) -- If it is damaged, the dead letter stays in its group as a lost task.
end

-- Like `leave`, for a task whose key merges calls. It is usually alone.
local function finish_merged(q, task, retention)
  local group_key = key(q, task.name, task.options)
  redis.call('ZREM', group_key, task.id)
  local is_last = redis.call('EXISTS', group_key) == 0
  latest_calls.finish(q, task, retention < math.huge and retention or tasks.DEAD_LETTER_RETENTION, is_last)
  if not is_last then order.continue(q, task.name, task.options) end
end

-- Called when a task finishes. `retention`: for how many ms its record is kept.
function order.finish(q, task, status, retention)
  local options = task.options
  if options.merges then return finish_merged(q, task, retention) end
  if status ~= 'dead_lettered' or options.ordered ~= 'hold' then return leave(q, task.id, task.name, options) end
  start_hold(q, task.id, task.name, options)
  -- If it was pinned, an earlier task is first now.
  redis.call('ZADD', key(q, task.name, options), 'XX', position(task), task.id)
  order.continue(q, task.name, options)
end

-- Continues the group that a dead letter holds, if there is one.
function order.release(q, id)
  local hold = end_hold(q, id)
  if hold then leave(q, id, hold.name, { group = hold.group, order = hold.order, ordered = 'hold' }) end
end

-- Prepares the first task of a group for one that returns to `tail.position`: pins it if it has begun, and otherwise
-- lets it wait if it is the later one.
local function make_way(q, tail)
  local id, score = unpack(redis.call('ZRANGE', tail.key, '0', '0', 'WITHSCORES'))
  local first = id and tasks.find_unfinished(q, id)
  if not first then return end
  if first.status ~= 'queued' or first.attempt > 1 or first.defect or tasks.is_started_workflow(first) then
    redis.call('ZADD', tail.key, 0, id)
  elseif tonumber(score) > tonumber(tail.position) then
    first.from = first.record.from -- A repeated settlement is still recognized.
    backlog.withdraw(q, first)
    order.wait(q, first)
  end
end

-- Returns a requeued task to its position. Returns whether it may start.
function order.rejoin(q, task)
  local tail = order.tail(q, task.name, task.options)
  if task.options.merges then
    latest_calls.reopen(q, task)
  else
    tail.position = position(task)
    make_way(q, tail)
  end
  end_hold(q, task.id)
  order.join(tail, task.id)
  return order.is_first(q, task.id, task.name, task.options)
end

-- Returns the number of held groups, and a list of the `count` that have been held longest. See `HeldGroup`.
function order.held_groups(q, count)
  local list = {}
  local oldest = redis.call('ZRANGE', q.root .. 'held_groups', 0, count - 1, 'WITHSCORES')
  for i = 1, #oldest, 2 do
    local hold = parse.hold(redis.call('HGET', q.root .. 'holds', oldest[i]))
      or { name = tasks.UNKNOWN_NAME, group = tasks.UNKNOWN_NAME }
    local waiting = math.max(0, redis.call('ZCARD', key(q, hold.name, hold)) - 1)
    list[#list + 1] = {
      dead_letter = oldest[i], since = tonumber(oldest[i + 1]), task = hold.name, group = hold.group, waiting = waiting,
    }
  end
  return redis.call('ZCARD', q.root .. 'held_groups'), list
end

return order
