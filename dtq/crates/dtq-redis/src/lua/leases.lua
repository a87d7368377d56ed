-- leases.lua: a lease is an entry on the pending list of a stream, and its age is the idle time of that entry. A live
-- worker renews it after a third of its length at the latest. After half of its length it is *overdue*.
--
--   alerted   how often `leases.should_watch` was called in the current period of ALERT_PERIOD ms
--
-- The name of a worker in the consumer groups is `<worker>~<lease in ms>`.

local queue = require('queue')
local ready = require('ready')

local ALERT_PERIOD = 500
local MAX_ALERTED = 100

local leases = {}

-- Returns the worker and the lease in a consumer name.
function leases.parse(name)
  local worker, lease = string.match(name, '^(.*)~(%d+)$')
  return worker or name, tonumber(lease)
end

-- Returns whether a worker owns the entry of its lease. That the entry exists is not enough: a server that has lost its
-- last writes may have delivered it to another worker, or may even have given its name to a new task.
function leases.is_owned(q, lease)
  local owner = ready.owner(q, lease.entry)
  return owner ~= nil and leases.parse(owner) == lease.worker
end

-- Returns the set of positions in a sorted list of ids whose entries a worker does not own. It walks through the ids
-- and the pending list side by side, because both are sorted. An item of that list is
-- `{ id, consumer, idle time, deliveries }`.
function leases.not_owned(stream, ids, worker)
  local missing = {}
  local own_name -- The worker's consumer name, once it was seen. This saves parsing it for each entry.
  local at = 1
  local count = #ids
  while at <= #ids do
    local first = at
    -- Fails if the stream or its consumer group is missing, in which case no entry is pending.
    local page = redis.pcall('XPENDING', stream, ready.GROUP, ids[at], ids[#ids], queue.integer(count))
    for i = 1, #page do
      local pending = page[i]
      if pending[1] == ids[at] then
        if pending[2] == own_name or leases.parse(pending[2]) == worker then
          own_name = pending[2]
        else
          missing[at] = true
        end
        at = at + 1
      end
    end
    if at == first then
      missing[at] = true -- The page would begin with this id if it were pending.
      at = at + 1
    end
    -- Any number of other tasks may be running between these, so the next page is small if this one had few of them.
    count = 2 * (at - first)
  end
  return missing
end

-- Returns up to `count` pending entries of an owner whose leases have at least this age.
function leases.older_than(owner, age, count)
  return redis.call('XPENDING', owner.stream, ready.GROUP, 'IDLE', queue.digits(age), '-', '+', count, owner.consumer)
end

-- Returns the worker and the lease of a consumer. The consumer of another program has no lease length in its name, so
-- the claiming worker's length applies.
local function parse_owner(name, claim)
  local worker, length = leases.parse(name)
  return worker, length or select(2, leases.parse(claim.consumer))
end

-- Returns the consumers that own entries of a stream, as XPENDING lists them, or none if no lease is old enough to be
-- overdue. That saves a command for each worker.
local function consumers_to_check(stream, claim)
  -- The fourth item lists the consumers. The error for a missing stream or group has no items.
  local consumers = redis.pcall('XPENDING', stream, ready.GROUP)[4]
  if not consumers then return {} end
  local shortest = math.huge
  for _, consumer in ipairs(consumers) do shortest = math.min(shortest, select(2, parse_owner(consumer[1], claim))) end
  local old = redis.call('XPENDING', stream, ready.GROUP, 'IDLE', queue.digits(math.ceil(shortest / 2)), '-', '+', 1)
  return old[1] and consumers or {}
end

-- Returns the owners of overdue leases in the streams of a claim. Each has its `priority`, `stream`, `consumer` and
-- `worker`, the `length` of its leases, and up to BATCH + 1 `overdue` entries.
function leases.overdue_owners(q, claim)
  local owners = {}
  for priority in string.gmatch(claim.streams, '%d+') do
    local stream = q.root .. 'p' .. priority
    for _, consumer in ipairs(consumers_to_check(stream, claim)) do
      local worker, length = parse_owner(consumer[1], claim)
      local owner = { priority = priority, stream = stream, consumer = consumer[1], worker = worker, length = length }
      owner.overdue = leases.older_than(owner, math.ceil(length / 2), queue.BATCH + 1)
      if #owner.overdue > 0 then owners[#owners + 1] = owner end
    end
  end
  return owners
end

-- Returns when the earliest overdue lease of these owners expires, or nil if this call has ended all of them.
function leases.next_expiry(q, owners)
  local first
  for _, owner in ipairs(owners) do
    local ended = queue.set_of(q.ended and q.ended[owner.stream])
    for _, pending in ipairs(owner.overdue) do
      if not ended[pending[1]] then first = math.min(first or math.huge, q.now - pending[3] + owner.length) end
    end
  end
  return first
end

-- Returns whether an idle worker claims again when an overdue lease expires. In a large fleet only some of them do.
function leases.should_watch(q)
  local alerted = redis.call('INCR', q.root .. 'alerted')
  if alerted == 1 then redis.call('PEXPIRE', q.root .. 'alerted', ALERT_PERIOD) end
  return alerted <= MAX_ALERTED
end

return leases
