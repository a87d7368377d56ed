-- workflows.lua: workflows. A workflow is a task that calls other tasks, its steps, and waits for them. While it waits, it is
-- *suspended*: a `waiting` task that a message resumes, or its due time if there is one.
--
--   flow:<id>       hash, exists once the workflow has started or has a message: `wakes`, how often a message could resume
--                   it; `<number>`, how many tasks of a call of many have ended
--   entries:<id>    list: what the workflow has done, such as calls, written by its worker
--   messages:<id>   list: messages to the workflow, each after its time in ms
--   steps:<id>      hash: queue and id of each unfinished step, by the number of its call, or `<number>/<position>`.
--                   If a transfer enqueues it (see transfers.lua), the id is `-` at first, and that of the transfer follows.
--
-- The record of the workflow has the letter `f` (see reports.lua). These keys expire if and only if the workflow is
-- finished. A step has the option `step`: queue and id of the workflow, number of the call; for one of many tasks also its
-- position and their number.

local due = require('due')
local queue = require('queue')
local reports = require('reports')
local tasks = require('tasks')
local transfers = require('transfers')

local workflows = {}

-- Returns whether a task is a workflow that may have steps. Any task may have messages.
function workflows.has_history(q, task)
  return reports.has(task, 'f') and redis.call('EXISTS', q.root .. 'entries:' .. task.id) == 1
end

-- Writes the changed record of an unfinished task, in any status.
local function update(q, task)
  if task.entry then tasks.update(q, task) else tasks.write(q, task.id, task.record, task.payload) end
end

-- Makes the keys of a workflow.
function workflows.begin(q, task)
  if redis.call('HSETNX', q.root .. 'flow:' .. task.id, 'wakes', 0) == 0 then return end
  task.record.reports = (task.record.reports or '') .. 'f'
  update(q, task)
end

-- Makes a waiting workflow ready.
function workflows.resume(q, task)
  task.record.suspended, task.record.due = nil, q.now
  task.record.delay = 0
  update(q, task)
  due.set(q, task.id, q.now)
end

-- Sends a message to a workflow. `resumes`: it is a reason to resume.
function workflows.send(q, id, message, resumes)
  local state = q.root .. 'flow:' .. id
  local messages = q.root .. 'messages:' .. id
  if redis.call('RPUSH', messages, q.now .. ' ' .. message) == 1 then
    local left = redis.call('PTTL', state)
    if left > 0 then redis.call('PEXPIRE', messages, left) end -- The workflow is finished.
  end
  if not resumes then return end
  redis.call('HINCRBY', state, 'wakes', 1)
  local text = tasks.text(q, id)
  local record, payload = queue.decode(text or '{}')
  if record.suspended then workflows.resume(q, { id = id, record = record, payload = payload }) end
end

-- Returns whether a workflow has unfinished steps.
function workflows.has_steps(q, task)
  return reports.has(task, 'f') and redis.call('EXISTS', q.root .. 'steps:' .. task.id) == 1
end

-- Returns the state of a queue, which is written at the end of the call.
function workflows.queue(q, name)
  local root = string.gsub(q.root, '{.*}', '{' .. name .. '}')
  if root == q.root then return q end
  q.others = q.others or {}
  if not q.others[root] then
    local other = queue.open(root, q.max_events)
    q.others[root] = other
    queue.defer(q, function() queue.close(other) end)
  end
  return q.others[root]
end

-- Returns the key and the field of an unfinished step.
local function field(q, step)
  return q.root .. 'steps:' .. step[2], step[4] and step[3] .. '/' .. step[4] or step[3]
end

-- Returns where the task of an unfinished step is, or false. `q` is the queue of the workflow.
function workflows.location(q, step)
  return redis.call('HGET', field(q, step))
end

-- Stores where the task of an unfinished step is.
function workflows.set_location(q, step, place)
  local key, name = field(q, step)
  redis.call('HSET', key, name, place)
end

-- Returns the message that tells a workflow how its step ended. `task_id`: with its queue. `value`: JSON, the result or the
-- error message. `is_other`: this is another task, which has a key of the step.
function workflows.end_message(step, task_id, status, value, is_other)
  local kind = 'ended'
  local which = step[3] .. ',' .. (step[4] or 'null')
  if status ~= 'succeeded' then
    kind = is_other and 'refused' or 'failed'
    which = which .. ',"' .. task_id .. '","' .. status .. '"'
  end
  return '{"' .. kind .. '":[' .. which .. ',' .. value .. ']}'
end

-- Returns the message for a step that ended as a task of this queue did.
function workflows.message_from_task(q, step, task, status, result, is_other)
  local failures = task.record.failures
  if status ~= 'succeeded' then result = cjson.encode(failures and failures[#failures][5] or '') end
  return workflows.end_message(step, queue.name(q) .. ':' .. task.id, status, result or 'null', is_other)
end

-- Ends a step of a workflow in this queue with a message.
function workflows.end_step(q, step, message)
  local _, id, number, _, parts = unpack(step)
  local state = q.root .. 'flow:' .. id
  if redis.call('EXISTS', state) == 0 then return end -- The record of the workflow is deleted.
  -- The message is sent first, so that a transfer which fails here can be repeated.
  workflows.send(q, id, message, not parts or (redis.call('HGET', state, number) or 0) + 1 >= parts)
  if parts then redis.call('HINCRBY', state, number, 1) end
  redis.call('HDEL', field(q, step))
end

-- Tells a workflow in any queue that the task of its step has ended.
function workflows.task_ended(q, task, status, result)
  local step = task.options.step
  local name = step[1]
  local message = workflows.message_from_task(q, step, task, status, result)
  if name ~= queue.name(q) and transfers.is_peer(q, name) then
    transfers.add(q, name, { 'ended', step, task.id }, message)
  else
    workflows.end_step(workflows.queue(q, name), step, message)
  end
end

return workflows
