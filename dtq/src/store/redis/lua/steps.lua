-- steps.lua: enqueues the tasks that a workflow calls.

local create = require('create')
local dead = require('dead')
local flow = require('flow')
local queue = require('queue')
local task = require('task')

local steps = {}

-- Why the end of another task is not the end of a step, by the last word of the reply.
local WHY = { other = 'has its key and other arguments', steps = 'has steps that have not ended' }

-- Returns the end of a step that another task does. `why`: why its end would not count, or nil.
local function end_by_other(q, step, id, why)
  local it, task_id = task.find(q, id), queue.name(q) .. ':' .. id
  local has_ended = it and it.ended
  if has_ended and not why then return flow.end_as(q, step, it, it.status, it.result, true) end
  local message = 'not enqueued, because task ' .. task_id .. ' ' .. (has_ended and why or 'has not ended')
  return flow.end_message(step, task_id, 'failed', cjson.encode(message), true)
end

-- Returns whether a task has ended without success.
local function has_failed(it) return it and it.ended and it.status ~= 'succeeded' end

-- Returns whether a task can run with the arguments of a call. Its group and its keys were built from its own arguments.
local function fits(it, payload, options)
  local own = it.options
  return it.payload == payload
    or own.group == options.group and own.idempotency_key == options.idempotency_key and own.unique_key == options.unique_key
end

-- Runs a failed task again as a step, unless it runs already. Returns the reply of an enqueue (see enqueue.lua), and whether
-- it runs again.
local function run_again(q, it, payload, step)
  local answer = has_failed(it) and dead.requeue(q, it, payload, step)
  if answer == 'done' then return it.id, true end
  return answer == 'steps' and 'steps ' .. it.id or answer or 'existing ' .. it.id
end

-- Returns whether an unfinished task is this step. It is if a failover lost the call, but not the task.
local function is_same(it, step, payload)
  local own = it and not it.ended and it.options.step
  return own and it.payload == payload and cjson.encode(own) == cjson.encode(step)
end

-- Enqueues a task in the queue `name`. For the other arguments see enqueue.lua. Returns its option `step`, which is nil if
-- the workflow does not wait for it; then `<queue> <id>`, or nil and the message of its end if no task was enqueued.
function steps.enqueue(q, name, priority, task_name, payload, text, how)
  local options, repeats = task.decode(text), task.decode(how).repeats
  local step, to = options.step, repeats and flow.queue(q, repeats[1])
  local answer, is_new
  local failed = repeats and task.find(to, repeats[2])
  -- A task with corrected arguments may have another key. A workflow keeps its history.
  if failed and (failed.payload == payload or flow.has_called(to, failed) and fits(failed, payload, options)) then
    answer, is_new = run_again(to, failed, payload, step)
  else
    to = flow.queue(q, name)
    answer, is_new = create.enqueue(to, priority, task_name, payload, options, text, how)
    local other = not is_new and step and task.find(to, string.match(answer, '%S+$'))
    if is_same(other, step, payload) then return step, name .. ' ' .. other.id end
    if has_failed(other) and fits(other, payload, options) then answer, is_new = run_again(to, other, payload, step) end
  end
  if is_new then queue.notify(to) end
  if not step then return end
  if is_new then return step, queue.name(to) .. ' ' .. answer end
  local word, other = string.match(answer, '^(%S+) (%S+)$')
  return step, nil, end_by_other(to, step, other, WHY[string.match(word, '[^_]+$')])
end

return steps
