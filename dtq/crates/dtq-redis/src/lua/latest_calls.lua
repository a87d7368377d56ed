-- latest_calls.lua: remembers the latest call for a unique key that merges calls, so that neither a requeue nor a row of an
-- outbox can run outdated arguments. `OutboxStore::relay` states the rules.
--
--   latest:<name>/<key>   string: `<expires at> <id of its task> <time> <row_seq> <stamp> <hash of its arguments>`, with empty
--                         text for what it lacks. It does not expire while the key has unfinished tasks, and is then kept at
--                         least as long as their records.
--   relayed:<name>        string: exists if such calls of this name have recently come through an outbox
--
-- The `how` of a call has its `CallOrigin`: `stamp` (`<sender>:<number>`), `row_seq` (as text), `inserted_at` and `uses_outbox`.

local keys = require('keys')
local queue = require('queue')
local tasks = require('tasks')

-- As in `CallOrigin`.
local RETENTION = 600000
local RETENTION_WITH_OUTBOX = 86400000
local OUTBOX_NAME_RETENTION = 30 * 86400000

local latest_calls = {}

local function key_of(q, name, options) return q.root .. 'latest:' .. name .. '/' .. options.unique_key end

-- Returns until when a stored text is kept, and the rest of it.
local function split(text)
  local expires_at, rest = string.match(text or '', '^(%d+) ()')
  return expires_at or '0', rest and string.sub(text, rest)
end

local function uses_outbox(q, names, how)
  if how.uses_outbox or how.row_seq then return true end
  q.relayed = q.relayed or {} -- A call reads each name once.
  for _, name in ipairs(names) do
    q.relayed[name] = q.relayed[name] or redis.call('EXISTS', q.root .. 'relayed:' .. name)
    if q.relayed[name] == 1 then return true end
  end
  return false
end

-- Records that a call has come through an outbox.
function latest_calls.add_outbox_names(q, name, options)
  for _, one in ipairs(keys.names_of(name, options)) do
    redis.call('SET', q.root .. 'relayed:' .. one, '1', 'PX', queue.digits(OUTBOX_NAME_RETENTION))
  end
end

-- Stores the text of the latest call for a key that has an unfinished task.
local function write(q, text, name, options, how)
  local names = keys.names_of(name, options)
  local retention = uses_outbox(q, names, how) and RETENTION_WITH_OUTBOX or RETENTION
  -- The margin beyond the task's retention saves `latest_calls.finish` a write if the task finishes soon.
  local time = q.now + math.max(retention, (options.retention or tasks.RETENTION) + RETENTION)
  for i = 1, #names do
    local key = key_of(q, names[i], options)
    local before = redis.call('SET', key, queue.digits(time) .. ' ' .. text, 'GET')
    local expires_at = before and split(before)
    if expires_at and tonumber(expires_at) > time then redis.call('SET', key, expires_at .. ' ' .. text) end
    -- A call can be merged into a task that lacks one of the call's aliases. `latest_calls.finish` never sees that alias, so
    -- its key gets an expiry now.
    if #names > 1 and redis.call('EXISTS', q.root .. 'order:' .. names[i] .. '/' .. options.unique_key) == 0 then
      redis.call('PEXPIREAT', key, queue.digits(math.max(time, expires_at or 0)))
    end
  end
end

-- Records that a task has the latest call.
function latest_calls.set(q, id, name, payload, options, how)
  local time = how.inserted_at and queue.digits(math.min(how.inserted_at, q.now)) or q.now_text
  local hash = ''
  if not tasks.has_secrets(payload) then hash = options.payload_hash or '' end
  write(q, id .. ' ' .. time .. ' ' .. (how.row_seq or '') .. ' ' .. (how.stamp or '') .. ' ' .. hash, name, options, how)
end

-- Makes a result of `newer_call` the latest call again.
function latest_calls.restore(q, newer, name, options, how)
  write(q, table.concat({ newer.id, newer.time, newer.row_seq, newer.stamp, newer.hash }, ' '), name, options, how)
end

-- Called for each name of a task that finishes. Keeps the latest call for at least `retention` ms. `is_last`: the key has no
-- other unfinished task.
function latest_calls.finish(q, task, name, retention, is_last)
  local key = key_of(q, name, task.options)
  local expires_at, text = split(redis.call('GET', key))
  if tonumber(expires_at) < q.now + retention then
    expires_at = queue.digits(q.now + retention)
    redis.call('SET', key, expires_at .. ' ' .. (text or task.id))
  end
  -- A damaged text may have a time that Redis rejects, which must not keep the task from finishing.
  if is_last then redis.pcall('PEXPIREAT', key, expires_at) end
end

-- Called when a task is requeued.
function latest_calls.reopen(q, task)
  for _, name in ipairs(keys.names_of(task.name, task.options)) do
    redis.call('PERSIST', key_of(q, name, task.options))
  end
end

-- Returns the id of the task that has a later call than a finished one, or nil.
function latest_calls.later_call(q, task)
  for _, name in ipairs(keys.names_of(task.name, task.options)) do
    local id = string.match(redis.call('GET', key_of(q, name, task.options)) or '', '^%d+ (%S+)')
    if id and id ~= task.id then return id end
  end
end

local function read(key)
  local id, time, row_seq, stamp, hash =
    string.match(redis.call('GET', key) or '', '^%d+ (%d%-%d+%-%d+) (%d+) (%S*) (%S*) (%S*)$')
  return id and { id = id, time = time, row_seq = row_seq, stamp = stamp, hash = hash }
end

-- Returns the sender and the number of a call, or nil.
local function parse_stamp(stamp)
  local sender, number = string.match(stamp or '', '^(%x+):(%d+)$')
  return sender, tonumber(number)
end

-- Returns whether the latest call was made after the call in an outbox row.
local function is_newer(q, latest, how)
  local sender, number = parse_stamp(latest.stamp)
  local row_sender, row_number = parse_stamp(how.stamp)
  if sender and sender == row_sender then return number > row_number end
  -- A time in the future proves nothing, because the clock was set back.
  local time = tonumber(latest.time)
  if time > q.now or time <= how.inserted_at then return false end
  return (tonumber(latest.row_seq) or math.huge) > tonumber(how.row_seq)
end

-- Returns the latest call for the key of a row, if the row is outdated.
function latest_calls.newer_call(q, name, options, how)
  local newest
  for _, one in ipairs(keys.names_of(name, options)) do
    local latest = how.row_seq and read(key_of(q, one, options))
    if latest and is_newer(q, latest, how) then
      if not newest or tonumber(latest.time) >= tonumber(newest.time) then newest = latest end
    end
  end
  return newest
end

return latest_calls
