-- limits/permits.lua: concurrency limits of task names and groups. A running task has a permit of each limit that
-- applies.
--
--   permits:<lane>   set: the entries of the running tasks of a limited task name, or of a group in its scope
--
-- The record of a running task has a `permit` if its end may let another task start. It is the lane, or ONLY_QUEUE
-- if only the queue has a limit. The queue needs no set, because its running tasks are the pending entries of its
-- streams.
--
-- Tasks that are already running when a limit is added get their permits in batches. During this *backfill*, the
-- `backfill` field of the configuration says where the next batch begins, and `backfill_blocks` keeps limited tasks
-- from starting. A limit for a single group does not set `backfill_blocks`, because many such changes would stop all
-- other groups.
--
-- A call keeps no state.

local config = require('limits/config')
local overrides = require('limits/overrides')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

-- The position of the suspects in `ready.STREAMS`. No limit applies to the streams before them.
local FIRST_STREAM = 3

local permits = { ONLY_QUEUE = '' }

local function key(q, lane) return q.root .. 'permits:' .. lane end

-- Returns the number of permits in use.
function permits.count(q, lane)
  return redis.call('SCARD', key(q, lane))
end

-- Returns the number of free permits of a lane. `limit`: its concurrency limit, or nil.
function permits.available(q, lane, limit)
  if not limit then return math.huge end
  if config.read(q).backfill_blocks then return 0 end
  return math.max(0, limit - permits.count(q, lane))
end

-- Returns whether a task has a permit of its name.
function permits.has(q, task)
  return redis.call('SISMEMBER', key(q, task.name), task.entry) == 1
end

-- Gives a running task its permits, and notes them in its record.
function permits.acquire(q, task)
  local group = task.options.group
  local is_name_limited = config.rules(q, task.name).concurrency
  local is_group_limited = group and overrides.limits_of(q, task.name, group)
  if is_name_limited then redis.call('SADD', key(q, task.name), task.entry) end
  if is_group_limited then redis.call('SADD', key(q, config.counted_in(q, task.name, group)), task.entry) end

  local permit
  if is_name_limited or is_group_limited then
    permit = config.lane(task.name, group)
  elseif config.read(q).concurrency then
    permit = permits.ONLY_QUEUE
  else
    return
  end
  if not task.has_record then tasks.attach(task, tasks.text(q, task.id)) end
  task.record.permit = permit
  tasks.update(q, task)
end

-- Releases the permits of an entry. Returns whether it had one of the group.
function permits.release(q, entry, name, group)
  redis.call('SREM', key(q, name), entry)
  if not group then return false end
  -- The scope may have changed since the task started, so the permit may be in either.
  local was_in_name = redis.call('SREM', key(q, config.lane(name, group)), entry) == 1
  local was_in_queue = redis.call('SREM', key(q, config.lane(config.QUEUE_SCOPE, group)), entry) == 1
  return was_in_name or was_in_queue
end

-- Deletes the permits of a task name that has no concurrency limit any more.
function permits.clear(q, name)
  redis.call('DEL', key(q, name))
end

-- Starts a backfill at the first stream. The caller writes the configuration.
function permits.begin_backfill(q, options)
  local all = config.read(q)
  all.backfill = FIRST_STREAM .. ' -'
  all.backfill_blocks = options.blocks or all.backfill_blocks
end

-- Gives the running task at an entry the permits of the current limits.
local function reacquire(q, entry)
  local fields = ready.read(q, entry)
  if not fields then return end
  local task = tasks.load(q, entry, fields)
  -- It may have a permit of a limit that was removed since.
  if task.record.permit then permits.release(q, entry, config.parse_lane(task.record.permit)) end
  permits.acquire(q, task)
end

-- Gives permits to BATCH running tasks, from an id in the stream at a position of `ready.STREAMS`. Returns the next
-- value of `backfill`, or nil after the last task.
local function backfill_from(q, first_stream, from)
  local budget = queue.BATCH
  for position = first_stream, #ready.STREAMS do
    local priority = ready.STREAMS[position]
    while true do
      -- Fails if the stream or its consumer group is missing, in which case no entry is pending.
      local page = redis.pcall('XPENDING', ready.key(q, priority), ready.GROUP, from, '+', budget)
      if page.err or #page == 0 then break end
      for _, pending in ipairs(page) do
        local id = pending[1]
        reacquire(q, priority .. '-' .. id)
        from = '(' .. id
      end

      budget = budget - #page
      if budget <= 0 then return position .. ' ' .. from end
    end
    from = '-'
  end
  return nil
end

-- Continues the backfill with one batch. Returns whether it is complete.
function permits.backfill(q)
  local all = config.read(q)
  local position, from = string.match(all.backfill, '^(%d+) (.+)$')
  all.backfill = backfill_from(q, tonumber(position), from)
  if not all.backfill then all.backfill_blocks = nil end
  config.write(q)
  return not all.backfill
end

return permits
