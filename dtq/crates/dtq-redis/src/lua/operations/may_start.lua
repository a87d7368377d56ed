-- may_start.lua: checks whether tasks that waited after their claim may still start. Writes nothing.
-- KEYS   1 root
-- ARGV   for each attempt: entry, task id, worker
-- Reply  for each attempt: `yes` or `no`

local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')
local workers = require('workers')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local entries = {}
  local ids = {}
  local reply = {}
  for i = 1, #ARGV, 3 do
    entries[#entries + 1] = ARGV[i]
    ids[#ids + 1] = ARGV[i + 1]
  end
  local found = ready.read_many(q, entries)
  local records = tasks.records(q, ids)
  for n, entry in ipairs(entries) do
    local task = found[n] and workers.holds(q, entry, ARGV[3 * n]) and tasks.open(entry, found[n])
    if task then tasks.attach(task, records[n]) end
    local is_refused = not task or task.record.cancel or tasks.is_expired(q, task) or limits.is_stopped(q, task)
    reply[n] = is_refused and 'no' or 'yes'
  end
  return reply
end
