-- run_now.lua: promotes delayed and retrying tasks before they are due.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 target, 3 actor and 4 reason for the audit log, then the tasks (see ../actions.lua)
-- Reply  for each task, or for the first ones if the payloads are large: `done`, `not_found`, `expired` if its time to live
--        has ended, or its status if nothing changed

local actions = require('actions')
local attempt = require('attempt')
local due = require('due')
local order = require('order')
local queue = require('queue')
local tasks = require('tasks')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])

  local function expire(task) attempt.expire(q, task) end

  local function run_now(task)
    if task.status == 'waiting' and task.options.ordered then
      order.continue(q, task.name, task.options)
      if tasks.find_unfinished(q, task.id).status ~= 'waiting' then return 'done' end
    end
    if task.status ~= 'delayed' and task.status ~= 'retrying' then return task.status end
    due.remove(q, task.id)
    return due.promote_task(q, task, expire) and 'done' or 'expired'
  end

  return actions.apply(q, 'run_now', ARGV, 5, run_now)
end
