-- selection.lua: chooses the tasks of a claim, in the order that `TaskStore::claim` states. operations/claim.lua
-- describes the argument `claim`.
--
-- Priorities are served from the highest down. Within a priority, tasks without a group start oldest first, whether
-- they are parked or not, and groups are served round-robin. If a priority has both kinds of tasks, they share the
-- slots.
--
--   turn   a digit for each priority at which the tasks without a group go first in the next claim

local config = require('limits/config')
local delivery = require('delivery')
local eligible = require('limits/eligible')
local parked = require('limits/parked')
local queue = require('queue')
local ready = require('ready')
local round_robin = require('limits/round_robin')

local selection = {}

local function has_own_lane(q, name) return parked.count(q, name) > 0 end

-- Returns by name how many parked tasks may start, for the names that pass a test. Returns nil if none may.
local function allowances(q, claim, test, priority)
  if not config.is_by_name(q) or delivery.capacity(claim) == 0 then return nil end
  local names = eligible.candidates(q)
  if not names then return nil end
  local found
  for name in pairs(names) do
    if not claim.unknown[name] and test(q, name, priority) then
      local count = eligible.allowance(q, name)
      if count > 0 then
        if claim.quota_names[name] then count = math.min(count, claim.quota_left) end
        found = found or {}
        found[name] = count
      end
    end
  end
  return found
end

-- Returns the first `count` parked tasks without a group, down to a priority: their members, and the lane of each by
-- member.
local function oldest_parked(q, allowed, priority, count)
  local members = {}
  local lane_of = {}
  local bound = parked.end_of(priority)
  for name, allowance in pairs(allowed) do
    local lane = { name = name, lane = name, growth = 0 }
    local is_first = #members == 0
    for _, member in ipairs(parked.peek(q, name, bound, math.min(count, allowance))) do
      members[#members + 1] = member
      lane_of[member] = lane
    end
    if not is_first then table.sort(members) end
    for i = #members, count + 1, -1 do members[i] = nil end
    -- Once there are `count` members, only those that sort before the last of them matter in the other lanes.
    bound = members[count] or bound
  end
  return members, lane_of
end

-- Takes the oldest parked tasks out of their lanes, and merges them with the older ones in the stream of the priority.
-- Returns the arguments of `delivery.start_members`, or nil if no parked task may start.
local function take_oldest(q, claim, priority)
  local allowed = allowances(q, claim, has_own_lane)
  if not allowed then return nil end
  local count = delivery.capacity(claim)
  local members, lane_of = oldest_parked(q, allowed, priority, count)
  local newest = members[#members]
  if not newest then return nil end

  for _, entry in ipairs(ready.peek(q, priority, count, delivery.byte_limit(claim, count))) do
    local member = parked.member_of(entry)
    if member > newest or lane_of[member] then break end -- A new consumer group reads parked entries, too.
    members[#members + 1] = member
  end
  if members[#members] ~= newest then table.sort(members) end
  for i = #members, count + 1, -1 do members[i] = nil end

  local lanes = {}
  local taken = {}
  for i, member in ipairs(members) do
    local lane = lane_of[member] or false
    lanes[i] = lane
    if lane then taken[lane.name] = (taken[lane.name] or 0) + 1 end
  end
  for name, number in pairs(taken) do parked.pop(q, name, number) end
  return members, lanes
end

-- Starts the tasks of a priority that have no group. Returns false if the claim is full before that is done.
local function start_ungrouped(q, claim, priority)
  while true do
    local members, lanes = take_oldest(q, claim, priority)
    if not members then return delivery.start_new(q, claim, priority) end
    delivery.start_members(q, claim, members, lanes)
  end
end

-- Returns the members that a round has taken, one of each group in turn, and the turn of each.
local function interleave(round)
  local members = {}
  local turns = {}
  local at = 1
  repeat
    local before = #members
    for _, turn in ipairs(round) do
      if turn.members[at] then
        members[#members + 1] = turn.members[at]
        turns[#turns + 1] = turn
      end
    end
    at = at + 2 -- Each member is followed by its score.
  until #members == before
  return members, turns
end

local function start_grouped(q, claim, priority)
  repeat
    local allowed = allowances(q, claim, config.has_priority, priority)
    if not allowed then break end
    local round = round_robin.begin_round(q, allowed, priority, delivery.capacity(claim), claim.worker)
    delivery.start_members(q, claim, interleave(round))
    for _, turn in ipairs(round) do
      if #turn.members == 0 then claim.skips_left = claim.skips_left - 1 end
    end
    round_robin.end_round(q, round, claim.worker, claim.skips_left <= 0)
  until #round == 0
end

-- Shares the slots of a priority between two sides: the tasks with a group, and those without. The first side gets half
-- of the slots, then the second side gets the rest, and then the first side gets any that remain. The sides alternate
-- in going first. Returns false if the first side has used up `claim.skips_left`, and so may still have tasks that
-- could start.
local function take_turns(q, claim, priority)
  local first = start_grouped
  local second = start_ungrouped
  local next_turns, removed = string.gsub(claim.ungrouped_turns, priority, '')
  if removed > 0 then
    first, second = second, first
  else
    next_turns = next_turns .. priority
  end

  local slots = claim.slots
  local reserved = math.floor(claim.slots / 2)
  claim.slots = slots - reserved
  first(q, claim, priority)
  local has_used_half = claim.slots == 0
  local is_finished = claim.skips_left > 0
  -- Many tasks to park or to drop on one side must not delay the other.
  claim.slots = claim.slots + reserved
  claim.skips_left = queue.BATCH
  if claim.slots < slots then
    claim.ungrouped_turns = next_turns
    if next_turns == '' then
      redis.call('DEL', q.root .. 'turn')
    else
      redis.call('SET', q.root .. 'turn', next_turns)
    end
  end

  second(q, claim, priority)
  if has_used_half then first(q, claim, priority) end
  return is_finished
end

-- Starts ready tasks until the claim is full. Returns true if no task is left that could start.
function selection.start_ready(q, claim, priorities)
  for priority in string.gmatch(ready.without_parked(priorities), '%d+') do
    local has_groups = config.read(q).priorities and allowances(q, claim, config.has_priority, priority)
    local start = has_groups and take_turns or start_ungrouped
    if not start(q, claim, priority) then return false end
  end
  if not config.is_by_name(q) then return true end

  if delivery.capacity(claim) == 0 or eligible.any(q) then return false end
  config.set_has_parked(q, nil)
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
