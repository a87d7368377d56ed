-- limits/round_robin.lua: serves groups round-robin, so that one group's backlog cannot starve the others.
--
-- Each task name has a *rotation* for each priority, which is named `<name> <priority>`.
--
--   groups:<rotation>                sorted set: the groups with parked tasks, by the number of these tasks
--   round_robin:<rotation>           sorted set: the same groups, by the time from which their next task may start
--   open_turn:<rotation> <worker>    how many tasks the worker lacks for a batch, and their group
--   fraction                         the time and the fraction of the latest score, for another call in the same ms
--
-- Within a priority, the group with the lowest score is served next, whatever its task name is. A group that joins or
-- has started a task moves to the back: its score becomes the earliest time from now at which its rate and cooldown
-- permit a start. The fraction of a score orders the groups within one ms. A group without a free permit leaves the
-- rotation, and returns when one of its tasks ends.
--
-- A score can be too early, because the group also starts tasks in other rotations, so each turn checks the limits. If
-- scores may be too late, claims compute them again in batches. Meanwhile the `rescoring` field of the configuration
-- has a cursor for each such rotation.
--
-- Task names that share the limits of a group are *peers*. Whenever the group has to wait, they join at the back in a
-- cyclic order that ends with the one that ran last, so that none of them starves.
--
-- A claim serves a *round* at a time: a list of turns of different groups. `new_turn` describes a turn.
--
-- State of a call: `q.fraction`, the last fraction that it has used.

local config = require('limits/config')
local cooldowns = require('limits/cooldowns')
local overrides = require('limits/overrides')
local parked = require('limits/parked')
local permits = require('limits/permits')
local queue = require('queue')
local rate = require('limits/rate')

-- Fractions have four digits, as in the score `1796025140123.0006`. A smaller gap would be lost in the precision of a
-- score.
local FRACTION_GAP = 3
local MAX_FRACTION = 9996

-- Which groups a move to the back applies to, as options of ZADD: those that are not in the rotation yet, those that
-- are, or both.
local ONLY_ABSENT, ONLY_PRESENT, ALL = 'NX', 'XX', 'CH'

-- How long a worker can continue a turn, in ms.
local OPEN_TURN_TTL = '60000'

local round_robin = {}

local function sizes_key(q, rotation) return q.root .. 'groups:' .. rotation end
local function rotation_key(q, rotation) return q.root .. 'round_robin:' .. rotation end
local function open_turn_key(q, rotation, worker) return q.root .. 'open_turn:' .. rotation .. ' ' .. worker end

-- Returns the bound of the scores that permit a start now.
local function until_now(q) return '(' .. queue.digits(q.now + 1) end

-- Returns whether a group is in a rotation, and its score permits a start now.
local function is_due(q, rotation, group)
  local score = redis.call('ZSCORE', rotation_key(q, rotation), group)
  return score and math.floor(score) <= q.now
end

-- Returns from when the rate and the cooldown of a group permit a start; nil if it is paused. `cooldown_until` is 0
-- without a cooldown.
function round_robin.start_time(q, name, group, cooldown_until)
  local concurrency, group_rate = overrides.limits_of(q, name, group)
  if concurrency == 0 then return nil end
  if not group_rate then return cooldown_until end
  local by_rate = rate.next_start(q, config.counted_in(q, name, group), group_rate)
  return math.max(cooldown_until, math.ceil(by_rate))
end

-- Returns the number of free permits of a group.
function round_robin.free_permits(q, name, group)
  local concurrency = overrides.limits_of(q, name, group)
  if not concurrency then return math.huge end
  return permits.available(q, config.counted_in(q, name, group), concurrency)
end

-- Reserves `count` fractions that sort after all others of this ms. Returns a base: fraction `i` is
-- `base + i * FRACTION_GAP`.
local function reserve_fractions(q, count)
  if not q.fraction then
    local time, fraction = string.match(redis.call('GET', q.root .. 'fraction') or '', '^(%d+) (%d+)$')
    local is_same_ms = time == q.now_text
    q.fraction = is_same_ms and tonumber(fraction) or 0
  end
  local before = q.fraction
  q.fraction = before + count * FRACTION_GAP
  redis.call('SET', q.root .. 'fraction', q.now_text .. ' ' .. queue.integer(q.fraction), 'PX', '1000')
  return before
end

-- Moves a list of groups to the back of a rotation, or out of it if they are paused.
-- condition       ONLY_ABSENT, ONLY_PRESENT or ALL
-- fractions       one for each group, or nil if the caller has not reserved them
-- follows_peers   whether a group that has to wait goes behind the others that wait for the same time
local function move_to_back(q, name, rotation, groups, condition, fractions, follows_peers)
  if #groups == 0 then return end
  local base = not fractions and reserve_fractions(q, #groups)
  local has_cooldowns = cooldowns.has_groups(q, name)
  local may_wait = has_cooldowns or config.rules(q, name).group_rate or config.read(q).has_overrides

  local scores = {} -- the arguments of ZADD: score, group, score, group, ..
  for i, group in ipairs(groups) do
    local start_time = 0
    if may_wait then
      local cooldown_until = has_cooldowns and cooldowns.restart_group(q, name, group) or 0
      start_time = round_robin.start_time(q, name, group, cooldown_until)
    end

    local is_paused = not start_time
    if is_paused then
      redis.call('ZREM', rotation_key(q, rotation), group)
    else
      local millis = q.now_text
      local fraction = fractions and fractions[i] or base + i * FRACTION_GAP
      local has_to_wait = start_time > q.now
      if has_to_wait then millis = queue.digits(start_time) end
      if has_to_wait and follows_peers then fraction = MAX_FRACTION end
      local last = #scores
      scores[last + 1] = string.format('%s.%04d', millis, math.min(MAX_FRACTION, fraction))
      scores[last + 2] = group
    end
  end
  if #scores > 0 then redis.call('ZADD', rotation_key(q, rotation), condition, unpack(scores)) end
end

-- Moves groups to the back of each rotation in which a name or its peers have parked tasks of them.
local function move_queued(q, name, groups, condition)
  for _, peer in ipairs(config.peers(q, name)) do
    for _, rotation in ipairs(config.rules(q, peer).rotations) do
      local sizes = redis.call('ZMSCORE', sizes_key(q, rotation), unpack(groups))
      local queued = {}
      for i, group in ipairs(groups) do
        if sizes[i] then queued[#queued + 1] = group end
      end
      move_to_back(q, peer, rotation, queued, condition)
    end
  end
end

-- If a group has used up a rate that a name shares, lets its peers wait for the next start, and go first then.
local function defer_peers(q, name, group)
  if not config.shares_group_limits(q) then return end
  local by_rate = round_robin.start_time(q, name, group, 0) -- This is nil if the group is paused.
  if by_rate and by_rate > q.now then move_queued(q, name, { group }, ONLY_PRESENT) end
end

-- Returns the items of a list that have a group, in one list for each rotation.
local function by_rotation(items)
  local lists = {}
  local list_of = {}
  for _, item in ipairs(items) do
    local list = item.group and list_of[item.rotation]
    if list then
      list[#list + 1] = item
    elseif item.group then
      list_of[item.rotation] = { item }
      lists[#lists + 1] = list_of[item.rotation]
    end
  end
  return lists
end

-- Adds the `growth` of some lanes of one rotation to their stored sizes. A group joins the rotation with its first
-- task, and leaves it with its last, which sets `is_empty` of its lane. Returns whether a group has joined.
local function resize(q, lanes)
  local rotation = lanes[1].rotation
  local groups = {}
  for i = 1, #lanes do groups[i] = lanes[i].group end
  local old_sizes = redis.call('ZMSCORE', sizes_key(q, rotation), unpack(groups))

  local sizes = {}
  local joined = {}
  local emptied = {}
  for i, group in ipairs(groups) do
    local size = (old_sizes[i] or 0) + lanes[i].growth
    if size > 0 then
      sizes[#sizes + 1] = queue.integer(size)
      sizes[#sizes + 1] = group
      if not old_sizes[i] then joined[#joined + 1] = group end
    else
      emptied[#emptied + 1] = group
      lanes[i].is_empty = true
    end
  end

  if #sizes > 0 then redis.call('ZADD', sizes_key(q, rotation), unpack(sizes)) end
  if #emptied > 0 then
    redis.call('ZREM', sizes_key(q, rotation), unpack(emptied))
    redis.call('ZREM', rotation_key(q, rotation), unpack(emptied))
  end
  move_to_back(q, lanes[1].name, rotation, joined, ONLY_ABSENT, nil, config.shares_group_limits(q))
  return #joined > 0
end

-- Writes the tasks that the call has parked. Adds the names that have new groups to a set.
function round_robin.flush(q, names)
  if not q.parked then return end
  for _, lanes in ipairs(by_rotation(parked.flush(q))) do
    local has_new_group = resize(q, lanes)
    if has_new_group then names[lanes[1].name] = true end
  end
end

-- Takes an entry out of its group without a turn. Returns false if it was not parked.
function round_robin.remove(q, name, group, entry)
  for _, rotation in ipairs(config.rules(q, name).rotations) do
    if parked.remove(q, config.lane(rotation, group), parked.member_of(entry)) then
      resize(q, { { name = name, rotation = rotation, group = group, growth = -1 } })
      return true
    end
  end
  return false
end

-- Returns from when the first group of a rotation may start a task, or infinity. Removes leading groups without a free
-- permit.
local function first_start(q, name, key)
  while true do
    local group, score = unpack(redis.call('ZRANGE', key, '0', '0', 'WITHSCORES'))
    if not group then return math.huge end
    if round_robin.free_permits(q, name, group) > 0 then return math.floor(score) end
    redis.call('ZREM', key, group)
  end
end

-- Returns from when the first group with a free permit may start a task; nil if there is no such group.
function round_robin.next_start(q, name)
  local time = math.huge
  for _, rotation in ipairs(config.rules(q, name).rotations) do
    time = math.min(time, first_start(q, name, rotation_key(q, rotation)))
  end
  return time < math.huge and time or nil
end

-- Returns the turn of a group, before it has taken any task. `size` is nil unless the tasks run in batches.
local function new_turn(name, rotation, group, size)
  return {
    name = name, rotation = rotation, group = group, lane = rotation .. ' ' .. group,
    size = size, -- for a batch task: how many tasks the turn may take
    members = false, -- the members that the turn has taken, each followed by its score
    growth = 0, -- the change in the size of the lane: minus the number of tasks taken
    permits = math.huge, -- the group's free permits
    moves = false, -- whether the group moves to the back
    has_group_limit = false,
    is_empty = false, -- whether the lane is empty after the turn
    score = 0, -- the group's score before the turn, to order the turns of several task names
    fraction = 0, -- the fraction of the group's next score
  }
end

-- Returns a round with only the first turn of each group. Turns are checked before any of them starts, so two with the
-- same limits could exceed them together.
local function without_peers(round)
  local first = {}
  local is_listed = {}
  for _, turn in ipairs(round) do
    if not is_listed[turn.group] then first[#first + 1] = turn end
    is_listed[turn.group] = true
  end
  return first
end

-- Returns a round with turns for the first `slots` groups that may start a task now. Also returns for each name the
-- number of its groups that were read.
local function first_groups(q, allowances, priority, slots)
  local first_name = next(allowances)
  local has_several_names = next(allowances, first_name) ~= nil
  local batch_sizes = config.read(q).batch_size
  local round = {}
  local counts = {}
  for name, allowance in pairs(allowances) do
    local rotation = name .. ' ' .. priority
    local key = rotation_key(q, rotation)
    local count = queue.integer(math.min(slots, allowance))
    local groups = redis.call('ZRANGEBYSCORE', key, '-inf', until_now(q), 'LIMIT', '0', count)
    -- The scores are needed only to merge the rotations of several names.
    local scores = has_several_names and #groups > 0 and redis.call('ZMSCORE', key, unpack(groups))
    counts[name] = #groups
    for i, group in ipairs(groups) do
      round[#round + 1] = new_turn(name, rotation, group, batch_sizes and batch_sizes[name])
      if scores then round[#round].score = tonumber(scores[i]) end
    end
  end
  if has_several_names then
    table.sort(round, function(one, other) return one.score < other.score end)
    if config.shares_group_limits(q) then round = without_peers(round) end
  end
  for i = #round, slots + 1, -1 do round[i] = nil end
  return round, counts
end

-- Takes and returns the rest of a turn that a worker had too few slots for. Returns nil if there is none, or if its
-- group may not start a task now.
local function open_turn(q, name, priority, worker)
  local rotation = name .. ' ' .. priority
  local size, group = string.match(redis.call('GETDEL', open_turn_key(q, rotation, worker)) or '', '^(%d+) (.*)$')
  if not group or not is_due(q, rotation, group) then return nil end
  return new_turn(name, rotation, group, tonumber(size))
end

-- Takes up to `count` tasks out of the lane of a turn, as far as the limits of its group permit. Sets `members` and
-- `growth` of the turn.
local function take(q, turn, count)
  local concurrency, group_rate = overrides.limits_of(q, turn.name, turn.group)
  if concurrency or group_rate then
    local lane = config.counted_in(q, turn.name, turn.group)
    local by_rate = rate.available(q, lane, group_rate)
    turn.permits = permits.available(q, lane, concurrency)
    turn.moves = by_rate == 0 -- Its score was too early.
    turn.has_group_limit = true
    count = math.min(count, turn.permits, by_rate)
  end

  turn.members = count > 0 and parked.pop(q, turn.lane, count) or {}
  local was_lane_deleted = count > 0 and #turn.members == 0
  if was_lane_deleted then
    -- Another program has deleted it, so the stored size is wrong. This removes the group from the rotation.
    turn.growth = -math.huge
    resize(q, { turn })
  end
  local taken = #turn.members / 2 -- Each member is followed by its score.
  turn.growth = -taken
end

-- Lets each turn take one whole batch, or one task if its name has no batches, until the slots are used up. Returns the
-- turns that it has reached.
local function take_batches(q, round, allowances, slots)
  local reached = {}
  for _, turn in ipairs(round) do
    local count = math.min(turn.size or 1, slots, allowances[turn.name])
    if count > 0 then
      take(q, turn, count)
      local taken = -turn.growth
      reached[#reached + 1] = turn
      slots = slots - taken
      allowances[turn.name] = allowances[turn.name] - taken
    end
  end
  return reached
end

-- Takes up to `slots` tasks of a priority out of the lanes of the next groups, and returns the round. If there are more
-- slots than groups, each group gets the same number. `allowances`: by task name, how many tasks may start.
function round_robin.begin_round(q, allowances, priority, slots, worker)
  local batch_sizes = config.read(q).batch_size
  local has_batches = false
  for name in pairs(allowances) do
    if batch_sizes and batch_sizes[name] then
      local turn = open_turn(q, name, priority, worker)
      if turn then return take_batches(q, { turn }, allowances, slots) end
      has_batches = true
    end
  end

  local round, group_counts = first_groups(q, allowances, priority, slots)
  if has_batches then return take_batches(q, round, allowances, slots) end

  local shares = {} -- by name: how many tasks each of its groups may take
  for name, group_count in pairs(group_counts) do
    shares[name] = math.floor(math.min(slots / #round, allowances[name] / group_count))
  end
  for _, turn in ipairs(round) do take(q, turn, shares[turn.name]) end
  return round
end

-- Notes in a turn that one of its tasks has started.
function round_robin.count_start(turn)
  turn.moves = true
  turn.permits = turn.permits - 1
end

-- Lets a worker continue a turn in its next claim, if the turn has taken less than a whole batch.
local function keep_open(q, turn, worker)
  local taken = -turn.growth
  local missing = turn.size - taken
  if missing <= 0 then return end
  redis.call('SET', open_turn_key(q, turn.rotation, worker), missing .. ' ' .. turn.group, 'PX', OPEN_TURN_TTL)
end

-- Ends the turns of one rotation, see `end_round`.
local function end_turns(q, turns, worker, moves_all)
  resize(q, turns)
  local name, rotation = turns[1].name, turns[1].rotation
  local served = {}
  local fractions = {}
  local blocked = {}
  for _, turn in ipairs(turns) do
    local moves = turn.moves or moves_all
    if turn.permits == 0 then
      blocked[#blocked + 1] = turn.group
    elseif moves and not turn.is_empty then
      served[#served + 1] = turn.group
      fractions[#fractions + 1] = turn.fraction
      if turn.size then keep_open(q, turn, worker) end
    end
  end
  move_to_back(q, name, rotation, served, ONLY_PRESENT, fractions)
  if #blocked > 0 then redis.call('ZREM', rotation_key(q, rotation), unpack(blocked)) end
end

-- Ends a round. A group without a task or a free permit leaves its rotation, and one that has started a task moves to
-- the back. The others, whose tasks had expired, keep their place unless `moves_all` is true.
function round_robin.end_round(q, round, worker, moves_all)
  if #round == 0 then return end
  local base = reserve_fractions(q, #round)
  for i, turn in ipairs(round) do turn.fraction = base + i * FRACTION_GAP end
  for _, turns in ipairs(by_rotation(round)) do end_turns(q, turns, worker, moves_all) end

  for _, turn in ipairs(round) do
    local has_taken_tasks = turn.growth < 0
    if has_taken_tasks then defer_peers(q, turn.name, turn.group) end
  end
end

-- Returns groups to the rotations that they have left. Called when they have released a permit. Peers that have not
-- left move too, because they could otherwise take every permit from one that has.
function round_robin.rejoin(q, name, groups)
  local condition = config.shares_group_limits(q) and ALL or ONLY_ABSENT
  move_queued(q, name, groups, condition)
end

-- Computes the scores of a group again, because its TAT, its cooldown or its override has changed.
function round_robin.rescore(q, name, group)
  move_queued(q, name, { group }, ALL)
end

-- Begins to compute the scores of all groups of a name again. The caller writes the configuration.
function round_robin.begin_rescoring(q, name)
  local all = config.read(q)
  for _, rotation in ipairs(config.rules(q, name).rotations) do
    all.rescoring = all.rescoring or {}
    all.rescoring[rotation] = '0'
  end
end

-- Continues with about BATCH groups. Those that wait neither for a time nor for a permit keep their order.
function round_robin.continue_rescoring(q)
  local cursors = config.read(q).rescoring
  local budget = queue.BATCH
  for rotation, cursor in pairs(cursors) do
    local next_cursor, page = unpack(redis.call('ZSCAN', sizes_key(q, rotation), cursor, 'COUNT', queue.BATCH))
    local blocked = {}
    for i = 1, #page, 2 do
      local group = page[i]
      if not is_due(q, rotation, group) then blocked[#blocked + 1] = group end
    end
    local name = string.match(rotation, '^%S+')
    move_to_back(q, name, rotation, blocked, ALL)
    if next_cursor == '0' then next_cursor = nil end -- The scan is complete.
    cursors[rotation] = next_cursor
    budget = budget - #page / 2
    if budget <= 0 then break end
  end
  config.write(q)
end

-- Forgets the priorities at which a name has no parked groups. A name with groups in a cooldown must stay known.
function round_robin.remove_unused(q, name)
  local rules = config.rules(q, name)
  local used = ''
  for _, rotation in ipairs(rules.rotations) do
    if redis.call('EXISTS', sizes_key(q, rotation)) == 1 then used = used .. string.sub(rotation, -1) end
  end
  if used ~= rules.priorities and not cooldowns.has_groups(q, name) then config.set_priorities(q, name, used) end
end

-- Returns the stored number of groups with parked tasks, summed over the priorities.
function round_robin.count(q, name)
  local count = 0
  for _, rotation in ipairs(config.rules(q, name).rotations) do
    count = count + redis.call('ZCARD', sizes_key(q, rotation))
  end
  return count
end

-- Returns the number of parked tasks of a group.
function round_robin.size(q, name, group)
  local size = 0
  for _, rotation in ipairs(config.rules(q, name).rotations) do
    size = size + parked.count(q, config.lane(rotation, group))
  end
  return size
end

-- Returns the set of the groups that are among the `count` largest of any priority.
function round_robin.largest(q, name, count)
  local groups = {}
  for _, rotation in ipairs(config.rules(q, name).rotations) do
    queue.extend(groups, redis.call('ZREVRANGE', sizes_key(q, rotation), 0, count - 1))
  end
  return queue.set_of(groups)
end

return round_robin
