-- advance.lua: stores what an attempt of a workflow has done, and enqueues its steps.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 entry, 3 task id, 4 number of entries that the history has already, 5 number of
--        new ones, then these, then for each task: queue, priority, name, payload, options and how it is enqueued (see
--        enqueue.lua)
-- Reply  1 if the attempt holds its lease and the known entries exist, else 0, and then nothing changes

local queue = require('queue')
local ready = require('ready')
local steps = require('steps')
local tasks = require('tasks')
local transfers = require('transfers')
local workflows = require('workflows')

local function enqueue(q, name, priority, task_name, payload, text, how)
  local step, place, ended
  if tasks.decode(how).transfer then
    local transfer = transfers.add(q, name, { 'enqueue', priority, task_name, text, how }, payload)
    step, place = tasks.decode(text).step, name .. ' - ' .. transfer
  else
    step, place, ended = steps.enqueue(q, name, priority, task_name, payload, text, how)
  end
  if ended then return workflows.end_step(q, step, ended) end
  if step then workflows.set_location(q, step, place) end
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local entry = ARGV[2]
  local id = ARGV[3]
  local known = tonumber(ARGV[4])
  local count = tonumber(ARGV[5])
  if not ready.holder(q, entry) then return 0 end
  local entries = q.root .. 'entries:' .. id
  local stored = redis.call('LLEN', entries)
  if stored < known then return 0 end -- A failover has lost an earlier call.
  if stored > known then return 1 end -- This is a repeated call.
  local task = { id = id, entry = entry, record = {} }
  tasks.attach(task, tasks.text(q, id))
  workflows.begin(q, task)
  redis.call('RPUSH', entries, unpack(ARGV, 6, 5 + count))
  for i = 6 + count, #ARGV, 6 do enqueue(q, unpack(ARGV, i, i + 5)) end
  queue.close(q)
  return 1
end
