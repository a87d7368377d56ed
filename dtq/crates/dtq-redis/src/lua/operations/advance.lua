-- advance.lua: adds a worker's entry to the history of a workflow, and enqueues tasks. See `AdvanceRequest` in workflows.rs.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 stream entry of the attempt, 3 task id, 4 worker, 5 position and 6 fingerprint of
--        the cursor, 7 number of earlier writes, 8 number of handled signals, 9 the new entry of the history,
--        10 whether there are unreadable signals (1 or 0)
--        11 `append` or `compensate`, then for each task: queue, priority, name, payload, options and how it is enqueued
--          (see enqueue.lua)
--          or `replace`, then the hash of the new payload, a space and that payload, or empty, then
--          the entries to keep, each after its time
-- Reply  1, or 0 if nothing changed

local queue = require('queue')
local steps = require('steps')
local tasks = require('tasks')
local transfers = require('transfers')
local workers = require('workers')
local workflows = require('workflows')

local ARGS_PER_TASK = 6

local function enqueue(q, name, priority, task_name, payload, text, how)
  local step, link, entry
  if tasks.decode(how).transfer then
    local transfer = transfers.add(q, name, { 'enqueue', priority, task_name, text, how }, payload)
    step, link = tasks.decode(text).step, { queue = name, transfer = transfer }
  else
    step, link, entry = steps.enqueue(q, name, priority, task_name, payload, text, how)
  end
  if entry then workflows.append(q, step[2], entry, true) elseif step then workflows.set_link(q, step, link) end
end

local function append(q, task, ARGV)
  workflows.append(q, task.id, ARGV[9], false)
  for i = 12, #ARGV, ARGS_PER_TASK do enqueue(q, unpack(ARGV, i, i + ARGS_PER_TASK - 1)) end
end

local function replace(q, task, ARGV)
  local counters, history = workflows.keys(q, task.id)
  redis.call('LTRIM', history, ARGV[5], -1)
  for i = #ARGV, 13, -1 do redis.call('LPUSH', history, ARGV[i]) end
  redis.call('LPUSH', history, q.now .. ' ' .. ARGV[9])
  redis.call('HINCRBY', counters, 'generation', 1)
  if ARGV[12] == '' then return end

  redis.call('HSET', counters, 'continued', 1)
  task.record.payload_hash, task.new_payload = string.match(ARGV[12], '^(%x+) (.*)$')
  tasks.update(q, task)
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local task = { entry = ARGV[2], id = ARGV[3], record = {} }
  if not workers.holds(q, task.entry, ARGV[4]) then return 0 end

  local counters, history = workflows.keys(q, task.id)
  local stored, generation, last_write, had_unreadable =
    unpack(redis.call('HMGET', counters, 'writes', 'generation', 'last_write', 'unreadable'))
  local writes = tonumber(ARGV[7])
  local digest = redis.sha1hex(writes .. ARGV[9])
  -- This is a repeated call, unless a failover has given the attempt to two workers and the other one has written.
  if tonumber(stored or 0) > writes then return last_write == digest and 1 or 0 end
  local last_read = ARGV[5] ~= '0' and redis.call('LINDEX', history, ARGV[5] - 1)
  local has_lost_entries = tonumber(stored or 0) < writes or workflows.fingerprint(generation, last_read) ~= ARGV[6]
  if has_lost_entries then return 0 end

  local is_replacement = ARGV[11] == 'replace'
  if writes == 0 or ARGV[11] ~= 'append' then tasks.attach(task, tasks.text(q, task.id)) end
  if ARGV[11] == 'compensate' and task.record.dropped then
    task.record.dropped = nil
    tasks.update(q, task)
  end
  if writes == 0 then
    if task.record.cancel then return 0 end
    workflows.mark(q, task, 'f')
    workflows.mark(q, task, 'h')
  end

  redis.call('HSET', counters, 'writes', writes + 1, 'last_write', digest, 'handled', ARGV[8], 'unreadable', ARGV[10])
  if ARGV[10] == '1' then
    redis.call('ZADD', q.root .. 'unreadable', 'NX', q.now, task.id)
  elseif had_unreadable == '1' then
    redis.call('ZREM', q.root .. 'unreadable', task.id)
  end
  if is_replacement then replace(q, task, ARGV) else append(q, task, ARGV) end
  queue.close(q)
  return 1
end
