-- migrate.lua: does the next batch of upgrading a queue's keys, see ../format.lua. Any number of clients may call it.
-- ARGV     1 the names of the orders by task name, as JSON
-- Reply    1 if batches are left
--
--   migration   hash, until the last batch: the `step`, and the `cursor` within it
--
-- A workflow can enqueue a step in a queue that is not migrated yet. So a step must be repeatable, and must leave data
-- that already has a later format as it is.

local dead = require('dead')
local due = require('due')
local format = require('format')
local order = require('order')
local queue = require('queue')
local tasks = require('tasks')
local workflows = require('workflows')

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

-- In format 2, every dead letter expired, and one that held its group had the member `!<id>` among the due times. In
-- format 3, it expired after 2^46 ms instead. In both, its key could expire first, and its retention did not count.
local function keep_needed_dead_letters(q, cursor)
  local entries = redis.call('XRANGE', q.root .. 'dead', '(' .. cursor, '+', 'COUNT', queue.BATCH)
  for _, entry in ipairs(entries) do
    local id, summary = entry[2][2], entry[2][4] or ''
    -- Reading every record would take most of the time.
    local may_be_needed = string.find(summary, '"hold"', 1, true) or string.find(summary, ' cleanup ', 1, true)
      or string.find(summary, ' unknown_task ', 1, true) or string.find(summary, '"retention"', 1, true)
      or string.find(summary, '"idempotency_key"', 1, true)
    local task = may_be_needed and tasks.find_finished(q, id)
    if task and not task.defect then
      dead.set_expiry(q, task)
      due.remove(q, '!' .. id)
    end
  end
  return #entries == queue.BATCH and entries[#entries][1] or START
end

-- Up to format 3, each task name had its own ordered groups: `order:<name> <group>`.
local function share_orders(q, cursor, orders)
  local pattern = string.gsub(q.root, '[%[%]*?\\]', '\\%0') .. 'order:* *'
  local next_cursor, keys = unpack(redis.call('SCAN', cursor, 'MATCH', pattern, 'COUNT', 8 * queue.BATCH))
  local moved = 0
  for _, key in ipairs(keys) do
    local name, group = string.match(key, '^order:([^ /]+) (.*)$', #q.root + 1)
    if name then
      local new_key = order.key(q, name, { group = group, order = orders[name] })
      local ids = redis.call('ZRANGE', key, 0, 4 * queue.BATCH)
      for _, id in ipairs(ids) do redis.call('ZADD', new_key, order.position_of(id), id) end
      redis.call('ZREMRANGEBYRANK', key, 0, #ids - 1)
      moved = moved + #ids
      -- The next batch scans the same keys again.
      if moved > 4 * queue.BATCH then return cursor ~= START and cursor or nil end
    end
  end
  return next_cursor
end

local function name_orders(q, _, orders)
  for name, own in pairs(orders) do redis.call('HSETNX', q.root .. 'orders', name, own) end
  return START
end

-- Up to format 3, the awaited signals were only in a sentence, such as `charge, signal approved, signal stop`.
local function list_awaited_signals(q, cursor)
  local next_cursor, members = unpack(redis.call('ZSCAN', due.key(q, 'waiting'), cursor, 'COUNT', queue.BATCH))
  for id in pairs(queue.by_name(members)) do
    local task = string.find(tasks.text(q, id) or '', 'signal ', 1, true) and tasks.find_unfinished(q, id)
    local names = {}
    for name in string.gmatch(', ' .. (task and task.record.suspended or ''), ', signal ([^,]*)') do
      names[#names + 1] = name
    end
    if #names > 0 then redis.call('HSETNX', workflows.counters_key(q, id), 'awaited', cjson.encode(names)) end
  end
  return next_cursor
end

-- Each step has the format that it leads to, and a function that returns the next cursor, or nil to begin again.
local STEPS = {
  { 2, sort_urgent('delayed') },
  { 2, sort_urgent('retrying') },
  { 2, list_unfinished_sagas },
  { 4, keep_needed_dead_letters },
  { 4, name_orders },
  { 4, share_orders },
  { 4, list_awaited_signals },
}

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local state, version = format.read(q.root)
  if state ~= 'older' then return 0 end

  format.close(q.root, version)
  local key = q.root .. 'migration'
  local progress = queue.read_hash(key)
  local step = tonumber(progress.step) or 1
  while STEPS[step] and STEPS[step][1] <= version do step = step + 1 end
  if not STEPS[step] then
    format.write(q.root)
    redis.call('DEL', key)
    return 0
  end

  local cursor = STEPS[step][2](q, progress.cursor or START, cjson.decode(ARGV[1]))
  queue.close(q)
  redis.call('HSET', key, 'step', cursor == START and step + 1 or step, 'cursor', cursor or START)
  return 1
end
