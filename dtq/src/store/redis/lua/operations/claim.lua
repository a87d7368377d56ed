-- claim.lua: promotes due tasks, reclaims lost ones, and delivers ready ones to a worker. The main function is at the end.
-- KEYS   1 root
-- ARGV   1 bound of the event stream
--        2 name of the worker in the consumer groups (see workers.lua)
--        3 maximum number of tasks
--        4 heartbeat timeout of the worker in ms
--        5 time until which it may reclaim tasks, or 0
--        6 `sweep` to look for lost tasks now, or empty
--        7 names of the tasks that the worker does not know, one on each line
--        8 empty, or the number of threads for plain functions and then their names, one on each line
--        9 `suspect` if the worker accepts one (see suspects.lua), `resumptions` to claim only those
--          (see resumptions.lua), or empty
--        10 if a reply to this worker may have been lost: `redeliver`, then the entries of all tasks that it runs
-- Reply  1 time of the store
--        2 `more` if other tasks are ready, `others` if the worker knows none of those, `paused`, or empty
--        3 ms until the next task or schedule is due, or -1
--        4 ms until the heartbeat timeout of another worker may end, or -1
--        5 name and text of each schedule that is due
--        6 lost attempts that ended (see reclaim.lua)
--        7 a list with `suspects` if suspects are waiting, and `functions` if plain functions wait for a thread
--        then for each task: its entry, name, payload, and options (JSON, or empty)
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
local config = require('limits/config')
local delivery = require('delivery')
local due = require('due')
local eligible = require('limits/eligible')
local limits = require('limits')
local queue = require('queue')
local rate = require('limits/rate')
local ready = require('ready')
local reclaim = require('reclaim')
local resumptions = require('resumptions')
local schedules = require('schedules')
local suspects = require('suspects')
local workers = require('workers')

local WATCH_GRACE = 1000

-- A worker that may not reclaim yet checks again after this many ms.
local RECLAIM_PAUSE = 500

local function set_of(text, pattern)
  local set = {}
  for member in string.gmatch(text, pattern) do set[member] = true end
  return set
end

-- Returns a claim: the request, what is left of its budget, and the reply so far.
local function new_claim(q, ARGV)
  local claim = {
    -- The request.
    consumer = ARGV[2],
    worker = workers.parse(ARGV[2]),
    heartbeat_timeout = tonumber(ARGV[4]),
    may_reclaim = q.now <= tonumber(ARGV[5]),
    forces_sweep = ARGV[6] == 'sweep',
    unknown = set_of(ARGV[7], '[^\n]+'),
    functions = set_of(ARGV[8], '\n([^\n]+)'),
    accepts_suspect = ARGV[9] == 'suspect',
    is_for_resumptions = ARGV[9] == 'resumptions',
    redelivers = ARGV[10] == 'redeliver',
    running = {}, -- the set of entries that the worker has received

    -- The budget.
    slots = tonumber(ARGV[3]),
    skips = queue.BATCH, -- tasks to park or drop
    bytes = ready.BYTES,
    threads = 0, -- see `delivery.set_threads`
    page_size = 0, -- entries to read at once, see `read_state`

    -- What one phase tells the later ones.
    streams = '', -- all streams of the queue, including those of resumptions
    is_limited = false, -- the limits of the queue permit fewer starts than the worker has slots
    is_at_limit = false, -- the claim has used all of these starts
    has_more = false, -- the worker should claim again at once
    has_suspect_for_others = false, -- a suspect is left for another worker

    -- The reply.
    status = '',
    next_due = -1,
    next_timeout = -1,
    schedules = {},
    lost = {},
    hints = {},
    deliveries = {},
  }
  for i = 11, #ARGV do claim.running[ARGV[i]] = true end
  delivery.set_threads(claim, tonumber(string.match(ARGV[8], '^%d+') or '') or math.huge)
  return claim
end

local function reply(q, claim)
  return {
    q.now, claim.status, claim.next_due, claim.next_timeout, claim.schedules, claim.lost, claim.hints, unpack(claim.deliveries),
  }
end

-- Reads the state of the queue with one command.
local function read_state(q, claim)
  local names = { 'limits', 'next', 'priorities', 'backlog', 'sweep', 'cleanup', 'large', 'watch', 'clock', 'restarting' }
  for i, name in ipairs(names) do names[i] = q.root .. name end
  local config_text, next_due, priorities, backlog, sweep, cleanup, large, watch, clock, restarting =
    unpack(redis.call('MGET', unpack(names)))

  config.load(q, config_text)
  q.clock = tonumber(clock or 0)
  claim.page_size = large and 1 or queue.BATCH
  claim.streams = priorities or ''
  return {
    next_due = tonumber(next_due or math.huge), priorities = (ready.split(claim.streams)), sweep = tonumber(sweep or 0),
    backlog = backlog, cleanup = cleanup, large = large, watch = watch, restarting = restarting,
  }
end

-- Promotes due tasks and reclaims lost ones. Returns the state of the queue after that.
local function promote_and_reclaim(q, claim, state)
  local is_sweep = claim.may_reclaim and (claim.forces_sweep or q.now >= state.sweep)
  if clock_steps.recover(q, claim.streams, state.restarting) then state = read_state(q, claim) end
  limits.backfill(q)

  local is_due = state.next_due <= q.now
  if is_due then
    due.promote(q,
      function(task) attempt.expire(q, task) end,
      function(name) schedules.claim(q, name, claim.schedules) end,
      function(name) limits.name_due(q, name) end)
  end

  local has_reclaimed = false
  if is_sweep then
    state.sweep, has_reclaimed = reclaim.run(q, claim.consumer, claim.streams, state.cleanup, claim.lost)
  end
  return (is_due or has_reclaimed) and read_state(q, claim) or state
end

-- Returns the number of running tasks in some streams, without those that end in this call.
local function count_running(q, priorities)
  local _, count = ready.count(q, priorities)
  for priority in string.gmatch(priorities, '%d+') do count = count - #(q.ended[q.root .. 'p' .. priority] or {}) end
  return count
end

-- Reduces the slots to what the rate and the concurrency limit of the whole queue permit.
local function apply_queue_limits(q, claim, state)
  local all = config.read(q)
  local permitted = rate.available(q, rate.QUEUE, all.rate)
  if all.concurrency then
    permitted = math.min(permitted, math.max(0, all.concurrency - count_running(q, state.priorities)))
  end
  claim.is_limited = permitted < claim.slots
  claim.slots = math.min(claim.slots, permitted)
end

-- Starts a suspect, then other ready tasks.
local function start_tasks(q, claim, state)
  local slots = claim.slots
  local priorities, has_suspect_stream = suspects.split(state.priorities)
  local has_suspects, has_started_suspect = false, false
  if has_suspect_stream then has_suspects, has_started_suspect = delivery.start_suspect(q, claim) end
  if has_suspects then
    table.insert(claim.hints, 'suspects')
    claim.has_suspect_for_others = has_started_suspect or claim.lost[1] ~= nil
  end

  local is_drained = delivery.start_ready(q, claim, priorities)
  if not is_drained and delivery.has_ready(q, claim, priorities) then claim.has_more = true end
  rate.count_starts(q, rate.QUEUE, config.read(q).rate, slots - claim.slots)

  claim.is_at_limit = claim.is_limited and claim.slots == 0
  if claim.is_at_limit and (claim.has_more or has_suspects or config.is_by_name(q) and eligible.any(q)) then
    -- The next start follows the end of a running task, which notifies a worker, or a due time.
    limits.await_queue_rate(q)
    claim.has_more = false
  end
  if config.read(q).backfill or state.restarting then claim.has_more = true end -- Both continue with each claim.
  eligible.flush(q)
end

-- Returns whether the worker waits for work after this claim.
local function is_idle(claim)
  return claim.slots > 0 or claim.is_limited
end

-- Tells the worker when to claim again for the next due time. One idle worker watches that time, and the others are late.
local function watch_due_time(q, claim, state)
  local next_due = due.first(q, state.next_due)
  if next_due == math.huge then
    if state.watch then redis.call('DEL', q.root .. 'watch') end
    return
  end

  q.is_watched = true
  claim.next_due = math.max(0, next_due - q.now)
  local watched_time, watcher = string.match(state.watch or '', '^(%d+) (.*)$')
  local is_watched = watched_time and tonumber(watched_time) <= next_due
  local is_watcher = watcher == claim.worker

  if not is_idle(claim) then
    -- If there is an idle worker, it takes over.
    if is_watcher then redis.call('DEL', q.root .. 'watch') end
    if is_watcher or not is_watched then queue.notify(q) end
  elseif is_watched and not is_watcher then
    claim.next_due = claim.next_due + WATCH_GRACE
  elseif watched_time ~= tostring(next_due) then
    redis.call('SET', q.root .. 'watch', next_due .. ' ' .. claim.worker, 'PX', claim.next_due + WATCH_GRACE)
  end
end

-- Tells this worker and the idle ones about the tasks that are left.
local function announce_backlog(q, claim, state)
  -- This replaces the notifications for tasks that became ready in this call: they are delivered, or count as more.
  q.notified = claim.has_more or claim.has_suspect_for_others
  if claim.has_more then
    claim.status = 'more'
    if not state.backlog then redis.call('SET', q.root .. 'backlog', 1) end
  else
    if state.backlog then redis.call('DEL', q.root .. 'backlog') end
    if state.large and not claim.is_at_limit then redis.call('DEL', q.root .. 'large') end
    -- The ready tasks wait for a limit, so the last notification is not needed.
    if claim.is_limited or config.is_by_name(q) then redis.call('DEL', q.root .. 'wake') end
    if not claim.is_at_limit and config.is_by_name(q) and eligible.any(q) then
      claim.status = 'others'
      redis.call('ZADD', q.root .. 'others', 0, 'claim')
    end
  end
  if delivery.needs_threads(q, claim) then table.insert(claim.hints, 'functions') end
end

-- Counts a claim that delivers tasks as a heartbeat. Tells an idle worker when to look for the tasks of a dead one.
local function watch_heartbeats(q, claim, state)
  local until_other_timeout, own_timeout
  if is_idle(claim) then until_other_timeout, own_timeout = workers.next_timeout(q, claim.worker) end
  if claim.deliveries[1] then workers.heartbeat(q, claim.worker, claim.heartbeat_timeout, own_timeout) end
  if until_other_timeout and workers.should_watch(q, until_other_timeout, claim.heartbeat_timeout) then
    claim.next_timeout = math.max(until_other_timeout, state.sweep - q.now, claim.may_reclaim and 0 or RECLAIM_PAUSE)
  end
end

-- Ends the claim of a paused queue, which starts no task and needs no notifications.
local function finish_paused(q, claim)
  claim.status = 'paused'
  redis.call('DEL', q.root .. 'wake', q.root .. 'watch')
  if claim.deliveries[1] then workers.heartbeat(q, claim.worker, claim.heartbeat_timeout) end
  return reply(q, claim)
end

-- Claims started workflows. This leaves limits, schedules and lost tasks to the other claims.
local function claim_resumptions(q, claim)
  local _, streams = ready.split(claim.streams)
  if claim.redelivers then claim.has_more = not delivery.redeliver(q, claim, streams) end
  resumptions.claim(q, claim, function() read_state(q, claim) end)
  if claim.deliveries[1] then workers.heartbeat(q, claim.worker, claim.heartbeat_timeout) end
  queue.close(q)
  return reply(q, claim)
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local claim = new_claim(q, ARGV)
  local state = read_state(q, claim)
  if claim.is_for_resumptions then return claim_resumptions(q, claim) end

  if claim.redelivers then claim.has_more = not delivery.redeliver(q, claim, state.priorities) end
  if config.read(q).paused then return finish_paused(q, claim) end

  state = promote_and_reclaim(q, claim, state)
  apply_queue_limits(q, claim, state)
  start_tasks(q, claim, state)

  announce_backlog(q, claim, state)
  watch_due_time(q, claim, state)
  watch_heartbeats(q, claim, state)

  queue.close(q)
  return reply(q, claim)
end
