-- limits.lua: pauses, depth limits, concurrency limits and rates of a queue, and the turns of groups.
--
--   limits           string, exists while anything does. JSON: `paused` (`[time, actor, reason]`), `depth`,
--                    `concurrency`, `rate` (`[starts, seconds, burst]`), `declared` and `set` (limits of tasks by name; -1
--                    means none), `declared_rate` and `set_rate` (the same for rates), `held` (by name, until when no task
--                    starts, since a service refused a call), `groups` (by name, the limits of each of its groups:
--                    `[concurrency, starts, seconds, burst]`, 0 for none), `adopt` (see below), `freed` (tasks are
--                    waiting that need no permit: their name has no limit any more, or a worker did not know them)
--   permits:<lane>   set: entries of the running tasks of a limited lane
--   waiting:<lane>   sorted set: ready tasks that were passed over, since no permit was free or the worker does not
--                    know them. Their entries stay in the stream and are acknowledged. Each member begins with a text
--                    that sorts them in the order in which they start.
--   rate:<lane>      string: the time until which the starts so far use up the rate of the lane, in ms; `rate:` is that of
--                    the queue. A burst lets tasks start earlier.
--   groups:<name>    sorted set: groups of the name with waiting tasks, by the number of these tasks
--   turns:<name>     sorted set: those of them that may have a free permit, by the time from which the next task may start.
--                    A group that started a task goes to the end. A group without a free permit is removed at its
--                    turn, and added again when one of its tasks ends.
--   held:<name>      sorted set: groups for which a service refused a call, by the time until which none starts
--   hold:<lane>      string: the length of the hold of a name or group, in ms; expires with the hold
--   free             sorted set: names with waiting tasks and a free permit, by the time of the first of these tasks
--
-- A lane is the name of a task, or for a task with a group the name, a space and the group. In a queue with groups, each
-- claim first reads all ready tasks into the sets of waiting tasks.
--
-- A name that waits for a time is also in the set of due times, as `~<name>` (see due.lua); `~` waits for the rate of the
-- queue.
--
-- A running task has a `permit` in its record if its end may let another task start: the lane, or an empty text if
-- only the queue has a limit. Tasks that run already when their name gets its first limit are given permits step by
-- step (`adopt`: where the next step begins). No limited task starts meanwhile.
--
-- Commands that run for each task get their numbers as text: the server is slow to format a number.

local due = require('due')
local queue = require('queue')
local ready = require('ready')
local task = require('task')

-- The fields with a value for each task name.
local limits = { BY_NAME = { 'declared', 'set', 'declared_rate', 'set_rate', 'held', 'groups' } }

function limits.decode(text)
  return text and cjson.decode(text) or {}
end

-- Returns the limits. A call reads them once.
function limits.read(q)
  q.limits = q.limits or limits.decode(redis.call('GET', q.root .. 'limits'))
  return q.limits
end

-- Stores the changed limits.
function limits.write(q)
  local all = q.limits
  for _, field in ipairs(limits.BY_NAME) do
    if all[field] and not next(all[field]) then all[field] = nil end
  end
  if not next(all) then return redis.call('DEL', q.root .. 'limits') end
  redis.call('SET', q.root .. 'limits', cjson.encode(all))
end

-- Returns the concurrency limit of a task name; nil if there is none.
function limits.of(q, name)
  local all = limits.read(q)
  local limit = all.set and all.set[name] or all.declared and all.declared[name]
  return limit ~= -1 and limit or nil
end

-- Returns the rate of a task name, or of the queue if the name is empty; nil if there is none.
local function rate_of(q, name)
  local all = limits.read(q)
  if name == '' then return all.rate end
  local rate = all.set_rate and all.set_rate[name] or all.declared_rate and all.declared_rate[name]
  return rate ~= -1 and rate or nil
end

-- Returns whether claims must check task names.
function limits.is_by_name(q)
  local all = limits.read(q)
  return all.declared or all.set or all.declared_rate or all.set_rate or all.held or all.groups or all.freed
end

-- Returns the limits of a task name and of each of its groups. A call computes them once, so it must change limits before.
local function rules_of(q, name)
  local rules = q.rules and q.rules[name]
  if rules then return rules end
  local of_groups = (limits.read(q).groups or {})[name]
  local limit, starts, seconds, burst = unpack(of_groups or { 0, 0 })
  rules = {
    limit = limits.of(q, name), rate = rate_of(q, name), has_groups = of_groups and true,
    group_limit = limit > 0 and limit, group_rate = starts > 0 and { starts, seconds, burst },
  }
  q.rules = q.rules or {}
  q.rules[name] = rules
  return rules
end

-- The longest time to live of a key in ms.
local MAX_TTL = 1e13

-- Returns the time between two starts at a rate.
local function interval(rate)
  return rate[2] * 1000 / rate[1]
end

-- Returns how much earlier the last task of a burst starts.
local function ahead(rate)
  return rate and (rate[3] - 1) * interval(rate) or 0
end

-- Returns the time until which the starts so far use up a rate. If no starts at this rate lead to the stored time, the rate
-- was slower before, or the clock was set back. Such starts do not count.
local function used_until(q, lane, rate)
  local time = tonumber(redis.call('GET', q.root .. 'rate:' .. lane) or 0)
  return time > q.now + ahead(rate) + interval(rate) + 1 and 0 or time
end

local function write_used_until(q, lane, time)
  local ttl = math.min(math.max(0, math.ceil(time - q.now)) + 1, MAX_TTL)
  redis.call('SET', q.root .. 'rate:' .. lane, string.format('%.3f', time), 'PX', string.format('%.0f', ttl))
end

-- Counts starts towards a rate.
local function count_starts(q, rate, lane, count)
  if rate then write_used_until(q, lane, math.max(q.now, used_until(q, lane, rate)) + count * interval(rate)) end
end

-- Returns when the rate of a name permits the next start and the name is no longer held; nil if that is now.
local function wait_of(q, name)
  local held, rate = limits.read(q).held, rules_of(q, name).rate
  if not held and not rate then return nil end
  local time = math.max(held and held[name] or 0, rate and used_until(q, name, rate) - ahead(rate) or 0)
  return time > q.now and math.ceil(time) or nil
end

-- Returns how many tasks may start now by the rate of the queue.
function limits.permitted(q)
  local rate = rate_of(q, '')
  if not rate then return math.huge end
  local left = q.now + ahead(rate) - math.max(q.now, used_until(q, '', rate))
  return math.max(0, math.floor((left + 0.001) / interval(rate)) + 1) -- Stored times have three decimals.
end

-- Counts the tasks that a claim starts towards the rate of the queue.
function limits.count_claimed(q, count)
  if count > 0 then count_starts(q, rate_of(q, ''), '', count) end
end

-- Lets a worker claim again when the rate of the queue permits the next start.
function limits.wait_for_rate(q)
  local time = wait_of(q, '')
  if time then due.set(q, '~', time) end
end

-- Called when no waiting task may start any more.
function limits.settle_freed(q)
  if not limits.read(q).freed then return end
  q.limits.freed = nil
  limits.write(q)
end

local function permits(q, lane) return q.root .. 'permits:' .. lane end
local function waiting(q, lane) return q.root .. 'waiting:' .. lane end
local function groups(q, name) return q.root .. 'groups:' .. name end
local function turns(q, name) return q.root .. 'turns:' .. name end
local function held(q, name) return q.root .. 'held:' .. name end

-- Returns the lane of a task, and its group.
local function lane_of(q, it)
  local group = rules_of(q, it.name).has_groups and it.options.group
  return group and it.name .. ' ' .. group or it.name, group
end

-- Returns whether a waiting task belongs to a lane.
function limits.is_in_lane(q, it, lane)
  return lane_of(q, it) == lane
end

-- Returns the name and the group of a lane; nil without a group.
local function parse(lane)
  local name, group = string.match(lane, '^([^ ]+) (.*)$')
  return name or lane, group
end

-- Returns the member for an entry in the set of waiting tasks. Members sort in the order in which tasks start.
local function place(entry)
  local priority, time, number = string.match(entry, '^(%d+)%-(%d+)%-(%d+)$')
  return string.format('%02d%015.0f%020.0f %s', ready.FRONT - priority, time, number, entry)
end

-- Returns the place of a task among the waiting tasks of all names. `rank`: 0 for the highest priority.
local function position(rank, time)
  return rank * 1e13 + time
end

-- Compares two results of `next_of`. Within one ms, the number of the entry decides.
local function is_before(a, b)
  if a.at ~= b.at then return a.at < b.at end
  return string.sub(a.member, 18) < string.sub(b.member, 18)
end

-- A group that started a task comes after all tasks that became ready in the same ms.
local AFTER = 0.5

-- The distance between two turns in the same ms.
local STEP = 1 / 4096

-- Adds a small amount to a time. It grows with each use in this call, so that equal times keep their order. It stays below
-- AFTER for the first 2,047 uses.
local function in_order(q, time)
  q.order = (q.order or 0) + 1
  return time + q.order * STEP
end

-- Returns the time that puts a group behind all that started a task before, also in another call of the same ms.
local function last_turn(q, name)
  q.last_turns = q.last_turns or {}
  local first = q.now + AFTER
  local last = q.last_turns[name]
    or redis.call('ZRANGE', turns(q, name), first + AFTER / 2, first, 'BYSCORE', 'REV', 'LIMIT', 0, 1, 'WITHSCORES')[2]
  q.last_turns[name] = (last or first) + STEP
  return q.last_turns[name]
end

-- Returns the place of a group in the turns: `time`, or later if its rate or a refused call requires it.
-- `held_until`: its score in `held` or false, if the caller has read it.
local function turn(q, name, group, time, held_until)
  local rate = rules_of(q, name).group_rate
  if held_until == nil then held_until = redis.call('ZSCORE', held(q, name), group) end
  local by_rate = rate and used_until(q, name .. ' ' .. group, rate) - ahead(rate) or 0
  return string.format('%.4f', math.max(time, tonumber(held_until or 0), by_rate))
end

-- Returns the changes of this call to the waiting tasks of a lane.
local function changes_of(q, lane)
  q.lanes = q.lanes or {}
  local changes = q.lanes[lane]
  if not changes then
    local name, group = parse(lane)
    changes = { name = name, group = group, added = {}, growth = 0 }
    q.lanes[lane] = changes
    limits.touch(q, name)
  end
  return changes
end

-- A page is the first waiting tasks of a group, as this call has read them. Those that are `taken` stay in the set until the
-- page is closed.
local function close_page(q, lane)
  local page = q.pages and q.pages[lane]
  if not page then return end
  if page.taken > 0 then redis.call('ZREM', waiting(q, lane), unpack(page, 1, page.taken)) end
  q.pages[lane] = nil
end

-- Returns the first waiting task of a group. `more`: how many others of it this call will probably need.
local function first_waiting(q, lane, more)
  local page = q.pages[lane]
  if not page or page.taken == #page then
    close_page(q, lane)
    page = redis.call('ZRANGE', waiting(q, lane), '0', string.format('%d', more))
    q.pages[lane], page.taken = page, 0
  end
  return page[page.taken + 1]
end

-- Removes a waiting task. Returns false if it did not wait in the lane.
local function remove_waiting(q, lane, member)
  local page = q.pages and q.pages[lane]
  if page and page[page.taken + 1] == member then
    page.taken = page.taken + 1
    return true
  end
  close_page(q, lane)
  return redis.call('ZREM', waiting(q, lane), member) == 1
end

-- Adds to the arguments of a ZADD.
local function add_scored(list, score, member)
  local last = #list
  list[last + 1], list[last + 2] = score, member
end

-- Writes the sizes and turns of the changed groups of a name.
local function write_groups(q, name, changed)
  local members, new_sizes, new_turns, gone = {}, {}, {}, {}
  for i, it in ipairs(changed) do members[i] = it.group end
  local sizes = redis.call('ZMSCORE', groups(q, name), unpack(members))
  local held_until = redis.call('ZMSCORE', held(q, name), unpack(members))
  for i, it in ipairs(changed) do
    local size, time = (sizes[i] or 0) + it.growth, it.started or not sizes[i] and it.joined
    if size < 1 then
      gone[#gone + 1] = it.group
    else
      add_scored(new_sizes, string.format('%d', size), it.group)
      if time then add_scored(new_turns, turn(q, name, it.group, time, held_until[i]), it.group) end
    end
  end
  if new_sizes[1] then redis.call('ZADD', groups(q, name), unpack(new_sizes)) end
  if new_turns[1] then redis.call('ZADD', turns(q, name), unpack(new_turns)) end
  if gone[1] then
    redis.call('ZREM', groups(q, name), unpack(gone))
    redis.call('ZREM', turns(q, name), unpack(gone))
  end
end

-- Writes the changes to waiting tasks.
local function write_lanes(q)
  local by_name = {}
  for lane, it in pairs(q.lanes or {}) do
    close_page(q, lane)
    if it.added[1] then it.growth = it.growth + redis.call('ZADD', waiting(q, lane), unpack(it.added)) end
    if it.group then
      by_name[it.name] = by_name[it.name] or {}
      table.insert(by_name[it.name], it)
    end
  end
  for name, changed in pairs(by_name) do write_groups(q, name, changed) end
  q.lanes, q.upcoming, q.empty, q.pages = nil, {}, {}, {}
end

-- A call reads a turn for each task that it may still start (`q.slots`), and so many more.
local SPARE_TURNS = 4

-- Returns the group whose turn it is, the time from which it may start a task, and how many groups were read with it.
local function next_group(q, name)
  local list = q.upcoming and q.upcoming[name]
  local time = list and tonumber(list[list.at + 1])
  -- Groups that started a task in this call may do so again.
  local is_outdated = q.lanes and (not time or math.floor(time) > q.now)
  if not list or is_outdated or not time and not list.has_all then
    write_lanes(q)
    local count = q.slots + SPARE_TURNS
    list = redis.call('ZRANGE', turns(q, name), 0, count - 1, 'WITHSCORES')
    list.at, list.groups, list.has_all = 1, #list / 2, #list < 2 * count
    q.upcoming[name], time = list, tonumber(list[2])
  end
  return list[list.at], time, list.groups
end

-- Continues with the group after the one whose turn it is. `started`: its next time, if it started a task.
local function end_turn(q, name, started)
  local list = q.upcoming and q.upcoming[name]
  if not list then return end
  local last = #list
  -- If the list has all groups, this one comes after them, and `turns` need not be read again.
  if started and list.has_all and tonumber(list[last]) <= started and not rules_of(q, name).group_rate then
    list[last + 1], list[last + 2] = list[list.at], started
  end
  list.at = list.at + 2
end

-- Returns the first task of the group whose turn it is, in the form of `next_of`. `limit`: of each group.
local function next_turn(q, name, limit)
  while true do
    local group, time, count = next_group(q, name)
    if not group then return nil end
    local lane = name .. ' ' .. group
    local has_permit = not limit or redis.call('SCARD', permits(q, lane)) < limit
    local first = has_permit and first_waiting(q, lane, math.floor(q.slots / count))
    if first then
      -- Its place is that of a task with the default priority which became ready at that time. With the priority of its first
      -- task, one group could delay the others.
      local at = position(5, math.floor(time + 0.5))
      return { name = name, lane = lane, member = first, at = at, time = math.floor(time) }
    end
    redis.call('ZREM', turns(q, name), group)
    end_turn(q, name)
  end
end

-- Returns the next task of a name, with or without a group: its `name`, `lane`, `member` in the set of waiting tasks, position
-- (`at`), and the `time` from which it may start.
local function next_of(q, name, rules)
  local empty = q.empty
  local first = not empty[name] and redis.call('ZRANGE', waiting(q, name), 0, 0)[1]
  empty[name] = not first
  local grouped = rules.has_groups and next_turn(q, name, rules.group_limit)
  if not first then return grouped end
  local at = position(string.sub(first, 1, 2), string.sub(first, 3, 17))
  local own = { name = name, lane = name, member = first, at = at, time = 0 }
  return grouped and grouped.time <= q.now and is_before(grouped, own) and grouped or own
end

-- Returns the result of `next_of` if that task may start now. Else nil, and a time if the task waits only for that.
local function next_permitted(q, name)
  local all, rules = limits.read(q), rules_of(q, name)
  if all.adopt and (rules.limit or all.groups) then return nil end
  if rules.limit and redis.call('SCARD', permits(q, name)) >= rules.limit then return nil end
  local found = next_of(q, name, rules)
  if not found then return nil end
  local time = math.max(wait_of(q, name) or 0, found.time)
  if time > q.now then return nil, time end
  return found
end

-- Updates `free` for a task name.
local function refresh(q, name)
  local found, time = next_permitted(q, name)
  if time then due.set(q, '~' .. name, time) end
  if found then
    redis.call('ZADD', q.root .. 'free', found.at, name)
  else
    redis.call('ZREM', q.root .. 'free', name)
  end
end

-- Writes the changes to waiting tasks, and updates `free` for the names whose tasks, permits or times changed in this call.
function limits.update(q)
  q.slots = 0
  write_lanes(q)
  local names = q.touched or {}
  q.touched = q.touched and {}
  for name in pairs(names) do refresh(q, name) end
end

-- Called when tasks, permits or times of a name change.
function limits.touch(q, name)
  if not q.touched then
    q.touched = {}
    queue.afterwards(q, function() limits.update(q) end)
  end
  q.touched[name] = true
end

-- Stores the length of a lane's hold, which `limits.restart_waits` needs.
local function record_hold(q, lane, delay)
  queue.record_time(q)
  redis.call('SET', q.root .. 'hold:' .. lane, delay, 'PX', string.format('%.0f', math.min(delay + 1, MAX_TTL)))
end

-- Lets the set of the held groups of a name expire with its last hold.
local function expire_held(q, name)
  local last = redis.call('ZRANGE', held(q, name), -1, -1, 'WITHSCORES')[2]
  if last then redis.call('PEXPIREAT', held(q, name), last) end
end

-- Lets no task of the same group start for `delay` ms, or no task of the same name if the task has no group. The latest end
-- of several holds applies.
function limits.hold(q, it, delay)
  local all, lane, group = limits.read(q), lane_of(q, it)
  local time = q.now + delay
  limits.touch(q, it.name)
  if not group then
    all.held = all.held or {}
    if time > (all.held[it.name] or 0) then record_hold(q, lane, delay) end
    all.held[it.name] = math.max(time, all.held[it.name] or 0)
    due.set(q, '~' .. it.name, all.held[it.name])
    return limits.write(q)
  end
  local key, rate = held(q, it.name), rules_of(q, it.name).group_rate
  if time <= tonumber(redis.call('ZSCORE', key, group) or 0) then return end
  record_hold(q, lane, delay)
  -- After that, its tasks start at the even rate.
  if rate then write_used_until(q, lane, math.max(used_until(q, lane, rate), time + ahead(rate))) end
  redis.call('ZREMRANGEBYSCORE', key, '-inf', q.now)
  redis.call('ZADD', key, time, group)
  expire_held(q, it.name)
  redis.call('ZADD', turns(q, it.name), 'XX', turn(q, it.name, group, q.now), group)
end

-- Computes the turns of the groups that wait for a time or a permit again, because their limits changed or the clock was
-- set back. The other groups keep their turns.
function limits.update_turns(q, name)
  local key = turns(q, name)
  local without_permit = redis.call('ZDIFF', 2, groups(q, name), key)
  local later = redis.call('ZRANGE', key, q.now + 1, '+inf', 'BYSCORE')
  for _, list in ipairs({ without_permit, later }) do
    for _, group in ipairs(list) do redis.call('ZADD', key, turn(q, name, group, in_order(q, q.now)), group) end
  end
  limits.touch(q, name)
end

-- Returns the end of a lane's hold, which begins again if it began in the future.
local function restarted_hold(q, lane, time)
  local delay = redis.call('GET', q.root .. 'hold:' .. lane)
  return delay and math.min(time, q.now + delay) or time
end

-- Restarts the holds after the clock was set back, and computes again when each name and group may start a task.
function limits.restart_waits(q)
  local all = limits.read(q)
  for name, time in pairs(all.held or {}) do
    all.held[name] = restarted_hold(q, name, time)
    due.set(q, '~' .. name, all.held[name])
  end
  limits.write(q)

  for name in pairs(all.groups or {}) do
    local holds = redis.call('ZRANGE', held(q, name), 0, -1, 'WITHSCORES')
    for i = 1, #holds, 2 do
      redis.call('ZADD', held(q, name), restarted_hold(q, name .. ' ' .. holds[i], tonumber(holds[i + 1])), holds[i])
    end
    expire_held(q, name)
    limits.update_turns(q, name)
  end

  for _, field in ipairs(limits.BY_NAME) do
    for name in pairs(all[field] or {}) do limits.touch(q, name) end
  end
end

-- Called at the time for which a name waited.
function limits.reached(q, name)
  local all = limits.read(q)
  local time = all.held and all.held[name]
  if time and time > q.now then return due.set(q, '~' .. name, time) end
  if time then
    all.held[name], all.freed = nil, true
    limits.write(q)
  end
  limits.touch(q, name)
end

-- Removes the names that are held no more. Returns whether other names, or groups, are held.
function limits.is_held(q)
  local all = limits.read(q)
  for name, time in pairs(all.held or {}) do
    if time <= q.now then all.held[name] = nil end
  end
  for name in pairs(all.groups or {}) do
    if redis.call('EXISTS', held(q, name)) == 1 then return true end
  end
  return all.held and next(all.held) ~= nil
end

-- Releases all names and groups that are held. The caller writes the limits.
function limits.release_held(q)
  local all = limits.read(q)
  for name in pairs(all.groups or {}) do
    local released = redis.call('ZRANGE', held(q, name), 0, -1)
    redis.call('DEL', held(q, name))
    for _, group in ipairs(released) do
      redis.call('DEL', q.root .. 'rate:' .. name .. ' ' .. group)
      redis.call('ZADD', turns(q, name), 'XX', turn(q, name, group, q.now), group)
    end
    limits.touch(q, name)
  end
  for name in pairs(all.held or {}) do
    due.remove(q, '~' .. name)
    limits.touch(q, name)
    all.freed = true
  end
  all.held = nil
end

-- Returns whether a task may start now. It may already have a permit: if a consumer group was deleted, the new group
-- delivers running tasks again.
function limits.may_start(q, it)
  local all, limit, key = limits.read(q), limits.of(q, it.name), permits(q, it.name)
  if limit and redis.call('SISMEMBER', key, it.entry) == 1 then return true end
  return (not limit or not all.adopt and redis.call('SCARD', key) < limit) and not wait_of(q, it.name)
end

-- Returns whether a pause, a hold or a concurrency limit of zero stops a task that is already claimed.
function limits.is_stopped(q, it)
  local all, _, group = limits.read(q), lane_of(q, it)
  if all.paused or all.concurrency == 0 or limits.of(q, it.name) == 0 then return true end
  if (all.held and all.held[it.name] or 0) > q.now then return true end
  return group and tonumber(redis.call('ZSCORE', held(q, it.name), group) or 0) > q.now
end

-- Returns when a task that does not wait in its lane may start, by the limits of its name and its group; nil if it needs a
-- permit first.
function limits.start_time_out_of_turn(q, it)
  local rules, lane, group = rules_of(q, it.name), lane_of(q, it)
  local function is_full(key, limit) return limit and (limits.read(q).adopt or redis.call('SCARD', key) >= limit) end
  if is_full(permits(q, it.name), rules.limit) or group and is_full(permits(q, lane), rules.group_limit) then return nil end
  return math.max(wait_of(q, it.name) or q.now, group and math.ceil(turn(q, it.name, group, q.now)) or q.now)
end

-- Called after such a task has started. The next task of its group may have to wait longer.
function limits.started_out_of_turn(q, it)
  local _, group = lane_of(q, it)
  if group then redis.call('ZADD', turns(q, it.name), 'XX', turn(q, it.name, group, q.now), group) end
  limits.touch(q, it.name)
end

-- Assigns permits to a running task.
local function take_permits(q, it, lane, group)
  local rules = rules_of(q, it.name)
  local is_limited, has_limited_group = rules.limit, group and rules.group_limit
  if is_limited then redis.call('SADD', permits(q, it.name), it.entry) end
  if has_limited_group then redis.call('SADD', permits(q, lane), it.entry) end
  if not is_limited and not has_limited_group and not limits.read(q).concurrency then return end
  if not it.has_record then task.attach(it, task.text(q, it.id)) end
  it.record.permit = (is_limited or has_limited_group) and lane or ''
  task.update(q, it)
end

-- Called when a waiting task starts, or is not ready any more. Returns false if it did not wait in the lane.
function limits.stop_waiting(q, lane, member, has_started)
  if not remove_waiting(q, lane, member) then return false end
  local changes = changes_of(q, lane)
  changes.growth = changes.growth - 1
  if has_started and changes.group then
    changes.started = last_turn(q, changes.name)
    end_turn(q, changes.name, changes.started)
  end
  return true
end

-- Called for each task that starts. `found`: what `limits.first_free` returned, if it waited.
function limits.start(q, it, found)
  local own, group = lane_of(q, it)
  local rules = rules_of(q, it.name)
  count_starts(q, rules.rate, it.name, 1)
  if group then count_starts(q, rules.group_rate, own, 1) end
  take_permits(q, it, own, group)
  q.slots = q.slots and math.max(0, q.slots - 1)
  if found then return limits.stop_waiting(q, found.lane, found.member, true) end
  if rules.rate or rules.limit then limits.stop_waiting(q, own, place(it.entry), true) end
end

-- Releases the permit of an attempt that ends.
function limits.release(q, it)
  local lane = it.record.permit
  if not lane then return end
  if lane ~= '' then
    local name, group = parse(lane)
    redis.call('SREM', permits(q, name), it.entry)
    if group then
      redis.call('SREM', permits(q, lane), it.entry)
      if redis.call('ZSCORE', groups(q, name), group) then
        redis.call('ZADD', turns(q, name), 'NX', turn(q, name, group, q.now), group)
      end
    end
    limits.touch(q, name)
  end
  queue.notify(q)
end

-- Adds a ready task to the waiting ones of its lane. The caller acknowledges its entry.
function limits.park(q, it)
  local changes = changes_of(q, (lane_of(q, it)))
  add_scored(changes.added, '0', place(it.entry))
  -- An entry that this call added may be later than `now`.
  changes.joined = changes.joined or in_order(q, math.min(q.now, ready.time(it.entry)))
end

-- Skips a ready task that was delivered. `is_unknown`: the worker does not know the task, so other workers may start
-- it.
function limits.pass_over(q, it, is_unknown)
  limits.park(q, it)
  local stream, id = ready.locate(q, it.entry)
  redis.call('XACK', stream, ready.GROUP, id)
  if is_unknown and not limits.read(q).freed then
    q.limits.freed = true
    limits.write(q)
  end
end

-- Removes the permits of a task that is delivered again, because its consumer group was deleted.
function limits.revoke(q, it)
  local lane, group = lane_of(q, it)
  redis.call('SREM', permits(q, it.name), it.entry)
  if group and redis.call('SREM', permits(q, lane), it.entry) == 1 then
    redis.call('ZADD', turns(q, it.name), 'NX', turn(q, it.name, group, q.now), group)
  end
end

-- Called when a ready task is not ready any more.
function limits.withdraw(q, it)
  local group, member = it.options.group, place(it.entry)
  if group and limits.stop_waiting(q, it.name .. ' ' .. group, member) then return end
  limits.stop_waiting(q, it.name, member)
end

-- Returns whether a waiting task may start now.
function limits.has_free(q)
  limits.update(q)
  return redis.call('EXISTS', q.root .. 'free') == 1
end

-- Updates the waiting task of a name that may start now, in a table of such tasks by name.
function limits.find_free(q, free, name)
  free[name] = next_permitted(q, name)
end

-- Returns the waiting tasks that may start now: the first of each name. `unknown`: a set of task names to skip.
-- `slots`: how many tasks the caller wants to start.
function limits.free(q, unknown, slots)
  limits.update(q)
  q.slots = math.min(slots, queue.BATCH)
  local free = {}
  for _, name in ipairs(redis.call('ZRANGE', q.root .. 'free', 0, -1)) do
    if not unknown[name] then limits.find_free(q, free, name) end
  end
  return free
end

-- Returns the first of these tasks, and its entry; nil if there is none.
function limits.first_free(free)
  local best
  for _, found in pairs(free) do
    if not best or is_before(found, best) then best = found end
  end
  return best, best and string.sub(best.member, 39)
end

-- Assigns permits to running tasks, BATCH at most.
function limits.adopt(q)
  local all = limits.read(q)
  local first, from = string.match(all.adopt, '^(%d+) (.+)$')
  local left = queue.BATCH
  for priority = tonumber(first), 0, -1 do
    local stream = q.root .. 'p' .. priority
    while true do
      local page = redis.pcall('XPENDING', stream, ready.GROUP, from, '+', left)
      if page.err or not page[1] then break end
      for _, pending in ipairs(page) do
        local entry = priority .. '-' .. pending[1]
        local fields = ready.read(q, entry)
        if fields then
          local it = task.load(q, entry, fields)
          take_permits(q, it, lane_of(q, it))
        end
      end
      from, left = '(' .. page[#page][1], left - #page
      if left <= 0 then
        all.adopt = priority .. ' ' .. from
        return limits.write(q)
      end
    end
    from = '-'
  end
  all.adopt = nil
  limits.write(q)
  for _, field in ipairs(limits.BY_NAME) do
    for name in pairs(all[field] or {}) do limits.touch(q, name) end
  end
end

return limits
