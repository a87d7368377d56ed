-- limits/eligible.lua: combines all limits to find the task names whose parked tasks may start now.
--
--   eligible   set: these names. A claim examines no others.
--
-- A name whose next task waits only for a time is in `due` instead.
--
-- State of a call:
--
--   q.eligible      the stored set, if the call has read it
--   q.stale_names   the set of names whose parked tasks, permits or times have changed since the last flush
--   q.released      by name: the groups that have released a permit since then

local config = require('limits/config')
local cooldowns = require('limits/cooldowns')
local due = require('due')
local parked = require('limits/parked')
local permits = require('limits/permits')
local queue = require('queue')
local rate = require('limits/rate')
local round_robin = require('limits/round_robin')

local NONE = {}

local eligible = {}

local function key(q) return q.root .. 'eligible' end

-- Returns the time from which the rate and the cooldown of a task name permit a start.
function eligible.name_start_time(q, name)
  local rules = config.rules(q, name)
  return math.ceil(math.max(cooldowns.name_until(q, name), rate.next_start(q, name, rules.rate)))
end

-- Returns the number of free permits of a name. It is 0 during a backfill that may concern the groups of the name.
local function free_permits(q, name)
  local rules = config.rules(q, name)
  local all = config.read(q)
  if all.backfill_blocks then
    local has_groups = #rules.rotations > 0
    local may_limit_groups = rules.group_concurrency or (has_groups and all.has_overrides)
    if may_limit_groups then return 0 end
  end
  return permits.available(q, name, rules.concurrency)
end

-- Returns how many tasks the limits of a name let start now.
function eligible.allowance(q, name)
  local by_permits = free_permits(q, name)
  if by_permits == 0 or eligible.name_start_time(q, name) > q.now then return 0 end
  -- The start time has come, so the rate permits at least one start.
  local by_rate = math.max(1, rate.available(q, name, config.rules(q, name).rate))
  return math.min(by_permits, by_rate)
end

-- Returns how many parked tasks without a group wait for a limit instead of a worker. A rate limit counts only if
-- recent starts have used some of it.
function eligible.throttled(q, name)
  local is_slowed = cooldowns.name_until(q, name) > q.now
    or rate.is_in_use(q, name, config.rules(q, name).rate)
  local count = parked.count(q, name)
  local may_start = is_slowed and eligible.allowance(q, name) or free_permits(q, name)
  return math.max(0, count - may_start)
end

-- Returns from when a parked task of a name may start; nil if there is none, or it needs a permit first.
local function next_start(q, name)
  if free_permits(q, name) == 0 then return nil end
  local has_ungrouped = parked.count(q, name) > 0
  if has_ungrouped then return eligible.name_start_time(q, name) end
  local first_group_start = round_robin.next_start(q, name)
  if not first_group_start then return nil end
  return math.max(first_group_start, eligible.name_start_time(q, name))
end

-- Adds a name to the `eligible` set or removes it. A name that waits only for a time gets a due time.
local function write_name(q, name)
  local time = next_start(q, name)
  local is_eligible -- true or nil, like the values of the set `q.eligible`
  if time and time <= q.now then
    is_eligible = true
  elseif time then
    due.set(q, due.limit(name), time)
  end
  local is_unchanged = q.eligible and q.eligible[name] == is_eligible
  if is_unchanged then return end
  redis.call(is_eligible and 'SADD' or 'SREM', key(q), name)
  if q.eligible then q.eligible[name] = is_eligible end
end

-- Writes the buffered changes to parked tasks and groups.
function eligible.flush_lanes(q)
  -- The tasks that have waited for a permit precede those that the end of its holder has made ready.
  for name, groups in pairs(q.released or NONE) do
    round_robin.rejoin(q, name, groups)
    for _, peer in ipairs(config.peers(q, name)) do q.stale_names[peer] = true end
  end
  q.released = nil
  round_robin.flush(q, q.stale_names)
end

-- Writes all buffered changes, and examines the stale names again.
function eligible.flush(q)
  if not q.stale_names then return end
  eligible.flush_lanes(q)
  for name in pairs(q.stale_names) do write_name(q, name) end
  q.stale_names = nil
end

-- Makes sure that a flush follows, at the end of the call at the latest.
function eligible.schedule_flush(q)
  if q.stale_names then return end
  q.stale_names = {}
  q.write_lanes = eligible.flush
end

-- Marks a name as stale. `group`: one of its groups that has released a permit, or nil.
function eligible.invalidate(q, name, group)
  eligible.schedule_flush(q)
  q.stale_names[name] = true
  if not group then return end
  q.released = q.released or {}
  q.released[name] = queue.extend(q.released[name], { group })
end

-- Marks all names with limits as stale.
function eligible.invalidate_all(q)
  for name in pairs(config.names(q)) do eligible.invalidate(q, name) end
end

-- Returns the `eligible` set as it is stored. A call reads it once, and only if tasks may be parked.
local function stored(q)
  if not q.eligible and config.is_by_name(q) then q.eligible = queue.set_of(redis.call('SMEMBERS', key(q))) end
  return q.eligible or {}
end

-- Returns the set of names with a parked task that may start now.
function eligible.names(q)
  eligible.flush(q)
  return stored(q)
end

-- Returns whether any name is eligible. `skipped`: a set of names that do not count, or nil.
function eligible.any(q, skipped)
  for name in pairs(eligible.names(q)) do
    if not (skipped and skipped[name]) then return true end
  end
  return false
end

-- Returns the set of names that are eligible or stale, or nil if there are none. Marks them all as stale, because the
-- caller starts their tasks.
function eligible.candidates(q)
  for name in pairs(stored(q)) do eligible.invalidate(q, name) end
  if q.stale_names then eligible.flush_lanes(q) end
  return q.stale_names
end

return eligible
