-- series.lua: returns the latest points of series. See `series.read`.
-- Request  span, intervals, and either task or prefix
-- Reply    now, series

local protocol = require('protocol')
local series = require('series')

return protocol.operation(function(q, request)
  return { now = q.now, series = series.read(q, request.span, request.intervals, request.task, request.prefix) }
end)
