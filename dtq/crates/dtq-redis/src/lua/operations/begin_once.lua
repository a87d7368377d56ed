-- begin_once.lua: begins work that is done at most once per key.
-- Request  lease, key, aliases, run
-- Reply    state: `begun`, `busy` (another attempt does it), `lost` (the lease is not current),
--          or `done` with the result (attached)

local leases = require('leases')
local once = require('once')
local protocol = require('protocol')
local ready = require('ready')

return protocol.operation(function(q, request)
  local entry = request.lease.entry
  if not leases.is_owned(q, request.lease) then return { state = 'lost' } end
  for _, key in ipairs({ request.key, unpack(request.aliases or {}) }) do
    local work, result = once.read(q, key)
    if work and work.done then return { state = 'done', result = protocol.attach(q, result) } end
    if work and work.entry ~= entry and ready.owner(q, work.entry) then return { state = 'busy' } end
  end
  once.write(q, request.key, entry, request.run)
  return { state = 'begun' }
end)
