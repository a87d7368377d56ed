-- latest_calls.lua: remembers which task has the latest call for a unique key that merges calls, so that a requeue
-- cannot run outdated arguments.
--
--   latest:<name>/<key>   string: `<expires at> <id of its task>`. It does not expire while the key has unfinished
--                         tasks, and is then kept at least as long as their records.

local queue = require('queue')
local tasks = require('tasks')

-- The ms by which a key outlasts the retention of its task. This saves `latest_calls.finish` a write if the task
-- finishes soon.
local MARGIN = 600000

local latest_calls = {}

local function key_of(q, name, options) return q.root .. 'latest:' .. name .. '/' .. options.unique_key end

-- Returns until when a stored text is kept, and its id.
local function split(text)
  local expires_at, rest = string.match(text or '', '^(%d+) ()')
  return expires_at or '0', rest and string.sub(text, rest)
end

-- Records that an unfinished task has the latest call.
function latest_calls.set(q, id, name, options)
  local time = q.now + (options.retention or tasks.RETENTION) + MARGIN
  local key = key_of(q, name, options)
  local before = redis.call('SET', key, queue.digits(time) .. ' ' .. id, 'GET')
  local expires_at = before and split(before)
  if expires_at and tonumber(expires_at) > time then redis.call('SET', key, expires_at .. ' ' .. id) end
end

-- Called when a task finishes. Keeps the latest call for at least `retention` ms. `is_last`: the key has no
-- other unfinished task.
function latest_calls.finish(q, task, retention, is_last)
  local key = key_of(q, task.name, task.options)
  local expires_at, id = split(redis.call('GET', key))
  if tonumber(expires_at) < q.now + retention then
    expires_at = queue.digits(q.now + retention)
    redis.call('SET', key, expires_at .. ' ' .. (id or task.id))
  end
  -- A damaged text may have a time that Redis rejects, which must not keep the task from finishing.
  if is_last then redis.pcall('PEXPIREAT', key, expires_at) end
end

-- Called when a task is requeued.
function latest_calls.reopen(q, task)
  redis.call('PERSIST', key_of(q, task.name, task.options))
end

-- Returns the id of the task that has a later call than a finished one, or nil.
function latest_calls.later_call(q, task)
  local id = string.match(redis.call('GET', key_of(q, task.name, task.options)) or '', '^%d+ (%S+)')
  if id and id ~= task.id then return id end
end

return latest_calls
