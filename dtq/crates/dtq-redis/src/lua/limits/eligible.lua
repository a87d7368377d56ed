-- limits/eligible.lua: combines all limits to find the parked tasks that may start now.
--
--   eligible   sorted set: the task names with such a task, by its position. A claim examines only these names.
--
-- A name whose next task waits only for a time is in `due` instead.
--
-- A *candidate* is the parked task of a name that starts next: its `name`, `group`, `lane` and `member` (see parked.lua), its
-- `position` among the tasks of all names, and the time `not_before` which its group may not start it.
--
-- State of a call: `q.stale_names`, the set of names whose parked tasks, permits or times have changed since the last flush.

local config = require('limits/config')
local due = require('due')
local holds = require('limits/holds')
local parked = require('limits/parked')
local permits = require('limits/permits')
local queue = require('queue')
local rate = require('limits/rate')
local round_robin = require('limits/round_robin')

-- The rank of the default priority, see `parked.member`.
local DEFAULT_RANK = 5

local eligible = {}

local function key(q) return q.root .. 'eligible' end

local function position(rank, time)
  return rank * 1e13 + time
end

local function is_before(candidate, other)
  if candidate.position ~= other.position then return candidate.position < other.position end
  return parked.sequence(candidate.member) < parked.sequence(other.member)
end

-- Returns the candidate of the group that is served next.
local function grouped_candidate(q, name)
  local group, lane, member, score = round_robin.peek(q, name)
  if not group then return nil end
  -- Against other task names, a group always has the default priority. Otherwise one group could delay all others with a
  -- low-priority task at the front of the rotation. Its ready time is its score. Rounding puts a group that was served in
  -- this ms (see SERVED in round_robin.lua) behind the tasks that became ready in the same ms.
  local group_position = position(DEFAULT_RANK, math.floor(score + 0.5))
  return { name = name, group = group, lane = lane, member = member, position = group_position, not_before = math.floor(score) }
end

-- Returns the candidate of a name, with or without a group.
local function candidate_of(q, name, rules)
  local member = parked.first_of_name(q, name)
  local grouped = rules.has_groups and grouped_candidate(q, name)
  if not member then return grouped end

  local own_position = position(parked.rank_and_time(member))
  local ungrouped = { name = name, lane = name, member = member, position = own_position, not_before = 0 }
  return grouped and grouped.not_before <= q.now and is_before(grouped, ungrouped) and grouped or ungrouped
end

-- Returns the time from which the rate and the hold of a task name permit a start.
function eligible.name_start_time(q, name)
  return math.ceil(math.max(holds.name_until(q, name), rate.next_start(q, name, config.rules(q, name).rate)))
end

-- Returns the candidate of a name if it may start now. Otherwise returns nil, and a time if it waits only for that.
function eligible.candidate(q, name)
  local all = config.read(q)
  local rules = config.rules(q, name)
  if all.backfill and all.groups then return nil end
  if rules.concurrency and not permits.is_available(q, name, rules.concurrency) then return nil end

  local candidate = candidate_of(q, name, rules)
  if not candidate then return nil end

  local time = candidate.not_before
  if rules.rate or all.held then time = math.max(time, eligible.name_start_time(q, name)) end
  if time > q.now then return nil, time end
  return candidate
end

local function write_name(q, name)
  local candidate, time = eligible.candidate(q, name)
  if time then due.set(q, due.limit(name), time) end
  if candidate then
    redis.call('ZADD', key(q), candidate.position, name)
  else
    redis.call('ZREM', key(q), name)
  end
end

-- Writes all buffered changes to parked tasks and groups, and examines the stale names again.
function eligible.flush(q)
  local names = q.stale_names
  if not names and not q.round_robin then return end -- The call has not used any lane.
  q.stale_names = names and {}

  round_robin.set_slots(q, 0)
  round_robin.flush(q)
  for name in pairs(names or {}) do write_name(q, name) end
end

-- Marks a name as stale. It is examined at the next flush, or at the end of the call.
function eligible.invalidate(q, name)
  if not q.stale_names then
    q.stale_names = {}
    queue.defer(q, function() eligible.flush(q) end)
  end
  q.stale_names[name] = true
end

-- Marks all names with limits as stale.
function eligible.invalidate_all(q)
  for name in pairs(config.names(q)) do eligible.invalidate(q, name) end
end

-- Returns the stored names as a list.
function eligible.names(q)
  return redis.call('ZRANGE', key(q), 0, -1)
end

-- Returns whether any parked task may start now.
function eligible.any(q)
  eligible.flush(q)
  return redis.call('EXISTS', key(q)) == 1
end

-- Returns the candidates that may start now, by name. `skipped`: a set of names to leave out. `slots`: how many tasks the
-- caller wants to start.
function eligible.candidates(q, skipped, slots)
  eligible.flush(q)
  round_robin.set_slots(q, math.min(slots, queue.BATCH))

  local candidates = {}
  for _, name in ipairs(eligible.names(q)) do
    if not skipped[name] then candidates[name] = eligible.candidate(q, name) end
  end
  return candidates
end

-- Returns the one of these candidates that starts first, and its entry; nil if there is none.
function eligible.first(candidates)
  local first
  for _, candidate in pairs(candidates) do
    if not first or is_before(candidate, first) then first = candidate end
  end
  return first, first and parked.entry(first.member)
end

return eligible
