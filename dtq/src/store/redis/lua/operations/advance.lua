-- advance.lua: stores what an attempt of a workflow has done, and enqueues its steps.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 entry, 3 task id, 4 number of entries that the history has already, 5 number of
--        new ones, then these, then for each task: queue, priority, name, payload, options and how it is enqueued (see
--        enqueue.lua)
-- Reply  1 if the attempt holds its lease and the known entries exist, else 0, and then nothing changes

local flow = require('flow')
local outbox = require('outbox')
local queue = require('queue')
local ready = require('ready')
local steps = require('steps')
local task = require('task')

local function enqueue(q, name, priority, task_name, payload, text, how)
  local step, place, ended
  if task.decode(how).transfer then
    local transfer = outbox.add(q, name, { 'enqueue', priority, task_name, text, how }, payload)
    step, place = task.decode(text).step, name .. ' - ' .. transfer
  else
    step, place, ended = steps.enqueue(q, name, priority, task_name, payload, text, how)
  end
  if ended then return flow.end_step(q, step, ended) end
  if step then flow.set_place(q, step, place) end
end

return function(KEYS, ARGV)
  local q, entry, id, known, count = queue.open(KEYS[1], ARGV[1]), ARGV[2], ARGV[3], tonumber(ARGV[4]), tonumber(ARGV[5])
  if not ready.holder(q, entry) then return 0 end
  local entries = q.root .. 'entries:' .. id
  local stored = redis.call('LLEN', entries)
  if stored < known then return 0 end -- A failover has lost an earlier call.
  if stored > known then return 1 end -- This is a repeated call.
  local it = { id = id, entry = entry, record = {} }
  task.attach(it, task.text(q, id))
  flow.begin(q, it)
  redis.call('RPUSH', entries, unpack(ARGV, 6, 5 + count))
  for i = 6 + count, #ARGV, 6 do enqueue(q, unpack(ARGV, i, i + 5)) end
  queue.close(q)
  return 1
end
