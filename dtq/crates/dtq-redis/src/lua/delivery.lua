-- delivery.lua: selects the tasks of a claim, and starts them. operations/claim.lua describes the argument `claim`.

local attempt = require('attempt')
local config = require('limits/config')
local due = require('due')
local eligible = require('limits/eligible')
local flags = require('flags')
local leases = require('leases')
local limits = require('limits')
local parse = require('parse')
local queue = require('queue')
local ready = require('ready')
local suspects = require('suspects')
local tasks = require('tasks')

-- How many ready tasks a claim parks at most in a queue with groups.
local MAX_READ_AHEAD = 1024

local delivery = {}

-- Sets what is left of the quota of a claim. When it is used up, the claim skips its names like unknown ones.
function delivery.set_quota(claim, count)
  claim.quota_left = count
  if count ~= 0 then return end
  for name in pairs(claim.quota_names) do
    claim.unknown[name] = true
    if claim.candidates then claim.candidates[name] = nil end
  end
end

-- Adds a task to the reply. `head`: see ready.lua.
local function deliver(claim, entry, name, head, payload)
  local list = claim.deliveries
  local last = #list
  list[last + 1], list[last + 2], list[last + 3] = entry, head, payload

  claim.slots = claim.slots - 1
  claim.bytes = claim.bytes - #payload
  if claim.quota_names[name] then delivery.set_quota(claim, claim.quota_left - 1) end
end

-- Adds a task that was read from an entry to the reply. `has_changed`: its options differ from those of the entry.
local function deliver_task(claim, task, fields, has_changed)
  local head = has_changed and tasks.head(task.name, cjson.encode(task.options)) or tasks.head(fields[1], fields[4])
  deliver(claim, task.entry, task.name, head, task.payload)
end

-- Removes an entry that must not run: a duplicate, one with a defect, or one past its time to live. Returns false for all others.
local function drop_if_unusable(q, task)
  local is_duplicate = tasks.check_duplicate(q, task)
  if not is_duplicate and not task.defect and not tasks.is_expired(q, task) then return false end

  ready.remove(q, task.entry)
  if is_duplicate then
    queue.event(q, 'duplicate_absorbed', task.id, task.attempt)
  elseif task.defect and task.record.cancel then
    attempt.cancel(q, task, task.record.cancel)
  elseif task.defect then
    tasks.add_failure(q, task, 'undecodable', task.defect)
    attempt.fail(q, task)
  else
    tasks.attach(task, tasks.text(q, task.id))
    attempt.expire(q, task)
  end
  return true
end

-- Parks a task that may not start, and takes it off the pending list. Returns false if it may start.
local function park_if_blocked(q, claim, task, candidate)
  local is_unknown = claim.unknown[task.name]
  if candidate then
    -- Its limits are checked already. But if it was parked before its name had groups, it moves to its group.
    if config.lane_of(q, task) == candidate.lane then return false end
  elseif not is_unknown and limits.may_start(q, task) then
    return false
  end

  limits.park(q, task)
  local stream, id = ready.locate(q, task.entry)
  redis.call('XACK', stream, ready.GROUP, id)
  if is_unknown then config.set_has_parked(q, true) end -- Other workers may start it.
  return true
end

-- Starts a task that the limits permit. `candidate`: see limits/eligible.lua; nil unless the task was parked.
local function start_within_limits(q, claim, task, fields, candidate)
  limits.start(q, task, candidate)
  if claim.candidates and claim.candidates[task.name] then
    claim.candidates[task.name] = eligible.candidate(q, task.name) -- This start may have reached a limit.
  end
  queue.event(q, 'started', task.id, task.attempt)
  deliver_task(claim, task, fields, task.record.merged)
end

-- Starts, drops or parks a task whose entry the claim has put on the pending list. Returns whether it started.
local function try_start(q, claim, entry, fields, candidate)
  if candidate and candidate.group and not fields[3] then
    -- A simple task from the lane of its group. Its other options were checked when it was parked, and do not matter here.
    local task = {
      id = entry, entry = entry, attempt = 1, name = candidate.name, payload = fields[2], options = { group = candidate.group },
      record = {},
    }
    start_within_limits(q, claim, task, fields, candidate)
    return true
  end

  local task = tasks.open(entry, fields)
  if task.options.id or task.options.merges then tasks.attach(task, tasks.text(q, task.id)) end
  if drop_if_unusable(q, task) or park_if_blocked(q, claim, task, candidate) then
    claim.skips = claim.skips - 1
    return false
  end
  start_within_limits(q, claim, task, fields, candidate)
  return true
end

-- Starts the parked tasks that the limits permit, down to a priority.
local function start_parked(q, claim, min_priority)
  claim.candidates = claim.candidates or eligible.candidates(q, claim.unknown, claim.slots)
  while claim.slots > 0 and claim.skips > 0 and claim.bytes > 0 do
    local candidate, entry = eligible.first(claim.candidates)
    if not candidate or min_priority > 0 and tonumber(string.match(entry, '^%d+')) < min_priority then return end

    local stream, id = ready.locate(q, entry)
    local claimed = redis.call('XCLAIM', stream, ready.GROUP, claim.consumer, '0', id, 'FORCE')[1]
    if not claimed then ready.remove(q, entry) end
    if not claimed or not try_start(q, claim, entry, claimed[2], candidate) then
      limits.unpark(q, candidate.name, candidate.lane, candidate.member)
      claim.candidates[candidate.name] = eligible.candidate(q, candidate.name)
    end
  end
end

-- Reads entries that were never delivered, and puts them on the pending list unless `...` is `NOACK`. If the consumer group was
-- deleted, a new one starts with all entries.
local function read_new(claim, stream, count, ...)
  local command = { 'XREADGROUP', 'GROUP', ready.GROUP, claim.consumer, 'COUNT', queue.integer(count), ... }
  queue.extend(command, { 'STREAMS', stream, '>' })
  local found = redis.pcall(unpack(command))
  if found and found.err then
    claim.is_consumer_group_new = true
    redis.pcall('XGROUP', 'CREATE', stream, ready.GROUP, '0', 'MKSTREAM')
    found = redis.call(unpack(command))
  end
  return found and found[1][2] or {}
end

-- Returns the entry, name and options of a task. `decoded`: simple tasks by head, so that a head is decoded only once.
local function open_for_parking(entry, fields, decoded)
  if fields[3] then return tasks.open(entry, fields) end
  local task = decoded[fields[1]] or tasks.open(entry, fields)
  decoded[fields[1]] = task
  return { entry = entry, name = task.name, options = task.options }
end

-- Parks all new tasks, so that the round-robin knows every group. Returns false if there are more than one call may read.
local function park_new(q, claim, priorities)
  local count = MAX_READ_AHEAD
  local bytes = ready.BYTES
  local decoded = {}
  for priority in string.gmatch(priorities, '%d+') do
    local stream = q.root .. 'p' .. priority
    repeat
      if count <= 0 or bytes <= 0 then return false end
      local wanted = math.min(count, claim.page_size)
      local entries = read_new(claim, stream, wanted, 'NOACK')
      for _, found in ipairs(entries) do
        local task = open_for_parking(priority .. '-' .. found[1], found[2], decoded)
        if claim.is_consumer_group_new then limits.revoke(q, task) end
        limits.park(q, task)
        bytes = bytes - #found[2][2]
      end
      count = count - #entries
    until #entries < wanted
  end
  return true
end

-- Calls `start(entry, fields)` for the new entries of a stream. Returns false if the claim is full before it has read them all.
local function each_new(q, claim, priority, start)
  local prefix = priority .. '-'
  repeat
    local wanted = math.min(claim.slots, claim.skips, claim.page_size)
    if wanted <= 0 or claim.bytes <= 0 then return false end
    local entries = read_new(claim, q.root .. 'p' .. priority, wanted)
    local entry
    for i = 1, #entries do
      entry = prefix .. entries[i][1]
      start(entry, entries[i][2])
    end
    claim.last_read = entry or claim.last_read
  until #entries < wanted
  return true
end

-- Starts new tasks in the order of the streams. Returns false if the claim is full before it has read them all.
local function start_new(q, claim, priorities)
  local is_by_name = config.is_by_name(q)
  local needs_no_permit = not is_by_name and not config.read(q).concurrency
  local head, name -- Of the last simple task. The next one often has the same head.

  local function start(entry, fields)
    if not needs_no_permit or fields[3] then return try_start(q, claim, entry, fields) end
    if fields[1] ~= head then
      head, name = fields[1], tasks.split_head(fields[1])
      name = parse.is_name(name) and name
    end
    if not name or claim.unknown[name] then return try_start(q, claim, entry, fields) end
    queue.event(q, 'started', entry, 1)
    deliver(claim, entry, name, head, fields[2])
  end

  for priority in string.gmatch(priorities, '%d+') do
    -- Parked tasks are older than the new tasks of their priority.
    if is_by_name then start_parked(q, claim, tonumber(priority)) end
    if not each_new(q, claim, priority, start) then return false end
  end
  return true
end

-- Starts ready tasks until the claim is full. Returns true if no task is left that could start.
function delivery.start_ready(q, claim, priorities)
  if config.read(q).groups then
    if claim.slots == 0 or not park_new(q, claim, priorities) then return false end
  elseif not start_new(q, claim, priorities) then
    return false
  end
  if not config.is_by_name(q) then return true end

  start_parked(q, claim, 0)
  if eligible.any(q) then return false end
  config.set_has_parked(q, nil)
  return true
end

-- Returns whether the worker could start another task now if it had a slot.
function delivery.has_ready(q, claim, priorities)
  if ready.has_unread(q, priorities, claim.last_read) then return true end
  return config.is_by_name(q) and next(eligible.candidates(q, claim.unknown, 0)) ~= nil
end

-- Returns whether a task could start if the quota were larger.
function delivery.is_over_quota(q, claim)
  if not config.is_by_name(q) then return false end
  for _, name in ipairs(eligible.names(q)) do
    if claim.quota_names[name] then return true end
  end
  return false
end

-- Starts the first suspect that the worker can run and the limits permit. If they all wait for a time, a worker claims again
-- then.
local function start_first_suspect(q, claim, has_overdue_leases)
  local expiring_since = has_overdue_leases and leases.expiring_since(q, claim) or math.huge
  local earliest = math.huge
  local task, fields = suspects.take(q, claim.consumer, function(suspect)
    -- That lease may belong to the task which crashed the same worker.
    if expiring_since <= tasks.ready_since(suspect) then return false end
    local time = not claim.unknown[suspect.name] and limits.suspect_start_time(q, suspect) or math.huge
    earliest = math.min(earliest, time)
    return time <= q.now
  end)

  if task then
    if try_start(q, claim, task.entry, fields) then limits.suspect_started(q, task) end
  elseif earliest < math.huge then
    due.set(q, due.limit(), earliest)
  end
end

-- Starts a suspect if the worker accepts one. Returns whether suspects are waiting afterwards, and whether one has started.
function delivery.start_suspect(q, claim, has_overdue_leases)
  if not suspects.any_waiting(q) then return false, false end
  local slots = claim.slots
  if claim.accepts_suspect and slots > 0 and not suspects.others_start_first(q) then
    start_first_suspect(q, claim, has_overdue_leases)
  end
  return suspects.any_waiting(q), claim.slots < slots
end

-- Starts the workflows of some streams of resumptions. No limit applies to them. A workflow that the worker does not know moves
-- to the stream of its priority, where it blocks no other task. Returns false if the claim is full before it has read them all.
function delivery.start_resumptions(q, claim, priorities)
  local function start(entry, fields)
    local task = tasks.load(q, entry, fields)
    if drop_if_unusable(q, task) then
      claim.skips = claim.skips - 1
    elseif claim.unknown[task.name] then
      claim.skips = claim.skips - 1
      ready.remove(q, entry)
      tasks.make_ready(q, task, tasks.own_priority(task), tasks.ready_since(task))
    else
      queue.event(q, 'started', task.id, task.attempt)
      deliver_task(claim, task, fields)
    end
  end

  for priority in string.gmatch(priorities, '%d+') do
    if not each_new(q, claim, priority, start) then return false end
  end
  return true
end

-- Redelivers the tasks that the worker owns but does not know of. Returns false if the claim is full before that is done.
function delivery.redeliver(q, claim, priorities)
  for priority in string.gmatch(priorities, '%d+') do
    local stream = q.root .. 'p' .. priority
    local from = '-'
    repeat
      local page = redis.pcall('XPENDING', stream, ready.GROUP, from, '+', queue.BATCH, claim.consumer)
      if page.err then break end
      for _, pending in ipairs(page) do
        local entry = priority .. '-' .. pending[1]
        local fields = not claim.running[entry] and ready.read(q, entry)
        if fields then
          if claim.slots == 0 or claim.bytes <= 0 then return false end
          redis.call('XCLAIM', stream, ready.GROUP, claim.consumer, 0, pending[1], 'JUSTID')
          local task = tasks.load(q, entry, fields)
          task.options.checkpoint = flags.has(task, flags.CHECKPOINT) or nil
          deliver_task(claim, task, fields, task.options.checkpoint or task.record.merged)
        end
        from = '(' .. pending[1]
      end
    until #page < queue.BATCH
  end
  return true
end

return delivery
