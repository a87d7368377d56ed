-- limits/parked.lua: the parked tasks of each lane. They wait for a limit, for the turn of their group or of begun
-- work, or for a worker that knows them. Their status is `queued`.
--
--   parked:<lane>    sorted set: a member for each parked task. All scores are 0, and the members sort in the order in
--                    which the tasks start. Their entries stay in the stream, but are not in its pending list. A group
--                    has one set for each priority, so its lane is `<name> <priority> <group>` here.
--
-- State of a call: `q.parked`, the additions that are not written yet, both as a list and by lane. Each has the `name`,
-- the `rotation` and the `group` of its lane, and the arguments of a ZADD.

local queue = require('queue')
local ready = require('ready')

-- A member begins with the *rank* of its stream, so that urgent tasks sort first: 11 for priority 9, up to 20 for
-- priority 0. Reclaimed and rate-limited tasks have FIRST_RANK.
local FIRST_RANK = '10'
local RANKS = {}
for i = 1, #ready.STREAMS do RANKS[ready.STREAMS[i]] = FIRST_RANK end
for priority = 0, 9 do
  local rank = '' .. 20 - priority
  RANKS['' .. priority] = rank
  RANKS[ready.PARKED['' .. priority]] = rank
end

local parked = {}

local function key(q, lane) return q.root .. 'parked:' .. lane end

-- Returns the member for an entry. `ready.parse_sortable` reads it. The digit after the rank is 1 to 3 (see
-- `ready.sortable`), or 0 for begun work, which so has its own range in each rank.
function parked.member_of(entry, is_begun)
  local member = ready.sortable(entry, RANKS)
  return is_begun and string.sub(member, 1, 2) .. '0' .. string.sub(member, 4) or member
end

-- Returns the texts between which the members of a priority are: its `begun` work, its `other` tasks, or `all`. The
-- first and the last include higher priorities.
function parked.range(priority, kind)
  local rank = RANKS[priority]
  return kind == 'other' and rank .. '1' or '', rank .. (kind == 'begun' and '1' or '9')
end

-- Returns the stored number of parked tasks.
function parked.count(q, lane)
  return redis.call('ZCARD', key(q, lane))
end

-- Returns up to `count` members that sort between `from` and `bound`.
function parked.peek(q, lane, from, bound, count)
  return redis.call('ZRANGEBYLEX', key(q, lane), '(' .. from, '(' .. bound, 'LIMIT', '0', queue.integer(count))
end

-- Removes up to `count` members from the front. Returns a list in which each is followed by its score.
function parked.pop(q, lane, count)
  return redis.call('ZPOPMIN', key(q, lane), queue.integer(count))
end

-- Puts back a member that `parked.pop` has removed.
function parked.restore(q, lane, member)
  redis.call('ZADD', key(q, lane), '0', member)
end

-- Buffers a member for the lane of a task name, or of a group in one of its rotations. Returns the number of buffered
-- members.
function parked.add(q, member, name, rotation, group)
  local lane = group and rotation .. ' ' .. group or name
  if not q.parked then q.parked = { count = 0, by_lane = {} } end
  local all = q.parked
  all.count = all.count + 1
  local added = all.by_lane[lane] -- Its items are the arguments of the lane's ZADD: scores and members.
  if added then
    added[#added + 1] = '0'
    added[#added + 1] = member
  else
    added = { '0', member, name = name, rotation = rotation, group = group, lane = lane, growth = 0 }
    all.by_lane[lane] = added
    all[#all + 1] = added
  end
  return all.count
end

-- Removes stored members. Returns false if none was in the lane.
function parked.remove(q, lane, ...)
  return redis.call('ZREM', key(q, lane), ...) > 0
end

-- Writes the additions. Returns them, each with the `growth` of its lane.
function parked.flush(q)
  local all = q.parked or {}
  for _, added in ipairs(all) do added.growth = redis.call('ZADD', key(q, added.lane), unpack(added)) end
  q.parked = nil
  return all
end

return parked
