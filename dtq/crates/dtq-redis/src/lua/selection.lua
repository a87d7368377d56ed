-- selection.lua: chooses the tasks of a claim, in the order that `TaskStore::claim` states. operations/claim.lua describes the
-- argument `claim`.
--
--   turn   exists if the tasks without a group go first in the next claim

local config = require('limits/config')
local delivery = require('delivery')
local eligible = require('limits/eligible')
local parked = require('limits/parked')
local queue = require('queue')
local ready = require('ready')
local round_robin = require('limits/round_robin')

-- The priority that all groups have against other tasks. With that of its first task, one group could delay the others.
local GROUP_PRIORITY = '5'

local selection = {}

local function has_groups(q, name) return config.rules(q, name).has_groups end
local function has_own_lane(q, name) return parked.count(q, name) > 0 end

-- Returns by name how many parked tasks may start, for the names that pass a test. Returns nil if none may.
local function allowances(q, claim, test)
  local names = config.is_by_name(q) and delivery.capacity(claim) > 0 and eligible.candidates(q)
  if not names then return nil end
  local found
  for name in pairs(names) do
    local count = not claim.unknown[name] and test(q, name) and eligible.allowance(q, name) or 0
    if count > 0 then
      found = found or {}
      found[name] = claim.quota_names[name] and math.min(count, claim.quota_left) or count
    end
  end
  return found
end

-- Takes the first `count` parked tasks without a group out of their lanes, down to a priority. Returns their members and lanes.
local function take_oldest(q, allowed, priority, count)
  local members, lane_of, bound = {}, {}, parked.end_of(priority)
  for name, allowance in pairs(allowed) do
    local lane, is_first = { name = name }, not members[1]
    for _, member in ipairs(parked.peek(q, name, bound, math.min(count, allowance))) do
      members[#members + 1], lane_of[member] = member, lane
    end
    if not is_first then table.sort(members) end
    for i = #members, count + 1, -1 do members[i] = nil end
    bound = members[count] or bound
  end

  local lanes, taken = {}, {}
  for i, member in ipairs(members) do
    lanes[i] = lane_of[member]
    taken[lanes[i].name] = (taken[lanes[i].name] or 0) + 1
  end
  for name, number in pairs(taken) do parked.pop(q, name, number) end
  return members, lanes
end

-- Starts the tasks of a priority that have no group. Returns false if the claim is full before that is done.
local function start_ungrouped(q, claim, priority)
  -- Parked tasks are older than the new tasks of their priority.
  repeat
    local allowed = allowances(q, claim, has_own_lane)
    if not allowed then break end
    local members, lanes = take_oldest(q, allowed, priority, delivery.capacity(claim))
    delivery.start_parked(q, claim, members, lanes)
  until not members[1]
  return delivery.start_new(q, claim, priority)
end

-- Returns the members that a round has taken, one of each group in turn, and the turn of each.
local function interleave(round)
  local members, turns = {}, {}
  local at = 1
  repeat
    local before = #members
    for _, turn in ipairs(round) do
      if turn.members[at] then members[#members + 1], turns[#turns + 1] = turn.members[at], turn end
    end
    at = at + 2
  until #members == before
  return members, turns
end

local function start_grouped(q, claim)
  repeat
    local allowed = allowances(q, claim, has_groups)
    if not allowed then break end
    local round = round_robin.begin_round(q, allowed, delivery.capacity(claim))
    delivery.start_parked(q, claim, interleave(round))
    round_robin.end_round(q, round, claim.skips <= 0)
  until not round[1]
end

-- Starts tasks with and without a group. Those whose turn it is get half of the slots, and then what the others have left.
-- Returns false if the first side has more tasks to skip.
local function take_turns(q, claim)
  local first, second = start_grouped, start_ungrouped
  if claim.is_ungrouped_turn then first, second = second, first end

  local slots, reserved = claim.slots, math.floor(claim.slots / 2)
  claim.slots = slots - reserved
  first(q, claim, GROUP_PRIORITY)
  local has_used_half, is_finished = claim.slots == 0, claim.skips > 0
  -- Many tasks to park or to drop on one side must not delay the other.
  claim.slots, claim.skips = claim.slots + reserved, queue.BATCH
  if claim.slots < slots then
    if claim.is_ungrouped_turn then redis.call('DEL', q.root .. 'turn') else redis.call('SET', q.root .. 'turn', '1') end
  end

  second(q, claim, GROUP_PRIORITY)
  if has_used_half then first(q, claim, GROUP_PRIORITY) end
  return is_finished
end

-- Starts ready tasks until the claim is full. Returns true if no task is left that could start.
function selection.start_ready(q, claim, priorities)
  local are_groups_left = config.read(q).groups and allowances(q, claim, has_groups)
  for priority in string.gmatch(ready.without_grouped(priorities), '%d+') do
    if are_groups_left and priority == GROUP_PRIORITY then
      if not take_turns(q, claim) then return false end
      are_groups_left = false
    else
      if are_groups_left and tonumber(priority) < tonumber(GROUP_PRIORITY) then start_grouped(q, claim) end
      if not start_ungrouped(q, claim, priority) then return false end
    end
  end
  if not config.is_by_name(q) then return true end

  if are_groups_left then start_grouped(q, claim) end
  if delivery.capacity(claim) == 0 or eligible.any(q) then return false end
  config.set_has_parked(q, nil)
  return true
end

-- Returns whether the worker could start another task now if it had a slot.
function selection.has_ready(q, claim, priorities)
  return config.is_by_name(q) and eligible.any(q, claim.unknown) or ready.has_unread(q, priorities, claim.last_read)
end

-- Returns whether a task could start if the quota were larger.
function selection.is_over_quota(q, claim)
  for name in pairs(eligible.names(q)) do
    if claim.quota_names[name] then return true end
  end
  return false
end

return selection
