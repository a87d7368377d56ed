-- get.lua: returns everything about a task.
-- KEYS   1 root
-- ARGV   1 task id
-- Reply  nil if the task is unknown; `damaged` if it has finished with an unknown status;
--        else: status, name, options and record (JSON, see tasks.lua), payload, result or
--        nil, fields of its reports or nil, lines of its log or nil (see reports.lua)

local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')
local workers = require('workers')

-- How often a lease is read at most.
local MAX_READS = 10

-- Returns the consumer that owns an entry, and when its lease began. The server reports only the age of a lease, so the time is
-- exact only if the clock does not tick meanwhile.
local function read_lease(q, entry)
  for read = 1, MAX_READS do
    local now = queue.read_time()
    local consumer, age = ready.holder(q, entry)
    if now == queue.read_time() or read == MAX_READS then return consumer, now - age end
  end
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local task = tasks.find(q, ARGV[1])
  if not task then return false end
  if task.defect and task.status == 'failed' then return 'damaged' end
  if task.status == 'running' then
    local consumer, leased_at = read_lease(q, task.entry)
    task.record.started, task.record.worker = task.record.started or leased_at, workers.parse(consumer)
  end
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
