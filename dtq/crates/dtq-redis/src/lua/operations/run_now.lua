-- run_now.lua: promotes delayed and retrying tasks before they are due, and resumes workflows that have unreadable
-- signals.
-- Request  see ../actions.lua
-- Reply    the outcomes `done`, and `expired` if the time to live has ended

local actions = require('actions')
local due = require('due')
local order = require('order')
local protocol = require('protocol')
local tasks = require('tasks')
local workflows = require('workflows')

return protocol.operation(function(q, request)
  local action = {}

  function action.refusal(task)
    if task.status == 'waiting' and workflows.has_unreadable_signals(q, task) then return nil end
    -- An operator can also start a task that is stuck behind lost tasks of its ordered group, see ../order.lua.
    if task.status == 'waiting' and order.applies(task.options) and order.is_behind_lost(q, task) then return nil end
    if task.status ~= 'delayed' and task.status ~= 'retrying' then return task.status end
    if (tasks.deadline(task) or math.huge) <= q.now then return 'expired' end -- The next claim records the expiry.
  end

  function action.apply(task)
    -- A workflow that has missed an entry is not suspended, but is waiting until the next claim.
    if task.status == 'waiting'
        and (task.record.suspended or task.record.due and workflows.has_unreadable_signals(q, task)) then
      workflows.resume(q, task)
      return 'done'
    end
    if task.status == 'waiting' then
      order.continue(q, task.name, task.options)
      return tasks.find_unfinished(q, task.id).status == 'waiting' and 'waiting' or 'done'
    end
    if tasks.is_started_workflow(task) then workflows.append(q, task.id, '"run_now"') end
    due.remove_task(q, task)
    order.promote(q, task)
    return 'done'
  end

  return actions.apply(q, action, request)
end)
