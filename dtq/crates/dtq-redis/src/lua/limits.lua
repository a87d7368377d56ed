-- limits.lua: keeps the limits of a queue up to date when a task is parked, starts or ends.
--
-- A *lane* is the tasks that share a limit: `<name>`, or `<name> <group>` for a task with a group. A ready task that
-- may not start is *parked* in its lane, so that it blocks no other task. Begun work, and a task with a group or a
-- limit, is parked as soon as it is ready, unless it was reclaimed.
--
-- Each file in limits/ owns its keys and its part of the call's state, and uses only the files above it in this list:
--
--   config.lua        the configured limits, and the pause
--   overrides.lua     the pauses and limits of single groups
--   rate.lua          rate limits (GCRA)
--   cooldowns.lua     lanes that a rate-limited task has stopped for a while
--   permits.lua       concurrency limits
--   parked.lua        the parked tasks of each lane
--   round_robin.lua   which groups are served next
--   eligible.lua      which names have parked tasks that may start now

local config = require('limits/config')
local cooldowns = require('limits/cooldowns')
local due = require('due')
local eligible = require('limits/eligible')
local overrides = require('limits/overrides')
local parked = require('limits/parked')
local permits = require('limits/permits')
local queue = require('queue')
local rate = require('limits/rate')
local ready = require('ready')
local round_robin = require('limits/round_robin')
local tasks = require('tasks')

-- How many parked tasks a call buffers, so that they fit into one command.
local MAX_BUFFERED = 1024

-- The name under which a whole queue has its cooldown: `TaskLimit::WHOLE_QUEUE`.
local WHOLE_QUEUE = '*'

local limits = {}

-- Returns whether the tasks with a name are parked as soon as they are ready.
function limits.parks(q, name)
  local has_config = next(config.read(q))
  if not has_config then return false end
  local rules = config.rules(q, name)
  if rules.parks == nil then -- The answer is cached in the rules.
    local has_cooldown = cooldowns.name_until(q, name) > 0
    rules.parks = rules.concurrency or rules.rate or has_cooldown
  end
  return rules.parks
end

-- Lets the call park the next tasks with a name, because their producer knows that a worker will declare a limit.
function limits.expect(q, name)
  if limits.parks(q, name) then return end
  config.set_has_parked(q, true)
  config.rules(q, name).parks = true
end

-- Parks an entry. It must not stay on the pending list. `priority`: the task's own priority, as a digit.
function limits.park_entry(q, entry, name, group, priority, is_begun)
  if is_begun then config.set_has_parked(q, true) end
  if not group then
    eligible.invalidate(q, name)
  elseif not config.has_priority(q, name, priority) then
    -- From now on, claims must look for groups of this name at this priority.
    config.set_priorities(q, name, config.rules(q, name).priorities .. priority)
    ready.create(q, priority)
  end
  eligible.schedule_flush(q)
  local rotation = group and name .. ' ' .. priority
  local buffered = parked.add(q, parked.member_of(entry, is_begun), name, rotation, group)
  if buffered == MAX_BUFFERED then eligible.flush_lanes(q) end
end

-- Parks a ready task.
function limits.park(q, task)
  -- In other streams, a task goes before all priorities, or an earlier release has queued it with the other tasks.
  local is_begun = tasks.is_begun(task) and string.find(task.entry, '^2%d%-')
  limits.park_entry(q, task.entry, task.name, task.options.group, queue.integer(tasks.own_priority(task)), is_begun)
end

-- Unparks a task that is not ready any more, if it is parked.
function limits.withdraw(q, task)
  local name = task.name
  local group = task.options.group
  eligible.flush_lanes(q)
  local was_parked = group and round_robin.remove(q, name, group, task.entry)
  was_parked = was_parked or parked.remove(q, name, parked.member_of(task.entry), parked.member_of(task.entry, true))
  if was_parked then eligible.invalidate(q, name) end
end

-- Returns whether the tasks with a name start without any check, and are not counted.
function limits.is_free(q, name)
  return not config.rules(q, name).counts_starts and cooldowns.name_until(q, name) <= q.now
end

-- Returns whether its limits let a task start that is not parked. The task may already have a permit, because a new
-- consumer group delivers running tasks again. With a group it then gives the permit back, and without one it keeps it.
function limits.may_start(q, task)
  if task.options.group then
    limits.revoke(q, task)
  elseif config.rules(q, task.name).concurrency and permits.has(q, task) then
    return true
  end
  return limits.start_time(q, task) <= q.now
end

-- Counts a task that starts towards the limits of its name and its group.
function limits.start(q, task)
  local rules = config.rules(q, task.name)
  local group = task.options.group
  if rules.rate then rate.count_starts(q, task.name, rules.rate, 1) end
  if group then
    local _, group_rate = overrides.limits_of(q, task.name, group)
    if group_rate then rate.count_starts(q, config.counted_in(q, task.name, group), group_rate, 1) end
  end
  permits.acquire(q, task)
end

-- Releases the permits of an attempt that ends, and notifies a worker if that may let another task start.
function limits.release(q, task)
  local lane = task.record.permit
  -- A damaged record may have lost its permit.
  if not lane and task.record.damaged then lane = config.lane(task.name, task.options.group) end
  if not lane then return end
  if lane ~= permits.ONLY_QUEUE then
    local name, group = config.parse_lane(lane)
    permits.release(q, task.entry, name, group)
    eligible.invalidate(q, name, group)
  end
  queue.notify(q)
end

-- Releases the permits of a task that is delivered again, because its consumer group was deleted.
function limits.revoke(q, task)
  local group = task.options.group
  local had_group_permit = permits.release(q, task.entry, task.name, group)
  if had_group_permit then eligible.invalidate(q, task.name, group) end
end

-- Returns the time from which the rate of the queue and its cooldown permit a start.
function limits.queue_start_time(q)
  local queue_rate = config.read(q).rate
  if not queue_rate then return 0 end
  return math.ceil(math.max(rate.next_start(q, rate.QUEUE, queue_rate), cooldowns.name_until(q, WHOLE_QUEUE)))
end

-- Returns how many tasks the rate of the queue and its cooldown let start now.
function limits.available_by_rate(q)
  local queue_rate = config.read(q).rate
  if queue_rate and cooldowns.name_until(q, WHOLE_QUEUE) > q.now then return 0 end
  return rate.available(q, rate.QUEUE, queue_rate)
end

-- Returns whether a pause, a cooldown or a concurrency limit of zero stops a task that is already claimed.
function limits.is_stopped(q, task)
  local all = config.read(q)
  if all.paused or all.concurrency == 0 or config.concurrency_of(q, task.name) == 0 then return true end
  if math.max(cooldowns.name_until(q, task.name), cooldowns.name_until(q, WHOLE_QUEUE)) > q.now then return true end
  local group = task.options.group
  if not group then return false end
  if cooldowns.group_until(q, task.name, group) > q.now then return true end
  local group_concurrency = overrides.limits_of(q, task.name, group)
  return group_concurrency == 0
end

-- Returns when a task that is not parked may start by the limits of its name and its group. That is infinity if it
-- needs a permit first. Reclaimed tasks and suspects bypass the round-robin.
function limits.start_time(q, task)
  local name = task.name
  local group = task.options.group
  if permits.available(q, name, config.rules(q, name).concurrency) == 0 then return math.huge end
  if group and round_robin.free_permits(q, name, group) == 0 then return math.huge end

  local by_group = q.now
  if group then
    local cooldown_until = cooldowns.restart_group(q, name, group)
    by_group = round_robin.start_time(q, name, group, cooldown_until) -- A paused group has returned above.
  end
  return math.max(eligible.name_start_time(q, name), by_group)
end

-- Returns whether a ready task waits for a limit, a cooldown or a pause instead of a worker.
function limits.is_blocked(q, task)
  local all = config.read(q)
  if all.concurrency then
    local streams = redis.call('GET', q.root .. 'priorities') or ''
    local _, running = ready.count(q, ready.task_streams(streams))
    if running >= all.concurrency then return true end
  end
  if limits.available_by_rate(q) == 0 then return true end
  return limits.start_time(q, task) > q.now
end

-- Updates the lanes after a task has started that was not taken from them. The next task of its group may have to wait
-- longer.
function limits.started_out_of_turn(q, task)
  limits.withdraw(q, task) -- A new consumer group delivers parked tasks, too.
  if task.options.group then round_robin.rescore(q, task.name, task.options.group) end
  eligible.invalidate(q, task.name)
end

-- Lets no task of the same group start for `delay` ms, or none that shares its rate if the task has no group.
function limits.start_cooldown(q, task, delay)
  local name = task.name
  local group = task.options.group
  eligible.invalidate(q, name)
  if not group then
    local shares_rate = config.read(q).rate and not config.rules(q, name).rate
    return cooldowns.start_for_name(q, shares_rate and WHOLE_QUEUE or name, delay)
  end

  local is_extended = cooldowns.start_for_group(q, name, group, delay)
  if is_extended then round_robin.rescore(q, name, group) end
end

-- Ends all cooldowns. The caller writes the configuration.
function limits.end_cooldowns(q)
  local names = config.names(q)
  for name in pairs(names) do
    if cooldowns.has_groups(q, name) then round_robin.begin_rescoring(q, name) end
  end
  for name in pairs(names) do cooldowns.end_for_groups(q, name) end
  for name in pairs(cooldowns.end_for_names(q)) do eligible.invalidate(q, name) end
end

-- Examines a task name again whose time in `due` has come, unless it is still in a cooldown.
function limits.name_due(q, name)
  if cooldowns.expire_name(q, name) then eligible.invalidate(q, name) end
end

-- Lets a worker claim again when the rate of the queue permits the next start.
function limits.await_queue_rate(q)
  local time = limits.queue_start_time(q)
  if time > q.now then due.set(q, due.limit(), time) end
end

-- Continues what a change of limits has begun: a backfill of permits, and the rescoring of groups.
function limits.catch_up(q)
  local all = config.read(q)
  local has_completed_backfill = all.backfill and permits.backfill(q)
  if has_completed_backfill then eligible.invalidate_all(q) end
  if all.rescoring then
    round_robin.continue_rescoring(q)
    eligible.invalidate_all(q)
  end
end

-- Restarts the cooldowns after the clock was set back, and computes again when each name and group may start a task.
function limits.restart_waits(q)
  for name in pairs(config.names(q)) do round_robin.begin_rescoring(q, name) end
  cooldowns.restart(q)
  eligible.invalidate_all(q)
end

return limits
