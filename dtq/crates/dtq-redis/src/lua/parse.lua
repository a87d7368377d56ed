-- parse.lua: parses stored JSON, which another program may have written or damaged. A value of the wrong type would
-- raise an error in the middle of a call, and harm the other tasks in it. Each function returns nil for an invalid
-- text. Unknown fields are kept, because a later version may have written them.
--
-- tasks.lua describes options and records, and schedules.lua describes schedules.

local queue = require('queue')

local parse = {}

-- The check of a field is a function, the name of its type, or the bound of an integer. The last two need no call.
local TEXT = 'string'
local FLAG = 'boolean'
local MILLIS = 1e14 -- cjson encodes up to 14 digits exactly.
local COUNT = 2 ^ 32
local PRIORITY = 10
local BOUNDS = { [MILLIS] = true, [COUNT] = true, [PRIORITY] = true }

-- Any number with this many digits fits into 64 bits.
local MAX_DIGITS = 19

local function is_text(value) return type(value) == TEXT end

-- Returns whether a value is an integer from 0 to below a bound.
local function is_below(value, bound)
  return type(value) == 'number' and value % 1 == 0 and value >= 0 and value < bound
end

local function is_period(value) return is_below(value, MILLIS) and value > 0 end

local function matches(value, pattern) return is_text(value) and string.find(value, pattern) ~= nil end

-- Returns whether a value matches a pattern for the id of a stream entry, whose numbers have 64 bits. The pattern
-- captures the positions at which they begin.
local function has_stream_id(value, pattern)
  if type(value) ~= 'string' then return false end
  local time_at, number_at = string.match(value, pattern)
  if not time_at then return false end
  local time_digits = number_at - time_at - 1 -- A hyphen separates the numbers.
  local number_digits = #value - number_at + 1
  return time_digits <= MAX_DIGITS and number_digits <= MAX_DIGITS
end

local function is_entry(value) return has_stream_id(value, '^%d%d?%-()%d+%-()%d+$') end

local function is_id(value) return has_stream_id(value, '^%d%-()%d%d%d+%-()%d+$') end

-- Returns whether a worker can decode a task name. Valid names are ASCII, and have no braces.
function parse.is_name(name)
  return type(name) == 'string' and string.find(name, '^[^{\128-\255]*$') ~= nil
end

local function is_requeued(list)
  return type(list) == 'table' and #list == 3 and is_below(list[1], COUNT) and is_below(list[2], COUNT)
    and is_below(list[3], MILLIS)
end

local function is_queue(value) return matches(value, '^[%w_.-]+$') end

local function is_step(list)
  if type(list) ~= 'table' then return false end
  local queue_name, workflow, number, part = list[1], list[2], list[3], list[4]
  if not (is_queue(queue_name) and is_id(workflow) and is_below(number, COUNT)) then return false end
  return #list == 3 or (#list == 4 and is_below(part, COUNT))
end

local function is_texts(list)
  if type(list) ~= 'table' or #list == 0 then return false end
  for i = 1, #list do
    if type(list[i]) ~= TEXT then return false end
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

local function is_step_kind(value) return value == 'undoable' or value == 'pivot' or value == 'cleanup' end

local function is_position(value) return is_text(value) and string.find(value, '^%d+$') ~= nil end

local are_options -- Defined below. Options contain a handler, which contains options.

local function is_handler(handler)
  return type(handler) == 'table' and parse.is_name(handler.name) and is_text(handler.argument)
    and is_below(handler.priority, PRIORITY) and (handler.options == nil or are_options(handler.options))
end

local OPTIONS = {
  id = is_id, attempt = COUNT, reclaimed = FLAG, suspect = FLAG, checkpoint = FLAG, ready = MILLIS,
  max_attempts = COUNT, timeout = MILLIS, retention = MILLIS, dead_letter = FLAG, ttl = MILLIS,
  max_crashes = COUNT, crashes = COUNT, priority = PRIORITY,
  workflow = FLAG, enqueued = MILLIS, ttl_from = MILLIS, requeued = is_requeued, schedule = TEXT,
  group = TEXT, ordered = is_order, on_failure = is_handler, meta = is_metadata, step = is_step, was_step = is_step,
  idempotency_key = TEXT, key_retention = MILLIS, step_kind = is_step_kind, inherits_protection = FLAG,
  step_deadline = MILLIS, first_claimed = MILLIS,
  unique_key = TEXT, merges = FLAG, unique_period = is_period, payload_hash = TEXT,
  order = TEXT, position = is_position, submitter = TEXT, keeps_record = FLAG,
}

-- Returns whether a value is an object whose fields pass their checks.
local function conforms(object, checks)
  local type = type -- Globals are slow.
  if type(object) ~= 'table' then return false end
  for name, value in next, object do
    local check = checks[name]
    local kind = type(value)
    if BOUNDS[check] then
      if kind ~= 'number' or value % 1 ~= 0 or value < 0 or value >= check then return false end
    elseif check == TEXT or check == FLAG then
      if kind ~= check then return false end
    elseif check then
      if not check(value) then return false end
    elseif not matches(name, '^[%w_]+$') then
      return false -- An unknown field needs at least a plausible name.
    end
  end
  return true
end

function are_options(options)
  if not conforms(options, OPTIONS) then return false end
  if options.ordered and not options.group then return false end
  if options.idempotency_key and not options.key_retention then return false end
  if options.merges and not options.unique_key then return false end
  return true
end

-- Returns a function that parses JSON and checks its value.
local function parser(is_valid)
  return function(text)
    local is_json, value = pcall(cjson.decode, text)
    if is_json and is_valid(value) then return value end
    return nil
  end
end

local LINK = { queue = is_queue, id = is_id, transfer = TEXT, cancel = function(list) return type(list) == 'table' end }

-- The options of an entry, a step and its link (workflows.lua), a hold (order.lua), and orphans (transfers.lua).
parse.options = parser(are_options)
parse.step = parser(is_step)
parse.link = parser(function(link) return conforms(link, LINK) and link.queue and (link.id or link.transfer) end)
parse.hold = parser(function(hold)
  return type(hold) == 'table' and is_text(hold.name) and is_text(hold.group) and is_text(hold.order or '')
end)
parse.orphans = parser(function(list)
  if type(list) ~= 'table' then return false end
  for _, orphan in pairs(list) do
    if not (type(orphan) == 'table' and is_queue(orphan[1]) and is_step(orphan[2]) and is_id(orphan[3])) then
      return false
    end
  end
  return true
end)

-- Returns whether a lane looks like UTF-8. With a damaged lane, a task would release the wrong permit and keep its own
-- forever.
local function is_lane(value)
  return is_text(value) and not string.find((string.gsub(value, '[\194-\244][\128-\191]+', '')), '[\128-\255]')
end

local RECORD = {
  status = TEXT, name = TEXT, options = are_options, entry = is_entry, from = is_entry, merged = are_options,
  since = MILLIS, due = MILLIS, delay = MILLIS, started = MILLIS, ended = MILLIS, discarded = MILLIS,
  cancel = TEXT, interrupted = FLAG, suspended = TEXT, worker = TEXT, result = COUNT, damaged = FLAG,
  permit = is_lane, failures = is_texts, dropped = is_step, payload_hash = TEXT,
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
  local is_complete
  if record.status then
    local has_whole_task = parse.is_name(record.name) and record.options and payload
    is_complete = WITH_DUE_TIME[record.status] and record.due and has_whole_task
  else
    is_complete = record.entry or record.damaged -- The entry has the rest of the task.
  end
  if is_complete then return record, payload end
end

local FINISHED = { succeeded = true, failed = true, dead_lettered = true, cancelled = true, expired = true }

-- Returns the record of a finished task, and the text with its payload and its result.
function parse.finished(text)
  local record, body = decode(text, RECORD)
  local is_complete = record and body and record.name and record.ended
  if not is_complete then return nil end
  local result_size = record.result or 0
  if result_size > #body then return nil end
  if record.status and not FINISHED[record.status] then return nil end -- A success has no status.

  local is_dead_letter = record.status == 'dead_lettered'
  local has_dead_letter_fields = record.dead ~= nil or record.discarded ~= nil
  if is_dead_letter ~= has_dead_letter_fields then return nil end
  return record, body
end

local SCHEDULE = {
  revision = MILLIS, since = MILLIS, next = MILLIS, last = MILLIS, runs = MILLIS, skipped = MILLIS,
  declared_until = MILLIS, paused = FLAG, undeclared = FLAG, last_task = is_id, covered = TEXT,
  edits = TEXT, recent = TEXT,
}

-- Returns the state of a schedule, and its definition.
function parse.schedule(text)
  local state, definition = decode(text, SCHEDULE)
  if not state or not definition then return nil end
  local has_numbers = state.revision and state.since and state.runs and state.skipped
  local has_origin = state.origin == 'client' or (state.origin == 'code' and state.declared_until)
  if has_numbers and has_origin and state.paused ~= nil then return state, definition end
end

local function is_rate(rate)
  return type(rate) == 'table' and #rate == 3 and is_period(rate[1]) and is_period(rate[2]) and is_period(rate[3])
end

-- Returns the check for limits by task name, each of which is -1 or passes `is_limit`.
local function limits_by_task(is_limit)
  return function(limits)
    if type(limits) ~= 'table' then return false end
    for _, limit in pairs(limits) do
      if limit ~= -1 and not is_limit(limit) then return false end
    end
    return true
  end
end

local OVERRIDE = {
  paused = function(pause)
    return type(pause) == 'table' and is_below(pause.since, MILLIS) and is_text(pause.actor) and is_text(pause.reason)
  end,
  concurrency = limits_by_task(function(limit) return is_below(limit, COUNT) end),
  rate = limits_by_task(is_rate),
}

-- Returns the override of a group, see limits/overrides.lua.
function parse.override(text)
  return (decode(text, OVERRIDE))
end

-- Returns the limits of a manifest, see declared_limits.lua.
function parse.declaration(text)
  local declared = decode(text, { time = MILLIS })
  if declared and declared.time and type(declared.tasks) == 'table' then return declared end
  return nil
end

return parse
