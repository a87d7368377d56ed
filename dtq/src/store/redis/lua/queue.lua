-- queue.lua: the state that a call reads from its queue, and the writes at the end of the call.
--
-- The end of a call writes in the order of the contract: records of finished tasks, events and counters, task keys and
-- due times, notification, acknowledgement. Functions of this library collect these in `q` for `queue.close`, and write
-- everything else immediately.
--
--   events     stream, an entry for each call: pairs of a kind of event and task ids. `/2` after an id is the
--              attempt, if not 1.
--   counters   hash: numbers of tasks by status, of retries, of missed schedule runs, and of bytes (see retained.lua)
--   wake       sorted set with at most one member: the notification for which idle workers wait. It wakes one of them.
--              `others`, `backlog` and `watch` limit who is woken: see claim.lua.
--   resume     like `wake`, for the claims of resumptions (see resumptions.lua)
--   audit      stream of manual actions
--   clock      the time of a recent call that may have started a wait: see clock_steps.lua

-- BATCH: how many tasks a call promotes, reclaims or skips at most. MAX_TTL: the longest time to live of a key in ms.
local queue = { GROUP = 'workers', BATCH = 128, AUDIT_ENTRIES = 10000, MAX_TTL = 1e13 }

-- Lua's `unpack` fails at about 8,000 values. Lists that are not bounded by BATCH go through `queue.call_with`.
local MAX_UNPACK = 4096

-- How often the time is recorded, in ms. A shorter step of the clock may go unnoticed.
local CLOCK_INTERVAL = 1000

-- Reads `now`, the time of the store in ms, when it is first needed.
local clock = {
  __index = function(q, field)
    if field ~= 'now' then return nil end
    local time = redis.call('TIME')
    q.now = time[1] * 1000 + math.floor(time[2] / 1000)
    return q.now
  end,
}

-- Returns the JSON object in the first line of a text, and the text after that line, if there is any.
function queue.decode(text)
  local line_end = string.find(text, '\n', 1, true)
  if not line_end then return cjson.decode(text) end
  return cjson.decode(string.sub(text, 1, line_end - 1)), string.sub(text, line_end + 1)
end

-- Starts a call. `max_events`: approximate maximum length of the stream of events.
function queue.open(root, max_events)
  return setmetatable({
    root = root,
    max_events = max_events,
    finished = {}, -- records of finished tasks: fields by key
    events = {}, -- kind, list of ids, kind, list of ids, ..
    counters = {},
    deferred = {}, -- functions that run after the events
    ended = {}, -- entries to acknowledge and delete: lists of ids by stream
  }, clock)
end

-- Records the time of a call that may start a wait. `q.clock`: the recorded time, if the call has read it.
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

-- Adds an event of a task.
function queue.event(q, kind, id, attempt)
  local events = q.events
  if events[#events - 1] ~= kind then
    events[#events + 1] = kind
    events[#events + 1] = {}
  end
  local ids = events[#events]
  ids[#ids + 1] = attempt == 1 and id or id .. '/' .. attempt
end

-- Changes a counter.
function queue.count(q, name, by)
  q.counters[name] = (q.counters[name] or 0) + by
end

-- Runs a function after the events are written.
function queue.defer(q, callback)
  q.deferred[#q.deferred + 1] = callback
end

-- Notifies one idle worker at the end of the call.
function queue.notify(q)
  q.notified = true
end

-- Notifies one worker that waits for resumptions at the end of the call.
function queue.notify_resumptions(q)
  q.has_resumptions = true
end

-- Sends a command with the values of a list after its first arguments, in as many parts as `unpack` needs. Pairs stay together.
function queue.call_with(list, ...)
  for first = 1, #list, MAX_UNPACK do
    local command = { ... }
    for i = first, math.min(#list, first + MAX_UNPACK - 1) do command[#command + 1] = list[i] end
    redis.call(unpack(command))
  end
end

-- Acknowledges and deletes an entry at the end of the call.
function queue.acknowledge(q, stream, id)
  local ids = q.ended[stream] or {}
  ids[#ids + 1] = id
  q.ended[stream] = ids
end

-- Adds a manual action to the audit log. `by`: the actor and the reason. `tasks`: the number of tasks that changed.
function queue.audit(q, action, target, tasks, by)
  redis.call('XADD', q.root .. 'audit', 'MAXLEN', '~', queue.AUDIT_ENTRIES, '*',
    'action', action, 'target', target, 'tasks', tasks, 'actor', by[1], 'reason', by[2])
end

local function write_events(q)
  local events = q.events
  if not events[1] then return end
  for i = 2, #events, 2 do events[i] = table.concat(events[i], ' ') end
  queue.call_with(events, 'XADD', q.root .. 'events', 'MAXLEN', '~', q.max_events, '*')
end

-- Writes everything that the call collected. Returns true if the call notifies a worker, but no worker has taken the
-- previous notification yet.
function queue.close(q)
  for key, fields in pairs(q.finished) do
    queue.call_with(fields, 'HSET', key)
    redis.call('PEXPIRE', key, q.finished_retention)
  end
  write_events(q)
  for name, by in pairs(q.counters) do
    if by ~= 0 then redis.call('HINCRBY', q.root .. 'counters', name, by) end
  end
  for _, callback in ipairs(q.deferred) do callback() end
  local is_untaken = q.notified and redis.call('ZADD', q.root .. 'wake', 0, 'claim') == 0
  if q.has_resumptions then redis.call('ZADD', q.root .. 'resume', 0, 'claim') end
  for stream, ids in pairs(q.ended) do
    queue.call_with(ids, 'XACK', stream, queue.GROUP)
    queue.call_with(ids, 'XDEL', stream)
  end
  return is_untaken
end

return queue
