-- declare_schedules.lua: declares the schedules of a worker's code.
-- KEYS   1 root
-- ARGV   1 stamp that the first declaration of this worker returned, or empty, then for each schedule: name, whether
--        runs are skipped while the last task is unfinished (1 or 0), definition
-- Reply  stamp, then for each schedule: `current`, `new`, `outdated` (a worker that started later declares another
--        one), `taken` (a client made one of this name), or `full`

local queue = require('queue')
local schedules = require('schedules')

local function declare(q, stamp, name, skips_overlaps, definition)
  local schedule = schedules.read(q, name)
  if not schedule and schedules.is_full(q) then return 'full' end
  if schedule and schedule.origin ~= 'code' then return 'taken' end
  local differs = schedule and not schedules.is_defined_as(schedule, skips_overlaps, definition)
  if differs and stamp <= schedule.stamp and q.now < schedule.declared_until then return 'outdated' end
  local answer = schedule and 'current' or 'new'
  if not schedule then
    schedule = schedules.new(q, 'code', skips_overlaps, definition)
    schedules.restart(q, name, schedule)
  elseif differs then
    schedules.restart(q, name, schedule)
  elseif schedule.left then
    schedules.set_next_check(q, name, not schedule.paused and (schedule.next or q.now) or nil) -- Runs since then were missed.
  end
  schedule.skips_overlaps, schedule.definition = skips_overlaps, definition -- This also repairs a damaged payload.
  schedule.left = nil
  schedule.stamp = math.max(schedule.stamp or 0, stamp)
  schedule.declared_until = math.max(schedule.declared_until or 0, q.now + schedules.DECLARATION_TTL)
  schedules.write(q, name, schedule)
  return answer
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local stamp = tonumber(ARGV[1]) or q.now
  local reply = { stamp }
  for i = 2, #ARGV, 3 do reply[#reply + 1] = declare(q, stamp, ARGV[i], ARGV[i + 1] == '1', ARGV[i + 2]) end
  queue.record_time(q)
  queue.close(q)
  return reply
end
