-- actions.lua: the loop that all manual actions on tasks share.
--
-- The ARGV of each action begins with 1 the bound of the event stream, and 2 the target, 3 the actor and 4 the reason for
-- the audit log, and 5 whether this is a dry run (1 or 0). It ends with a pair for each task: its id, and the time at which
-- the caller saw it finish, or empty.

local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local actions = {}

-- Returns why an action does not apply to a task, or nil if it applies.
local function refusal_of(action, task, finished)
  if not task then return 'not_found' end
  if task.ended and not task.defect and finished ~= '' and tonumber(finished) ~= task.ended then return 'changed' end
  return action.refusal(task)
end

-- Applies an action to the tasks from `ARGV[first]` on, writes the audit log, and returns a reply for each task, or for the first
-- ones if the payloads are large. An action has a `name`, `refusal(task)`, which changes nothing, and `apply(task)`. Both
-- return a reply. A task has changed if its reply is `done` or `requested`.
function actions.apply(q, action, ARGV, first)
  local is_dry_run = ARGV[5] == '1'
  local reply = {}
  local changed = 0
  local bytes = 0
  for i = first, #ARGV, 2 do
    local task = tasks.find(q, ARGV[i])
    local outcome = refusal_of(action, task, ARGV[i + 1]) or is_dry_run and 'done' or action.apply(task)
    if outcome == 'done' or outcome == 'requested' then changed = changed + 1 end
    reply[#reply + 1] = outcome
    bytes = bytes + (task and #task.payload or 0)
    if bytes >= ready.BYTES then break end
  end

  if changed > 0 and ARGV[3] ~= '' and not is_dry_run then queue.audit(q, action.name, ARGV[2], changed, { ARGV[3], ARGV[4] }) end
  queue.close(q)
  return reply
end

return actions
