-- migrate.lua: does the next batch of upgrading a queue's keys, see ../format.lua. Any number of clients may call it.
-- Reply    1 if batches are left
--
--   migration   hash, until the last batch: the `step`, and the `cursor` within it
--
-- Earlier programs keep writing meanwhile, and a workflow can enqueue a step in a queue that is not migrated yet. So a
-- step must be repeatable, and must leave data that already has a later format as it is.

local dead = require('dead')
local due = require('due')
local format = require('format')
local queue = require('queue')
local tasks = require('tasks')

-- The cursor before the first batch of a step, and after its last.
local START = '0'

-- In format 1, `due:urgent` had only the high priorities, and was sorted by time alone.
local function sort_urgent(status)
  return function(q, cursor)
    local next_cursor, members = unpack(redis.call('ZSCAN', due.key(q, status), cursor, 'COUNT', queue.BATCH))
    for id, time in pairs(queue.by_name(members)) do
      -- Decoding every record would take most of the time. The id has the priority, unless that was changed.
      local may_be_changed = string.find(tasks.text(q, id) or '', '"priority":', 1, true)
      due.update_urgent(q, may_be_changed and tasks.find_unfinished(q, id) or { id = id, options = {} }, tonumber(time))
    end
    return next_cursor
  end
end

local function is_unfinished_saga(fields)
  local is_read, kind = pcall(function() return tasks.last_failure({ record = queue.decode(fields[4]) }) end)
  return is_read and kind == 'cleanup'
end

-- Format 1 had no `unfinished_sagas`.
local function list_unfinished_sagas(q, cursor)
  local sagas = q.root .. 'unfinished_sagas'
  local entries = redis.call('XRANGE', q.root .. 'dead', '(' .. cursor, '+', 'COUNT', queue.BATCH)
  for _, entry in ipairs(entries) do
    local id, fields = unpack(entry)
    local is_missing = is_unfinished_saga(fields) and #redis.call('XRANGE', sagas, id, id) == 0
    if is_missing and redis.pcall('XADD', sagas, id, unpack(fields)).err then
      -- A program of format 2 has added a later entry, and a stream only grows at its end.
      redis.call('DEL', sagas)
      return nil
    end
  end
  return #entries == queue.BATCH and entries[#entries][1] or START
end

-- In format 2, every dead letter expired.
local function keep_needed_dead_letters(q, cursor)
  local entries = redis.call('XRANGE', q.root .. 'dead', '(' .. cursor, '+', 'COUNT', queue.BATCH)
  for _, entry in ipairs(entries) do
    local id, summary = entry[2][2], entry[2][4] or ''
    -- Reading every record would take most of the time.
    local may_be_needed = string.find(summary, '"hold"', 1, true) or string.find(summary, ' cleanup ', 1, true)
      or string.find(summary, ' unknown_task ', 1, true)
    local task = may_be_needed and tasks.find_finished(q, id)
    if task and not task.defect then
      dead.set_expiry(q, task)
      due.remove(q, due.hold_end(id))
    end
  end
  return #entries == queue.BATCH and entries[#entries][1] or START
end

-- Each step has the format that it leads to, and a function that returns the next cursor, or nil to begin again.
local STEPS = {
  { 2, sort_urgent('delayed') },
  { 2, sort_urgent('retrying') },
  { 2, list_unfinished_sagas },
  { 3, keep_needed_dead_letters },
}

return function(KEYS)
  local q = queue.open(KEYS[1])
  local state, version = format.read(q.root)
  if state ~= 'older' then return 0 end

  local key = q.root .. 'migration'
  local progress = queue.read_hash(key)
  local step = tonumber(progress.step) or 1
  while STEPS[step] and STEPS[step][1] <= version do step = step + 1 end
  if not STEPS[step] then
    format.write(q.root)
    redis.call('DEL', key)
    return 0
  end

  local cursor = STEPS[step][2](q, progress.cursor or START)
  queue.close(q)
  redis.call('HSET', key, 'step', cursor == START and step + 1 or step, 'cursor', cursor or START)
  return 1
end
