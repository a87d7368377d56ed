-- series.lua: the time series of a queue.
--
--   series:<span>          hash with a field for each point of the span. The fields are a ring: a new point replaces
--                          the one that left the span. A value is the start of its interval in ms, a space, and the
--                          numbers (see point_text.rs). The hash expires a span after its latest point began.
--   series:<span>:<name>   the same for a task name, or for its outcomes on one version
--   counted:<span>         sorted set: these names, by the start of their latest point

local series = {}

-- Returns the key of a series. `span` has its `name`, its number of `points`, and the `interval_ms` between them.
-- `task` is empty for the whole queue.
local function key_of(q, span, task)
  return q.root .. 'series:' .. span.name .. (task ~= '' and ':' .. task or '')
end

-- Returns the start and the field of the point that is `back` intervals before the current one.
local function locate(q, span, back)
  local number = math.floor(q.now / span.interval_ms) - back
  return number * span.interval_ms, number % span.points
end

-- Lists a task name that has a new point, and removes the names whose points have left the span.
local function list_name(key, name, start, length)
  redis.call('ZADD', key, start, name)
  redis.call('ZREMRANGEBYSCORE', key, '-inf', start - length)
  redis.call('PEXPIRE', key, length)
end

-- Merges numbers into the current point of a series. The first `maxima` of them are maxima, and the others are sums.
function series.add(q, span, task, more, maxima)
  local key = key_of(q, span, task)
  local start, field = locate(q, span, 0)
  local before = string.match(redis.call('HGET', key, field) or '', '^' .. start .. ' (.*)$')
  local numbers = before and cjson.decode(before) or {}
  for i, number in ipairs(more) do
    local stored = numbers[i] or 0
    if i <= maxima then
      numbers[i] = math.max(stored, number)
    else
      numbers[i] = stored + number
    end
  end
  -- cjson would encode an empty list as `{}`.
  redis.call('HSET', key, field, start .. ' ' .. (numbers[1] and cjson.encode(numbers) or '[]'))
  if before then return end
  redis.call('PEXPIRE', key, span.interval_ms * span.points)
  if task ~= '' then list_name(q.root .. 'counted:' .. span.name, task, start, span.interval_ms * span.points) end
end

-- Returns the series of one task name, or else each whose name begins with `prefix`: its `task` and its `values`. They
-- include those of the latest `count` points, and false for missing ones.
function series.read(q, span, count, task, prefix)
  if task then return { { task = task, values = redis.call('HVALS', key_of(q, span, task)) } } end
  local found = {}
  local fields = {}
  local first
  for back = 0, count - 1 do first, fields[back + 1] = locate(q, span, back) end
  for _, name in ipairs(redis.call('ZRANGEBYSCORE', q.root .. 'counted:' .. span.name, first, '+inf')) do
    if string.sub(name, 1, #prefix) == prefix then
      found[#found + 1] = { task = name, values = redis.call('HMGET', key_of(q, span, name), unpack(fields)) }
    end
  end
  return found
end

return series
