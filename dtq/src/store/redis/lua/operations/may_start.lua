-- may_start.lua: checks whether tasks that waited after their claim may still start. Writes nothing.
-- KEYS   1 root
-- ARGV   for each attempt: entry, task id
-- Reply  for each attempt: `yes` or `no`

local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local task = require('task')

return function(KEYS, ARGV)
  local q, entries, ids, reply = queue.open(KEYS[1]), {}, {}, {}
  for i = 1, #ARGV, 2 do
    entries[#entries + 1] = ARGV[i]
    ids[#ids + 1] = ARGV[i + 1]
  end
  local found, records = ready.read_many(q, entries), task.records(q, ids)
  for n, entry in ipairs(entries) do
    -- A lease is current as long as its entry exists, see settle.lua.
    local it = found[n] and task.open(entry, found[n])
    if it then task.attach(it, records[n]) end
    local is_refused = not it or it.record.cancel or task.is_late(q, it) or limits.is_stopped(q, it)
    reply[n] = is_refused and 'no' or 'yes'
  end
  return reply
end
