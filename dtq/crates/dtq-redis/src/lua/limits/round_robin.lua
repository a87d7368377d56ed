-- limits/round_robin.lua: serves groups round-robin, so that one group's backlog cannot starve the others.
--
--   groups:<name>        sorted set: the groups with parked tasks, by the number of these tasks
--   round_robin:<name>   sorted set: the rotation. It has the same groups, by the time from which their next task may start.
--   fraction             the time and the fraction of the latest score, for another call in the same ms
--
-- The group with the lowest score is served next, whatever its task name is. A group that joins or has started a task moves to
-- the back: its score becomes the current time, or a later one if its rate or a hold requires that. The fraction of a score
-- orders the groups within one ms. A group without a free permit leaves the rotation, and returns when one of its tasks ends.
--
-- A claim serves a *round* at a time: a list of turns of different groups. A *turn* has a `name`, a `group` and its `lane`, the
-- `members` that it has taken (see `parked.pop`), the `growth` of its lane, and how many more tasks its `permits` let start.
--
-- State of a call: `q.fraction`, the last fraction that it has used.

local config = require('limits/config')
local holds = require('limits/holds')
local parked = require('limits/parked')
local permits = require('limits/permits')
local queue = require('queue')
local rate = require('limits/rate')

-- Fractions have four digits. A smaller step would be lost in the precision of a score.
local STEP = 3
local MAX_FRACTION = 9996

local round_robin = {}

local function sizes_key(q, name) return q.root .. 'groups:' .. name end
local function rotation_key(q, name) return q.root .. 'round_robin:' .. name end

-- Returns the bound of the scores that permit a start now.
local function until_now(q) return '(' .. queue.digits(q.now + 1) end

-- Returns from when the rate and the hold of a group permit a start. `held_until`: the end of its hold, if the caller has read
-- it.
function round_robin.start_time(q, name, group, held_until)
  local limit = config.rules(q, name).group_rate
  held_until = held_until or holds.group_until(q, name, group)
  return limit and math.max(held_until, math.ceil(rate.next_start(q, config.lane(name, group), limit))) or held_until
end

-- Reserves `count` fractions behind those of all groups, and returns the one before them.
local function reserve_fractions(q, count)
  if not q.fraction then
    local time, fraction = string.match(redis.call('GET', q.root .. 'fraction') or '', '^(%d+) (%d+)$')
    q.fraction = time == q.now_text and tonumber(fraction) or 0
  end
  local before = q.fraction
  q.fraction = before + count * STEP
  redis.call('SET', q.root .. 'fraction', q.now_text .. ' ' .. queue.integer(q.fraction), 'PX', '1000')
  return before
end

-- Moves a list of groups to the back. `condition`: `NX` if they join the rotation, or `XX` if they must be in it.
-- `fractions`: one for each group, if the caller has reserved them.
local function move_to_back(q, name, groups, condition, fractions)
  if not groups[1] then return end
  local before = not fractions and reserve_fractions(q, #groups)
  local held_until = holds.groups_until(q, name, groups)
  local may_wait = held_until[1] or config.rules(q, name).group_rate

  local scores = {}
  for i, group in ipairs(groups) do
    local time = may_wait and round_robin.start_time(q, name, group, held_until[i] or 0) or 0
    local fraction = math.min(MAX_FRACTION, before and before + i * STEP or fractions[i])
    scores[2 * i - 1] = string.format('%s.%04d', time > q.now and queue.digits(time) or q.now_text, fraction)
    scores[2 * i] = group
  end
  redis.call('ZADD', rotation_key(q, name), condition, unpack(scores))
end

-- Returns the items of a list that have a group, in one list for each task name.
local function by_name(items)
  local lists, list_of = {}, {}
  for _, item in ipairs(items) do
    local list = item.group and list_of[item.name]
    if list then
      list[#list + 1] = item
    elseif item.group then
      list_of[item.name] = { item }
      lists[#lists + 1] = list_of[item.name]
    end
  end
  return lists
end

-- Stores the `growth` of some lanes of one task name. Returns whether a group has joined the rotation.
local function resize(q, lanes)
  local name, groups = lanes[1].name, {}
  for i = 1, #lanes do groups[i] = lanes[i].group end
  local old_sizes = redis.call('ZMSCORE', sizes_key(q, name), unpack(groups))

  local sizes, joined, emptied = {}, {}, {}
  for i, group in ipairs(groups) do
    local size = (old_sizes[i] or 0) + lanes[i].growth
    if size > 0 then
      sizes[#sizes + 1] = queue.integer(size)
      sizes[#sizes + 1] = group
      if not old_sizes[i] then joined[#joined + 1] = group end
    else
      emptied[#emptied + 1], lanes[i].is_empty = group, true
    end
  end

  if sizes[1] then redis.call('ZADD', sizes_key(q, name), unpack(sizes)) end
  if emptied[1] then
    redis.call('ZREM', sizes_key(q, name), unpack(emptied))
    redis.call('ZREM', rotation_key(q, name), unpack(emptied))
  end
  move_to_back(q, name, joined, 'NX')
  return joined[1] ~= nil
end

-- Writes the tasks that the call has parked. Adds the names that have new groups to a set.
function round_robin.flush(q, names)
  if not q.parked then return end
  for _, lanes in ipairs(by_name(parked.flush(q))) do
    if resize(q, lanes) then names[lanes[1].name] = true end
  end
end

-- Called when a task leaves the lane of a group without a turn.
function round_robin.shrink(q, name, group)
  resize(q, { { name = name, group = group, growth = -1 } })
end

-- Returns from when the first group with a free permit may start a task; nil if there is no such group.
function round_robin.next_start(q, name)
  local key, limit = rotation_key(q, name), config.rules(q, name).group_concurrency
  while true do
    local group, score = unpack(redis.call('ZRANGE', key, '0', '0', 'WITHSCORES'))
    if not group then return nil end
    if permits.available(q, config.lane(name, group), limit) > 0 then return math.floor(score) end
    redis.call('ZREM', key, group)
  end
end

-- Returns empty turns for the first `slots` groups, and for each name the number of its groups that were read.
local function first_groups(q, allowances, slots)
  local has_several = next(allowances, (next(allowances))) ~= nil
  local round, counts = {}, {}
  for name, allowance in pairs(allowances) do
    local key, count = rotation_key(q, name), queue.integer(math.min(slots, allowance))
    local groups = redis.call('ZRANGEBYSCORE', key, '-inf', until_now(q), 'LIMIT', '0', count)
    local scores = has_several and groups[1] and redis.call('ZMSCORE', key, unpack(groups))
    counts[name] = #groups
    for i, group in ipairs(groups) do
      round[#round + 1] = {
        name = name, group = group, lane = config.lane(name, group), score = scores and tonumber(scores[i]),
        members = false, growth = 0, permits = 0, has_started = false, is_empty = false, fraction = 0,
      }
    end
  end
  if has_several then table.sort(round, function(one, other) return one.score < other.score end) end
  for i = #round, slots + 1, -1 do round[i] = nil end
  return round, counts
end

-- Takes up to `slots` tasks out of the lanes of the next groups, and returns the round. If there are more slots than groups, each
-- group gets the same number. `allowances`: by task name, how many tasks may start.
function round_robin.begin_round(q, allowances, slots)
  local round, counts = first_groups(q, allowances, slots)
  for _, turns in ipairs(by_name(round)) do
    local name = turns[1].name
    local rules = config.rules(q, name)
    local share = math.floor(math.min(slots / #round, allowances[name] / counts[name]))
    for _, turn in ipairs(turns) do
      turn.permits = permits.available(q, turn.lane, rules.group_concurrency)
      local count = math.min(share, turn.permits)
      if count > 1 then count = math.min(count, math.max(1, rate.available(q, turn.lane, rules.group_rate))) end
      turn.members = count > 0 and parked.pop(q, turn.lane, count) or {}
      -- The stored size is wrong if another program has deleted the lane.
      turn.growth = #turn.members < 2 * count and -math.huge or -count
    end
    resize(q, turns)
  end
  return round
end

-- Called for each task of a turn that starts.
function round_robin.count_start(turn)
  turn.has_started, turn.permits = true, turn.permits - 1
end

-- Moves the groups that have started a task to the back. The others, whose tasks had expired, keep their turn unless
-- `moves_all` is true.
function round_robin.end_round(q, round, moves_all)
  if not round[1] then return end
  local before = reserve_fractions(q, #round)
  for i, turn in ipairs(round) do turn.fraction = before + i * STEP end

  for _, turns in ipairs(by_name(round)) do
    local served, fractions, blocked = {}, {}, {}
    for _, turn in ipairs(turns) do
      if turn.permits == 0 then
        blocked[#blocked + 1] = turn.group
      elseif (turn.has_started or moves_all) and not turn.is_empty then
        served[#served + 1], fractions[#fractions + 1] = turn.group, turn.fraction
      end
    end
    move_to_back(q, turns[1].name, served, 'XX', fractions)
    if blocked[1] then redis.call('ZREM', rotation_key(q, turns[1].name), unpack(blocked)) end
  end
end

-- Returns groups to the rotation if they have left it and have parked tasks. Called when they have released a permit.
function round_robin.rejoin(q, name, groups)
  local sizes = redis.call('ZMSCORE', sizes_key(q, name), unpack(groups))
  local waiting = {}
  for i, group in ipairs(groups) do
    if sizes[i] then waiting[#waiting + 1] = group end
  end
  move_to_back(q, name, waiting, 'NX')
end

-- Computes the score of a group in the rotation again, because its TAT or its hold has changed.
function round_robin.rescore(q, name, group)
  move_to_back(q, name, { group }, 'XX')
end

-- Computes the scores of all groups that wait for a time or a permit again, because their limits have changed or the clock was
-- set back. The other groups keep their order.
function round_robin.rescore_blocked(q, name)
  local key = rotation_key(q, name)
  local function move(groups, condition)
    for first = 1, #groups, queue.BATCH do
      move_to_back(q, name, { unpack(groups, first, math.min(#groups, first + queue.BATCH - 1)) }, condition)
    end
  end
  local later = redis.call('ZRANGE', key, q.now + 1, '+inf', 'BYSCORE')
  if redis.call('ZCARD', key) < round_robin.count(q, name) then move(redis.call('ZDIFF', 2, sizes_key(q, name), key), 'NX') end
  move(later, 'XX')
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
