-- series.lua: the time series of a queue.
--
--   series:<span>          hash with a field for each point of the span. The fields are a ring: a new point replaces the
--                          one that left the span. A value is the start of the step in ms, a space, and the numbers
--                          (see point_text.rs). The hash expires a span after its latest point began.
--   series:<span>:<name>   the same for a task name
--   counted:<span>         sorted set: these names, by the start of their latest point

local series = {}

-- Returns the key of a series. `name` is empty for the whole queue.
function series.key(q, span, name)
  return q.root .. 'series:' .. span .. (name ~= '' and ':' .. name or '')
end

-- Returns the start and the field of the point that is `back` steps before the current one.
function series.locate(q, step, points, back)
  local number = math.floor(q.now / step) - back
  return number * step, number % points
end

return series
