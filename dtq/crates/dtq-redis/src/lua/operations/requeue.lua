-- requeue.lua: runs finished tasks again. They keep their ids, and their attempts begin at 1.
-- Request  see ../actions.lua; statuses, includes_discarded, mode (see `RequeueMode`), payload (attached)
--          and payload_hash of new arguments, reason (for the mode `cancel`)
-- Reply    the outcomes `done`, `discarded`, `superseded`, `obsolete` (a superseded dead letter),
--          and those of `dead.obstacle`

local actions = require('actions')
local cancellation = require('cancellation')
local dead = require('dead')
local latest_calls = require('latest_calls')
local protocol = require('protocol')
local queue = require('queue')
local tasks = require('tasks')

return protocol.operation(function(q, request, attachments)
  local changes = { payload = attachments[request.payload], payload_hash = request.payload_hash, mode = request.mode }
  local goes_forward = request.mode == 'continue' or request.mode == 'restart'
  local statuses = queue.set_of(request.statuses)
  local action = {}

  function action.refusal(task)
    local refusal = dead.refusal(task, statuses, request.includes_discarded)
    if refusal then return refusal end
    local later = task.options.merges and goes_forward and latest_calls.later_call(q, task)
    if later then
      -- A workflow's dead letter stays, because it may still need a compensation. See `ActionOutcome::Superseded`.
      local discards = task.record.dead and not changes.payload and not tasks.is_started_workflow(task)
      return discards and 'obsolete' or 'superseded', queue.full_id(q, later)
    end
    local obstacle, owner = dead.obstacle(q, task)
    return obstacle, queue.full_id(q, owner)
  end

  function action.apply(task)
    dead.requeue(q, task, changes)
    if request.mode == 'cancel' then cancellation.apply(q, tasks.find_unfinished(q, task.id), request.reason) end
    return 'done'
  end

  return actions.apply(q, action, request)
end)
