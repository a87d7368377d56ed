-- queue.lua: the state that a call reads from its queue, and the writes at the end of the call.
--
-- A *call* is one execution of an operation. Its state is the table `q`, which `queue.open` returns and most functions
-- take first. `q.root` is the prefix of the queue's keys, and `q.now` is the time of the call in ms.
--
-- The end of a call writes in the order of the contract: records of finished tasks, events and counters, task keys and
-- due times, notification, acknowledgement. Functions of this library collect these in `q` for `queue.close`, and write
-- everything else immediately. The order matters because Redis does not roll back: no other command runs during a call,
-- but if one of its commands fails, the earlier writes stay.
--
--   events     stream, an entry for each call: pairs of a kind of event and task ids. `/2` after an id is the
--              attempt, if not 1.
--   counters   hash: numbers of finished tasks by status, of retries, and of prunable bytes (see finished.lua)
--   wake       sorted set with at most one member: the notification for which idle workers wait. It wakes one of them.
--              `others`, `backlog` and `watch` limit who is woken: see claim.lua.
--   resume     like `wake`, for the claims of resumptions (see resumptions.lua)
--   audit      stream of manual actions
--   clock      the time of a recent call that may have started a wait: see clock_changes.lua

-- BATCH: how many tasks a call promotes, reclaims or skips at most. MAX_TTL: the longest time to live of a key in ms.
local queue = { GROUP = 'workers', BATCH = 128, AUDIT_ENTRIES = 10000, MAX_TTL = 1e13 }

-- Lua's `unpack` fails at about 8,000 values. Lists that are not bounded by BATCH go through `queue.in_parts`.
local MAX_UNPACK = 4096

-- How often the time is recorded, in ms. A smaller change of the clock may go unnoticed.
local CLOCK_INTERVAL = 1000

-- The texts of the integers up to MAX_SMALL that were formatted so far, and of the last large one. A batch repeats
-- them.
local MAX_SMALL = 255
local small_integers = {}
local last_large, last_digits

-- Returns the time of the store in ms, as digits.
function queue.read_time()
  local time = redis.call('TIME')
  local seconds, microseconds = time[1], time[2]
  -- Padded to six digits, the microseconds begin with the three digits of the ms.
  return seconds .. string.sub('00000' .. microseconds, -6, -4)
end

-- Reads `now`, the time of the store in ms, when it is first needed. `now_text` is the same as digits.
local clock = {
  __index = function(q, field)
    if field ~= 'now' and field ~= 'now_text' then return nil end
    q.now_text = queue.read_time()
    q.now = tonumber(q.now_text)
    return q[field]
  end,
}

-- Returns the JSON object in the first line of a text, and the text after that line, if there is any.
function queue.decode(text)
  local line_end = string.find(text, '\n', 1, true)
  if not line_end then return cjson.decode(text) end
  return cjson.decode(string.sub(text, 1, line_end - 1)), string.sub(text, line_end + 1)
end

-- Starts a call. `max_events`: approximate maximum length of the stream of events. Most calls use few of the
-- collections, so each is false until it has an item. Reading a nil field would call `clock.__index`.
--
-- These fields are nil until a file sets them:
--   clock                see `queue.record_time`
--   finished_retention   of all records in `finished`, in ms: `tasks.store_finished` collects only those with the
--                        default
--   other_queues         see workflows.lua
-- Other files add their own caches and pending writes, such as `q.due` in due.lua.
function queue.open(root, max_events)
  return setmetatable({
    root = root,
    max_events = max_events,
    reply = false, -- see protocol.lua
    task_id = false, task_name = false, schedule_name = false, -- what an error names, see protocol.lua
    write_lanes = false, -- a function that runs first: if a later write fails, every entry is in its lane
    finished = false, -- records of finished tasks: fields by key
    events = false, -- kind, list of ids, kind, list of ids, ..
    counters = false,
    deferred = false, -- functions that run after the events
    ended = false, -- entries to acknowledge and delete: lists of ids by stream
    should_notify = false, -- see `queue.notify`
    has_resumptions = false, -- see `queue.notify_resumptions`
    has_new_tasks = false, -- the end of a task has made another one ready, which a claim may not have seen
    sequences = false, -- see ready.lua
    checked_stream = false, -- the priority of the last stream that `ready.is_ahead` found not to be ahead
    config = false, -- see limits/config.lua
  }, clock)
end

-- Formats an integer below 2^31 as an argument of a command. The server is slow to format a number itself.
function queue.integer(number)
  local text = small_integers[number] or string.format('%d', number)
  if number >= 0 and number <= MAX_SMALL then small_integers[number] = text end
  return text
end

-- Formats an integer of any size. Some servers would write a round one with an exponent.
function queue.digits(number)
  if number < 1e9 then return small_integers[number] or queue.integer(number) end
  if number ~= last_large then
    -- `%d` is much faster than `%.0f`, but may have only 32 bits.
    local low = number % 1e9
    last_large = number
    last_digits = string.format('%d%09d', (number - low) / 1e9, low)
  end
  return last_digits
end

-- Returns the items of a list, which may be nil, as a set.
function queue.set_of(list)
  local set = {}
  if not list then return set end
  for i = 1, #list do set[list[i]] = true end
  return set
end

-- Converts a list of alternating names and values, as commands return it, to the values by name.
function queue.by_name(fields)
  local values = {}
  for i = 1, #fields, 2 do values[fields[i]] = fields[i + 1] end
  return values
end

-- Returns the values of a hash by field.
function queue.read_hash(key)
  return queue.by_name(redis.call('HGETALL', key))
end

-- Returns the lowest score in a sorted set; nil if the set is empty.
function queue.first_score(key)
  local _, score = unpack(redis.call('ZRANGE', key, '0', '0', 'WITHSCORES'))
  return tonumber(score)
end

-- Appends the items of `more` to a list, and returns it. Without a list, returns `more` itself.
function queue.extend(list, more)
  if not list then return more end
  local length = #list
  for i = 1, #more do list[length + i] = more[i] end
  return list
end

-- Records the time, so that clock_changes.lua notices if the clock is set back. A call that starts a wait, such as a
-- delay or a lease, must do so. `q.clock`: the recorded time, if the call has read it.
function queue.record_time(q)
  q.clock = q.clock or tonumber(redis.call('GET', q.root .. 'clock') or 0)
  if q.now < q.clock + CLOCK_INTERVAL then return end
  q.clock = q.now
  redis.call('SET', q.root .. 'clock', q.now)
end

-- Returns the name of the queue.
function queue.name(q)
  return string.match(q.root, '{(.*)}')
end

-- Converts between the ids in keys and those that clients know, which begin with the name of the queue. `id` may be
-- nil.
function queue.full_id(q, id) return id and queue.name(q) .. ':' .. id end
function queue.local_id(id) return string.match(id, ':(.*)') end

-- Adds an event for each first attempt in a list of ids. Takes ownership of the list. Consecutive events of one kind
-- share a list in `q.events`.
function queue.add_events(q, kind, ids)
  local events = q.events
  local last_kind = events and events[#events - 1]
  if last_kind == kind then
    queue.extend(events[#events], ids)
  else
    q.events = queue.extend(events, { kind, ids })
  end
end

-- Adds an event of a task.
function queue.event(q, kind, id, attempt)
  if attempt ~= 1 then id = id .. '/' .. queue.digits(attempt) end
  local events = q.events
  local last_kind = events and events[#events - 1]
  if last_kind ~= kind then return queue.add_events(q, kind, { id }) end
  local last_ids = events[#events]
  last_ids[#last_ids + 1] = id
end

-- Changes a counter.
function queue.count(q, name, by)
  q.counters = q.counters or {}
  q.counters[name] = (q.counters[name] or 0) + by
end

-- Calls a function with `q` after the events are written.
function queue.defer(q, callback)
  q.deferred = queue.extend(q.deferred, { callback })
end

-- Notifies one idle worker at the end of the call.
function queue.notify(q)
  q.should_notify = true
end

-- Notifies one worker that waits for resumptions at the end of the call.
function queue.notify_resumptions(q)
  q.has_resumptions = true
end

-- Calls `send` with the values of a list, in as many parts as `unpack` needs. Pairs stay together.
function queue.in_parts(list, send)
  for first = 1, #list, MAX_UNPACK do send(unpack(list, first, math.min(#list, first + MAX_UNPACK - 1))) end
end

-- Changes a sorted set. `times` has the new score of each member, or false to remove it. `option` is an option of ZADD.
function queue.write_times(key, times, option)
  local added = {}
  local removed = {}
  for member, time in pairs(times) do
    if time then
      added[#added + 1] = queue.digits(time)
      added[#added + 1] = member
    else
      removed[#removed + 1] = member
    end
  end
  -- `CH` stands in for a missing option. It changes only the reply, which is not used.
  queue.in_parts(added, function(...) redis.call('ZADD', key, option or 'CH', ...) end)
  queue.in_parts(removed, function(...) redis.call('ZREM', key, ...) end)
end

-- Acknowledges and deletes entries at the end of the call. Takes ownership of `ids`.
function queue.acknowledge(q, stream, ids)
  q.ended = q.ended or {}
  q.ended[stream] = queue.extend(q.ended[stream], ids)
end

-- Adds a manual action to the audit log. `audit`: see protocol.lua. `count`: the number of tasks that changed.
-- `action`, if given, replaces the one in `audit`.
function queue.audit(q, audit, count, action)
  redis.call('XADD', q.root .. 'audit', 'MAXLEN', '~', queue.AUDIT_ENTRIES, '*',
    'action', action or audit.action, 'target', audit.target, 'tasks', count,
    'actor', audit.actor, 'reason', audit.reason)
end

local function write_finished(q)
  for key, fields in pairs(q.finished) do
    queue.in_parts(fields, function(...) redis.call('HSET', key, ...) end)
    redis.call('PEXPIRE', key, queue.integer(q.finished_retention))
  end
end

local function write_events(q)
  local events = q.events
  for i = 2, #events, 2 do events[i] = table.concat(events[i], ' ') end
  queue.in_parts(events, function(...)
    redis.call('XADD', q.root .. 'events', 'MAXLEN', '~', q.max_events, '*', ...)
  end)
end

local function write_counters(q)
  for name, by in pairs(q.counters) do
    if by ~= 0 then redis.call('HINCRBY', q.root .. 'counters', name, queue.integer(by)) end
  end
end

local function delete_ended(q)
  for stream, ids in pairs(q.ended) do
    queue.in_parts(ids, function(...)
      redis.call('XACK', stream, queue.GROUP, ...)
      redis.call('XDEL', stream, ...)
    end)
  end
end

-- Writes everything that the call collected. Returns true if the call notifies a worker, but no worker has taken the
-- previous notification yet.
function queue.close(q)
  if q.write_lanes then q.write_lanes(q) end
  if q.finished then write_finished(q) end
  if q.events then write_events(q) end
  if q.counters then write_counters(q) end
  if q.deferred then
    for _, callback in ipairs(q.deferred) do callback(q) end
  end
  local is_untaken = q.should_notify and redis.call('ZADD', q.root .. 'wake', '0', 'claim') == 0
  if q.has_resumptions then redis.call('ZADD', q.root .. 'resume', '0', 'claim') end
  if q.ended then delete_ended(q) end
  return is_untaken
end

-- Like `close`, for a call that continues. The notifications and `write_lanes` stay set, because repeating them is
-- harmless.
function queue.flush(q)
  queue.close(q)
  q.finished = false
  q.events = false
  q.counters = false
  q.deferred = false
  q.ended = false
  q.other_queues = nil
end

-- Lets a key expire in a number of ms, which may be infinite.
function queue.expire(key, ms)
  if ms == math.huge then redis.call('PERSIST', key) else redis.call('PEXPIRE', key, queue.digits(ms)) end
end

return queue
