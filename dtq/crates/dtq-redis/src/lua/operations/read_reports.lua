-- read_reports.lua: returns the progress and the new log lines of tasks.
-- Request  queries: each with the full `id` of a task, and the position `after` which to read its log
-- Reply    for the first queries: progress and log, see ../reports.lua

local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local reports = require('reports')

return protocol.operation(function(q, request)
  local replies = {}
  local bytes = 0
  for i, query in ipairs(request.queries) do
    local progress, log = reports.read_after(q, queue.local_id(query.id), query.after)
    replies[i] = { progress = progress, log = log }
    for _, chunk in ipairs(log) do bytes = bytes + #chunk.content end
    if bytes >= ready.BYTES then break end
  end
  return replies
end)
