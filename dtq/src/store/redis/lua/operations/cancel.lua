-- cancel.lua: cancels tasks, see ../cancellation.lua.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 target, 3 actor and 4 reason for the audit log, 5 reason for the records,
--        6 statuses that are meant, with a space after each (empty: all unfinished ones), 7 `force` if workflows end without
--        compensation, `purge` if the tasks that end at once are deleted, or empty, then the tasks (see ../actions.lua)
-- Reply  for each task, or for the first ones if the payloads are large: `done`, `requested`, `requested_before`,
--        `not_found`, or its status if nothing changed

local actions = require('actions')
local cancellation = require('cancellation')
local queue = require('queue')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local statuses, is_purge = ARGV[6], ARGV[7] == 'purge'

  local function cancel(task)
    if task.ended or statuses ~= '' and not string.find(statuses, task.status .. ' ', 1, true) then return task.status end
    return cancellation.apply(q, task, ARGV[5], ARGV[7] == 'force', is_purge)
  end

  return actions.apply(q, is_purge and 'purge_backlog' or 'cancel', ARGV, 8, cancel)
end
