-- actions.lua: the loop that all manual actions on tasks share.
--
-- The ARGV of each action begins with 1 the bound of the event stream, and 2 the target, 3 the actor and 4 the reason for
-- the audit log. It ends with a pair for each task: its id, and the time at which the caller saw it finish, or empty.

local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local actions = {}

-- Returns the reply for one task.
local function apply_to(task, finished, act)
  if not task then return 'not_found' end
  if task.ended and not task.defect and finished ~= '' and tonumber(finished) ~= task.ended then return 'changed' end
  return act(task)
end

-- Calls `act(task)` for the tasks from `ARGV[first]` on, writes the audit log, and returns the replies of `act`. A task has
-- changed if its reply is `done` or `requested`. Returns fewer replies than tasks if the payloads are large.
function actions.apply(q, name, ARGV, first, act)
  local reply = {}
  local changed = 0
  local bytes = 0
  for i = first, #ARGV, 2 do
    local task = tasks.find(q, ARGV[i])
    local outcome = apply_to(task, ARGV[i + 1], act)
    if outcome == 'done' or outcome == 'requested' then changed = changed + 1 end
    reply[#reply + 1] = outcome
    bytes = bytes + (task and #task.payload or 0)
    if bytes >= ready.BYTES then break end
  end

  if changed > 0 and ARGV[3] ~= '' then queue.audit(q, name, ARGV[2], changed, { ARGV[3], ARGV[4] }) end
  queue.close(q)
  return reply
end

return actions
