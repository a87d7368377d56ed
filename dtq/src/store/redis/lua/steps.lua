-- steps.lua: enqueues the tasks that a workflow calls.

local create = require('create')
local dead = require('dead')
local queue = require('queue')
local tasks = require('tasks')
local workflows = require('workflows')

local steps = {}

-- Why the end of another task is not the end of a step, by the last word of the reply.
local REASONS = { other = 'has its key and other arguments', steps = 'has steps that have not ended' }

-- Returns the end of a step that another task does. `reason`: reason its end would not count, or nil.
local function end_by_other(q, step, id, reason)
  local task = tasks.find(q, id)
  local task_id = queue.name(q) .. ':' .. id
  local has_ended = task and task.ended
  if has_ended and not reason then return workflows.message_from_task(q, step, task, task.status, task.result, true) end
  local message = 'not enqueued, because task ' .. task_id .. ' ' .. (has_ended and reason or 'has not ended')
  return workflows.end_message(step, task_id, 'failed', cjson.encode(message), true)
end

-- Returns whether a task has ended without success.
local function has_failed(task) return task and task.ended and task.status ~= 'succeeded' end

-- Returns whether a task can run with the arguments of a call. Its group and its keys were built from its own arguments.
local function accepts_arguments(task, payload, options)
  local own = task.options
  return task.payload == payload
    or own.group == options.group and own.idempotency_key == options.idempotency_key and own.unique_key == options.unique_key
end

-- Runs a failed task again as a step, unless it runs already. Returns the reply of an enqueue (see enqueue.lua), and whether
-- it runs again.
local function run_again(q, task, payload, step)
  local answer = has_failed(task) and dead.requeue(q, task, payload, step)
  if answer == 'done' then return task.id, true end
  return answer == 'steps' and 'steps ' .. task.id or answer or 'existing ' .. task.id
end

-- Returns whether an unfinished task is this step. It is if a failover lost the call, but not the task.
local function is_same(task, step, payload)
  local own = task and not task.ended and task.options.step
  return own and task.payload == payload and cjson.encode(own) == cjson.encode(step)
end

-- Enqueues a task in the queue `name`. For the other arguments see enqueue.lua. Returns its option `step`, which is nil if
-- the workflow does not wait for it; then `<queue> <id>`, or nil and the message of its end if no task was enqueued.
function steps.enqueue(q, name, priority, task_name, payload, text, how)
  local options = tasks.decode(text)
  local repeats = tasks.decode(how).repeats
  local step = options.step
  local to = repeats and workflows.queue(q, repeats[1])
  local answer, is_new
  local failed = repeats and tasks.find(to, repeats[2])
  -- A task with corrected arguments may have another key. A workflow keeps its history.
  local is_repeatable = failed
    and (failed.payload == payload or workflows.has_history(to, failed) and accepts_arguments(failed, payload, options))
  if is_repeatable then
    answer, is_new = run_again(to, failed, payload, step)
  else
    to = workflows.queue(q, name)
    answer, is_new = create.enqueue(to, priority, task_name, payload, options, text, how)
    local other = not is_new and step and tasks.find(to, string.match(answer, '%S+$'))
    if is_same(other, step, payload) then return step, name .. ' ' .. other.id end
    if has_failed(other) and accepts_arguments(other, payload, options) then
      answer, is_new = run_again(to, other, payload, step)
    end
  end
  if is_new then queue.notify(to) end
  if not step then return end
  if is_new then return step, queue.name(to) .. ' ' .. answer end
  local word, other = string.match(answer, '^(%S+) (%S+)$')
  return step, nil, end_by_other(to, step, other, REASONS[string.match(word, '[^_]+$')])
end

return steps
