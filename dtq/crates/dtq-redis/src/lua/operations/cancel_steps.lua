-- cancel_steps.lua: cancels a part of the unfinished steps of a workflow.
-- Request  lease, cursor (of HSCAN), reason, mode (see `CancelMode`), numbers (of the steps; all if it is missing),
--          rest (of the previous reply)
-- Reply    cursor, rest (the fields before the cursor that did not fit in this call),
--          peers (those that have new transfers, see ../transfers.lua)

local leases = require('leases')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local steps = require('steps')
local workflows = require('workflows')

-- Returns the next cursor, and the fields of some steps that include the wanted ones. A few steps with one task each
-- need no scan, so that cancelling them does not cost more in a wide workflow.
local function next_fields(q, id, request)
  if #request.rest > 0 then return request.cursor, request.rest end
  local is_direct = request.cursor == '0' and request.numbers and #request.numbers <= queue.BATCH
  for _, number in ipairs(is_direct and request.numbers or {}) do
    -- If the step has many tasks, only a scan finds their links.
    if redis.call('HEXISTS', q.root .. 'flow:' .. id, 'open:' .. number) == 1 then is_direct = false end
  end
  if is_direct then return '0', request.numbers end

  local cursor, links = unpack(redis.call('HSCAN', q.root .. 'steps:' .. id, request.cursor, 'COUNT', queue.BATCH))
  local fields = {}
  for i = 1, #links, 2 do fields[#fields + 1] = links[i] end
  return cursor, fields
end

return protocol.operation(function(q, request)
  if not leases.is_owned(q, request.lease) then return { cursor = '0' } end
  local id = request.lease.id
  local cancel = { request.reason, request.mode }
  local wanted = queue.set_of(request.numbers)

  local cursor, fields = next_fields(q, id, request)
  local rest = {}
  local bytes = 0
  for _, field in ipairs(fields) do
    -- A step is `{ queue, workflow id, number, part }`.
    local step = workflows.step_at(q, id, field)
    if step and bytes >= ready.BYTES then
      rest[#rest + 1] = tostring(field)
    elseif step and (not request.numbers or wanted[step[3]]) then
      local link = workflows.link(q, step)
      local task = link and steps.cancel(q, step, link, cancel)
      if task then bytes = bytes + #task.payload end
    end
  end
  queue.close(q)

  local peers = {}
  for peer in pairs(q.peers or {}) do peers[#peers + 1] = peer end
  return { cursor = cursor, rest = rest, peers = peers }
end)
