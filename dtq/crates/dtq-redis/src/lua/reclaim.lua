-- reclaim.lua: reclaims tasks of workers that are gone, and removes old data.
--
--   sweep           when a claim checks for lost attempts next
--   cleanup         when a claim removes old dead letters and the names of old workers next
--   order_checked   how many waiting tasks `check_some_waiting` has checked in its current pass

local attempt = require('attempt')
local due = require('due')
local limits = require('limits')
local order = require('order')
local queue = require('queue')
local ready = require('ready')
local retained = require('retained')
local tasks = require('tasks')
local trim_before = require('trim_before')
local workers = require('workers')
local workflows = require('workflows')

local MAX_CHECKED = 32
local POSITION_RETENTION = 600000

local DELETED = 'payload missing: the entry of the task was deleted from its stream'

local reclaim = { INTERVAL = 500, CONSUMER_RETENTION = 600000, CLEANUP_INTERVAL = 60000 }

-- Ends a lost attempt, and adds it to `lost`. Returns the size of the payload.
local function close(q, entry, worker, reason, idle, lost)
  local fields = ready.read(q, entry)
  local task = tasks.load(q, entry, fields or { '', '' })
  task.started, task.worker = task.record.started or q.now - idle, worker
  local number = task.attempt
  local status
  if not fields then
    limits.release(q, task)
    ready.remove(q, entry)
    tasks.add_failure(q, task, 'undecodable', DELETED)
    status, reason = attempt.fail(q, task), DELETED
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

-- Ends the lost attempts of one stream. `budget`: remaining tasks and bytes.
local function sweep_stream(q, priority, lease, timed_out, budget, lost)
  local stream = q.root .. 'p' .. priority
  local summary = redis.pcall('XPENDING', stream, ready.GROUP)
  for _, consumer in ipairs(not summary.err and summary[4] or {}) do
    local worker, own_lease = workers.parse(consumer[1])
    local idle = own_lease or lease
    local cause = 'died or was paused longer than its lease'
    if timed_out[worker] then idle, cause = 0, 'died or was cut off: its heartbeats stopped' end
    if budget.tasks == 0 then return end
    local page = redis.call('XPENDING', stream, ready.GROUP, 'IDLE', idle, '-', '+', budget.tasks, consumer[1])
    for _, pending in ipairs(page) do
      if budget.bytes <= 0 then return end
      local reason = 'worker ' .. worker .. ' ' .. cause
      budget.bytes = budget.bytes - close(q, priority .. '-' .. pending[1], worker, reason, pending[3], lost)
      budget.tasks = budget.tasks - 1
    end
  end
end

-- Checks a batch of waiting tasks for stuck ones: their record is damaged, or the task that they wait for is gone. The next call
-- continues after them. Tasks with a due time are left out, because they do not wait forever.
local function check_some_waiting(q)
  local count = redis.call('ZCOUNT', q.root .. 'due', due.NEVER, '+inf')
  if count == 0 then return end

  local checked = tonumber(redis.call('GET', q.root .. 'order_checked') or 0)
  if checked >= count then checked = 0 end
  -- These tasks are the last members of `due`, so their ranks are negative.
  local first = checked - count
  local bytes = 0
  for _, id in ipairs(redis.call('ZRANGE', q.root .. 'due', first, math.min(first + MAX_CHECKED - 1, -1))) do
    local task = tasks.find_unfinished(q, id)
    if task then
      if task.defect then due.hasten(q, id) end
      if task.options.ordered then order.continue(q, task.name, task.options) end
      if tasks.is_started_workflow(task) then workflows.end_lost_steps(q, id) end
      bytes = bytes + #task.payload
    end
    checked = checked + 1
    if bytes >= ready.BYTES then break end
  end
  redis.call('SET', q.root .. 'order_checked', checked, 'PX', POSITION_RETENTION)
end

-- Removes old dead letters, the sizes of expired records, and the names of workers that own nothing and have been gone for
-- long. Their names are never used again.
local function clean_up(q, priorities, consumer)
  trim_before(q.root .. 'dead', (q.now - tasks.DEAD_LETTER_RETENTION) .. '-0')
  check_some_waiting(q)
  local _, has_more = retained.remove_expired(q)
  for priority in string.gmatch(priorities, '%d+') do
    local stream = q.root .. 'p' .. priority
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

-- Ends lost attempts. Their tasks are ready or finished afterwards. Adds to `lost`, for each: task id, task name, attempt,
-- new status, reason, metadata. Returns when a claim must check next, and whether this one changed anything.
function reclaim.run(q, consumer, priorities, cleanup_at, lost)
  local worker, lease = workers.parse(consumer)
  local list, timed_out = workers.timed_out(q, worker)
  local budget = { tasks = queue.BATCH, bytes = ready.BYTES }
  for priority in string.gmatch(priorities, '%d+') do sweep_stream(q, priority, lease, timed_out, budget, lost) end
  local is_complete = budget.tasks > 0 and budget.bytes > 0
  if is_complete and list[1] then workers.remove(q, list) end
  local pause = is_complete and reclaim.INTERVAL or 0
  redis.call('SET', q.root .. 'sweep', q.now + pause)
  local is_cleanup_due = q.now >= tonumber(cleanup_at or 0)
  if is_cleanup_due then clean_up(q, ready.refresh(q), consumer) end
  return q.now + pause, is_cleanup_due or budget.tasks < queue.BATCH
end

return reclaim
