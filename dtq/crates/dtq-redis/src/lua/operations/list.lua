-- list.lua: lists the tasks with a status.
-- Request  status, after (a position in the last reply), count (of tasks to examine), newest_first,
--          only_unfinished_sagas; name and group (tasks that cannot have them are left out)
-- Reply    now, next (the position to continue from), tasks: each with its id, position and summary (attached, see
--          ../tasks.lua)
--
-- A call returns early if it has read many bytes, because a stream is read with its payloads.
--
-- BY_STATUS, at the end of this file, has a function for each place where tasks are stored. Each returns whether it has
-- reached the end. They share a `listing`, which has the `status`, the direction `is_newest`, the `budget` of tasks to
-- examine, the position `reached`, the name of the stream of `dead_letters`, `needles`, and `add(id, summary)`.

local due = require('due')
local finished = require('finished')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

-- Matches a text up to the first character that JSON may escape.
local PLAIN_START = '^[%w_.:-]*'

-- Returns the texts that each stored form of a matching task contains.
local function needles_of(request)
  local needles = { request.name and string.match(request.name, PLAIN_START) }
  local group = request.group and string.match(request.group, PLAIN_START)
  needles[#needles + 1] = group and '"' .. group .. (group == request.group and '"' or '')
  return needles
end

-- Returns false if the task with this head, record or summary does not match. Decoding it would cost several times as
-- much as reading it.
local function may_match(listing, text)
  for i = 1, #listing.needles do
    if not string.find(text, listing.needles[i], 1, true) then return false end
  end
  return true
end

-- Calls `visit(id, fields)` for the entries of a stream between two ids. `visit` returns the size of the entry, or nil
-- to stop. Also stops after too many bytes. Returns whether it reached the end.
local function each_entry(stream, low, high, is_newest, visit)
  local count = 1
  local bytes = 0
  while true do
    local page
    if is_newest then
      page = redis.call('XREVRANGE', stream, high, low, 'COUNT', count)
    else
      page = redis.call('XRANGE', stream, low, high, 'COUNT', count)
    end
    for _, entry in ipairs(page) do
      local size = visit(entry[1], entry[2])
      if not size then return false end
      bytes = bytes + size
      if bytes > ready.BYTES then return false end
    end
    if #page < count then return true end
    local last = '(' .. page[#page][1]
    if is_newest then
      high = last
    else
      low = last
    end
    -- Pages grow fourfold, but only up to about a quarter of the byte limit.
    local estimated_size = bytes / count + 1
    local fitting = math.max(1, math.floor(ready.BYTES / 4 / estimated_size))
    count = math.min(queue.BATCH, fitting, count * 4)
  end
end

-- Like `each_entry`, for the entries of running tasks.
local function each_running(stream, low, high, is_newest, visit)
  local group = ready.group(stream)
  local bytes = 0
  if not group then return true end
  -- XPENDING cannot start at the end. There are no more running tasks than the workers have slots.
  local count = is_newest and group.pending + 1 or queue.BATCH
  local running = redis.call('XPENDING', stream, ready.GROUP, low, high, count)
  for i = 1, #running do
    local id = running[is_newest and #running + 1 - i or i][1]
    local entry = redis.call('XRANGE', stream, id, id)[1]
    local size = visit(id, entry and entry[2])
    if not size then return false end
    bytes = bytes + size
    if bytes > ready.BYTES then return false end
  end
  return #running < count
end

-- Returns a page of the ready or running entries of a stream after an id. It `is_complete` if there are no others. It
-- skips those that cannot match or were deleted by hand. If the last one is skipped, it is included without its fields,
-- so that the listing continues after it.
local function read_stream(q, listing, priority, from)
  local low = '-'
  local high = '+'
  if from and listing.is_newest then
    high = '(' .. from
  elseif from then
    low = '(' .. from
  end
  local each = listing.status == 'running' and each_running or each_entry
  local entries = {}
  local function add(id, fields)
    local time, number = string.match(id, '^(%d+)%-(%d+)$')
    entries[#entries + 1] = {
      name = priority .. '-' .. id, fields = fields, time = tonumber(time), number = tonumber(number),
    }
  end
  local count, skipped = 0, nil
  local is_complete = each(ready.key(q, priority), low, high, listing.is_newest, function(id, fields)
    if count > listing.budget then return nil end
    count = count + 1
    skipped = id
    if fields and may_match(listing, tasks.head_of_entry(fields)) then
      skipped = nil
      add(id, fields)
    end
    return fields and #fields[2] or 0
  end)
  if skipped then add(skipped) end
  return { entries = entries, at = 1, is_complete = is_complete }
end

-- Returns whether a listing shows one entry before another.
local function precedes(listing, one, other)
  if listing.is_newest then one, other = other, one end
  if one.time ~= other.time then return one.time < other.time end
  return one.number < other.number
end

-- Removes and returns the next entry of several pages. Returns nil at their end, or if one of them must be continued
-- first.
local function next_entry(listing, pages)
  local first, its_page
  for _, page in ipairs(pages) do
    local entry = page.entries[page.at]
    if not entry and not page.is_complete then return nil end
    if entry and (not first or precedes(listing, entry, first)) then
      first = entry
      its_page = page
    end
  end
  if first then its_page.at = its_page.at + 1 end
  return first
end

-- Lists the ready or running tasks of a priority. Its two streams share one sequence of ids.
local function list_priority(q, listing, priority, from, exists)
  local function read(stream)
    if stream and exists(stream) then return read_stream(q, listing, stream, from) end
    return { entries = {}, at = 1, is_complete = true }
  end
  local unparked = read(priority)
  local parked = read(ready.PARKED[priority])
  while true do
    local entry = next_entry(listing, { unparked, parked })
    if not entry then return unparked.is_complete and parked.is_complete end
    if listing.budget == 0 then return false end
    listing.budget = listing.budget - 1
    listing.reached = entry.name
    if entry.fields and (listing.status == 'running' or not ready.owner(q, entry.name)) then
      local task = tasks.load(q, entry.name, entry.fields)
      task.status = listing.status
      listing.add(task.id, tasks.summary(task))
    end
  end
end

-- Lists ready or running tasks, one priority after another. A cursor is the name of an entry.
local function list_streams(q, listing, cursor)
  local stream, from = string.match(cursor, '^(%d+)%-(.+)$')
  local first = ready.CANCELLED
  local last = 0
  local direction = -1
  if listing.is_newest then
    first = 0
    last = ready.CANCELLED
    direction = 1
  end
  local existing = redis.call('GET', q.root .. 'priorities')
  local function exists(name)
    return not existing or string.find(' ' .. existing .. ' ', ' ' .. name .. ' ', 1, true)
  end
  for priority = math.min(ready.UNPARKED[stream] or stream or first, ready.CANCELLED), last, direction do
    if not list_priority(q, listing, queue.integer(priority), from, exists) then return false end
    from = nil
  end
  return true
end

-- Returns whether a member comes before another one with the same score. The `<` operator would use the server's
-- locale.
local function sorts_before(member, other)
  for i = 1, #other do
    local byte = string.byte(member, i) or -1
    local other_byte = string.byte(other, i)
    if byte ~= other_byte then return byte < other_byte end
  end
  return false
end

-- Returns the number of members of a sorted set before a position. `bound`: `inclusive` or `exclusive`.
local function rank(key, time, member, bound)
  local low = redis.call('ZCOUNT', key, '-inf', '(' .. time)
  local high = redis.call('ZCOUNT', key, '-inf', time)
  while low < high do
    local middle = math.floor((low + high) / 2)
    local found = redis.call('ZRANGE', key, middle, middle)[1]
    if sorts_before(found, member) or (bound == 'inclusive' and found == member) then
      low = middle + 1
    else
      high = middle
    end
  end
  return low
end

-- Lists delayed, retrying or waiting tasks. A cursor is `<due time> <id>`.
local function list_due(q, listing, cursor)
  local time, member = string.match(cursor, '^(%S+) (.+)$')
  local key = due.key(q, listing.status)
  local total = redis.call('ZCARD', key)
  local at = 0
  local bytes = 0
  if listing.is_newest then
    local preceding = time and rank(key, time, member, 'exclusive') or total
    at = preceding - 1
  elseif time then
    at = rank(key, time, member, 'inclusive')
  end
  local step = listing.is_newest and -1 or 1
  local page, in_page = {}, 1
  while at >= 0 and at < total do
    if listing.budget == 0 or bytes > ready.BYTES then return false end
    if in_page > #page then
      local first = listing.is_newest and total - 1 - at or at
      page = redis.call(listing.is_newest and 'ZREVRANGE' or 'ZRANGE', key, first, first + queue.BATCH, 'WITHSCORES')
      in_page = 1
    end
    local id = page[in_page]
    listing.budget = listing.budget - 1
    listing.reached = page[in_page + 1] .. ' ' .. id
    local text = listing.needles[1] and tasks.text(q, id) or ''
    local task = may_match(listing, text) and tasks.find_unfinished(q, id)
    bytes = bytes + #(task and task.payload or text)
    if task and task.status == listing.status then listing.add(task.id, tasks.summary(task)) end
    at = at + step
    in_page = in_page + 2
  end
  return true
end

-- Lists dead letters. Those whose retention is over remain in the stream until a claim trims it.
local function list_dead(q, listing, cursor)
  local low, high = '-', '+'
  if cursor ~= '' and listing.is_newest then
    high = '(' .. cursor
  elseif cursor ~= '' then
    low = '(' .. cursor
  end

  return each_entry(q.root .. listing.dead_letters, low, high, listing.is_newest, function(entry, fields)
    if listing.budget == 0 then return nil end
    listing.budget = listing.budget - 1
    listing.reached = entry
    local is_old = tonumber(string.match(entry, '^%d+')) <= q.now - tasks.DEAD_LETTER_RETENTION
    if is_old and tasks.time_left(q, fields[2]) == 0 then return 0 end
    local summary = fields[4] or '' -- Another program may have added the entry.
    if may_match(listing, summary) then listing.add(fields[2], summary) end
    return #summary
  end)
end

-- Returns a text by which ids sort in the order of their enqueues. Each number follows its length as two digits.
local function sort_key(id)
  local priority, time, number = string.match(id, '^(%d+)%-(%d+)%-(%d+)$')
  return priority and queue.integer(10 + #time) .. time .. queue.integer(10 + #number) .. number .. priority
end

-- Returns a set of ids as a list in the order of the listing. `last`: the id after which it begins, or nil.
local function sorted_after(listing, ids, last)
  local keys, id_of, list = {}, {}, {}
  local from = last and sort_key(last)
  for id in pairs(ids) do
    local key = sort_key(id)
    if key and (not from or key ~= from and (key < from) == listing.is_newest) then
      keys[#keys + 1] = key
      id_of[key] = id
    end
  end
  table.sort(keys) -- A function that compares would take most of the time.
  for i = 1, #keys do list[i] = id_of[keys[listing.is_newest and #keys + 1 - i or i]] end
  return list
end

-- Lists finished tasks other than dead letters. The summary of a damaged record is empty.
local function list_finished(q, listing, cursor)
  local expiry, last = string.match(cursor, '^(%d+) (.+)$')
  expiry = tonumber(expiry) or finished.next_expiry(q, listing.status, nil, listing.is_newest)
  local bytes = 0
  while expiry do
    for _, id in ipairs(sorted_after(listing, finished.expiring_at(q, listing.status, expiry), last)) do
      if listing.budget == 0 or bytes > ready.BYTES then return false end
      listing.budget = listing.budget - 1
      listing.reached = queue.digits(expiry) .. ' ' .. id
      local text = listing.needles[1] and tasks.finished_text(q, id) or ''
      local task = may_match(listing, text) and tasks.find_finished(q, id)
      if not task then bytes = bytes + #text end
      -- A damaged record has no status or expiry to compare, and no summary.
      if task and (task.defect or task.status == listing.status and finished.expiry(task) == expiry) then
        listing.add(id, task.defect and '' or tasks.summary(task))
        bytes = bytes + #task.payload + #(task.result or '')
      end
    end
    expiry = finished.next_expiry(q, listing.status, expiry, listing.is_newest)
    last = nil
  end
  return true
end

local BY_STATUS = {
  queued = list_streams, running = list_streams, delayed = list_due, retrying = list_due, waiting = list_due,
  dead_lettered = list_dead,
  succeeded = list_finished, failed = list_finished, cancelled = list_finished, expired = list_finished,
}

return protocol.operation(function(q, request)
  local found = {}
  local listing = {
    status = request.status, budget = request.count, is_newest = request.newest_first == true,
    reached = request.after, needles = needles_of(request),
    dead_letters = request.only_unfinished_sagas and 'unfinished_sagas' or 'dead',
  }
  function listing.add(id, summary)
    found[#found + 1] = { id = id, position = listing.reached, summary = protocol.attach(q, summary) }
  end
  local is_complete = BY_STATUS[request.status](q, listing, request.after or '')
  return { now = q.now, next = not is_complete and listing.reached or nil, tasks = found }
end)
