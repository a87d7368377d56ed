-- claim.lua: promotes due tasks, reclaims lost ones, and delivers ready ones to a worker.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, 2 name of the worker in the consumer groups (see workers.lua), 3 number of
--        tasks at most, 4 heartbeat timeout of the worker in ms, 5 time until which it may reclaim tasks, or 0,
--        6 `sweep` to look for lost tasks now, or empty, 7 names of tasks that the worker does not know, one on each
--        line, 8 empty, or the number of threads for plain functions and then their names, one on each line, 9 `suspect`
--        if the worker accepts one (see suspects.lua), or empty. If a reply to this worker may have been lost:
--        10 `redeliver`, then the entries of all tasks that it runs
-- Reply  1 time of the store, 2 `more` if other tasks are ready, `others` if only tasks are that the worker does not
--        know, `paused`, or empty, 3 ms until the next task or schedule is due, or -1, 4 ms until another worker may be
--        found gone, or -1, 5 name and text of each schedule that is due, 6 lost attempts that ended (see reclaim.lua),
--        7 a list with `suspects` if suspects are waiting, and `functions` if plain functions wait for a thread, then for
--        each task: its entry, name, payload, options (JSON, or empty)
--
-- A worker with free slots claims again if more tasks are ready. Otherwise it waits for a notification.
--
--   backlog   exists if the last claim left ready tasks, or if no worker has taken the notification of an enqueue. Else
--             an enqueue notifies a worker.
--   others    like `wake`, for the tasks that the worker of the last claim does not know. Such a worker ignores it for a
--             while.
--   watch     the next due time, and the idle worker that claims again then. The others claim WATCH_GRACE later, so
--             that a due time does not wake all of them. Expires when the worker is late.

local attempt = require('attempt')
local clock_steps = require('clock_steps')
local due = require('due')
local keys = require('keys')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local reclaim = require('reclaim')
local reports = require('reports')
local schedules = require('schedules')
local suspects = require('suspects')
local task = require('task')
local workers = require('workers')

-- A worker that may not reclaim yet checks again after RECLAIM_PAUSE.
local WATCH_GRACE, RECLAIM_PAUSE = 1000, 500

-- How many tasks a claim reads so that groups can take turns.
local AHEAD = 1024

-- Sets how many more plain functions a claim may deliver. Without a thread, it skips them like unknown tasks. `c` is the
-- state of a claim, see below.
local function set_threads(c, count)
  c.threads = count
  if count ~= 0 then return end
  for name in pairs(c.functions) do
    c.unknown[name] = true
    if c.free then c.free[name] = nil end
  end
end

local function limit_functions(c, text)
  c.functions = {}
  for name in string.gmatch(text, '\n([^\n]+)') do c.functions[name] = true end
  set_threads(c, tonumber(string.match(text, '^%d+') or '') or math.huge)
end

-- Returns whether a plain function could start if the worker had another thread.
local function needs_threads(q, c)
  if c.threads > 0 or not limits.is_by_name(q) then return false end
  for _, name in ipairs(redis.call('ZRANGE', q.root .. 'free', 0, -1)) do
    if c.functions[name] then return true end
  end
  return false
end

-- Adds a task to the reply.
local function deliver(c, entry, fields, payload)
  local reply, at = c.reply, #c.reply
  reply[at + 1], reply[at + 2], reply[at + 3], reply[at + 4] = entry, fields[1], payload, fields[4] or ''
  c.left, c.bytes = c.left - 1, c.bytes - #payload
  if c.functions[fields[1]] then set_threads(c, c.threads - 1) end
end

-- Starts a task that has options, or to which a limit may apply. May also finish or skip it. `waited`: what
-- `limits.first_free` returned, if it waited. Returns whether it started.
local function start(q, c, entry, fields, waited)
  local it = task.open(entry, fields)
  if it.options.id or it.options.unique_key then task.attach(it, task.text(q, it.id)) end
  local is_duplicate = it.options.id and it.record.entry ~= entry
  if not it.defect and not is_duplicate and not task.is_late(q, it) then
    local is_unknown = c.unknown[it.name]
    -- A task that waited before its name had groups moves to its group.
    if waited and limits.is_in_lane(q, it, waited.lane) or not waited and not is_unknown and limits.may_start(q, it) then
      keys.start(q, it)
      limits.start(q, it, waited)
      if c.free and c.free[it.name] then limits.find_free(q, c.free, it.name) end -- It may have taken the last permit.
      queue.event(q, 'started', it.id, it.attempt)
      if it.record.lifetime then fields[4] = cjson.encode(it.options) end
      deliver(c, entry, fields, it.payload)
      return true
    end
    c.skips = c.skips - 1
    limits.pass_over(q, it, is_unknown)
    return false
  end
  c.skips = c.skips - 1
  ready.remove(q, entry)
  if is_duplicate then
    queue.event(q, 'duplicate_absorbed', it.id, it.attempt)
  elseif it.defect then
    task.add_failure(q, it, q.now, 'undecodable', it.defect)
    attempt.fail(q, it)
  else
    task.attach(it, task.text(q, it.id))
    attempt.expire(q, it)
  end
  return false
end

-- Starts skipped tasks that may start now, down to a priority. They are older than all tasks that were never delivered.
local function start_waiting(q, c, least)
  c.free = c.free or limits.free(q, c.unknown, c.left)
  while c.left > 0 and c.skips > 0 and c.bytes > 0 do
    local found, entry = limits.first_free(c.free)
    if not found or least > 0 and tonumber(string.match(entry, '^%d+')) < least then return end
    local stream, id = ready.locate(q, entry)
    local claimed = redis.call('XCLAIM', stream, ready.GROUP, c.consumer, '0', id, 'FORCE')[1]
    if not claimed then ready.remove(q, entry) end
    if not claimed or not start(q, c, entry, claimed[2], found) then
      limits.stop_waiting(q, found.lane, found.member)
      limits.find_free(q, c.free, found.name)
    end
  end
end

-- Starts the first suspect that the worker can run and the limits permit. If they all wait for a time, a worker claims
-- again then.
local function start_suspect(q, c)
  local earliest = math.huge
  local it, fields = suspects.take(q, c.consumer, function(it)
    local time = not c.unknown[it.name] and limits.start_time_out_of_turn(q, it) or math.huge
    earliest = math.min(earliest, time)
    return time <= q.now
  end)
  if it then
    if start(q, c, it.entry, fields) then limits.started_out_of_turn(q, it) end
  elseif earliest < math.huge then
    due.set(q, '~', earliest)
  end
end

-- Delivers a suspect if the worker accepts one. Returns whether suspects are waiting afterwards.
local function read_suspects(q, c, accepts_suspect)
  if not suspects.any_waiting(q) then return false end
  local before = c.left
  if accepts_suspect and c.left > 0 and not suspects.others_start_first(q) then start_suspect(q, c) end
  local has_more = suspects.any_waiting(q)
  -- Another worker can run the next suspect.
  c.passes_suspects = has_more and (c.left < before or c.reply[6][1] ~= nil)
  if has_more then table.insert(c.reply[7], 'suspects') end
  return has_more
end

-- Reads tasks that were never delivered. If the consumer group was deleted, a new one starts with all entries.
local function read(c, stream, count)
  local found = redis.pcall('XREADGROUP', 'GROUP', ready.GROUP, c.consumer, 'COUNT', count, 'STREAMS', stream, '>')
  if found and found.err then
    c.is_group_new = true
    redis.pcall('XGROUP', 'CREATE', stream, ready.GROUP, '0', 'MKSTREAM')
    found = redis.call('XREADGROUP', 'GROUP', ready.GROUP, c.consumer, 'COUNT', count, 'STREAMS', stream, '>')
  end
  return found and found[1][2] or {}
end

-- Reads all tasks that were never delivered into the sets of waiting tasks, so that groups can take turns. Returns false if
-- there are more.
local function read_ahead(q, c, priorities)
  local left, bytes = AHEAD, ready.BYTES
  for priority in string.gmatch(priorities, '%d+') do
    repeat
      if left <= 0 or bytes <= 0 then return false end
      local stream, wanted = q.root .. 'p' .. priority, math.min(left, c.is_large and 1 or queue.BATCH)
      local entries, ids = read(c, stream, wanted), {}
      for i, found in ipairs(entries) do
        local it = task.open(priority .. '-' .. found[1], found[2])
        if c.is_group_new then limits.revoke(q, it) end
        limits.park(q, it)
        ids[i], left, bytes = found[1], left - 1, bytes - #it.payload
      end
      if ids[1] then redis.call('XACK', stream, ready.GROUP, unpack(ids)) end
    until #entries < wanted
  end
  return true
end

-- Delivers ready tasks. Returns false if others may be ready.
local function read_all(q, c, priorities)
  local is_by_name = limits.is_by_name(q)
  if q.limits.groups and (c.left == 0 or not read_ahead(q, c, priorities)) then return false end
  local is_plain = not is_by_name and not q.limits.concurrency
  for priority in string.gmatch(q.limits.groups and '' or priorities, '%d+') do
    local stream = q.root .. 'p' .. priority
    if is_by_name then start_waiting(q, c, tonumber(priority)) end
    repeat
      local wanted = math.min(c.left, c.skips, c.is_large and 1 or queue.BATCH)
      if wanted <= 0 or c.bytes <= 0 then return false end
      local entries = read(c, stream, wanted)
      for _, found in ipairs(entries) do
        local entry, fields = priority .. '-' .. found[1], found[2]
        if is_plain and not fields[4] and not c.unknown[fields[1]] and task.is_name(fields[1]) then
          queue.event(q, 'started', entry, 1)
          deliver(c, entry, fields, fields[2])
        else
          start(q, c, entry, fields)
        end
      end
    until #entries < wanted
  end
  if not limits.is_by_name(q) then return true end
  start_waiting(q, c, 0)
  if limits.has_free(q) then return false end
  limits.settle_freed(q)
  return true
end

-- Redelivers tasks that this worker owns but does not know of.
local function redeliver(q, c, priorities, ARGV)
  local is_known = {}
  for i = 11, #ARGV do is_known[ARGV[i]] = true end
  for priority in string.gmatch(priorities, '%d+') do
    local stream, from = q.root .. 'p' .. priority, '-'
    repeat
      local page = redis.pcall('XPENDING', stream, ready.GROUP, from, '+', queue.BATCH, c.consumer)
      if page.err then break end
      for _, pending in ipairs(page) do
        local entry = priority .. '-' .. pending[1]
        local fields = not is_known[entry] and ready.read(q, entry)
        if fields then
          if c.left == 0 or c.bytes <= 0 then return false end
          redis.call('XCLAIM', stream, ready.GROUP, c.consumer, 0, pending[1], 'JUSTID')
          local it = task.load(q, entry, fields)
          it.options.checkpoint = reports.has(it, 'c') or nil
          if it.options.checkpoint or it.record.lifetime then fields[4] = cjson.encode(it.options) end
          deliver(c, entry, fields, it.payload)
        end
        from = '(' .. pending[1]
      end
    until #page < queue.BATCH
  end
  return true
end

-- Returns whether a task could start now.
local function has_ready(q, c, priorities)
  return ready.has_unread(q, priorities) or limits.is_by_name(q) and next(limits.free(q, c.unknown, 0)) ~= nil
end

-- Returns the number of running tasks in the queue, without those that end in this call.
local function running(q, priorities)
  local _, count = ready.count(q, priorities)
  for _, ids in pairs(q.ended) do count = count - #ids end
  return count
end

local function read_state(q)
  local names = { 'limits', 'next', 'priorities', 'backlog', 'sweep', 'tidy', 'large', 'watch', 'clock', 'restarting' }
  for i, name in ipairs(names) do names[i] = q.root .. name end
  local limits_text, next_due, priorities, backlog, sweep, tidy, large, watch, clock, restarting =
    unpack(redis.call('MGET', unpack(names)))
  sweep = tonumber(sweep or 0)
  q.limits = limits.decode(limits_text)
  q.clock = tonumber(clock or 0)
  return {
    next_due = tonumber(next_due or math.huge), priorities = priorities or '',
    backlog = backlog, sweep = sweep, tidy = tidy, large = large, watch = watch, restarting = restarting,
  }
end

-- Promotes due tasks and reclaims lost ones. Returns the state of the queue after that.
local function prepare(q, c, state, is_sweep)
  if clock_steps.recover(q, state.priorities, state.restarting) then state = read_state(q) end
  local is_due = state.next_due <= q.now
  if q.limits.adopt then limits.adopt(q) end
  if is_due then
    local function expire(it) attempt.expire(q, it) end
    local function schedule(name) schedules.claim(q, name, c.schedules) end
    due.promote(q, expire, schedule, function(name) limits.reached(q, name) end)
  end
  local has_changed = is_due
  if is_sweep then
    local has_reclaimed
    state.sweep, has_reclaimed = reclaim.run(q, c.consumer, state.priorities, state.tidy, c.reply[6])
    has_changed = has_changed or has_reclaimed
  end
  return has_changed and read_state(q) or state
end

-- Returns the ms until a worker must claim again, because a task or schedule is due.
local function watch(q, worker, state, is_idle)
  local due_time, watcher = string.match(state.watch or '', '^(%d+) (.*)$')
  local left = math.max(0, state.next_due - q.now)
  local is_watched = due_time and tonumber(due_time) <= state.next_due
  if is_idle and is_watched and watcher ~= worker then return left + WATCH_GRACE end
  if is_idle and due_time ~= tostring(state.next_due) then
    redis.call('SET', q.root .. 'watch', state.next_due .. ' ' .. worker, 'PX', left + WATCH_GRACE)
  elseif not is_idle and (watcher == worker or not is_watched) then
    -- If there is an idle worker, it waits for the due time instead.
    if watcher == worker then redis.call('DEL', q.root .. 'watch') end
    queue.notify(q)
  end
  return left
end

return function(KEYS, ARGV)
  local q, consumer, timeout = queue.open(KEYS[1], ARGV[1]), ARGV[2], tonumber(ARGV[4])
  local worker, state = workers.parse(consumer), read_state(q)
  local reply = { q.now, '', -1, -1, {}, {}, {} }
  local c = {
    consumer = consumer, reply = reply, schedules = reply[5], is_large = state.large, left = tonumber(ARGV[3]),
    skips = queue.BATCH, bytes = ready.BYTES, unknown = {},
  }
  for name in string.gmatch(ARGV[7], '[^\n]+') do c.unknown[name] = true end
  limit_functions(c, ARGV[8])
  local has_more = ARGV[10] == 'redeliver' and not redeliver(q, c, state.priorities, ARGV)
  if q.limits.paused then
    reply[2] = 'paused'
    redis.call('DEL', q.root .. 'wake', q.root .. 'watch')
    if reply[8] then workers.beat(q, worker, timeout) end
    return reply
  end

  local may_reclaim = q.now <= tonumber(ARGV[5])
  state = prepare(q, c, state, may_reclaim and (ARGV[6] == 'sweep' or q.now >= state.sweep))
  c.is_large = state.large
  local most, limit = limits.permitted(q), q.limits.concurrency
  if limit then most = math.min(most, math.max(0, limit - running(q, state.priorities))) end
  local is_capped = most < c.left
  c.left = math.min(c.left, most)
  local before = c.left
  local priorities, has_suspects = suspects.split(state.priorities)
  has_suspects = has_suspects and read_suspects(q, c, ARGV[9] == 'suspect')
  has_more = not read_all(q, c, priorities) and has_ready(q, c, priorities) or has_more
  -- The end of a running task lets another one start, and notifies a worker; or a time does.
  local is_full = is_capped and c.left == 0
  limits.count_claimed(q, before - c.left)
  if is_full and (has_more or has_suspects or limits.is_by_name(q) and limits.has_free(q)) then
    limits.wait_for_rate(q)
    has_more = false
  end
  has_more = has_more or q.limits.adopt ~= nil or state.restarting ~= false

  limits.update(q)
  state.next_due = due.first(q, state.next_due)
  -- Tasks that became ready in this call are delivered, or counted as more.
  q.notified = has_more or c.passes_suspects
  local is_idle = c.left > 0 or is_capped
  if state.next_due < math.huge then
    q.is_watched = true
    reply[3] = watch(q, worker, state, is_idle)
  elseif state.watch then
    redis.call('DEL', q.root .. 'watch') -- No worker waits for a due time any more.
  end
  local next_silent, own_timeout
  if is_idle then next_silent, own_timeout = workers.next_silent(q, worker) end
  if reply[8] then workers.beat(q, worker, timeout, own_timeout) end -- It owns tasks now.
  if next_silent and workers.alert(q, next_silent, timeout) then
    reply[4] = math.max(next_silent, state.sweep - q.now, may_reclaim and 0 or RECLAIM_PAUSE)
  end
  if has_more then
    reply[2] = 'more'
    if not state.backlog then redis.call('SET', q.root .. 'backlog', 1) end
  else
    if state.backlog then redis.call('DEL', q.root .. 'backlog') end
    if state.large and not is_full then redis.call('DEL', q.root .. 'large') end
    -- The ready tasks wait for a limit, so the last notification is not needed.
    if is_capped or limits.is_by_name(q) then redis.call('DEL', q.root .. 'wake') end
    if not is_full and limits.is_by_name(q) and limits.has_free(q) then
      reply[2] = 'others'
      redis.call('ZADD', q.root .. 'others', 0, 'claim')
    end
  end
  if needs_threads(q, c) then table.insert(reply[7], 'functions') end
  queue.close(q)
  return reply
end
