-- requeue.lua: runs finished tasks again. They keep their ids, and their attempts begin at 1.
-- KEYS   1 root
-- ARGV   1 to 5 see ../actions.lua, 6 statuses that are allowed, with a space after each, 7 whether discarded dead letters are
--        allowed (1 or 0), 8 the hash of the new arguments in 9, or empty, 10 whether workflows discard their history (1 or 0),
--        11 `=` and a reason to cancel the tasks at once, or empty, then the tasks
-- Reply  for each task: `done`, `not_found`, `changed` (it finished again meanwhile), `discarded`, its status if that
--        is not allowed, or why it cannot run again (see ../dead.lua)

local actions = require('actions')
local cancellation = require('cancellation')
local dead = require('dead')
local queue = require('queue')
local tasks = require('tasks')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local changes = { payload_hash = ARGV[8], payload = ARGV[8] ~= '' and ARGV[9] or nil, restart = ARGV[10] == '1' }
  local action = { name = 'requeue' }

  function action.refusal(task)
    return dead.refusal(task, ARGV[6], ARGV[7] == '1') or dead.obstacle(q, task)
  end

  function action.apply(task)
    dead.requeue(q, task, changes)
    if ARGV[11] ~= '' then cancellation.apply(q, tasks.find_unfinished(q, task.id), string.sub(ARGV[11], 2), false) end
    return 'done'
  end

  return actions.apply(q, action, ARGV, 12)
end
