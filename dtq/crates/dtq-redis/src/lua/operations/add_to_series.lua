-- add_to_series.lua: merges numbers into the current points of series. See `series.add`.
-- Request  maxima, and additions: each with its span, task and numbers

local protocol = require('protocol')
local series = require('series')

return protocol.operation(function(q, request)
  for _, one in ipairs(request.additions) do series.add(q, one.span, one.task, one.numbers, request.maxima) end
end)
