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

-- The positions in an item of a pending list, as XPENDING returns it.
local ID, CONSUMER, IDLE = 1, 2, 3

local leases = {}

-- Returns the worker and the length of its leases in a consumer name. The length is nil for another program's name.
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
-- and the pending list side by side, because both are sorted.
function leases.not_owned(stream, ids, worker)
  local is_lost = {}
  local own_name -- The worker's consumer name, once it was seen. This saves parsing it for each entry.
  local at = 1 -- the position of the next id to check
  local page_size = #ids
  while at <= #ids do
    local first = at
    -- Fails if the stream or its consumer group is missing, in which case no entry is pending.
    local page = redis.pcall('XPENDING', stream, ready.GROUP, ids[at], ids[#ids], queue.integer(page_size))
    for i = 1, #page do
      local pending = page[i]
      if pending[ID] == ids[at] then
        local consumer = pending[CONSUMER]
        if consumer == own_name or leases.parse(consumer) == worker then
          own_name = consumer
        else
          is_lost[at] = true
        end
        at = at + 1
      end
    end
    if at == first then
      is_lost[at] = true -- The page would begin with this id if it were pending.
      at = at + 1
    end
    -- Any number of other tasks may be running between these, so the next page is small if this one had few of them.
    local checked = at - first
    page_size = 2 * checked
  end
  return is_lost
end

-- Returns up to `count` pending entries of an owner whose leases have at least this age.
function leases.older_than(owner, age, count)
  return redis.call('XPENDING', owner.stream, ready.GROUP, 'IDLE', queue.digits(age), '-', '+', count, owner.consumer)
end

-- Returns the age in ms from which a lease of this length is overdue.
local function overdue_age(length) return math.ceil(length / 2) end

-- Returns the owners of the pending entries in a stream, each with its `priority`, `stream`, `consumer` and `worker`,
-- and the `length` of its leases. The consumer of another program has no length in its name, and gets `own_length`.
local function read_owners(q, priority, own_length)
  local stream = ready.key(q, priority)
  -- The error for a missing stream or consumer group has no items.
  local _, _, _, consumers = unpack(redis.pcall('XPENDING', stream, ready.GROUP))
  local owners = {}
  for i, name_and_count in ipairs(consumers or {}) do
    local consumer = name_and_count[1]
    local worker, length = leases.parse(consumer)
    length = length or own_length
    owners[i] = { priority = priority, stream = stream, consumer = consumer, worker = worker, length = length }
  end
  return owners
end

-- Returns whether a lease in the stream of these owners is old enough to be overdue for any of them. If none is, that
-- saves a command for each owner.
local function may_have_overdue(owners)
  if #owners == 0 then return false end
  local shortest = math.huge
  for _, owner in ipairs(owners) do shortest = math.min(shortest, owner.length) end
  local min_age = queue.digits(overdue_age(shortest))
  return #redis.call('XPENDING', owners[1].stream, ready.GROUP, 'IDLE', min_age, '-', '+', 1) > 0
end

-- Returns the owners of overdue leases in the streams of a claim, see `read_owners`. Each also has up to BATCH + 1
-- `overdue` entries.
function leases.overdue_owners(q, claim)
  local _, own_length = leases.parse(claim.consumer)
  local found = {}
  for priority in ready.each(claim.streams) do
    local owners = read_owners(q, priority, own_length)
    if may_have_overdue(owners) then
      for _, owner in ipairs(owners) do
        owner.overdue = leases.older_than(owner, overdue_age(owner.length), queue.BATCH + 1)
        if #owner.overdue > 0 then found[#found + 1] = owner end
      end
    end
  end
  return found
end

-- Returns when the earliest overdue lease of these owners expires, or nil if this call has ended all of them.
function leases.next_expiry(q, owners)
  local first
  for _, owner in ipairs(owners) do
    local has_ended = queue.set_of(q.ended and q.ended[owner.stream])
    for _, pending in ipairs(owner.overdue) do
      if not has_ended[pending[ID]] then
        local expiry = q.now - pending[IDLE] + owner.length
        first = math.min(first or expiry, expiry)
      end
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
