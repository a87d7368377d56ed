-- run_schedule.lua: enqueues the tasks of a schedule's due runs, and stores the time of its next run.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 name, 3 revision and 4 time of the next run for which this was computed, 5
--        time of the next run after these, 6 time of the latest of these runs, 7 number of missed runs before these, 8
--        number of tasks, 9 priority, 10 task name, 11 payload, 12 options (JSON, or empty). If a person asked for it:
--        13 target, 14 actor and 15 reason for the audit log; then 5 changes nothing. Times are in ms, or empty.
-- Reply  `done` and the ids of the tasks, `skipped` (the last task is unfinished), or `outdated` (the schedule has
--        changed)

local config = require('limits/config')
local queue = require('queue')
local schedules = require('schedules')
local tasks = require('tasks')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local name = ARGV[2]
  local count = tonumber(ARGV[8])
  local is_manual = ARGV[13] ~= nil
  local schedule = schedules.read(q, name)
  if not schedule or schedule.revision ~= tonumber(ARGV[3]) or schedule.next ~= tonumber(ARGV[4]) then return { 'outdated' } end
  local is_paused = config.read(q).paused
  if not is_manual and (is_paused or schedule.paused or schedule.left) then return { 'outdated' } end

  schedule.skipped = schedule.skipped + ARGV[7]
  local reply = { 'done' }
  local may_skip = count > 0 and not is_manual and schedule.skips_overlaps
  if may_skip and schedule.last_task and tasks.find_unfinished(q, schedule.last_task) then
    reply[1], schedule.skipped = 'skipped', schedule.skipped + 1
  else
    local options = ARGV[12] ~= '' and ARGV[12] or nil
    for _ = 1, count do
      schedule.last_task = tasks.add_entry(q, ARGV[9], ARGV[10], ARGV[11], tasks.decode(ARGV[12]), options)
      schedule.runs = schedule.runs + 1
      reply[#reply + 1] = schedule.last_task
      queue.event(q, 'queued', schedule.last_task, 1)
    end
    if count > 0 and not is_paused then queue.notify(q) end
    schedule.last = tonumber(ARGV[6]) or schedule.last
  end
  if is_manual then
    queue.audit(q, 'run_schedule', ARGV[13], count, { ARGV[14], ARGV[15] })
  else
    schedule.next = tonumber(ARGV[5])
    schedules.set_next_check(q, name, schedule.next)
  end
  schedules.write(q, name, schedule)
  queue.close(q)
  return reply
end
