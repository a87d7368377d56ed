-- cancel_steps.lua: cancels a part of the unfinished steps of a workflow.
-- Request  lease, cursor (of HSCAN), reason, mode (see `CancelMode`), numbers (of the steps; all if it is missing)
-- Reply    cursor, peers (those that have new transfers, see ../transfers.lua)

local leases = require('leases')
local protocol = require('protocol')
local queue = require('queue')
local steps = require('steps')
local workflows = require('workflows')

-- Returns the next cursor, and the fields and links of some steps that include the wanted ones. A few steps with one task each
-- are read directly, so that cancelling them does not cost more in a wide workflow.
local function read_links(q, id, cursor, numbers)
  local key = q.root .. 'steps:' .. id
  local is_direct = cursor == '0' and numbers and #numbers <= queue.BATCH
  local links = {}
  if is_direct then
    for _, number in ipairs(numbers) do
      local link = redis.call('HGET', key, number)
      if link then
        links[#links + 1] = tostring(number)
        links[#links + 1] = link
      elseif redis.call('HEXISTS', q.root .. 'flow:' .. id, 'open:' .. number) == 1 then
        is_direct = false -- The step has many tasks, and only a scan finds their links.
      end
    end
  end
  if is_direct then return '0', links end
  return unpack(redis.call('HSCAN', key, cursor, 'COUNT', queue.BATCH))
end

return protocol.operation(function(q, request)
  if not leases.is_owned(q, request.lease) then return { cursor = '0' } end
  local id = request.lease.id
  local cancel = { request.reason, request.mode }
  local wanted = queue.set_of(request.numbers)

  local cursor, links = read_links(q, id, request.cursor, request.numbers)
  for i = 1, #links, 2 do
    -- A step is `{ queue, workflow id, number, part }`.
    local step = workflows.step_at(q, id, links[i])
    if not request.numbers or wanted[step[3]] then steps.cancel(q, step, cjson.decode(links[i + 1]), cancel) end
  end
  queue.close(q)

  local peers = {}
  for peer in pairs(q.peers or {}) do peers[#peers + 1] = peer end
  return { cursor = cursor, peers = peers }
end)
