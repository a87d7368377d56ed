-- reclaim.lua: reclaims tasks whose lease has expired, and removes old data.
--
--   sweep           when a claim checks for lost attempts next
--   expiry          when the earliest overdue lease expires, see leases.lua
--   cleanup         when a claim removes old dead letters and the names of old workers next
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
local trim_before = require('trim_before')
local workflows = require('workflows')

-- How many waiting tasks one cleanup checks, and the time to live of `order_checked` in ms.
local MAX_CHECKED = 32
local POSITION_RETENTION = 600000

local DELETED = 'payload missing: the entry of the task was deleted from its stream'

local reclaim = { INTERVAL = 500, CONSUMER_RETENTION = 600000, CLEANUP_INTERVAL = 60000 }

-- Ends a lost attempt, and adds it to `lost`. Returns the size of the payload.
local function close(q, entry, worker, reason, idle, lost)
  local fields = ready.read(q, entry)
  -- If another program has deleted the entry, the dead letter has an empty name and payload, and the entry's name as
  -- its id. That is the task's id only for its first entry: a later one had the id among its fields.
  local task = tasks.load(q, entry, fields or { '', '' })
  task.started = task.record.started or q.now - idle
  task.worker = worker
  local number = task.attempt
  local status
  if not fields then
    limits.release(q, task)
    ready.remove(q, entry)
    tasks.add_failure(q, task, 'undecodable', DELETED)
    status = attempt.fail(q, task)
    reason = DELETED
  elseif tasks.check_duplicate(q, task) then
    ready.remove(q, entry)
    queue.event(q, 'duplicate_absorbed', task.id, task.attempt)
  else
    status = attempt.close(q, task, 'lost', nil, 'worker_lost', reason)
  end
  if status then
    queue.extend(lost, { task.id, task.name, number, status, reason, cjson.encode(task.options.meta or {}) })
  end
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
  local bytes = 0
  for _, id in ipairs(redis.call('ZRANGE', due.key(q, 'waiting'), first, math.min(first + MAX_CHECKED - 1, -1))) do
    local task = tasks.find_unfinished(q, id)
    if task then
      -- A task with a defect becomes due, so that a claim makes it a dead letter.
      if task.defect then due.hasten(q, id) end
      if order.applies(task.options) then order.continue(q, task.name, task.options) end
      if tasks.is_started_workflow(task) then workflows.end_lost_steps(q, id) end
      bytes = bytes + #task.payload
    end
    -- A member that is left over would count as a task.
    if not task or not task.record.status then due.remove_waiting(q, id) end
    checked = checked + 1
    if bytes >= ready.BYTES then break end
  end
  redis.call('SET', q.root .. 'order_checked', checked, 'PX', POSITION_RETENTION)
end

-- Removes old dead letters, the index entries of expired records, and the names of workers that own nothing and have
-- been gone for long. Their names are never used again.
local function clean_up(q, priorities, consumer)
  for _, dead_letters in ipairs({ 'dead', 'unfinished_sagas' }) do
    trim_before(q.root .. dead_letters, (q.now - tasks.DEAD_LETTER_RETENTION) .. '-0')
  end
  check_some_waiting(q)
  due.refresh(q)
  failing.remove_lost(q)
  local _, has_more = finished.remove_expired(q)
  for priority in string.gmatch(priorities, '%d+') do
    local stream = q.root .. 'p' .. priority
    -- Fails if the stream or its consumer group is missing.
    local found = redis.pcall('XINFO', 'CONSUMERS', stream, ready.GROUP)
    for _, fields in ipairs(found.err and {} or found) do
      local info = {}
      for i = 1, #fields, 2 do info[fields[i]] = fields[i + 1] end
      if info.pending == 0 and info.idle > reclaim.CONSUMER_RETENTION and info.name ~= consumer then
        redis.call('XGROUP', 'DELCONSUMER', stream, ready.GROUP, info.name)
      end
    end
  end
  redis.call('SET', q.root .. 'cleanup', has_more and q.now or q.now + reclaim.CLEANUP_INTERVAL)
end

-- Ends lost attempts. Their tasks are ready or finished afterwards. Sets `claim.lost`, which has for each: task id,
-- task name, attempt, new status, reason, metadata. Updates `sweep` and `expiry` in `state`, and returns whether
-- anything else has changed.
function reclaim.run(q, claim, state)
  local owners = leases.overdue_owners(q, claim)
  local budget = { tasks = queue.BATCH, bytes = ready.BYTES }
  claim.lost = {}
  for _, owner in ipairs(owners) do close_expired(q, owner, budget, claim.lost) end

  local expiry = leases.next_expiry(q, owners)
  if expiry then
    redis.call('SET', q.root .. 'expiry', expiry)
  elseif state.expiry then
    redis.call('DEL', q.root .. 'expiry')
  end
  local is_complete = budget.tasks > 0 and budget.bytes > 0
  state.expiry = expiry
  state.sweep = is_complete and q.now + reclaim.INTERVAL or q.now
  redis.call('SET', q.root .. 'sweep', state.sweep)

  local is_cleanup_due = q.now >= tonumber(state.cleanup or 0)
  if is_cleanup_due then clean_up(q, ready.refresh(q), claim.consumer) end
  return is_cleanup_due or budget.tasks < queue.BATCH
end

return reclaim
