-- on_failure.lua: enqueues the task that handles a failure or an expiry. `FailureHandler::task_for` does the same in
-- Rust.
--
-- The `on_failure` option has the `name`, `priority` and `options` of that task, and the name of its `argument`.

local create = require('create')
local queue = require('queue')
local tasks = require('tasks')
local workflows = require('workflows')

local function payload_for(q, task, argument, kind, message)
  return '{' .. cjson.encode(argument) .. ':{"id":"' .. queue.full_id(q, task.id) .. '","error":{"kind":'
    .. cjson.encode(kind) .. ',"message":' .. cjson.encode(message) .. '},"args":' .. task.payload .. '}}'
end

return function(q, task, kind, message)
  local handler = task.options.on_failure
  local options = { meta = task.options.meta }
  for name, value in pairs(handler.options or {}) do options[name] = value end

  local options_json = next(options) and cjson.encode(options) or ''
  local payload = payload_for(q, task, handler.argument, kind, message)
  local how = '' -- No delay or other instructions for the enqueue.
  local id = create.enqueue(q, handler.priority, handler.name, payload, options, options_json, how)
  -- The history of a workflow links to its handler. Without retention it was just deleted, and must not be created
  -- again.
  if tasks.is_started_workflow(task) and redis.call('EXISTS', workflows.counters_key(q, task.id)) == 1 then
    workflows.append(q, task.id, cjson.encode({ on_failure = { name = handler.name, task = queue.full_id(q, id) } }))
  end
  queue.notify(q)
  q.has_new_tasks = true
end
