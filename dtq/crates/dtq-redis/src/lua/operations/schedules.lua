-- schedules.lua: returns some schedules of a queue.
-- Request  select (`named`, `after` or `soonest`) and name. See `ScheduleQuery`.
-- Reply    now, and last if the page is full. The attachments are the descriptions, see ../schedules.lua.

local due = require('due')
local protocol = require('protocol')
local queue = require('queue')
local schedules = require('schedules')

-- Returns the names of one page: the given one, those that are due first, or those that follow a name alphabetically.
local function select_names(q, request)
  if request.select == 'named' then return { request.name } end
  if request.select == 'soonest' then return due.schedules(q, '+inf', schedules.PER_PAGE) end
  local count = queue.integer(schedules.PER_PAGE)
  return redis.call('ZRANGEBYLEX', q.root .. 'schedules:names', '(' .. request.name, '+', 'LIMIT', '0', count)
end

return protocol.operation(function(q, request)
  local names = select_names(q, request)
  for _, name in ipairs(names) do
    local schedule, is_damaged = schedules.read(q, name)
    if schedule or is_damaged then protocol.attach(q, schedules.describe(q, name, schedule)) end
  end
  local last_of_full_page = names[schedules.PER_PAGE]
  return { now = q.now, last = last_of_full_page }
end)
