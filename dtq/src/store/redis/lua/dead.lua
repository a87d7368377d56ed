-- dead.lua: manual actions on finished tasks, mainly on dead letters.
--
--   dead   stream: an entry for each dead letter, with `id` and `summary` (see task.lua). The record of the task
--          contains the id of the entry.

local flow = require('flow')
local keys = require('keys')
local queue = require('queue')
local reports = require('reports')
local task = require('task')

local dead = {}

-- Removes a dead letter from the list.
function dead.unlist(q, it)
  if it.record.dead then redis.call('XDEL', q.root .. 'dead', it.record.dead) end
  it.record.dead = nil
end

-- Deletes a finished task with its keys, reports and record.
function dead.delete(q, it)
  task.forget(q, it)
  reports.delete(q, it)
  keys.finish(q, it, it.status, 0)
end

-- Runs a finished task again. It keeps its id, and its attempts begin at 1. `payload`: new arguments, or nil. `step`: the step
-- of a workflow that it performs, or nil. Returns `done`, `unique <id>` if another task holds its unique key, `steps` if it
-- has steps that have not ended, or `pruned` if its payload is gone.
function dead.requeue(q, it, payload, step)
  local options = it.options
  if task.is_pruned(it) then return 'pruned' end
  if flow.has_steps(q, it) then return 'steps' end
  if options.unique_key then
    local _, other = keys.holder(q, it.name, options)
    if other and other ~= it.id then return 'unique ' .. other end
  end
  local owner = options.idempotency_key and keys.owner(q, it.name, options)
  local times, attempts = unpack(options.requeued or { 0, 0 })
  options.requeued = { times + 1, attempts + it.attempt, q.now }
  options.was_step = options.was_step or options.step ~= nil or nil
  it.record.cancel, options.merged_at, options.step = nil, nil, step
  it.attempt, it.payload = 1, payload or it.payload
  task.forget(q, it)
  dead.unlist(q, it)
  reports.keep(q, it)
  if flow.has_called(q, it) then flow.send(q, it.id, '"requeued"', false) end
  task.make_ready(q, it, task.priority(it))
  keys.take(q, it.id, it.name, options, owner and owner.id ~= it.id)
  queue.event(q, 'requeued', it.id, 1)
  return 'done'
end

-- Returns why an action does not apply to a task, or nil if it applies. `statuses`: with a space after each.
function dead.refusal(it, statuses, may_be_discarded)
  if not string.find(statuses, it.status .. ' ', 1, true) then return it.status end
  if it.record.discarded and not may_be_discarded then return 'discarded' end
end

return dead
