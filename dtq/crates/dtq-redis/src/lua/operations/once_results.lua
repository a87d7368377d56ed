-- once_results.lua: returns some results of work that is done at most once per key. They have no index, so this scans
-- the server.
-- Request  after (a cursor of SCAN)
-- Reply    keys, next. The attachments are their results.

local once = require('once')
local protocol = require('protocol')

return protocol.operation(function(q, request)
  local prefix = q.root .. 'once:'
  local pattern = string.gsub(prefix, '%p', '\\%0') .. '*'
  local cursor, found = unpack(redis.call('SCAN', request.after or '0', 'MATCH', pattern, 'COUNT', 1000))
  local keys = {}
  for _, name in ipairs(found) do
    local key = string.sub(name, #prefix + 1)
    -- A damaged record must not hide the others.
    local is_read, work, result = pcall(once.read, q, key)
    if is_read and type(work) == 'table' and work.done and result then keys[protocol.attach(q, result)] = key end
  end
  return { keys = keys, next = cursor ~= '0' and cursor }
end)
