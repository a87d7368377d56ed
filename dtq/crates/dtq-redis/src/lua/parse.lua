-- parse.lua: parses stored JSON, which another program may have written or damaged. A value of the wrong type would raise an
-- error in the middle of a call, and harm the other tasks in it. Each function returns nil for an invalid text. Unknown fields
-- are kept, because a later version may have written them.
--
-- tasks.lua describes options and records, and schedules.lua describes schedules.

local queue = require('queue')

local parse = {}

local function is_text(value) return type(value) == 'string' end

local function is_flag(value) return type(value) == 'boolean' end

-- cjson encodes up to 14 digits exactly.
local function is_millis(value) return type(value) == 'number' and value % 1 == 0 and value >= 0 and value < 1e14 end

local function is_count(value) return type(value) == 'number' and value % 1 == 0 and value >= 0 and value < 2 ^ 32 end

local function is_priority(value) return is_count(value) and value <= 9 end

local function is_period(value) return is_millis(value) and value > 0 end

local function matches(value, pattern) return is_text(value) and string.find(value, pattern) ~= nil end

-- Returns whether a value matches a pattern for the id of a stream entry, whose numbers have 64 bits. The pattern captures the
-- positions at which they begin.
local function has_stream_id(value, pattern)
  if type(value) ~= 'string' then return false end
  local time, number = string.match(value, pattern)
  return time ~= nil and number - time <= 20 and #value - number < 19
end

local function is_entry(value) return has_stream_id(value, '^%d%d?%-()%d+%-()%d+$') end

local function is_id(value) return has_stream_id(value, '^%d%-()%d%d%d+%-()%d+$') end

-- Returns whether a worker can decode a task name. Valid names are ASCII, and have no braces.
function parse.is_name(name)
  return type(name) == 'string' and string.find(name, '^[^{\128-\255]*$') ~= nil
end

local function is_requeued(list)
  return type(list) == 'table' and #list == 3 and is_count(list[1]) and is_count(list[2]) and is_millis(list[3])
end

local function is_step(list)
  return type(list) == 'table' and matches(list[1], '^[%w_.-]+$') and is_id(list[2]) and is_count(list[3])
    and (#list == 3 or #list == 4 and is_count(list[4]))
end

local function is_texts(list)
  if type(list) ~= 'table' or not list[1] then return false end
  for _, value in ipairs(list) do
    if not is_text(value) then return false end
  end
  return true
end

local function is_metadata(pairs_by_key)
  if type(pairs_by_key) ~= 'table' then return false end
  for key, value in pairs(pairs_by_key) do
    if not is_text(key) or not is_text(value) then return false end
  end
  return true
end

local function is_order(value) return value == 'release' or value == 'hold' end

local are_options

local function is_handler(handler)
  return type(handler) == 'table' and parse.is_name(handler.name) and is_text(handler.argument)
    and is_priority(handler.priority) and (handler.options == nil or are_options(handler.options))
end

local OPTIONS = {
  id = is_id, attempt = is_count, reclaimed = is_flag, suspect = is_flag, checkpoint = is_flag, ready = is_millis,
  max_attempts = is_count, timeout = is_millis, retention = is_millis, dead_letter = is_flag, ttl = is_millis,
  max_crashes = is_count, crashes = is_count, priority = is_priority,
  workflow = is_flag, enqueued = is_millis, ttl_from = is_millis, requeued = is_requeued,
  group = is_text, ordered = is_order, on_failure = is_handler, meta = is_metadata, step = is_step, was_step = is_step,
  idempotency_key = is_text, key_retention = is_millis, aliases = is_texts,
  unique_key = is_text, merges = is_flag, unique_period = is_period, payload_hash = is_text,
}

-- Returns whether a value is an object whose fields pass their checks.
local function conforms(object, checks)
  if type(object) ~= 'table' then return false end
  for name, value in pairs(object) do
    local check = checks[name]
    if check and not check(value) or not check and not matches(name, '^[%w_]+$') then return false end
  end
  return true
end

function are_options(options)
  return conforms(options, OPTIONS) and (options.group or not options.ordered)
    and (options.key_retention or not options.idempotency_key) and (options.unique_key or not options.merges)
end

-- Returns the options of an entry.
function parse.options(text)
  local is_json, options = pcall(cjson.decode, text)
  return is_json and are_options(options) and options or nil
end

local function are_failures(list)
  if type(list) ~= 'table' or not list[1] then return false end
  for _, one in ipairs(list) do
    local is_valid = type(one) == 'table' and #one <= 6 and is_count(one[1]) and is_millis(one[2]) and is_millis(one[3])
      and is_text(one[4]) and is_text(one[5]) and (one[6] == nil or is_text(one[6]))
    if not is_valid then return false end
  end
  return true
end

-- A lane is UTF-8. A damaged one would keep its permit forever.
local function is_lane(value)
  return is_text(value) and not string.find((string.gsub(value, '[\194-\244][\128-\191]+', '')), '[\128-\255]')
end

local RECORD = {
  status = is_text, name = is_text, options = are_options, entry = is_entry, from = is_entry, merged = are_options,
  since = is_millis, due = is_millis, delay = is_millis, started = is_millis, ended = is_millis, discarded = is_millis,
  cancel = is_text, interrupted = is_flag, suspended = is_text, worker = is_text, result = is_count, damaged = is_flag,
  permit = is_lane, failures = are_failures, dropped = is_step, payload_hash = is_text,
  flags = function(value) return matches(value, '^%l*$') end,
  dead = function(value) return has_stream_id(value, '^()%d+%-()%d+$') end,
}

-- Returns the object in the first line of a text if it conforms, and the text after that line.
local function decode(text, checks)
  local is_json, object, rest = pcall(queue.decode, text)
  if is_json and conforms(object, checks) then return object, rest end
end

local WITH_DUE_TIME = { delayed = true, retrying = true, waiting = true }

-- Returns the record of an unfinished task, and its payload if it has one.
function parse.record(text)
  local record, payload = decode(text, RECORD)
  if not record then return nil end
  local is_complete = record.entry or record.damaged
  if record.status then
    is_complete = WITH_DUE_TIME[record.status] and parse.is_name(record.name) and record.options and record.due and payload
  end
  if is_complete then return record, payload end
end

local FINISHED = { succeeded = true, failed = true, dead_lettered = true, cancelled = true, expired = true }

-- Returns the record of a finished task, and the text with its payload and its result.
function parse.finished(text)
  local record, body = decode(text, RECORD)
  if not record or not body or not record.name or not record.ended or (record.result or 0) > #body then return nil end
  local was_listed = (record.dead or record.discarded) ~= nil
  if record.status and not FINISHED[record.status] or was_listed ~= (record.status == 'dead_lettered') then return nil end
  return record, body
end

local SCHEDULE = {
  revision = is_millis, since = is_millis, next = is_millis, last = is_millis, runs = is_millis, skipped = is_millis,
  declared_until = is_millis, paused = is_flag, skips_overlaps = is_flag, left = is_flag, last_task = is_id,
}

-- Returns the state of a schedule, and its definition.
function parse.schedule(text)
  local state, definition = decode(text, SCHEDULE)
  local is_complete = state and definition and state.revision and state.since and state.runs and state.skipped
    and state.paused ~= nil and state.skips_overlaps ~= nil
    and (state.origin == 'client' or state.origin == 'code' and state.declared_until)
  if is_complete then return state, definition end
end

return parse
