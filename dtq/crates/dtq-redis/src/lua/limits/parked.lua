-- limits/parked.lua: the parked tasks of each lane. They wait for a limit, for their group to be served, or for a worker
-- that knows them. Their status is `queued`.
--
--   parked:<lane>    sorted set: a member for each parked task. All scores are 0, and the members sort in the order in which
--                    the tasks start. Their entries stay in the stream, but are not in its pending list.
--
-- State of a call, in `q.parked`. Writes are buffered until `parked.flush`, so that a lane costs a few commands for all of
-- its tasks. These commands get their numbers as text, because the server is slow to format a number.
--
--   changes   by lane: `added`, the arguments of a ZADD, and `removed`, the number of removed tasks
--   pages     by lane: its first members as the call has read them, and how many of them are `taken` but not yet deleted
--   empty     the set of task names that have no parked task without a group

local ready = require('ready')

local ZEROS = '00000000000000000000'

local parked = {}

local function key(q, lane) return q.root .. 'parked:' .. lane end

local function state(q)
  if not q.parked then q.parked = { changes = {}, pages = {}, empty = {} } end
  return q.parked
end

local function changes_of(q, lane)
  local changes = state(q).changes
  if not changes[lane] then changes[lane] = { added = {}, removed = 0 } end
  return changes[lane]
end

-- Returns the member for an entry: 2 digits of rank (0 for the highest priority), 15 of time, 20 of the entry's sequence
-- number, a space, and the entry.
function parked.member(entry)
  local priority, time, number = string.match(entry, '^(%d+)%-(%d+)%-(%d+)$')
  local rank = string.format('%02d', ready.FRONT - priority)
  return rank .. string.sub(ZEROS, 1, 15 - #time) .. time .. string.sub(ZEROS, 1, 20 - #number) .. number .. ' ' .. entry
end

-- Returns the rank and the time of a member.
function parked.rank_and_time(member)
  return string.sub(member, 1, 2), string.sub(member, 3, 17)
end

-- Returns the part of a member that orders the tasks of the same ms.
function parked.sequence(member)
  return string.sub(member, 18)
end

-- Returns the entry of a member.
function parked.entry(member)
  return string.sub(member, 39)
end

-- Returns the stored number of parked tasks.
function parked.count(q, lane)
  return redis.call('ZCARD', key(q, lane))
end

-- Deletes the members that were taken from a lane's page, and drops the page.
local function close_page(q, lane)
  local pages = state(q).pages
  local page = pages[lane]
  if page and page.taken > 0 then redis.call('ZREM', key(q, lane), unpack(page, 1, page.taken)) end
  pages[lane] = nil
end

-- Returns the first member of a task name's own lane, if it has one.
function parked.first_of_name(q, name)
  local empty = state(q).empty
  if empty[name] then return nil end
  local first = redis.call('ZRANGE', key(q, name), '0', '0')[1]
  empty[name] = not first
  return first
end

-- Returns the first member of a group's lane, if it has one. `prefetch`: how many more the call will probably need.
function parked.first_of_group(q, lane, prefetch)
  local pages = state(q).pages
  local page = pages[lane]
  if not page or page.taken == #page then
    close_page(q, lane)
    page = redis.call('ZRANGE', key(q, lane), '0', string.format('%d', prefetch))
    page.taken = 0
    pages[lane] = page
  end
  return page[page.taken + 1]
end

-- Adds an entry to a lane.
function parked.add(q, lane, entry)
  local added = changes_of(q, lane).added
  added[#added + 1] = '0'
  added[#added + 1] = parked.member(entry)
end

-- Removes a member. Returns false if it was not in the lane.
function parked.remove(q, lane, member)
  local page = state(q).pages[lane]
  if page and page[page.taken + 1] == member then
    page.taken = page.taken + 1
  else
    close_page(q, lane)
    if redis.call('ZREM', key(q, lane), member) == 0 then return false end
  end

  local changes = changes_of(q, lane)
  changes.removed = changes.removed + 1
  return true
end

-- Returns whether any lane has changed since the last flush.
function parked.has_changes(q)
  return next(state(q).changes) ~= nil
end

-- Writes the changes and drops the state. Returns by how many tasks each changed lane has grown.
function parked.flush(q)
  local growth = {}
  for lane, changes in pairs(state(q).changes) do
    close_page(q, lane)
    local added = changes.added[1] and redis.call('ZADD', key(q, lane), unpack(changes.added)) or 0
    growth[lane] = added - changes.removed
  end
  q.parked = nil
  return growth
end

return parked
