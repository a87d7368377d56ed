-- add_to_series.lua: merges numbers into the current points of series.
-- KEYS   1 root
-- ARGV   1 how many numbers are maxima and not sums, then for each series: span, its step in ms, its number of points,
--        task name or empty, numbers (JSON)

local queue = require('queue')
local series = require('series')

local function merge(text, more, maxima)
  local numbers = cjson.decode(text)
  for i, number in ipairs(cjson.decode(more)) do
    local before = numbers[i] or 0
    numbers[i] = i <= maxima and math.max(before, number) or before + number
  end
  return cjson.encode(numbers)
end

-- Lists a task name that has a new point, and removes the names whose points have left the span.
local function list_name(key, name, start, length)
  redis.call('ZADD', key, start, name)
  redis.call('ZREMRANGEBYSCORE', key, '-inf', start - length)
  redis.call('PEXPIRE', key, length)
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  for i = 2, #ARGV, 5 do
    local span, step, points, name, numbers = unpack(ARGV, i, i + 4)
    local key, start, field = series.key(q, span, name), series.locate(q, step, points, 0)
    local before = string.match(redis.call('HGET', key, field) or '', '^' .. start .. ' (.*)$')
    redis.call('HSET', key, field, start .. ' ' .. (before and merge(before, numbers, tonumber(ARGV[1])) or numbers))
    if not before then
      redis.call('PEXPIRE', key, step * points)
      if name ~= '' then list_name(q.root .. 'counted:' .. span, name, start, step * points) end
    end
  end
end
