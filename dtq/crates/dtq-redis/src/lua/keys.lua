-- keys.lua: task keys. Each is a string that contains the id of its task. A key belongs to a task name.
--
--   idempotency:<name>/<key>   without TTL until the task finishes, then for `key_retention` ms, or as long as the
--                              record of its dead letter. The key of a call that was merged into the task has its TTL
--                              from the start.
--   unique:<name>/<key>        a unique key that skips calls: until the task finishes, or for `unique_period` ms
--   keyed                      set: the task names that have had a key, which operations/find_by_key.lua searches
--
-- Options: idempotency_key, key_retention, unique_key, unique_period, merges. A task releases only keys that contain
-- its own id.

local queue = require('queue')
local tasks = require('tasks')

local keys = {}

local function idempotency(q, name, key) return q.root .. 'idempotency:' .. name .. '/' .. key end
local function unique(q, name, key) return q.root .. 'unique:' .. name .. '/' .. key end

-- Adds a name to `keyed`, once in each call.
local function list_name(q, name)
  q.keyed = q.keyed or {}
  if not q.keyed[name] then q.keyed[name] = redis.call('SADD', q.root .. 'keyed', name) end
end

-- Returns the task with an idempotency key; nil if the key is free.
function keys.find(q, name, key)
  local stored = idempotency(q, name, key)
  local id = redis.call('GET', stored)
  local task = id and tasks.find(q, id)
  -- The key of a merged call is not in the task's options, but it has a TTL.
  if task and (task.options.idempotency_key == key or redis.call('PTTL', stored) > 0) then return task end
end

-- Returns the unfinished task that owns a unique key, and its id. Returns nil and the id if the task has finished but
-- its `unique_period` continues. Returns nothing if the key is free.
function keys.unique_owner(q, name, options)
  local key = unique(q, name, options.unique_key)
  local id = redis.call('GET', key)
  local task = id and tasks.find_unfinished(q, id)
  if task and task.options.unique_key == options.unique_key then return task, id end
  if id and redis.call('PTTL', key) > 0 then return nil, id end
end

-- Assigns the idempotency key of these options to a task. `...`: further arguments of SET.
local function take_idempotency(q, id, name, options, ...)
  if not options.idempotency_key then return end
  redis.call('SET', idempotency(q, name, options.idempotency_key), id, ...)
  list_name(q, name)
end

-- Assigns the keys of these options to a task.
function keys.take(q, id, name, options)
  take_idempotency(q, id, name, options)
  if not options.unique_key then return end
  local expiry = options.unique_period and { 'PX', options.unique_period } or {}
  if not options.merges then redis.call('SET', unique(q, name, options.unique_key), id, unpack(expiry)) end
  list_name(q, name)
end

-- Assigns the idempotency key of a call to the task into which the call was merged.
function keys.merge(q, id, name, options)
  take_idempotency(q, id, name, options, 'PX', options.key_retention)
end

local function release_unique(q, task)
  local key = unique(q, task.name, task.options.unique_key)
  if redis.call('GET', key) == task.id then redis.call('DEL', key) end
end

local function expire_idempotency(q, task, retention)
  local key = idempotency(q, task.name, task.options.idempotency_key)
  if redis.call('GET', key) ~= task.id then return end
  if retention == 0 then
    redis.call('DEL', key)
  else
    queue.expire(key, retention)
  end
end

-- Lets the idempotency key of a dead letter expire in this many ms.
function keys.set_expiry(q, task, retention)
  if task.options.idempotency_key then expire_idempotency(q, task, retention) end
end

-- Releases the idempotency key of a task before its retention is over. Returns false if the task did not own one.
function keys.release_idempotency(q, task)
  local key = task.options.idempotency_key
  local owner = key and keys.find(q, task.name, key)
  if not owner or owner.id ~= task.id then return false end
  expire_idempotency(q, task, 0)
  return true
end

-- Called when a task finishes. `retention`: for how many ms its record is kept, or 0 to release its idempotency key
-- now.
function keys.finish(q, task, status, retention)
  local options = task.options
  local is_released = options.unique_key and not options.merges
    and not (options.unique_period and status == 'succeeded')
  if not options.idempotency_key and not is_released then return end
  queue.defer(q, function()
    if is_released then release_unique(q, task) end
    if not options.idempotency_key then return end
    local lasts_as_record = retention == 0 or status == 'dead_lettered'
    expire_idempotency(q, task, lasts_as_record and retention or options.key_retention)
  end)
end

return keys
