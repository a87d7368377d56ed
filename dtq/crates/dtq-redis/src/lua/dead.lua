-- dead.lua: manual actions on finished tasks, mainly on dead letters.
--
--   dead               stream: an entry for each dead letter, with `id` and `summary` (see tasks.lua). The record of
--                      the task contains the id of the entry.
--   unfinished_sagas   stream: a copy of the entries whose error has the kind `cleanup`, with the same ids

local backlog = require('backlog')
local finished = require('finished')
local flags = require('flags')
local keys = require('keys')
local order = require('order')
local queue = require('queue')
local reports = require('reports')
local tasks = require('tasks')
local workflows = require('workflows')

local dead = {}

-- Removes a dead letter from the list.
local function unlist(q, task)
  if not task.record.dead then return end
  -- A damaged record must not remove another dead letter.
  local entry = redis.call('XRANGE', q.root .. 'dead', task.record.dead, task.record.dead)[1]
  local is_own_entry = entry and entry[2][2] == task.id
  local id = is_own_entry and entry[1] or tasks.find_dead_entry(q, task.id)
  if id then
    redis.call('XDEL', q.root .. 'dead', id)
    redis.call('XDEL', q.root .. 'unfinished_sagas', id)
  end
  task.record.dead = nil
end

-- Lets the keys of a dead letter expire at the end of its retention, which has changed.
function dead.set_expiry(q, task)
  local left = math.max(0, finished.expiry(task) - q.now)
  queue.expire(q.root .. 'done:' .. task.id, left)
  keys.set_expiry(q, task, left)
  reports.finish(q, task, left)
end

-- Removes a dead letter from the list, and keeps its record.
function dead.discard(q, task)
  unlist(q, task)
  task.record.discarded = q.now
  tasks.rewrite_finished(q, task)
  dead.set_expiry(q, task)
end

-- Deletes a finished task with its keys, reports and record.
function dead.delete(q, task)
  unlist(q, task)
  finished.remove(q, task)
  tasks.delete_finished(q, task)
  reports.delete(q, task)
  keys.finish(q, task, task.status, 0)
end

-- Returns why a finished task cannot run again, or nil: `key_conflict` and the id of the task that owns one of its
-- keys, `has_steps` if it has steps that have not ended, or `pruned` or `damaged` if its payload is gone.
function dead.obstacle(q, task)
  if task.name == tasks.UNKNOWN_NAME then return 'damaged' end
  if tasks.is_pruned(task) then return 'pruned' end
  if workflows.has_steps(q, task) then return 'has_steps' end
  -- A started workflow cannot wait for its turn.
  local first = task.options.ordered and tasks.is_started_workflow(task) and order.first(q, task)
  if first and first ~= task.id then return 'key_conflict', first end
  local owner = task.options.idempotency_key and keys.find(q, task.name, task.options.idempotency_key)
  if owner and owner.id ~= task.id then return 'key_conflict', owner.id end
  if task.options.merges then
    for _, other in ipairs(order.members(q, task.name, task.options)) do
      if tasks.find_unfinished(q, other) then return 'key_conflict', other end
    end
  elseif task.options.unique_key then
    local _, other = keys.unique_owner(q, task.name, task.options)
    if other and other ~= task.id then return 'key_conflict', other end
  end
end

-- Gives a finished task the state with which it runs again. Changes only the table.
local function reset(q, task, changes)
  local options = task.options
  local times, attempts = unpack(options.requeued or { 0, 0 })
  options.requeued = { times + 1, attempts + task.attempt, q.now }
  options.was_step = options.step or options.was_step
  task.record.cancel = nil
  options.ttl = nil
  options.ttl_from = nil
  options.crashes = nil
  options.first_claimed = nil
  options.step = changes.step
  options.inherits_protection = changes.inherits_protection
  if changes.step then options.step_deadline = changes.step_deadline end
  flags.clear(task, flags.CREATOR_LEFT)
  flags.clear(task, flags.JOINED)
  task.attempt = 1
  task.payload = changes.payload or task.payload
  if changes.payload then tasks.set_payload_hash(task, changes.payload_hash) end
end

-- Requeues a finished task. The caller has checked `dead.obstacle`. The task keeps its id, and its attempts begin at 1.
-- `changes` may have:
--   payload, payload_hash       the new arguments
--   step, step_deadline,
--   inherits_protection         the step that the task now performs
--   mode                        see `RequeueMode`
function dead.requeue(q, task, changes)
  finished.remove(q, task)
  if tasks.is_kept_step(task, task.status) then redis.call('ZREM', q.root .. 'kept_steps', task.id) end
  reset(q, task, changes)
  tasks.delete_finished(q, task)
  unlist(q, task)
  reports.keep(q, task)
  local restart = changes.mode == 'restart' or task.status == 'succeeded'
  if restart or changes.payload then reports.drop_checkpoint(q, task) end
  if tasks.is_started_workflow(task) then
    workflows.requeue(q, task.id, { restart = restart, skip_failed = changes.mode == 'skip_failed' or nil })
    if redis.call('HGET', workflows.counters_key(q, task.id), 'unreadable') == '1' then
      redis.call('ZADD', q.root .. 'unreadable', q.now, task.id)
    end
  end

  if order.applies(task.options) and not order.rejoin(q, task) then
    order.wait(q, task)
  else
    backlog.make_ready(q, task, tasks.ready_stream(task))
  end
  keys.take(q, task.id, task.name, task.options)
  queue.event(q, 'requeued', task.id, 1)
end

-- Returns why an action does not apply to a task, or nil if it applies. `statuses`: a set.
function dead.refusal(task, statuses, includes_discarded)
  if not statuses[task.status] then return task.status end
  if task.record.discarded and not includes_discarded then return 'discarded' end
end

return dead
