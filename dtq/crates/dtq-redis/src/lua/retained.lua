-- retained.lua: the records of finished tasks that may be pruned before their retention ends. Pruning deletes a record.
-- If the task has a key, it deletes only the payload, because duplicate calls need the rest.
--
--   retained   sorted set, by the end of the retention (ms): for each call that wrote such records, their size in bytes,
--              `@` and the time of the call, and their ids, each after a space. The counter `retained` is the sum of the sizes.

local queue = require('queue')
local reports = require('reports')
local tasks = require('tasks')

-- The approximate number of tasks and of bytes after which a call stops pruning.
local MAX_TASKS = 1024
local MAX_BYTES = 4194304

-- The storage overhead of a record, in bytes.
local OVERHEAD = 64

-- A task with a key keeps a payload of up to this many bytes, as `SMALL_PAYLOAD` in Rust.
local SMALL_PAYLOAD = 256

local retained = {}

local function has_key(task) return task.options.idempotency_key or task.options.unique_key end

-- A workflow may need the record of a task that was requeued, and that of a child workflow that did not succeed.
local function is_prunable(task, status)
  if status == 'dead_lettered' or task.options.requeued or tasks.is_kept_step(task, status) then return false end
  return not has_key(task) or #task.payload > SMALL_PAYLOAD
end

local function write(q)
  for retention, batch in pairs(q.retained) do
    local member = string.format('%d@%s %s', batch.bytes, q.now_text, table.concat(batch.ids, ' '))
    redis.call('ZADD', q.root .. 'retained', q.now + retention, member)
  end
  q.retained = nil
end

local function add(q, ids, retention, bytes)
  if not q.retained then
    q.retained = {}
    queue.defer(q, function() write(q) end)
  end
  local batch = q.retained[retention] or { ids = false, bytes = 0 }
  batch.ids, batch.bytes = queue.extend(batch.ids, ids), batch.bytes + bytes
  q.retained[retention] = batch
  queue.count(q, 'retained', bytes)
end

-- Called when a task finishes. `retention`: for how many ms its record is kept. `size`: the length of the record.
function retained.add(q, task, status, retention, size)
  if retention == 0 or not is_prunable(task, status) then return end
  add(q, { task.id }, retention, has_key(task) and #task.payload or size + OVERHEAD)
end

-- Like `add`, for first attempts without keys that succeeded and are kept. `size`: the total length of their records.
function retained.add_simple(q, ids, retention, size)
  add(q, { unpack(ids) }, retention, size + #ids * OVERHEAD)
end

-- Removes a member of the set. Returns its size in bytes.
local function remove(q, member)
  local bytes = tonumber(string.match(member, '^%d+'))
  redis.call('ZREM', q.root .. 'retained', member)
  queue.count(q, 'retained', -bytes)
  return bytes
end

-- Called before a finished task is requeued. Only the size of a whole member is known, so its last task takes the remainder.
function retained.remove(q, task)
  if not is_prunable(task, task.status) then return end
  local key, time = q.root .. 'retained', task.ended + (task.options.retention or tasks.RETENTION)
  for _, member in ipairs(redis.call('ZRANGEBYSCORE', key, time, time)) do
    local first, last = string.find(member .. ' ', ' ' .. task.id .. ' ', 1, true)
    if first then
      local bytes = math.max(0, remove(q, member) - #task.payload)
      local others = string.match(string.sub(member, 1, first - 1) .. string.sub(member, last), '@%d+ .+')
      if not others then return end
      redis.call('ZADD', key, time, string.format('%d%s', bytes, others))
      return queue.count(q, 'retained', bytes)
    end
  end
end

-- Removes some members whose records have expired by themselves. Returns their size in bytes, and whether more are left.
function retained.remove_expired(q)
  local expired = redis.call('ZRANGEBYSCORE', q.root .. 'retained', '-inf', q.now, 'LIMIT', 0, MAX_TASKS)
  local bytes = 0
  for _, member in ipairs(expired) do bytes = bytes + remove(q, member) end
  return bytes, #expired == MAX_TASKS
end

local function prune_record(q, task)
  if has_key(task) then
    task.payload = tasks.pruned_payload(task)
    tasks.rewrite_finished(q, task)
  else
    tasks.delete_finished(q, task)
    reports.delete(q, task)
  end
end

-- Prunes the records of a member. Returns their number.
local function prune_member(q, member)
  local count = 0
  for id in string.gmatch(member, ' (%S+)') do
    local task = tasks.find_finished(q, id)
    if task and is_prunable(task, task.status) then
      prune_record(q, task)
      count = count + 1
    end
  end
  return count
end

-- Prunes records that are at least `min_age` ms old, while all records use more than `keep` bytes. Returns their number,
-- their size, and the size of the others.
function retained.prune(q, keep, min_age)
  local total = tonumber(redis.call('HGET', q.root .. 'counters', 'retained') or 0)
  local expired, has_more = retained.remove_expired(q)
  local count = 0
  local freed = 0
  local skipped = 0
  while not has_more and total - expired - freed > keep and count < MAX_TASKS and freed < MAX_BYTES do
    local member = redis.call('ZRANGE', q.root .. 'retained', skipped, skipped)[1]
    if not member and skipped == 0 then
      -- Another program has deleted the set.
      queue.count(q, 'retained', expired + freed - total)
      return count, expired + freed, 0
    end
    if not member then break end
    local age = q.now - string.match(member, '@(%d+)') -- It is negative after the clock was set back.
    if age >= 0 and age < min_age then
      skipped = skipped + 1
    else
      count, freed = count + prune_member(q, member), freed + remove(q, member)
    end
  end
  return count, expired + freed, math.max(0, total - expired - freed)
end

return retained
