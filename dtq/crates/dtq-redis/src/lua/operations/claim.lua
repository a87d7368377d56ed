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
--        6 lost attempts that ended (see reclaim.lua) and damaged tasks that failed (see delivery.lua), or nil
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
local protocol = require('protocol')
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

-- Stands for a missing duration in the reply.
local NO_TIME = -1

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
  local _, worker, consumer, max_tasks, reclaims_until, mode, manifest, extra_json = unpack(ARGV)
  local claim = {
    -- The request.
    worker = worker,
    consumer = consumer,
    reclaims_until = tonumber(reclaims_until),
    accepts_suspect = mode == 'suspect',
    is_for_resumptions = mode == 'resumptions',
    manifest = manifest ~= '' and manifest, -- false if the manifest has no limits
    unknown = NONE, -- the set of task names that the claim skips
    quota_names = NONE,

    -- The budget.
    slots = tonumber(max_tasks),
    skips_left = queue.BATCH, -- how many more tasks the claim may park or remove
    bytes = ready.BYTES,
    largest = false, -- the size of the largest payload, if it is large

    streams = '', -- all streams of the queue, including those of resumptions
    turns = '', -- see selection.lua
    free = {}, -- by task name: whether no limit concerns it
    deliveries = {},
  }
  if not extra_json then return claim end

  local extra = cjson.decode(extra_json)
  claim.forces_sweep = extra.sweep
  claim.releases = extra.releases
  claim.running = extra.running and queue.set_of(extra.running) -- the set of entries that the worker has received
  claim.unknown = queue.set_of(extra.unknown)
  if extra.quota then
    claim.quota_names = queue.set_of(extra.quota.names)
    delivery.set_quota(claim, extra.quota.max)
  end
  return claim
end

local function reply(q, claim)
  return {
    q.now, claim.status or '', claim.next_due or NO_TIME, claim.next_expiry or NO_TIME,
    claim.schedules or false, claim.lost or false,
    claim.has_suspects or false, claim.over_quota or false, unpack(claim.deliveries),
  }
end

-- Reads and returns the state of the queue, and copies parts of it to `q` and `claim`. Apart from `priorities` and
-- `sweep`, a field is false if its key is missing. Other files describe the keys: limits/config.lua (`limits`), due.lua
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
  claim.turns = turn or ''
  return {
    has_config = config_text and true,
    has_backlog = has_backlog,
    has_large_payloads = large and true,
    priorities = ready.task_streams(claim.streams),
    next_due = next_due and tonumber(next_due),
    watch = watch,
    sweep = tonumber(sweep or 0), -- Without the key, a sweep is due.
    expiry = expiry and tonumber(expiry),
    cleanup = cleanup,
    restarting = restarting,
  }
end

-- Handles what is due: expires ready tasks, adds schedules to the reply, promotes tasks, and ends the waits of limits
-- and of held groups.
local function handle_due(q, claim)
  local function promote_or_expire(task)
    if tasks.is_expired(q, task) then
      attempt.expire(q, task)
    else
      order.promote(q, task)
    end
  end

  backlog.expire_ready(q, attempt.expire)
  claim.schedules = schedules.claim(q, ready.BYTES)
  backlog.promote_due(q, promote_or_expire, {
    limit = function(name) limits.name_due(q, name) end,
  })
end

-- Continues any repair of the queue, promotes due tasks and reclaims lost ones. Returns the state of the queue after
-- that.
local function promote_and_reclaim(q, claim, state)
  local may_reclaim = q.now <= claim.reclaims_until
  local is_sweep = may_reclaim and (claim.forces_sweep or q.now >= state.sweep)

  local has_restarted_waits = clock_changes.recover(q, claim.streams, state.restarting)
  if has_restarted_waits then state = read_state(q, claim) end
  if state.has_config then limits.catch_up(q) end
  if is_sweep then consumer_groups.check(q, state.priorities) end
  if config.read(q).rebuilding then consumer_groups.rebuild(q, delivery.page_size(claim)) end

  local is_due = state.next_due and state.next_due <= q.now
  if is_due then handle_due(q, claim) end
  local has_reclaimed = is_sweep and reclaim.run(q, claim, state)
  if is_due or has_reclaimed then return read_state(q, claim) end
  return state
end

-- Returns the number of running tasks in some streams, without those that end in this call.
local function count_running(q, priorities)
  local _, count = ready.count(q, priorities)
  if not q.ended then return count end
  for priority in ready.each(priorities) do
    local ended_ids = q.ended[ready.key(q, priority)] or NONE
    count = count - #ended_ids
  end
  return count
end

-- Reduces the slots to what the rate and the concurrency limit of the whole queue permit.
local function apply_queue_limits(q, claim, state)
  local all = config.read(q)
  local permitted = limits.available_by_rate(q)
  if all.concurrency then
    permitted = math.min(permitted, math.max(0, all.concurrency - count_running(q, state.priorities)))
  end
  claim.is_capped_by_queue = permitted < claim.slots
  claim.slots = math.min(claim.slots, permitted)
end

-- Starts a suspect, then other ready tasks. Notes in `claim` whether any are left.
local function start_tasks(q, claim, state)
  local priorities, has_suspect_stream = suspects.split(state.priorities)
  if has_suspect_stream then
    local has_started_suspect
    claim.has_suspects, has_started_suspect = delivery.start_suspect(q, claim)
    -- Other workers may not know of a suspect that this claim has just reclaimed, or that is next after its own.
    local has_reclaimed = claim.lost and #claim.lost > 0
    claim.has_suspect_for_others = claim.has_suspects and (has_started_suspect or has_reclaimed)
  end

  local is_drained = selection.start_ready(q, claim, priorities)
  if not is_drained and selection.has_ready(q, claim, priorities) then claim.has_more = true end
end

-- Starts the tasks that the limits of the whole queue permit.
local function start_within_queue_limits(q, claim, state)
  apply_queue_limits(q, claim, state)
  local slots_before = claim.slots
  start_tasks(q, claim, state)
  local started = slots_before - claim.slots
  rate.count_starts(q, rate.QUEUE, config.read(q).rate, started)

  claim.is_at_limit = claim.is_capped_by_queue and claim.slots == 0
  if claim.is_at_limit then
    local has_tasks_left = claim.has_more or claim.has_suspects or eligible.any(q)
    if has_tasks_left then limits.await_queue_rate(q) end
    -- The next start follows that due time, or the end of a running task, which notifies a worker.
    claim.has_more = false
  end

  local all = config.read(q)
  local is_catching_up = all.backfill or all.rescoring or all.rebuilding
  if is_catching_up then claim.has_more = true end -- Each claim continues that work.
end

-- Returns whether the worker waits for work after this claim: it has slots left, or the queue's limit kept it from
-- filling them.
local function is_idle(claim)
  return claim.slots > 0 or claim.is_capped_by_queue
end

-- Returns the due time in the value of `watch`, and the worker that watches it. Returns nil if the key is missing.
local function parse_watch(text)
  local time, worker = string.match(text or '', '^(%d+) (.*)$')
  return tonumber(time), worker
end

-- Tells the worker when to claim again for the next due time. One idle worker, the *watcher*, claims at that time. The
-- others claim WATCH_GRACE later, in case the watcher has died.
local function watch_due_time(q, claim, state)
  local next_due = due.watch(q, state.next_due)
  if next_due == due.NEVER then
    if state.watch then redis.call('DEL', q.root .. 'watch') end
    return
  end

  claim.next_due = math.max(0, next_due - q.now)
  local watched_time, watcher = parse_watch(state.watch)
  local is_watcher = watcher == claim.worker
  local is_watched_by_other = not is_watcher and watched_time and watched_time <= next_due

  if not is_idle(claim) then
    -- A busy worker cannot watch, so it notifies an idle one to take over.
    if is_watcher then redis.call('DEL', q.root .. 'watch') end
    if not is_watched_by_other then queue.notify(q) end
  elseif is_watched_by_other then
    claim.next_due = claim.next_due + WATCH_GRACE
  elseif watched_time ~= next_due then
    redis.call('SET', q.root .. 'watch', next_due .. ' ' .. claim.worker, 'PX', claim.next_due + WATCH_GRACE)
  end
end

-- Deletes the sizes of large payloads if no ready task is left. Called when the worker can start no further task.
local function forget_sizes_if_empty(q, claim)
  if claim.is_at_limit then return end
  local has_parked_tasks = config.is_by_name(q) and ready.count(q, claim.streams) ~= 0
  if not has_parked_tasks then redis.call('DEL', q.root .. 'large', q.root .. 'large_ids', q.root .. 'sizes') end
end

-- Updates the keys that wake workers, when this worker can start no further task.
local function end_backlog(q, claim, state)
  if state.has_backlog then redis.call('DEL', q.root .. 'backlog') end
  if state.has_large_payloads then forget_sizes_if_empty(q, claim) end

  local is_by_name = config.is_by_name(q)
  -- Any ready tasks wait for a limit, so the last notification is not needed.
  if claim.is_capped_by_queue or is_by_name then redis.call('DEL', q.root .. 'wake') end

  -- Parked tasks that may start are left only if this worker has skipped their names.
  local has_tasks_for_others = is_by_name and not claim.is_at_limit and eligible.any(q)
  if has_tasks_for_others then
    claim.status = 'others'
    redis.call('ZADD', q.root .. 'others', 0, 'claim')
  end
end

-- Tells this worker and the idle ones about the tasks that are left.
local function announce_backlog(q, claim, state)
  -- This replaces the notifications for tasks that became ready in this call: they are delivered, or count as more.
  q.should_notify = claim.has_more or claim.has_suspect_for_others or false
  if claim.has_more then
    claim.status = 'more'
    if not state.has_backlog then redis.call('SET', q.root .. 'backlog', '1') end
  else
    end_backlog(q, claim, state)
  end
  if claim.quota_left == 0 then claim.over_quota = selection.is_over_quota(q, claim) end
end

-- Tells an idle worker to claim again when an overdue lease expires, but not before the next sweep.
local function watch_leases(q, claim, state)
  local has_overdue_lease = state.expiry
  if not has_overdue_lease or not is_idle(claim) then return end
  if not leases.should_watch(q) then return end

  local may_reclaim = q.now <= claim.reclaims_until
  local min_wait = may_reclaim and 0 or RECLAIM_PAUSE
  claim.next_expiry = math.max(state.expiry - q.now, state.sweep - q.now, min_wait)
end

-- Returns whether the queue has stored the limits of the worker's manifest, or the manifest has none.
local function is_declared(q, claim)
  if not claim.manifest then return true end
  local manifests = config.read(q).manifests or NONE
  return manifests[claim.manifest]
end

-- Returns the reply to a claim that may start no task. It still has the tasks that were redelivered.
local function refuse(q, claim, status)
  claim.status = status
  if status == 'paused' then redis.call('DEL', q.root .. 'wake', q.root .. 'watch') end
  if #claim.deliveries > 0 then queue.record_time(q) end -- Leases have begun, see ../clock_changes.lua.
  return reply(q, claim)
end

-- Claims started workflows, and returns the reply. This leaves limits, schedules and lost tasks to the other claims.
local function claim_resumptions(q, claim)
  if claim.running then claim.has_more = not delivery.redeliver(q, claim, ready.resumption_streams(claim.streams)) end
  resumptions.claim(q, claim, function() read_state(q, claim) end)
  if #claim.deliveries > 0 then queue.record_time(q) end -- Leases have begun, see ../clock_changes.lua.
  queue.close(q)
  return reply(q, claim)
end

-- Releases the tasks that the worker owns but does not know of, and returns the reply.
local function release_unlisted(q, claim, state)
  local priorities = state.priorities
  if claim.is_for_resumptions then priorities = ready.resumption_streams(claim.streams) end
  delivery.release_unlisted(q, claim, priorities)
  queue.close(q)
  return reply(q, claim)
end

return protocol.positional_operation(function(q, ARGV)
  local claim = new_claim(ARGV)
  local state = read_state(q, claim)
  if claim.releases then return release_unlisted(q, claim, state) end
  if claim.is_for_resumptions then return claim_resumptions(q, claim) end

  if claim.running then claim.has_more = not delivery.redeliver(q, claim, state.priorities) end
  if config.read(q).paused then return refuse(q, claim, 'paused') end
  if not is_declared(q, claim) then return refuse(q, claim, 'undeclared') end

  state = promote_and_reclaim(q, claim, state)
  q.has_new_tasks = false -- The selection sees all tasks that have become ready so far.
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
end)
