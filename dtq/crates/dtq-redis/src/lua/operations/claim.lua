-- claim.lua: promotes due tasks, reclaims lost ones, and delivers ready ones to a worker. The main function is at the
-- end.
-- KEYS   1 root
-- ARGV   1 bound of the event stream
--        2 the worker
--        3 its name in the consumer groups (see leases.lua)
--        4 maximum number of tasks
--        5 time until which it may reclaim tasks, or 0
--        6 `suspect` if the worker accepts one (see suspects.lua), `resumptions` to claim only those
--          (see resumptions.lua), or empty
--        7 the hash of its manifest if that has limits (see declared_limits.lua), or empty
--        8 only if it has a field: a JSON object with
--            sweep       true to look for lost tasks now
--            unknown     names of the tasks that the worker does not know
--            quota       `names` of tasks, and the `max` number of them to deliver
--            running     if a reply to this worker may have been lost: the entries of all tasks that it runs
--            releases    true to release its other tasks instead of redelivering them, and to do nothing else
-- Reply  1 time of the store
--        2 `more` if other tasks are ready, `others` if the worker knows none of those, `paused`, `undeclared` if the
--          limits of the manifest are not stored, or empty
--        3 ms until the next task or schedule is due, or -1
--        4 ms until an overdue lease expires, or -1
--        5 the description of each schedule that is due, or nil
--        6 lost attempts that ended (see reclaim.lua), or nil
--        7 1 if suspects are queued, or nil
--        8 1 if tasks could start with a larger quota, or nil
--        then for each task: its entry, head (see ready.lua) and payload
--
-- A worker with free slots claims again if more tasks are ready. Otherwise it waits for a notification.
--
--   backlog   exists if the last claim left ready tasks, or if no worker has taken the notification of an enqueue.
--             While it exists, enqueue.lua sends no notification.
--   others    a notification like `wake` (see ../queue.lua), sent if a claim leaves only tasks that its worker does not
--             know. That worker ignores it for a while, so that another one takes it. See wait.rs.
--   watch     the next due time, and the idle worker that claims again then. The others claim WATCH_GRACE later, so
--             that a due time does not wake all of them. Expires when the worker is late.

local attempt = require('attempt')
local backlog = require('backlog')
local clock_changes = require('clock_changes')
local config = require('limits/config')
local consumer_groups = require('consumer_groups')
local delivery = require('delivery')
local due = require('due')
local eligible = require('limits/eligible')
local leases = require('leases')
local limits = require('limits')
local order = require('order')
local queue = require('queue')
local rate = require('limits/rate')
local ready = require('ready')
local reclaim = require('reclaim')
local resumptions = require('resumptions')
local schedules = require('schedules')
local selection = require('selection')
local suspects = require('suspects')
local tasks = require('tasks')

local WATCH_GRACE = 1000

-- A worker that may not reclaim yet checks again after this many ms.
local RECLAIM_PAUSE = 500

-- An empty table that is never changed.
local NONE = {}

-- Returns a claim: the request, what is left of its budget, and the reply so far. The phases add these fields when they
-- apply:
--
--   is_capped_by_queue       the limits of the queue permit fewer starts than the worker has slots
--   is_at_limit              the claim has used all of these starts
--   rechecks                 a task has started out of turn, so the limits of the parked ones must be checked again
--   has_more                 the worker should claim again at once
--   has_suspect_for_others   a suspect is left for another worker
--   status, next_due, next_expiry, schedules, lost, has_suspects, over_quota   items of the reply
local function new_claim(ARGV)
  local extra = ARGV[8] and cjson.decode(ARGV[8]) or NONE
  local claim = {
    -- The request.
    worker = ARGV[2],
    consumer = ARGV[3],
    reclaims_until = tonumber(ARGV[5]),
    accepts_suspect = ARGV[6] == 'suspect',
    unknown = (extra.unknown or extra.quota) and queue.set_of(extra.unknown) or NONE,
    quota_names = extra.quota and queue.set_of(extra.quota.names) or NONE,

    -- The budget.
    slots = tonumber(ARGV[4]),
    skips_left = queue.BATCH, -- how many more tasks the claim may park or remove
    bytes = ready.BYTES,
    largest = false, -- the size of the largest payload, if it is large

    streams = '', -- all streams of the queue, including those of resumptions
    ungrouped_turns = '', -- see selection.lua
    free = {}, -- by task name: whether no limit concerns it
    deliveries = {},
  }
  if ARGV[8] then
    claim.forces_sweep = extra.sweep
    claim.releases = extra.releases
    claim.running = extra.running and queue.set_of(extra.running) -- the set of entries that the worker has received
    if extra.quota then delivery.set_quota(claim, extra.quota.max) end
  end
  return claim
end

local function reply(q, claim)
  return {
    q.now, claim.status or '', claim.next_due or -1, claim.next_expiry or -1,
    claim.schedules or false, claim.lost or false,
    claim.has_suspects or false, claim.over_quota or false, unpack(claim.deliveries),
  }
end

-- Reads the state of the queue with one command. Other files describe its keys: limits/config.lua (`limits`), due.lua
-- (`next`), ready.lua (`priorities`, `large`), clock_changes.lua (`clock`, `restarting`), selection.lua (`turn`) and
-- reclaim.lua (`sweep`, `expiry`, `cleanup`).
local function read_state(q, claim)
  local root = q.root
  local values = redis.call('MGET',
    root .. 'limits', root .. 'next', root .. 'priorities', root .. 'clock', root .. 'turn', root .. 'large',
    root .. 'backlog', root .. 'sweep', root .. 'expiry', root .. 'cleanup', root .. 'watch', root .. 'restarting')
  local config_text, next_due, priorities, clock, turn, large,
    has_backlog, sweep, expiry, cleanup, watch, restarting = unpack(values)

  config.load(q, config_text)
  q.clock = tonumber(clock or 0)
  claim.largest = tonumber(large) or false
  claim.streams = priorities or ''
  claim.ungrouped_turns = turn or ''
  return {
    has_config = config_text and true, next_due = next_due and tonumber(next_due),
    priorities = (ready.split(claim.streams)),
    sweep = tonumber(sweep or 0), has_backlog = has_backlog, cleanup = cleanup, large = large, watch = watch,
    restarting = restarting, expiry = expiry and tonumber(expiry),
  }
end

local function promote(q, task)
  if not tasks.is_expired(q, task) then return order.promote(q, task) end
  attempt.expire(q, task)
end

-- Promotes due tasks and reclaims lost ones. Returns the state of the queue after that.
local function promote_and_reclaim(q, claim, state)
  local is_sweep = q.now <= claim.reclaims_until and (claim.forces_sweep or q.now >= state.sweep)
  if clock_changes.recover(q, claim.streams, state.restarting) then state = read_state(q, claim) end
  if state.has_config then limits.catch_up(q) end
  if is_sweep then consumer_groups.check(q, state.priorities) end
  if config.read(q).rebuilding then consumer_groups.rebuild(q, delivery.page_size(claim)) end

  local is_due = state.next_due and state.next_due <= q.now
  if is_due then
    backlog.expire_ready(q, attempt.expire)
    claim.schedules = schedules.claim(q, ready.BYTES)
    backlog.promote_due(q, function(task) promote(q, task) end, {
      limit = function(name) limits.name_due(q, name) end,
      hold_end = function(id) order.release(q, id) end,
    })
  end

  local has_reclaimed = is_sweep and reclaim.run(q, claim, state)
  if is_due or has_reclaimed then return read_state(q, claim) end
  return state
end

-- Returns the number of running tasks in some streams, without those that end in this call.
local function count_running(q, priorities)
  local _, count = ready.count(q, priorities)
  local ended = q.ended or NONE
  for priority in string.gmatch(priorities, '%d+') do count = count - #(ended[q.root .. 'p' .. priority] or NONE) end
  return count
end

-- Reduces the slots to what the rate and the concurrency limit of the whole queue permit.
local function apply_queue_limits(q, claim, state)
  local all = config.read(q)
  local permitted = rate.available(q, rate.QUEUE, all.rate)
  if all.concurrency then
    permitted = math.min(permitted, math.max(0, all.concurrency - count_running(q, state.priorities)))
  end
  claim.is_capped_by_queue = permitted < claim.slots
  claim.slots = math.min(claim.slots, permitted)
end

-- Starts a suspect, then other ready tasks.
local function start_tasks(q, claim, state)
  local priorities, has_suspect_stream = suspects.split(state.priorities)
  if has_suspect_stream then
    local has_started_suspect
    claim.has_suspects, has_started_suspect = delivery.start_suspect(q, claim)
    claim.has_suspect_for_others = claim.has_suspects and (has_started_suspect or #(claim.lost or NONE) > 0)
  end

  local is_drained = selection.start_ready(q, claim, priorities)
  if not is_drained and selection.has_ready(q, claim, priorities) then claim.has_more = true end
end

-- Starts the tasks that the limits of the whole queue permit.
local function start_within_queue_limits(q, claim, state)
  apply_queue_limits(q, claim, state)
  local slots = claim.slots
  start_tasks(q, claim, state)
  rate.count_starts(q, rate.QUEUE, config.read(q).rate, slots - claim.slots)

  claim.is_at_limit = claim.is_capped_by_queue and claim.slots == 0
  if claim.is_at_limit and (claim.has_more or claim.has_suspects or eligible.any(q)) then
    -- The next start follows the end of a running task, which notifies a worker, or a due time.
    limits.await_queue_rate(q)
    claim.has_more = false
  end
  local all = config.read(q)
  if all.backfill or all.rescoring or all.rebuilding then claim.has_more = true end -- They continue with each claim.
end

-- Returns whether the worker waits for work after this claim.
local function is_idle(claim)
  return claim.slots > 0 or claim.is_capped_by_queue
end

-- Tells the worker when to claim again for the next due time. One idle worker claims at that time, and the others
-- WATCH_GRACE later, in case the first one has died.
local function watch_due_time(q, claim, state)
  local next_due = due.watch(q, state.next_due)
  if next_due == due.NEVER then
    if state.watch then redis.call('DEL', q.root .. 'watch') end
    return
  end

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
  q.notified = claim.has_more or claim.has_suspect_for_others or false
  if claim.has_more then
    claim.status = 'more'
    if not state.has_backlog then redis.call('SET', q.root .. 'backlog', '1') end
  else
    if state.has_backlog then redis.call('DEL', q.root .. 'backlog') end
    local is_by_name = config.is_by_name(q)
    local is_empty = state.large and not claim.is_at_limit and (not is_by_name or ready.count(q, claim.streams) == 0)
    if is_empty then redis.call('DEL', q.root .. 'large', q.root .. 'large_ids', q.root .. 'sizes') end
    -- The ready tasks wait for a limit, so the last notification is not needed.
    if claim.is_capped_by_queue or is_by_name then redis.call('DEL', q.root .. 'wake') end
    if is_by_name and not claim.is_at_limit and eligible.any(q) then
      claim.status = 'others'
      redis.call('ZADD', q.root .. 'others', 0, 'claim')
    end
  end
  if claim.quota_left == 0 then claim.over_quota = selection.is_over_quota(q, claim) end
end

-- Tells an idle worker to claim again when an overdue lease expires.
local function watch_leases(q, claim, state)
  if not (state.expiry and is_idle(claim) and leases.should_watch(q)) then return end
  local pause = q.now <= claim.reclaims_until and 0 or RECLAIM_PAUSE
  claim.next_expiry = math.max(state.expiry - q.now, state.sweep - q.now, pause)
end

-- Ends a claim that may start no task.
local function refuse(q, claim, status)
  claim.status = status
  if status == 'paused' then redis.call('DEL', q.root .. 'wake', q.root .. 'watch') end
  if #claim.deliveries > 0 then queue.record_time(q) end -- Leases have begun, see ../clock_changes.lua.
  return reply(q, claim)
end

-- Claims started workflows. This leaves limits, schedules and lost tasks to the other claims.
local function claim_resumptions(q, claim)
  local _, streams = ready.split(claim.streams)
  if claim.running then claim.has_more = not delivery.redeliver(q, claim, streams) end
  resumptions.claim(q, claim, function() read_state(q, claim) end)
  if #claim.deliveries > 0 then queue.record_time(q) end -- Leases have begun, see ../clock_changes.lua.
  queue.close(q)
  return reply(q, claim)
end

-- Releases the tasks that the worker owns but does not know of.
local function release_unlisted(q, claim, is_for_resumptions)
  local priorities, resumed = ready.split(claim.streams)
  delivery.redeliver(q, claim, is_for_resumptions and resumed or priorities)
  queue.close(q)
  return reply(q, claim)
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local claim = new_claim(ARGV)
  local state = read_state(q, claim)
  if claim.releases then return release_unlisted(q, claim, ARGV[6] == 'resumptions') end
  if ARGV[6] == 'resumptions' then return claim_resumptions(q, claim) end

  if claim.running then claim.has_more = not delivery.redeliver(q, claim, state.priorities) end
  if config.read(q).paused then return refuse(q, claim, 'paused') end
  if ARGV[7] ~= '' and not (config.read(q).manifests or NONE)[ARGV[7]] then return refuse(q, claim, 'undeclared') end

  state = promote_and_reclaim(q, claim, state)
  q.has_new_tasks = false
  if state.has_config then
    start_within_queue_limits(q, claim, state)
  else
    start_tasks(q, claim, state)
  end
  if state.restarting or q.has_new_tasks then claim.has_more = true end -- The next claim continues.
  eligible.flush(q)

  announce_backlog(q, claim, state)
  watch_due_time(q, claim, state)
  watch_leases(q, claim, state)

  queue.close(q)
  return reply(q, claim)
end
