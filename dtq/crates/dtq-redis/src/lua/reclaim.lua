-- reclaim.lua: reclaims tasks whose lease has expired, and removes old data.
--
--   sweep           when a claim checks for lost attempts next
--   expiry          when the earliest overdue lease expires, see leases.lua
--   cleanup         when a claim removes old dead letters and the names of old workers next
--   dead_checked    the entry of `dead` up to which only dead letters are left that do not expire
--   order_checked   how many waiting tasks `check_some_waiting` has checked in its current pass

local attempt = require('attempt')
local due = require('due')
local failing = require('failing')
local finished = require('finished')
local leases = require('leases')
local limits = require('limits')
local order = require('order')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')
local workflows = require('workflows')

-- How many waiting tasks one cleanup checks, and the time to live of `order_checked` in ms.
local MAX_CHECKED = 32
local POSITION_RETENTION = 600000

local DELETED = 'payload missing: the entry of the task was deleted from its stream'

local reclaim = { INTERVAL = 500, CONSUMER_RETENTION = 600000, CLEANUP_INTERVAL = 60000 }

-- The fields that stand in for an entry that another program has deleted. The dead letter then has an empty name and
-- payload, and the entry's name as its id. That is the task's id only for its first entry.
local NO_FIELDS = { '', '' }

-- Fails a running task whose entry was deleted, and returns its status.
local function fail_deleted(q, task)
  limits.release(q, task)
  ready.remove(q, task.entry)
  tasks.add_failure(q, task, 'undecodable', DELETED)
  return attempt.fail(q, task)
end

-- Ends a lost attempt, and adds it to `lost` unless its entry is a duplicate. Returns the size of the payload. `idle`:
-- the age of the lease in ms.
local function close(q, entry, worker, reason, idle, lost)
  local fields = ready.read(q, entry)
  local task = tasks.load(q, entry, fields or NO_FIELDS)
  q.task_id = task.id
  task.started = task.record.started or q.now - idle
  task.worker = worker

  local number = task.attempt
  local status
  if not fields then
    status = fail_deleted(q, task)
    reason = DELETED
  elseif tasks.check_duplicate(q, task) then
    ready.remove(q, entry)
    queue.event(q, 'duplicate_absorbed', task.id, task.attempt)
  else
    status = attempt.close(q, task, 'lost', nil, 'worker_lost', reason)
  end
  if status then
    queue.extend(lost, { task.id, task.name, number, status, reason, cjson.encode(task.options.meta or {}), worker })
  end
  q.task_id = false
  return #task.payload
end

-- Ends the lost attempts of an owner of overdue leases. `budget`: remaining tasks and bytes.
local function close_expired(q, owner, budget, lost)
  if budget.tasks == 0 then return end
  local reason = 'worker ' .. owner.worker .. ' died or was paused longer than its lease'
  for _, pending in ipairs(leases.older_than(owner, owner.length, budget.tasks)) do
    if budget.bytes <= 0 then return end
    local entry_id, _, idle = unpack(pending)
    budget.bytes = budget.bytes - close(q, owner.priority .. '-' .. entry_id, owner.worker, reason, idle, lost)
    budget.tasks = budget.tasks - 1
  end
end

-- Checks a batch of waiting tasks for stuck ones: their record is damaged, or the task that they wait for is gone. The
-- next call continues after them. Tasks with a due time are left out, because they do not wait forever.
local function check_some_waiting(q)
  local count = redis.call('ZCOUNT', due.key(q, 'waiting'), due.NEVER, '+inf')
  if count == 0 then return end

  local checked = tonumber(redis.call('GET', q.root .. 'order_checked') or 0)
  if checked >= count then checked = 0 end
  -- These tasks are the last members of their set, so their ranks are negative.
  local first = checked - count
  local last = math.min(first + MAX_CHECKED - 1, -1)
  local bytes = 0
  for _, id in ipairs(redis.call('ZRANGE', due.key(q, 'waiting'), first, last)) do
    q.task_id = id
    local task = tasks.find_unfinished(q, id)
    if task then
      -- A task with a defect becomes due, so that a claim makes it a dead letter.
      if task.defect then due.hasten(q, id) end
      if order.applies(task.options) then order.continue(q, task.name, task.options) end
      if tasks.is_started_workflow(task) then workflows.end_lost_steps(q, id) end
      bytes = bytes + #task.payload
    end
    -- Only the record of a waiting task has a status. A member that is left over would count as a task.
    local is_left_over = not task or not task.record.status
    if is_left_over then due.remove_waiting(q, id) end
    checked = checked + 1
    if bytes >= ready.BYTES then break end
  end
  q.task_id = false
  redis.call('SET', q.root .. 'order_checked', checked, 'PX', POSITION_RETENTION)
end

-- Removes the names of workers from a stream that own nothing and have been gone for long. These names are never used
-- again. `own_name` is that of the claiming worker.
local function remove_old_consumers(stream, own_name)
  -- Fails if the stream or its consumer group is missing.
  local consumers = redis.pcall('XINFO', 'CONSUMERS', stream, ready.GROUP)
  if consumers.err then return end
  for _, fields in ipairs(consumers) do
    local consumer = queue.by_name(fields)
    local is_gone = consumer.idle > reclaim.CONSUMER_RETENTION and consumer.name ~= own_name
    if is_gone and consumer.pending == 0 then
      redis.call('XGROUP', 'DELCONSUMER', stream, ready.GROUP, consumer.name)
    end
  end
end

local function unlist(q, entry)
  redis.call('XDEL', q.root .. 'dead', entry)
  redis.call('XDEL', q.root .. 'unfinished_sagas', entry)
end

-- Removes a batch of expired dead letters from their lists. Returns whether more may be left.
--
--   dead_checked    string: the entry up to which all dead letters are kept longer than usual
--   dead_expiries   sorted set: those of these entries that expire, by that time
local function unlist_expired(q)
  local expiries = q.root .. 'dead_expiries'
  local late = redis.call('ZRANGEBYSCORE', expiries, '-inf', q.now, 'LIMIT', 0, queue.BATCH)
  for _, entry in ipairs(late) do
    unlist(q, entry)
    redis.call('ZREM', expiries, entry)
  end

  local checked = redis.call('GET', q.root .. 'dead_checked')
  local newest = queue.digits(math.max(0, q.now - tasks.DEAD_LETTER_RETENTION))
  local oldest = checked and '(' .. checked or '-'
  local entries = redis.call('XRANGE', q.root .. 'dead', oldest, newest, 'COUNT', queue.BATCH)
  for _, entry in ipairs(entries) do
    local left = tasks.time_left(q, entry[2][2])
    if left > 0 then
      redis.call('SET', q.root .. 'dead_checked', entry[1])
      if left < math.huge then redis.call('ZADD', expiries, queue.digits(q.now + left), entry[1]) end
    else
      unlist(q, entry[1])
    end
  end
  return #entries == queue.BATCH or #late == queue.BATCH
end

-- Removes old dead letters, index entries and consumers, repairs stuck tasks, and sets the time of the next cleanup.
local function clean_up(q, priorities, own_name)
  local has_more_dead = unlist_expired(q)
  check_some_waiting(q)
  due.refresh(q)
  failing.remove_lost(q)
  local _, has_more = finished.remove_expired(q)
  for priority in ready.each(priorities) do remove_old_consumers(ready.key(q, priority), own_name) end

  local pause = (has_more or has_more_dead) and 0 or reclaim.CLEANUP_INTERVAL
  redis.call('SET', q.root .. 'cleanup', q.now + pause)
end

-- Ends lost attempts, and cleans up if that is due. Updates `sweep` and `expiry` in `state`, and returns whether
-- anything else may have changed. Sets `claim.lost`, which has for each attempt: task id, task name, attempt, new
-- status, reason, metadata, worker.
function reclaim.run(q, claim, state)
  local owners = leases.overdue_owners(q, claim)
  local budget = { tasks = queue.BATCH, bytes = ready.BYTES }
  claim.lost = claim.lost or {}
  for _, owner in ipairs(owners) do close_expired(q, owner, budget, claim.lost) end
  local has_ended_any = budget.tasks < queue.BATCH
  local may_have_more = budget.tasks <= 0 or budget.bytes <= 0

  local expiry = leases.next_expiry(q, owners)
  if expiry then
    redis.call('SET', q.root .. 'expiry', expiry)
  elseif state.expiry then
    redis.call('DEL', q.root .. 'expiry')
  end
  state.expiry = expiry

  local pause = may_have_more and 0 or reclaim.INTERVAL
  state.sweep = q.now + pause
  redis.call('SET', q.root .. 'sweep', state.sweep)

  local is_cleanup_due = q.now >= tonumber(state.cleanup or 0)
  if is_cleanup_due then clean_up(q, ready.refresh(q), claim.consumer) end
  return has_ended_any or is_cleanup_due
end

return reclaim
