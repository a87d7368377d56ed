-- cancel_steps.lua: cancels a part of the unfinished steps of a workflow.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 task id, 3 cursor, first 0, 4 reason, 5 whether workflows end without compensation
--        (1 or 0), 6 `all`, or the numbers of the steps, separated by spaces, 7 stream entry and 8 worker of the attempt
-- Reply  next cursor, or 0; then the name of each peer that has new transfers (see transfers.lua)

local queue = require('queue')
local steps = require('steps')
local workers = require('workers')
local workflows = require('workflows')

-- Returns the next cursor, and the fields and links of some steps that include the wanted ones. A few steps with one task each
-- are read directly, so that cancelling them does not cost more in a wide workflow.
local function read_links(q, id, cursor, numbers)
  local key = q.root .. 'steps:' .. id
  local is_direct = cursor == '0' and numbers[1] ~= 'all' and #numbers <= queue.BATCH
  local links = {}
  for _, number in ipairs(is_direct and numbers or {}) do
    local link = redis.call('HGET', key, number)
    if link then
      links[#links + 1] = number
      links[#links + 1] = link
    elseif redis.call('HEXISTS', q.root .. 'flow:' .. id, 'open:' .. number) == 1 then
      is_direct = false
    end
  end
  if is_direct then return '0', links end
  return unpack(redis.call('HSCAN', key, cursor, 'COUNT', queue.BATCH))
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  if not workers.holds(q, ARGV[7], ARGV[8]) then return { '0' } end

  local id = ARGV[2]
  local cancel = { ARGV[4], ARGV[5] == '1' }
  local wanted = {}
  local numbers = {}
  for number in string.gmatch(ARGV[6], '%S+') do
    wanted[number] = true
    numbers[#numbers + 1] = number
  end

  local cursor, links = read_links(q, id, ARGV[3], numbers)
  for i = 1, #links, 2 do
    local step = workflows.step_at(q, id, links[i])
    if wanted.all or wanted[tostring(step[3])] then steps.cancel(q, step, cjson.decode(links[i + 1]), cancel) end
  end
  queue.close(q)

  local reply = { cursor }
  for peer in pairs(q.peers or {}) do reply[#reply + 1] = peer end
  return reply
end
