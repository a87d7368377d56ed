-- limits/round_robin.lua: serves the groups of a task name round-robin, so that one group's backlog cannot starve the others.
--
--   groups:<name>        sorted set: the groups with parked tasks, by the number of these tasks
--   round_robin:<name>   sorted set: the rotation. It has the same groups, by the time from which their next task may start.
--
-- The first group of the rotation is served next. A group that has started a task moves to the back: its score becomes the
-- current time, or a later one if its rate or a hold requires that. A group without a free permit leaves the rotation when it
-- gets to the front, and returns when one of its tasks ends. The fraction of a score orders the groups within one ms.
--
-- State of a call, in `q.round_robin`:
--
--   slots     how many tasks the call may still start, which determines how far it reads ahead
--   windows   by task name: the front of its rotation as the call has read it, see `front`
--   joined    by lane: the score of a group that gets a task, if that is its first one
--   served    by lane: the score of a group that has started a task. `round_robin.flush` writes both.
--   back      by task name: the latest score in `served`
--   joins     the number of scores that `join_score` has returned

local config = require('limits/config')
local holds = require('limits/holds')
local parked = require('limits/parked')
local permits = require('limits/permits')
local rate = require('limits/rate')
local ready = require('ready')

-- Groups that join have a fraction below SERVED, and groups that were served have one above it. STEP separates two groups.
local SERVED = 0.5
local STEP = 1 / 4096

-- A window has one group for each slot, and this many more.
local SPARE_GROUPS = 4

local round_robin = {}

local function sizes_key(q, name) return q.root .. 'groups:' .. name end
local function rotation_key(q, name) return q.root .. 'round_robin:' .. name end

local function state(q)
  if not q.round_robin then q.round_robin = { slots = 0, windows = {}, joined = {}, served = {}, back = {}, joins = 0 } end
  return q.round_robin
end

-- Returns the score of a group that joins at a time. Its fraction stays below SERVED for the first 2,047 groups of a call.
local function join_score(q, time)
  local own = state(q)
  own.joins = own.joins + 1
  return time + own.joins * STEP
end

-- Returns a score behind all groups that were served before, even by another call in the same ms.
local function back_score(q, name)
  local back = state(q).back
  local low = q.now + SERVED
  local last = back[name]
    or redis.call('ZRANGE', rotation_key(q, name), low + SERVED / 2, low, 'BYSCORE', 'REV', 'LIMIT', 0, 1, 'WITHSCORES')[2]
  back[name] = (last or low) + STEP
  return back[name]
end

-- Returns a group's score as text: `time`, or later if its rate or a hold requires that. `held_until`: the end of its hold,
-- if the caller has read it.
function round_robin.score(q, name, group, time, held_until)
  held_until = held_until or holds.group_until(q, name, group)
  local by_rate = rate.next_start(q, config.lane(name, group), config.rules(q, name).group_rate)
  return string.format('%.4f', math.max(time, held_until, by_rate))
end

-- Writes the sizes and scores of the changed groups of a task name. `growth`: see `parked.flush`.
local function write_groups(q, name, groups, growth)
  local own = state(q)
  local old_sizes = redis.call('ZMSCORE', sizes_key(q, name), unpack(groups))
  local held_until = holds.groups_until(q, name, groups)

  local sizes, scores, emptied = {}, {}, {}
  for i, group in ipairs(groups) do
    local lane = config.lane(name, group)
    local size = (old_sizes[i] or 0) + growth[lane]
    local time = own.served[lane] or not old_sizes[i] and own.joined[lane]
    if size < 1 then
      emptied[#emptied + 1] = group
    else
      sizes[#sizes + 1] = string.format('%d', size)
      sizes[#sizes + 1] = group
      if time then
        scores[#scores + 1] = round_robin.score(q, name, group, time, held_until[i])
        scores[#scores + 1] = group
      end
    end
  end

  if sizes[1] then redis.call('ZADD', sizes_key(q, name), unpack(sizes)) end
  if scores[1] then redis.call('ZADD', rotation_key(q, name), unpack(scores)) end
  if emptied[1] then
    redis.call('ZREM', sizes_key(q, name), unpack(emptied))
    redis.call('ZREM', rotation_key(q, name), unpack(emptied))
  end
end

-- Writes the changes to parked tasks, and the resulting changes to their groups.
function round_robin.flush(q)
  local growth = parked.flush(q)
  local changed = {}
  for lane in pairs(growth) do
    local name, group = config.parse_lane(lane)
    if group then
      changed[name] = changed[name] or {}
      table.insert(changed[name], group)
    end
  end
  for name, groups in pairs(changed) do write_groups(q, name, groups, growth) end

  local own = state(q)
  own.windows, own.joined, own.served = {}, {}, {}
end

-- Sets how many tasks the call may still start.
function round_robin.set_slots(q, slots)
  state(q).slots = slots
end

-- Called for each task that starts, with or without a group.
function round_robin.use_slot(q)
  local own = q.round_robin
  if own and own.slots > 0 then own.slots = own.slots - 1 end
end

-- Returns the group at the front of the rotation, its score, and the size of the window.
--
-- A window is a list of groups and scores, with the fields `at` (the index of the front), `size` (the number of groups that
-- were read) and `is_complete` (the rotation has no others).
local function front(q, name)
  local own = state(q)
  local window = own.windows[name]
  local score = window and tonumber(window[window.at + 1])
  local is_exhausted = not window or not score and not window.is_complete
  -- If no group of the window may start now, those that this call has served may do so again.
  local is_outdated = (not score or math.floor(score) > q.now) and parked.has_changes(q)

  if is_exhausted or is_outdated then
    round_robin.flush(q)
    local count = own.slots + SPARE_GROUPS
    window = redis.call('ZRANGE', rotation_key(q, name), 0, count - 1, 'WITHSCORES')
    window.at = 1
    window.size = #window / 2
    window.is_complete = window.size < count
    own.windows[name] = window
    score = tonumber(window[2])
  end
  return window[window.at], score, window.size
end

-- Moves the window on to the next group. `score`: the new score of the front group, if it has started a task.
local function advance(q, name, score)
  local window = state(q).windows[name]
  if not window then return end

  -- If the window has all groups, the served one follows them, and the rotation need not be read again.
  local last = #window
  if score and window.is_complete and tonumber(window[last]) <= score and not config.rules(q, name).group_rate then
    window[last + 1] = window[window.at]
    window[last + 2] = score
  end
  window.at = window.at + 2
end

-- Returns the first group with a free permit, its lane, its first parked task (see `parked.member`), and its score.
-- Returns nil if there is no such group.
function round_robin.peek(q, name)
  local concurrency = config.rules(q, name).group_concurrency
  while true do
    local group, score, window_size = front(q, name)
    if not group then return nil end

    local lane = config.lane(name, group)
    if not concurrency or permits.is_available(q, lane, concurrency) then
      local member = parked.first_of_group(q, lane, math.floor(state(q).slots / window_size))
      if member then return group, lane, member, score end
    end
    redis.call('ZREM', rotation_key(q, name), group)
    advance(q, name)
  end
end

-- Called when an entry of a group is parked. A new group joins the rotation at the time when that entry was added.
function round_robin.join(q, lane, entry)
  local joined = state(q).joined
  -- An entry that this call has added may be later than `now`.
  joined[lane] = joined[lane] or join_score(q, math.min(q.now, ready.time(entry)))
end

-- Moves the front group to the back, because its first parked task has started.
function round_robin.rotate(q, name, lane)
  local score = back_score(q, name)
  state(q).served[lane] = score
  advance(q, name, score)
end

-- Returns a group to the rotation if it has left it and has parked tasks. Called when it releases a permit.
function round_robin.rejoin(q, name, group)
  if not redis.call('ZSCORE', sizes_key(q, name), group) then return end
  redis.call('ZADD', rotation_key(q, name), 'NX', round_robin.score(q, name, group, q.now), group)
end

-- Computes the score of a group in the rotation again, because its TAT or its hold has changed.
function round_robin.rescore(q, name, group)
  redis.call('ZADD', rotation_key(q, name), 'XX', round_robin.score(q, name, group, q.now), group)
end

-- Computes the scores of all groups that wait for a time or a permit again, because their limits have changed or the clock was
-- set back. The other groups keep their order.
function round_robin.rescore_blocked(q, name)
  local key = rotation_key(q, name)
  local without_permit = redis.call('ZDIFF', 2, sizes_key(q, name), key)
  local later = redis.call('ZRANGE', key, q.now + 1, '+inf', 'BYSCORE')
  for _, groups in ipairs({ without_permit, later }) do
    for _, group in ipairs(groups) do
      redis.call('ZADD', key, round_robin.score(q, name, group, join_score(q, q.now)), group)
    end
  end
end

-- Returns the stored number of groups with parked tasks.
function round_robin.count(q, name)
  return redis.call('ZCARD', sizes_key(q, name))
end

-- Returns the groups with the most parked tasks, each followed by their number.
function round_robin.largest(q, name, count)
  return redis.call('ZREVRANGE', sizes_key(q, name), 0, count - 1, 'WITHSCORES')
end

return round_robin
