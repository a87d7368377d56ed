-- selection.lua: chooses the tasks of a claim, in the order that `TaskStore::claim` states. operations/claim.lua
-- describes the argument `claim`.
--
-- Priorities are served from the highest down. Three *kinds* of task share the slots of a priority. The `grouped` ones
-- are served round-robin. The `begun` work is always parked, and starts oldest first. So do the `other` tasks, whether
-- they are parked or not.
--
--   turn   the position in each cycle, as a number of characters: a digit for the groups of a priority, and a letter
--          (a to j) for its begun work

local config = require('limits/config')
local delivery = require('delivery')
local eligible = require('limits/eligible')
local parked = require('limits/parked')
local queue = require('queue')
local ready = require('ready')
local round_robin = require('limits/round_robin')

local selection = {}

-- Returns whether a name has parked tasks without a group.
local function has_own_lane(q, name) return parked.count(q, name) > 0 end

-- Returns whether a name has begun work at a priority.
local function has_begun_work(q, name, priority)
  local from, bound = parked.range(priority, 'begun')
  return #parked.peek(q, name, from, bound, 1) > 0
end

-- Returns by name how many parked tasks the claim may start, for the names for which `is_wanted(q, name, priority)` is
-- true. Returns nil if it may start none.
local function allowances(q, claim, is_wanted, priority)
  if not config.is_by_name(q) or delivery.capacity(claim) == 0 then return nil end
  local names = eligible.candidates(q)
  if not names then return nil end

  local found
  for name in pairs(names) do
    if not claim.unknown[name] and is_wanted(q, name, priority) then
      local count = eligible.allowance(q, name)
      if count > 0 then
        -- This stays above 0, because the names of a used-up quota are in `claim.unknown`.
        if claim.quota_names[name] then count = math.min(count, claim.quota_left) end
        found = found or {}
        found[name] = count
      end
    end
  end
  return found
end

-- Shortens a list to at most `count` items.
local function truncate(list, count)
  for i = #list, count + 1, -1 do list[i] = nil end
end

-- Finds the first `count` parked tasks without a group in a `parked.range`. Returns their sorted members, and the lane
-- of each by member. `allowed`: see `allowances`.
local function oldest_parked(q, allowed, count, from, bound)
  local members = {}
  local lane_of = {}
  for name, allowance in pairs(allowed) do
    -- `delivery.start_members` describes this table. Without a group, a lane has the name of its tasks.
    local lane = { name = name, lane = name, growth = 0 }
    local needs_sorting = #members > 0 -- The members of a single lane are already sorted.
    for _, member in ipairs(parked.peek(q, name, from, bound, math.min(count, allowance))) do
      members[#members + 1] = member
      lane_of[member] = lane
    end
    if needs_sorting then table.sort(members) end
    truncate(members, count)
    -- Once there are `count` members, only those that sort before the last of them matter in the other lanes.
    if #members == count then bound = members[count] end
  end
  return members, lane_of
end

-- Adds the unparked tasks of a priority to a sorted list of parked `members`, if they are older than its last one.
-- Keeps the first `count`.
local function merge_unparked(q, claim, priority, members, lane_of, count)
  local parked_count = #members
  local newest_parked = members[parked_count]
  for _, entry in ipairs(ready.peek(q, priority, count, delivery.byte_limit(claim, count))) do
    local member = parked.member_of(entry)
    local is_parked = lane_of[member] -- A new consumer group reads parked entries, too.
    if is_parked or member > newest_parked then break end
    members[#members + 1] = member
  end
  if #members > parked_count then table.sort(members) end
  truncate(members, count)
end

-- Chooses the oldest tasks without a group: parked ones in the `parked.range` of a kind, and older ones of that kind
-- that are not parked. Takes the parked ones out of their lanes. Returns the `members` and `lanes` for
-- `delivery.start_members`, or nil if no parked task may start.
local function take_oldest(q, claim, priority, kind)
  local allowed = allowances(q, claim, has_own_lane)
  if not allowed then return nil end
  local count = delivery.capacity(claim)
  local members, lane_of = oldest_parked(q, allowed, count, parked.range(priority, kind))
  if #members == 0 then return nil end
  if kind ~= 'begun' then merge_unparked(q, claim, priority, members, lane_of, count) end

  local lanes = {}
  local taken = {} -- the members by name
  for i, member in ipairs(members) do
    local lane = lane_of[member] or false
    lanes[i] = lane
    if lane then taken[lane.name] = queue.extend(taken[lane.name], { member }) end
  end
  for name, own in pairs(taken) do parked.remove(q, name, unpack(own)) end
  return members, lanes
end

-- Starts the tasks of a priority and a kind that have no group. Returns false if the claim is full before it has read
-- all that are not parked.
local function start_ungrouped(q, claim, priority, kind)
  while true do
    local members, lanes = take_oldest(q, claim, priority, kind)
    if not members then return kind == 'begun' or delivery.start_new(q, claim, priority) end
    delivery.start_members(q, claim, members, lanes)
  end
end

-- Returns the members that a round has taken: the first of each group, then the second of each, and so on. Also returns
-- the turn that each belongs to.
local function interleave(round)
  local members = {}
  local turns = {}
  local at = 1
  repeat
    local count_before = #members
    for _, turn in ipairs(round) do
      if turn.members[at] then
        members[#members + 1] = turn.members[at]
        turns[#turns + 1] = turn
      end
    end
    at = at + 2 -- Each member is followed by its score.
  until #members == count_before
  return members, turns
end

-- Starts the tasks of a priority that have a group, round by round, until the claim is full or no group may start one.
local function start_grouped(q, claim, priority)
  repeat
    local allowed = allowances(q, claim, config.has_priority, priority)
    if not allowed then break end
    local round = round_robin.begin_round(q, allowed, priority, delivery.capacity(claim), claim.worker)
    delivery.start_members(q, claim, interleave(round))
    for _, turn in ipairs(round) do
      -- An empty turn counts as a skipped task, so that the work of a claim is bounded.
      if #turn.members == 0 then claim.skips_left = claim.skips_left - 1 end
    end
    local is_out_of_skips = claim.skips_left <= 0
    round_robin.end_round(q, round, claim.worker, is_out_of_skips)
  until #round == 0
end

-- The length of each kind's cycle, see `TaskStore::claim`.
local CYCLES = { grouped = 2, begun = 8 }

local function write_turns(q, claim, turns)
  claim.turns = turns
  if turns == '' then
    redis.call('DEL', q.root .. 'turn')
  else
    redis.call('SET', q.root .. 'turn', turns)
  end
end

-- Splits the slots of a priority between two *sides*: the first of `kinds`, and the rest of them, which split their
-- share in the same way. One side gets its share, then the other side gets the rest, and then the first side gets any
-- that remain. Returns false if the claim may be full.
local function share_slots(q, claim, priority, kinds)
  local kind = kinds[1]
  if #kinds == 1 then return (kind == 'grouped' and start_grouped or start_ungrouped)(q, claim, priority, kind) end
  local mark = kind == 'begun' and string.char(string.byte('a') + priority) or priority
  local _, turn = string.gsub(claim.turns, mark, '')
  local ends_cycle = turn + 1 >= CYCLES[kind]
  local first, second = { kind }, { unpack(kinds, 2) }
  local reserved = math.floor((claim.slots + turn) / CYCLES[kind])
  if ends_cycle then first, second, reserved = second, first, claim.slots - reserved end

  local slots_before = claim.slots
  claim.slots = claim.slots - reserved
  share_slots(q, claim, priority, first)
  local has_used_its_share = claim.slots == 0
  local skips_after_first = claim.skips_left
  claim.slots = claim.slots + reserved
  local has_started_any = claim.slots < slots_before
  if has_started_any then
    write_turns(q, claim, ends_cycle and string.gsub(claim.turns, mark, '') or claim.turns .. mark)
  end

  claim.skips_left = queue.BATCH -- Many tasks to park or to drop on one side must not delay the other.
  share_slots(q, claim, priority, second)
  claim.skips_left = math.min(claim.skips_left, skips_after_first)
  if has_used_its_share then share_slots(q, claim, priority, first) end
  return delivery.capacity(claim) > 0
end

-- Returns the kinds of task that may start at a priority.
local function kinds_at(q, claim, priority)
  local kinds = {}
  if config.read(q).priorities and allowances(q, claim, config.has_priority, priority) then kinds[1] = 'grouped' end
  if tonumber(priority) < ready.FRONT and allowances(q, claim, has_begun_work, priority) then
    return queue.extend(kinds, { 'begun', 'other' })
  end
  return queue.extend(kinds, { 'all' })
end

-- Starts ready tasks until the claim is full. Returns true if no task is left that could start.
function selection.start_ready(q, claim, priorities)
  for priority in ready.each(ready.without_parked(priorities)) do
    if not share_slots(q, claim, priority, kinds_at(q, claim, priority)) then return false end
  end
  if not config.is_by_name(q) then return true end

  local may_have_parked_left = delivery.capacity(claim) == 0 or eligible.any(q)
  if may_have_parked_left then return false end
  config.set_has_parked(q, nil) -- A parked task without a limit would be eligible, so there is none.
  return true
end

-- Returns whether the worker could start another task now if it had a slot.
function selection.has_ready(q, claim, priorities)
  if config.is_by_name(q) and eligible.any(q, claim.unknown) then return true end
  return ready.has_unread(q, priorities, claim.last_read)
end

-- Returns whether a task could start if the quota were larger.
function selection.is_over_quota(q, claim)
  for name in pairs(eligible.names(q)) do
    if claim.quota_names[name] then return true end
  end
  return false
end

return selection
