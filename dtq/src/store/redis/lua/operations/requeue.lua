-- requeue.lua: runs finished tasks again. They keep their ids, and their attempts begin at 1.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 target, 3 actor and 4 reason for the audit log, 5 statuses that are allowed,
--        with a space after each, 6 whether discarded dead letters are allowed (1 or 0), 7 the hash of the new
--        arguments in 8, or empty, 9 whether workflows discard their history (1 or 0), 10 `=` and a reason to cancel the tasks
--        at once, or empty, then the tasks (see ../actions.lua)
-- Reply  for each task: `done`, `not_found`, `changed` (it finished again meanwhile), `discarded`, its status if that
--        is not allowed, or why it cannot run again (see ../dead.lua)

local actions = require('actions')
local cancellation = require('cancellation')
local dead = require('dead')
local queue = require('queue')
local tasks = require('tasks')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local changes = { payload_hash = ARGV[7], payload = ARGV[7] ~= '' and ARGV[8] or nil, restart = ARGV[9] == '1' }

  local function requeue(task)
    local reply = dead.refusal(task, ARGV[5], ARGV[6] == '1') or dead.requeue(q, task, changes)
    if reply == 'done' and ARGV[10] ~= '' then
      cancellation.apply(q, tasks.find_unfinished(q, task.id), string.sub(ARGV[10], 2), false)
    end
    return reply
  end

  return actions.apply(q, 'requeue', ARGV, 11, requeue)
end
