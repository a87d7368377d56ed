-- actions.lua: the loop that all manual actions on tasks share.
--
-- Request  name       of the action
--          audit      see protocol.lua. Without it, the action stays out of the audit log.
--          dry_run
--          targets    a list of `{ id, finished_at }`, see `Target` in Rust
-- Reply    a list of `{ outcome, other }`. `other` is the id of a task that owns a conflicting key, that of the later
--          call for `superseded` and `obsolete`, or the reason for `unchangeable`.
--
-- Each action has its own outcomes. All share `not_found`, `changed` (the task has finished again meanwhile), and the
-- name of a status to which the action does not apply.

local dead = require('dead')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local actions = {}

-- Returns why an action does not apply to a task, or nil if it applies. The second result is the `other` of the reply.
-- `seen_ended`: when the task had finished according to the caller, if it says so.
local function refusal_of(action, task, seen_ended)
  if not task then return 'not_found' end
  -- A damaged record has lost its time: its `ended` is the time of this call, which would never match.
  local has_end_time = task.ended and not task.defect
  if has_end_time and seen_ended and seen_ended ~= task.ended then return 'changed' end
  return action.refusal(task)
end

-- Applies an action to the targets, or to the first ones if the payloads are large. Writes the audit log, and returns
-- the reply. An action has `refusal(task)`, which changes nothing, and `apply(task)`. Both return an outcome. Only
-- `done` and `requested` count as a change. `refusal` may also return an `other`. The refusal `obsolete` means that a
-- later call has superseded a dead letter, which is then discarded.
function actions.apply(q, action, request)
  local outcomes = {}
  local changed = 0
  local discarded = 0
  local bytes = 0
  for i, target in ipairs(request.targets) do
    q.task_id = queue.local_id(target.id)
    local task = tasks.find(q, q.task_id)
    local outcome, other = refusal_of(action, task, target.finished_at)
    if not outcome then
      if request.dry_run then
        outcome = 'done'
      else
        outcome = action.apply(task)
      end
    end
    if outcome == 'done' or outcome == 'requested' then changed = changed + 1 end
    if outcome == 'obsolete' and not request.dry_run then
      dead.discard(q, task)
      discarded = discarded + 1
    end
    outcomes[i] = { outcome = outcome, other = other }
    if task then bytes = bytes + #task.payload end
    if bytes >= ready.BYTES then break end
  end
  q.task_id = false

  if request.audit and not request.dry_run then
    if discarded > 0 then queue.audit(q, request.audit, discarded, 'discard') end
    if changed > 0 then queue.audit(q, request.audit, changed) end
  end
  queue.close(q)
  return outcomes
end

return actions
