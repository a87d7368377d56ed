-- parse_options.lua: parses the options of a stream entry, which another program may have written. A value of the wrong
-- type would raise an error in the middle of a call, and harm the other tasks in it. tasks.lua describes the options.

local function is_text(value) return type(value) == 'string' end

local function is_flag(value) return type(value) == 'boolean' end

-- cjson encodes up to 14 digits exactly.
local function is_millis(value) return type(value) == 'number' and value % 1 == 0 and value >= 0 and value < 1e14 end

local function is_count(value) return is_millis(value) and value < 2 ^ 32 end

local function is_id(value) return is_text(value) and string.find(value, '^%d%-%d%d%d+%-%d+$') end

local function is_requeued(list)
  return type(list) == 'table' and #list == 3 and is_count(list[1]) and is_count(list[2]) and is_millis(list[3])
end

local function is_step(list)
  return type(list) == 'table' and is_text(list[1]) and is_id(list[2]) and is_count(list[3])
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
  return type(handler) == 'table' and is_text(handler.name) and is_text(handler.argument)
    and is_count(handler.priority) and handler.priority <= 9 and (handler.options == nil or are_options(handler.options))
end

local CHECKS = {
  id = is_id, attempt = is_count, reclaimed = is_flag, suspect = is_flag, checkpoint = is_flag, ready = is_millis,
  max_attempts = is_count, timeout = is_millis, retention = is_millis, dead_letter = is_flag, ttl = is_millis,
  enqueued = is_millis, ttl_from = is_millis, requeued = is_requeued,
  group = is_text, ordered = is_order, on_failure = is_handler, meta = is_metadata, step = is_step, was_step = is_step,
  idempotency_key = is_text, key_retention = is_millis, aliases = is_texts,
  unique_key = is_text, unique_until = is_text, unique_period = is_millis, payload_hash = is_text,
}

function are_options(options)
  if type(options) ~= 'table' or options[1] ~= nil or options.ordered and not options.group then return false end
  for name, value in pairs(options) do
    if CHECKS[name] and not CHECKS[name](value) then return false end
  end
  return true
end

-- Returns the options as a table, or nil if they are invalid. Unknown options are kept, because a later version may
-- have written them.
return function(text)
  local is_json, options = pcall(cjson.decode, text)
  return is_json and are_options(options) and options or nil
end
