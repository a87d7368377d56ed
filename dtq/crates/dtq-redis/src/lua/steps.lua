-- steps.lua: enqueues and cancels the tasks of a workflow's steps. workflows.lua describes steps and links.
--
-- A step usually creates its own task. If another task owns its key, the step *shares* that task and ends with it, or
-- is refused. The functions that find a task for a step return the step's link, or nil and a history entry if the step
-- has already ended.

local cancellation = require('cancellation')
local create = require('create')
local dead = require('dead')
local flags = require('flags')
local keys = require('keys')
local queue = require('queue')
local refused = require('refused')
local tasks = require('tasks')
local transfers = require('transfers')
local workflows = require('workflows')

local steps = {}

-- Why a step gets no task. In the message, each follows the id of the task that owns the key.
local OTHER_ARGUMENTS = 'has the same key but other arguments: use another key, or pass the same arguments'
local KEPT = 'has its key, and has other arguments or has not succeeded: the call is now a dead letter'
local NOT_SHAREABLE = 'has the same key, and a step with a compensation cannot be shared: give each call its own key'

-- Returns the end of a step that gets no task because of another one.
local function refuse(q, step, id, reason)
  local link = { queue = queue.name(q), id = id, shared = true }
  local message = 'not enqueued, because task ' .. link.queue .. ':' .. id .. ' ' .. reason
  return nil, workflows.step_entry(step, link, 'failed', cjson.encode(message), 'never_started')
end

-- Returns the link of a step that has its own task.
local function own(q, id)
  return { queue = queue.name(q), id = id }
end

-- Lets a step end as another task does.
local function share(q, step, task)
  local link = { queue = queue.name(q), id = task.id, shared = true }
  if task.ended then
    -- A requeue of the task must know that a workflow has received its failure, see `Record::is_shared`.
    if task.status ~= 'succeeded' then workflows.mark(q, task, flags.WAITERS) end
    local value = workflows.value_of(task, task.status, task.result)
    return nil, workflows.step_entry(step, link, task.status, value, workflows.failure_stage(q, task, task.status))
  end
  if workflows.add_waiter(q, task, step) then return link end
  return refuse(q, step, task.id, 'owns its key, and ' .. workflows.MAX_WAITERS .. ' steps already wait for that task')
end

local function has_failed(task)
  return task.ended and task.status ~= 'succeeded'
end

-- Returns whether a cancelled task has released the idempotency key of a call, and another task has taken it.
local function has_lost_key(q, task, call)
  if task.status ~= 'cancelled' or not call.options.idempotency_key then return false end
  local owner = keys.find(q, call.name, call.options.idempotency_key)
  return owner and owner.id ~= task.id
end

-- Continues a reopened step with its previous task, see `WorkflowStep::previous`. Returns nothing if it needs a new
-- task.
local function continue_previous(q, call, step, how)
  local to = workflows.queue(q, how.previous[1])
  local id = how.previous[2]
  local task = tasks.find(to, id)
  if not task then return end
  if not has_failed(task) then return share(to, step, task) end
  if not tasks.is_started_workflow(task) or has_lost_key(to, task, call) then return end

  local obstacle, owner = dead.obstacle(to, task)
  if obstacle == 'pruned' or obstacle == 'damaged' then return end
  if obstacle == 'has_steps' then return refuse(to, step, id, 'has steps that have not ended') end
  if obstacle then return refuse(to, step, owner, 'owns one of its keys') end

  dead.requeue(to, task, {
    step = step, step_deadline = call.options.step_deadline, inherits_protection = call.options.inherits_protection,
  })
  return own(to, id)
end

-- Returns whether a task gives up its keys to a step, see `WorkflowStep::first_after_requeue` and `declared_at`.
local function gives_up_keys(task, step, kind, how)
  if task.ended and how.declared_at and task.ended < how.declared_at then return true end
  local old = task.options.step or task.options.was_step
  local is_repeated = has_failed(task) or (task.ended and (kind == 'undoable' or kind == 'cleanup'))
  if not is_repeated or not old then return false end
  local is_same_workflow = old[1] == step[1] and old[2] == step[2]
  local is_from_before_requeue = old[3] < (how.first_after_requeue or 0)
  return is_same_workflow and is_from_before_requeue
end

-- Returns the reply of `create.enqueue`, and whether the task is new.
local function create_task(q, call)
  local reply, is_new = create.enqueue(q, call.priority, call.name, call.payload, call.options, call.text, call.how)
  if is_new then queue.notify(q) end
  return reply, is_new
end

local function create_step(q, call, step, how)
  local reply, is_new = create_task(q, call)
  if is_new then return own(q, reply) end

  local word, id = string.match(reply, '^(%S+) (%S+)')
  local owner = tasks.find(q, id)
  if not owner then return refuse(q, step, id, 'owns its unique key, and its record is deleted') end
  local kind = call.options.step_kind
  if gives_up_keys(owner, step, kind, how) and keys.release_idempotency(q, owner) then
    return create_step(q, call, step, how)
  end
  if string.find(word, '_other$') then return refuse(q, step, id, OTHER_ARGUMENTS) end
  if workflows.performs(owner, step) then
    -- A failover has lost the call of the workflow, but not its task.
    if not owner.ended and not flags.has(owner, flags.CREATOR_LEFT) then return own(q, id) end
  elseif kind == 'undoable' or owner.options.step_kind == 'undoable' then
    return refuse(q, step, id, NOT_SHAREABLE)
  end
  return share(q, step, owner)
end

-- `step`: the one that ends if the call is refused, or nil if it has no idempotency key.
local function create_detached(q, call, step)
  local owner = refused.keep(q, (create_task(q, call)), call, call.payload, call.text)
  if owner and step then return step, refuse(q, step, owner, KEPT) end
end

-- Enqueues a task of a workflow in the queue `name`. `call` has the arguments of `create.enqueue`. Returns the step,
-- and then its link, or nil and its entry if it has already ended. Returns nothing for a detached task, unless it is
-- refused.
function steps.enqueue(q, name, call)
  local step = call.options.step
  local how = tasks.decode(call.how)
  if how.refusal then return refused.store(workflows.queue(q, name), call, call.payload, call.text, how.refusal) end
  if not step then return create_detached(workflows.queue(q, name), call, how.detached) end

  if how.previous then
    local link, entry = continue_previous(q, call, step, how)
    if link or entry then return step, link, entry end
  end
  return step, create_step(workflows.queue(q, name), call, step, how)
end

-- Cancels a task on behalf of a step. The task is revived if another caller needs it before it ends, see attempt.lua.
local function drop(q, task, step, reason, force)
  -- A workflow that has committed is never revived. The request stays, and applies if the workflow continues as new.
  if not task.record.cancel and not workflows.has_committed(q, task) then task.record.dropped = step end
  cancellation.apply(q, task, reason, force)
end

-- Cancels a step whose task is in the queue `q`. It drops the task, unless somebody else needs that task or has already
-- dropped it. `cancel`: the reason, the `CancelMode`, and whether the step is a pivot. `task` is nil if it has
-- finished.
function steps.cancel_task(q, step, task, cancel)
  if not task then return end
  local has_dropped = cjson.encode(task.record.dropped) == cjson.encode(step)
  local reason, mode, is_pivot = unpack(cancel)
  local force = mode == 'force'
  local needs_outcome = is_pivot or mode == 'unless_started'
  if not has_dropped and workflows.is_needed_by_others(q, task, step) then
    -- A pivot or an undoable step keeps waiting for the task, because its workflow must learn the outcome.
    if force or (not is_pivot and task.options.step_kind ~= 'undoable') then workflows.leave(q, task, step, reason) end
    return
  end
  if not force then
    if workflows.is_protected(task) then return end
    if needs_outcome and workflows.has_started(task) then return end
  end
  drop(q, task, step, reason, force)
end

-- Cancels an orphan of the queue `q`, see transfers.lua. One with a key continues if it has started.
function steps.cancel_orphan(q, step, id)
  local task = tasks.find_unfinished(q, id)
  if not task or not workflows.performs(task, step) or workflows.is_needed_by_others(q, task, step) then return end
  local has_started = task.status == 'running' or tasks.is_started_workflow(task)
  if has_started and (task.options.idempotency_key or task.options.unique_key) then return end
  drop(q, task, step, 'its workflow lost the step in a failover')
end

-- Cancels an unfinished step of a workflow in the queue `q`. Returns its task if it had to read it.
function steps.cancel(q, step, link, cancel)
  cancel = { cancel[1], cancel[2], link.pivot }
  if not link.transfer then
    local other = workflows.queue(q, link.queue)
    local task = tasks.find_unfinished(other, link.id)
    steps.cancel_task(other, step, task, cancel)
    return task
  else
    -- The id of the task may be unknown, or change in a failover. exchange.lua calls this again when it learns the id.
    local was_forced = link.cancel and link.cancel[2] == 'force'
    if not was_forced then link.cancel = cancel end
    workflows.set_link(q, step, link)
    transfers.expect(q, link.queue)
    if link.id then transfers.add(q, link.queue, { 'cancel', step, link.id, link.cancel }) end
  end
end

return steps
