-- finished.lua: the index of finished tasks, for listings and for pruning. Dead letters have their own, see dead.lua.
--
--   prunable:<status>   sorted set, by the end of the retention (ms): the records that may be pruned before then
--   finished:<status>   sorted set, in the same order: the records that may not be pruned
--
-- A member is a *batch* of tasks that finished in one call: their prunable size in bytes, `@` and the time of the call,
-- and their ids, such as `412@1796025140500 5-1796025140123-0 5-1796025140123-1`. The counter `retained` is the sum of
-- the sizes.
--
-- Pruning deletes a record. If the task has a key, it leaves what duplicate calls need: see `AdminStore::prune`.

local queue = require('queue')
local reports = require('reports')
local tasks = require('tasks')

local STATUSES = { 'succeeded', 'failed', 'cancelled', 'expired' }

-- The approximate number of tasks and of bytes after which a call stops pruning.
local MAX_TASKS = 1024
local MAX_BYTES = 4194304

-- How many expired batches a call removes from a set whose members it need not read.
local MAX_UNREAD = 16384

-- The storage overhead of a record, in bytes.
local OVERHEAD = 64

-- As in Rust.
local SMALL_PAYLOAD = 256
local DEFAULT_KEEP = 86400000
local PRUNED_RESULT = '{"$pruned":true}'

local finished = {}

local function prunable_key(q, status) return q.root .. 'prunable:' .. status end

local function unprunable_key(q, status) return q.root .. 'finished:' .. status end
local function keys_of(q, status) return { prunable_key(q, status), unprunable_key(q, status) } end
local function has_key(task) return task.options.idempotency_key or task.options.unique_key end

-- Returns whether a record may be pruned. A workflow may need the record of a task that was requeued, and that of a
-- child workflow that did not succeed.
local function is_prunable(task, status)
  return status ~= 'dead_lettered' and not task.options.requeued and not tasks.is_kept_step(task, status)
end

local function has_default_retention(task, retention)
  if task.options.keeps_record then return false end
  return retention == tasks.RETENTION or has_key(task) and retention == DEFAULT_KEEP
end

-- Returns how many bytes pruning frees. `size`: the length of the record.
local function prunable_size(q, task, size, result)
  if not has_key(task) then return size + reports.size(q, task) + OVERHEAD end
  -- A task with a key keeps its record, and loses only its payload, its reports and a large result.
  local bytes = #task.payload + reports.size(q, task)
  if result and #result > SMALL_PAYLOAD then bytes = bytes + #result end
  if bytes <= SMALL_PAYLOAD then return 0 end
  return bytes
end

-- Returns when the retention of a finished task ends.
function finished.expiry(task)
  return task.ended + tasks.retention(task, task.status)
end

-- Return the prunable size of a batch in bytes, and an iterator over its ids.
local function size_of(batch) return tonumber(string.match(batch, '^%d+')) end
local function ids_of(batch) return string.gmatch(batch, ' (%S+)') end

-- Removes tasks from the batches of a set that expire at a time. `sizes`: the size of each task's payload by its id.
-- Only the size of a whole batch is stored, so these serve as estimates. The rest is subtracted with its last task.
local function remove_from(q, key, expiry, sizes)
  for _, batch in ipairs(redis.call('ZRANGEBYSCORE', key, expiry, expiry)) do
    local bytes = size_of(batch)
    local others = {}
    for id in ids_of(batch) do
      if sizes[id] then bytes = math.max(0, bytes - sizes[id]) else others[#others + 1] = id end
    end
    local rest = string.format('%d%s %s', bytes, string.match(batch, '@%d+'), table.concat(others, ' '))
    if rest ~= batch then
      redis.call('ZREM', key, batch)
      if #others > 0 then redis.call('ZADD', key, expiry, rest) else bytes = 0 end
      redis.call('HINCRBY', q.root .. 'counters', 'retained', string.format('%d', bytes - size_of(batch)))
    end
  end
end

-- Writes the changes that the call has collected. Removals come first, because a requeued task may have finished again.
local function write(q)
  for status, by_expiry in pairs(q.removals) do
    for expiry, sizes in pairs(by_expiry) do
      for _, key in ipairs(keys_of(q, status)) do remove_from(q, key, queue.digits(expiry), sizes) end
    end
  end
  for _, batch in ipairs(q.batches) do
    redis.call('ZADD', batch.key, batch.expiry,
      string.format('%d@%s %s', batch.bytes, q.now_text, table.concat(batch.ids, ' ')))
  end
  q.batches = nil
end

-- Starts to collect the changes of a call, so that it writes each batch only once.
local function begin_changes(q)
  q.batches = {}
  q.removals = {}
  queue.defer(q, write)
end

-- Adds tasks to a set at the end of the call. Takes ownership of `ids`.
local function add(q, key, expiry, ids, bytes)
  if not q.batches then begin_changes(q) end
  queue.count(q, 'retained', bytes)
  for i = #q.batches, 1, -1 do
    local batch = q.batches[i]
    if batch.expiry == expiry and batch.key == key then
      batch.ids = queue.extend(batch.ids, ids)
      batch.bytes = batch.bytes + bytes
      return
    end
  end
  q.batches[#q.batches + 1] = { key = key, expiry = expiry, ids = ids, bytes = bytes }
end

-- Adds a task that finishes to the index. `retention`: for how many ms its record is kept. `size`: the length of the
-- record.
function finished.add(q, task, status, retention, size, result)
  if retention == 0 or status == 'dead_lettered' then return end
  local bytes = 0
  if is_prunable(task, status) and has_default_retention(task, retention) then
    bytes = prunable_size(q, task, size, result)
  end
  local key = bytes > 0 and prunable_key(q, status) or unprunable_key(q, status)
  add(q, key, q.now + retention, { task.id }, bytes)
end

-- Like `add`, for tasks without keys that succeeded and are kept. `size`: the total length of their records.
function finished.add_simple(q, ids, retention, size)
  local bytes = retention == tasks.RETENTION and size + #ids * OVERHEAD or 0
  local key = bytes > 0 and prunable_key(q, 'succeeded') or unprunable_key(q, 'succeeded')
  add(q, key, q.now + retention, { unpack(ids) }, bytes)
end

-- Removes a batch from a set. Returns its size in bytes.
local function remove_batch(q, key, batch)
  local bytes = size_of(batch)
  redis.call('ZREM', key, batch)
  queue.count(q, 'retained', -bytes)
  return bytes
end

-- Removes a task that is requeued or deleted from the index, at the end of the call.
function finished.remove(q, task)
  if task.status == 'dead_lettered' then return end
  if not q.batches then begin_changes(q) end
  local by_expiry = q.removals[task.status] or {}
  q.removals[task.status] = by_expiry
  local expiry = finished.expiry(task)
  by_expiry[expiry] = by_expiry[expiry] or {}
  by_expiry[expiry][task.id] = #task.payload
end

-- Removes some batches whose records have expired by themselves. Returns their size in bytes, and whether more are
-- left.
function finished.remove_expired(q)
  local bytes = 0
  local has_more = false
  for _, status in ipairs(STATUSES) do
    local prunable, others = unpack(keys_of(q, status))
    local expired = redis.call('ZRANGEBYSCORE', prunable, '-inf', q.now, 'LIMIT', 0, MAX_TASKS)
    for _, batch in ipairs(expired) do bytes = bytes + remove_batch(q, prunable, batch) end
    local count = math.min(redis.call('ZCOUNT', others, '-inf', q.now), MAX_UNREAD)
    if count > 0 then redis.call('ZREMRANGEBYRANK', others, 0, count - 1) end
    has_more = has_more or #expired == MAX_TASKS or count == MAX_UNREAD
  end
  return bytes, has_more
end

-- Returns the first time after `from` at which records with a status expire, or with `is_reverse` the last time before
-- it. `from` may be nil. Returns nil if there is no such time.
function finished.next_expiry(q, status, from, is_reverse)
  local command, first, last, closest
  if is_reverse then
    command = 'ZREVRANGEBYSCORE'
    first = from and '(' .. from or '+inf'
    last = '(' .. q.now
    closest = math.max
  else
    command = 'ZRANGEBYSCORE'
    first = '(' .. math.max(from or 0, q.now)
    last = '+inf'
    closest = math.min
  end
  local found
  for _, key in ipairs(keys_of(q, status)) do
    local expiry = tonumber(redis.call(command, key, first, last, 'WITHSCORES', 'LIMIT', 0, 1)[2])
    if expiry then found = closest(found or expiry, expiry) end
  end
  return found
end

-- Returns the set of tasks with a status that expire at a time.
function finished.expiring_at(q, status, expiry)
  local ids = {}
  for _, key in ipairs(keys_of(q, status)) do
    for _, batch in ipairs(redis.call('ZRANGEBYSCORE', key, expiry, expiry)) do
      for id in ids_of(batch) do ids[id] = true end
    end
  end
  return ids
end

-- Deletes the record of a task and its reports. A task with a key keeps a short record, for duplicate calls.
local function prune_record(q, task)
  if has_key(task) then
    task.payload = tasks.pruned_payload(task)
    if task.result and #task.result > SMALL_PAYLOAD then
      task.result = PRUNED_RESULT
      task.record.result = #PRUNED_RESULT
    end
    tasks.rewrite_finished(q, task)
    add(q, unprunable_key(q, task.status), finished.expiry(task), { task.id }, 0)
  else
    tasks.delete_finished(q, task)
  end
  reports.delete(q, task)
end

-- Prunes the records of a batch. Returns their number.
local function prune_batch(q, batch)
  local count = 0
  for id in ids_of(batch) do
    local task = tasks.find_finished(q, id)
    if task and is_prunable(task, task.status) then
      prune_record(q, task)
      count = count + 1
    end
  end
  return count
end

-- Moves a cursor in a prunable set to the first batch that is at least `min_age` ms old. `expiry` is infinite at the
-- end.
local function seek(q, cursor, min_age)
  while true do
    local batch, expiry = unpack(redis.call('ZRANGE', cursor.key, cursor.skipped, cursor.skipped, 'WITHSCORES'))
    cursor.batch = batch
    cursor.expiry = tonumber(expiry) or math.huge
    if not batch then return cursor end
    local age = q.now - string.match(batch, '@(%d+)') -- The age is negative after the clock was set back.
    if age < 0 or age >= min_age then return cursor end
    cursor.skipped = cursor.skipped + 1
  end
end

-- Prunes about `excess` bytes of records, those that expire first. Returns their number, their size, and whether the
-- sets are empty.
local function prune_first(q, excess, min_age)
  local cursors = {}
  for i, status in ipairs(STATUSES) do cursors[i] = seek(q, { key = prunable_key(q, status), skipped = 0 }, min_age) end

  local count = 0
  local freed = 0
  while freed < math.min(excess, MAX_BYTES) and count < MAX_TASKS do
    local first = cursors[1]
    local skipped = 0
    for _, cursor in ipairs(cursors) do
      if cursor.expiry < first.expiry then first = cursor end
      skipped = skipped + cursor.skipped
    end
    if not first.batch then return count, freed, skipped == 0 end
    count = count + prune_batch(q, first.batch)
    freed = freed + remove_batch(q, first.key, first.batch)
    seek(q, first, min_age)
  end
  return count, freed, false
end

-- Returns the approximate size of the prunable records, without those that have expired by themselves.
function finished.prunable_bytes(q)
  local bytes = tonumber(redis.call('HGET', q.root .. 'counters', 'retained') or 0)
  for _, status in ipairs(STATUSES) do
    local expired = redis.call('ZRANGEBYSCORE', prunable_key(q, status), '-inf', q.now, 'LIMIT', 0, MAX_TASKS)
    for _, batch in ipairs(expired) do bytes = bytes - size_of(batch) end
  end
  return math.max(0, bytes)
end

-- Prunes records that are at least `min_age` ms old, while all records use more than `keep` bytes. Returns their
-- number, their size, and the size of the others.
function finished.prune(q, keep, min_age)
  local expired, has_more = finished.remove_expired(q)
  local total = tonumber(redis.call('HGET', q.root .. 'counters', 'retained') or 0) - expired
  -- While expired batches are left, `total` may be too high, so no record is pruned yet. The client calls again only if
  -- this call has freed some bytes.
  if (has_more and expired > 0) or total <= keep then return 0, expired, math.max(0, total) end

  local count, freed, is_empty = prune_first(q, total - keep, min_age)
  if is_empty then
    queue.count(q, 'retained', freed - total) -- Resets the counter, in case another program has deleted a set.
    return count, expired + freed, 0
  end
  return count, expired + freed, math.max(0, total - freed)
end

return finished
