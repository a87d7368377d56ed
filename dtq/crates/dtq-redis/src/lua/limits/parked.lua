-- limits/parked.lua: the parked tasks of each lane. They wait for a limit, for their group to be served, or for a worker
-- that knows them. Their status is `queued`.
--
--   parked:<lane>    sorted set: a member for each parked task. All scores are 0, and the members sort in the order in which
--                    the tasks start. Their entries stay in the stream, but are not in its pending list.
--
-- State of a call: `q.parked`, the additions that are not written yet, both as a list and by lane. Each has the `name` and the
-- `group` of its lane, and the arguments of a ZADD.

local config = require('limits/config')
local queue = require('queue')
local ready = require('ready')

-- The rank of each priority's streams. Reclaimed and rate-limited tasks have FIRST_RANK.
local FIRST_RANK = '10'
local RANKS = {}
for priority = 0, 9 do
  local rank = '' .. 20 - priority
  RANKS['' .. priority], RANKS[ready.GROUPED['' .. priority]] = rank, rank
end

-- Numbers sort as text if they begin with their length.
local LENGTHS = {}
for length = 1, 20 do LENGTHS[length] = '' .. 10 + length end

local parked = {}

local function key(q, lane) return q.root .. 'parked:' .. lane end

-- Returns the member for an entry: its rank, its time and its sequence number, a space, and its stream.
local function member_of(entry)
  local priority, time, number = string.match(entry, '^(%d+)%-(%d+)%-(%d+)$')
  return (RANKS[priority] or FIRST_RANK) .. LENGTHS[#time] .. time .. '-' .. LENGTHS[#number] .. number .. ' ' .. priority
end

-- Returns the stream of a member, and its id in it.
function parked.locate(member)
  local time, number, priority = string.match(member, '^....(%d+%-)..(%d+) (%d+)$')
  return priority, priority and time .. number
end

-- Returns a text that sorts after the members with a priority, and before those with a lower one.
function parked.end_of(priority)
  return (RANKS[priority] or FIRST_RANK) .. '9'
end

-- Returns the stored number of parked tasks.
function parked.count(q, lane)
  return redis.call('ZCARD', key(q, lane))
end

-- Returns up to `count` members that sort before `bound`.
function parked.peek(q, lane, bound, count)
  return redis.call('ZRANGEBYLEX', key(q, lane), '-', '(' .. bound, 'LIMIT', '0', queue.integer(count))
end

-- Removes up to `count` members from the front. Returns a list in which each is followed by its score.
function parked.pop(q, lane, count)
  return redis.call('ZPOPMIN', key(q, lane), queue.integer(count))
end

-- Adds an entry to the lane of a task name, or of one of its groups. Returns the number of unwritten additions.
function parked.add(q, entry, name, group)
  local lane = group and config.lane(name, group) or name
  local all = q.parked or { count = 0, by_lane = {} }
  all.count = all.count + 1
  local added = all.by_lane[lane]
  if added then
    added[#added + 1] = '0'
    added[#added + 1] = member_of(entry)
  else
    added = { '0', member_of(entry), name = name, group = group, lane = lane, growth = 0 }
    q.parked, all.by_lane[lane], all[#all + 1] = all, added, added
  end
  return all.count
end

-- Removes a stored entry. Returns false if it was not in the lane.
function parked.remove(q, lane, entry)
  return redis.call('ZREM', key(q, lane), member_of(entry)) == 1
end

-- Writes the additions. Returns them, each with the `growth` of its lane.
function parked.flush(q)
  local all = q.parked or {}
  for _, added in ipairs(all) do added.growth = redis.call('ZADD', key(q, added.lane), unpack(added)) end
  q.parked = nil
  return all
end

return parked
