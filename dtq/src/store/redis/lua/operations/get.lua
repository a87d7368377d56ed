-- get.lua: returns everything about a task.
-- KEYS   1 root
-- ARGV   1 task id
-- Reply  nil if the task is unknown, else: status, name, options and record (JSON, see tasks.lua), payload, result or
--        nil, fields of its reports or nil, lines of its log or nil (see reports.lua)

local queue = require('queue')
local tasks = require('tasks')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local task = tasks.find(q, ARGV[1])
  if not task then return false end
  task.record.options = nil
  local options = cjson.encode(task.options)
  local record = cjson.encode(task.record)
  local reply = { task.status, task.name, options, record, task.payload, task.result or false }
  if task.record.reports then
    reply[7] = redis.call('HGETALL', q.root .. 'reports:' .. task.id)
    reply[8] = redis.call('LRANGE', q.root .. 'log:' .. task.id, 0, -1)
  end
  return reply
end
