-- delivery.lua: starts the tasks that selection.lua has chosen. operations/claim.lua describes the argument `claim`.
--
-- The claim first puts an entry on the pending list of its stream. Then one of three things happens to the task:
--
--   it starts       and is added to the reply, which uses one of `claim.slots`
--   it is parked    because a limit stops it, or because the worker does not know its name (see limits.lua)
--   it is removed   because it has expired, is damaged, or is a duplicate
--
-- The last two use one of `claim.skips_left`, which bounds the work of a claim. A task name is *free* if no limit
-- concerns it. A *member* is the text that stands for an entry in a lane, see limits/parked.lua.

local attempt = require('attempt')
local backlog = require('backlog')
local config = require('limits/config')
local consumer_groups = require('consumer_groups')
local due = require('due')
local flags = require('flags')
local limits = require('limits')
local parked = require('limits/parked')
local parse = require('parse')
local queue = require('queue')
local ready = require('ready')
local round_robin = require('limits/round_robin')
local suspects = require('suspects')
local tasks = require('tasks')

local FRONT = '' .. ready.FRONT

local delivery = {}

-- Sets what is left of the quota of a claim. When it is used up, the claim skips its names like unknown ones.
function delivery.set_quota(claim, count)
  claim.quota_left = count
  if count ~= 0 then return end
  for name in pairs(claim.quota_names) do claim.unknown[name] = true end
end

-- Adds a task to the reply. `head`: see ready.lua.
local function deliver(q, claim, entry, name, head, payload)
  local list = claim.deliveries
  local last = #list
  list[last + 1] = entry
  list[last + 2] = head
  list[last + 3] = payload

  claim.slots = claim.slots - 1
  claim.bytes = claim.bytes - #payload
  if claim.largest then ready.forget_size(q, entry, payload) end
  if claim.quota_names[name] then delivery.set_quota(claim, claim.quota_left - 1) end
end

-- Adds a task that was read from an entry to the reply. `has_changed`: its options differ from those of the entry.
local function deliver_task(q, claim, task, fields, has_changed)
  local head
  if has_changed then
    head = tasks.head(task.name, cjson.encode(task.options))
  else
    -- The first field is already the head, unless the entry has the form `<name> <payload> options <JSON>`.
    head = tasks.head(fields[1], fields[3] ~= 'id' and fields[4])
  end
  deliver(q, claim, task.entry, task.name, head, task.payload)
end

-- Removes an entry that must not run: a duplicate, one with a defect, or one past its time to live. Returns false for
-- all others.
local function drop_if_unusable(q, task)
  local is_duplicate = tasks.check_duplicate(q, task)
  if not is_duplicate and not task.defect and not tasks.is_expired(q, task) then return false end

  ready.remove(q, task.entry)
  ready.forget_size(q, task.entry, task.payload)
  if task.options.ttl and not is_duplicate then due.set_expiry(q, task.id, nil) end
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

-- Returns whether the worker knows a task name, and no limit concerns it.
local function is_free(q, claim, name)
  if claim.free[name] == nil then claim.free[name] = parse.is_name(name) and limits.is_free(q, name) end
  return claim.free[name] and not claim.unknown[name]
end

-- Parks a task that may not start, and takes it off the pending list. Returns false if it may start.
local function park_if_blocked(q, claim, task, was_parked)
  local is_unknown = claim.unknown[task.name]
  -- The limits were checked when the task was taken out of its lane. That check is outdated if a task has since started
  -- out of turn.
  local is_checked = was_parked and not claim.rechecks
  if not is_unknown and (is_checked or limits.may_start(q, task)) then return false end

  limits.park(q, task)
  local stream, id = ready.locate(q, task.entry)
  redis.call('XACK', stream, ready.GROUP, id)
  if is_unknown then config.set_has_parked(q, true) end -- Other workers may start it.
  return true
end

-- Starts, drops or parks a task whose entry the claim has put on the pending list. Returns whether it started. `lane`:
-- the one that it was taken from, if it was parked.
local function try_start(q, claim, entry, fields, lane)
  local task = tasks.open(entry, fields)
  if task.options.id or task.options.merges then tasks.attach(task, tasks.text(q, task.id)) end
  local is_subject_to_limits = not is_free(q, claim, task.name)
    or (task.options.group and (not lane or lane.has_group_limit))
  if drop_if_unusable(q, task) or (is_subject_to_limits and park_if_blocked(q, claim, task, lane)) then
    claim.skips_left = claim.skips_left - 1
    return false
  end

  if task.options.ttl then due.set_expiry(q, task.id, nil) end
  if is_subject_to_limits then limits.start(q, task) end
  if is_subject_to_limits and not lane then
    claim.rechecks = true
    limits.started_out_of_turn(q, task)
  end
  queue.event(q, 'started', task.id, task.attempt)
  deliver_task(q, claim, task, fields, task.record.merged)
  return true
end

-- The fast path: starts a task of a free name without decoding it. Returns false if the claim must decode it, see
-- ready.lua.
local function start_undecoded(q, claim, entry, first_id, name, fields)
  local id = first_id
  local number = 1
  if fields[3] then
    -- Only these fields need no decoding: <head> <payload> id <id> attempt <number>
    if fields[3] ~= 'id' then return false end
    number = tonumber(fields[6] or '')
    if not number then return false end
    local is_first = fields[4] == ''
    if not is_first then id = fields[4] end
    local record = tasks.text(q, id)
    if record then
      if not tasks.is_fresh(record, entry) then return false end
    elseif not is_first then
      return false -- A later entry without a record is a duplicate.
    end
  end
  queue.event(q, 'started', id, number)
  deliver(q, claim, entry, name, fields[1], fields[2])
  return true
end

-- Returns how many entries surely fit into the rest of the reply, but at least one.
function delivery.page_size(claim)
  if not claim.largest then return queue.BATCH end
  return math.max(1, math.floor(claim.bytes / claim.largest))
end

-- Returns how many tasks the claim may read next.
function delivery.capacity(claim)
  if claim.bytes <= 0 then return 0 end
  return math.max(0, math.min(claim.slots, claim.skips_left))
end

-- Returns the bytes that are left in the reply, if `count` payloads could exceed them.
function delivery.byte_limit(claim, count)
  if claim.largest and (count - 1) * claim.largest >= claim.bytes then return claim.bytes end
  return false
end

-- Reads entries that were never delivered, and puts them on the pending list. If the consumer group was deleted, a new
-- one starts with all entries.
local function read_new(q, claim, priority, count)
  local stream = q.root .. 'p' .. priority
  local found = consumer_groups.call(q, priority,
    'XREADGROUP', 'GROUP', ready.GROUP, claim.consumer, 'COUNT', queue.integer(count), 'STREAMS', stream, '>')
  return found and found[1][2] or {}
end

-- Returns the members that do not fit into the reply to their lanes.
local function restore_excess(q, claim, members, lanes)
  local bytes = delivery.byte_limit(claim, #members)
  local last = bytes and ready.position_reaching(q, members, bytes)
  if not last then return end
  for i = #members, last + 1, -1 do
    if lanes[i] then
      parked.restore(q, lanes[i].lane, members[i])
      lanes[i].growth = lanes[i].growth + 1
    end
    members[i] = nil
  end
end

-- Puts the entries of members on the pending list, with one command for each stream. Returns their names as a list, and
-- their fields by name.
local function claim_members(q, claim, members, lanes)
  local entries = {}
  local ids_by_stream = {}
  local found = {}
  local new_stream, new_positions
  for i = 1, #members do
    local priority, id = ready.parse_sortable(members[i])
    if not lanes[i] then
      entries[i] = false -- The task was not parked. Its entry is read from the stream below.
      new_stream = priority
      new_positions = queue.extend(new_positions, { i })
    elseif priority then
      entries[i] = priority .. '-' .. id
      local ids = ids_by_stream[priority] or {}
      ids_by_stream[priority] = ids
      ids[#ids + 1] = id
    else
      entries[i] = false -- The member is damaged.
    end
  end

  if new_stream then
    for i, new in ipairs(read_new(q, claim, new_stream, #new_positions)) do
      local entry = new_stream .. '-' .. new[1]
      entries[new_positions[i]] = entry
      found[entry] = new[2]
    end
  end
  for priority, ids in pairs(ids_by_stream) do
    -- Parked entries are not pending, so XCLAIM would ignore them without FORCE.
    ids[#ids + 1] = 'FORCE'
    local stream = q.root .. 'p' .. priority
    local page = consumer_groups.call(q, priority, 'XCLAIM', stream, ready.GROUP, claim.consumer, '0', unpack(ids))
    for _, claimed in ipairs(page) do
      if claimed then found[priority .. '-' .. claimed[1]] = claimed[2] end
    end
  end
  return entries, found
end

-- Starts the tasks of a list of members. `lanes[i]` says where `members[i]` comes from:
--   false     the task was not parked, and is the next unread entry of its stream
--   a table   with the task `name`, the `lane`, and `growth`, the change in the lane's size. For a task with a group,
--             this table is the group's turn, see limits/round_robin.lua.
function delivery.start_members(q, claim, members, lanes)
  if claim.largest then restore_excess(q, claim, members, lanes) end
  local entries, found = claim_members(q, claim, members, lanes)
  for i, entry in ipairs(entries) do
    local fields = found[entry]
    local lane = lanes[i]
    if fields then
      local needs_no_check = lane and not lane.has_group_limit and is_free(q, claim, lane.name)
      local has_started = needs_no_check and start_undecoded(q, claim, entry, ready.first_id(entry), lane.name, fields)
      if not has_started then has_started = try_start(q, claim, entry, fields, lane) end
      if has_started and lane and lane.group then round_robin.count_start(lane) end
    else
      claim.skips_left = claim.skips_left - 1
      if entry then ready.remove(q, entry) end
    end
  end
end

-- Calls `start(entry, fields)` for the new entries of a stream. Returns false if the claim is full before it has read
-- them all.
local function each_new(q, claim, priority, start)
  local prefix = priority .. '-'
  repeat
    local wanted = delivery.capacity(claim)
    if wanted == 0 then return false end
    local bytes = claim.largest and delivery.byte_limit(claim, wanted)
    if bytes then wanted = math.max(1, #ready.peek(q, priority, wanted, bytes)) end
    local entries = read_new(q, claim, priority, wanted)
    local entry
    for i = 1, #entries do
      entry = prefix .. entries[i][1]
      start(entry, entries[i][2])
    end
    claim.last_read = entry or claim.last_read
  until #entries < wanted
  return true
end

-- Starts the new tasks of a stream. Returns false if the claim is full before it has read them all.
function delivery.start_new(q, claim, priority)
  local head, name, is_free_name -- Of the last task. The next one often has the same head.
  return each_new(q, claim, priority, function(entry, fields)
    if fields[1] ~= head then
      head = fields[1]
      name = tasks.split_head(fields[1])
      -- A task in FRONT may belong to a group in a cooldown.
      is_free_name = priority ~= FRONT and is_free(q, claim, name)
    end
    local has_started = is_free_name and not claim.unknown[name]
      and start_undecoded(q, claim, entry, entry, name, fields)
    if not has_started then try_start(q, claim, entry, fields) end
  end)
end

-- Starts the first suspect that the worker can run and the limits permit. If they all wait for a time, a worker claims
-- again then.
local function start_first_suspect(q, claim)
  local earliest = math.huge
  local task, fields = suspects.take(q, claim, function(suspect)
    if claim.unknown[suspect.name] then return false end
    local time = limits.start_time(q, suspect) or math.huge
    earliest = math.min(earliest, time)
    return time <= q.now
  end)

  if task then
    try_start(q, claim, task.entry, fields)
  elseif earliest < math.huge then
    due.set(q, due.limit(), earliest)
  end
end

-- Starts a suspect if the worker accepts one. Returns whether suspects are still queued, and whether one has started.
function delivery.start_suspect(q, claim)
  if not suspects.any_queued(q) then return false, false end
  local slots = claim.slots
  if claim.accepts_suspect and slots > 0 then
    start_first_suspect(q, claim)
  end
  return suspects.any_queued(q), claim.slots < slots
end

-- Starts the workflows of some streams of resumptions. No limit applies to them. A workflow that the worker does not
-- know moves to the stream of its priority, where it blocks no other task. Returns false if the claim is full before it
-- has read them all.
function delivery.start_resumptions(q, claim, priorities)
  local function start(entry, fields)
    local task = tasks.load(q, entry, fields)
    if drop_if_unusable(q, task) then
      claim.skips_left = claim.skips_left - 1
    elseif claim.unknown[task.name] then
      claim.skips_left = claim.skips_left - 1
      ready.remove(q, entry)
      backlog.make_ready(q, task, tasks.own_priority(task), tasks.ready_since(task))
    else
      queue.event(q, 'started', task.id, task.attempt)
      deliver_task(q, claim, task, fields)
    end
  end

  for priority in string.gmatch(priorities, '%d+') do
    if not each_new(q, claim, priority, start) then return false end
  end
  return true
end

-- Redelivers the tasks that the worker owns but does not know of, or releases them if the claim says so. Returns false
-- if the claim is full before that is done.
function delivery.redeliver(q, claim, priorities)
  for priority in string.gmatch(priorities, '%d+') do
    local stream = q.root .. 'p' .. priority
    local from = '-'
    repeat
      -- Fails if the stream or its consumer group is missing, in which case no entry is pending.
      local page = redis.pcall('XPENDING', stream, ready.GROUP, from, '+', queue.BATCH, claim.consumer)
      if page.err then break end
      for _, pending in ipairs(page) do
        local entry = priority .. '-' .. pending[1]
        local fields = not claim.running[entry] and ready.read(q, entry)
        if fields and claim.releases then
          local task = tasks.load(q, entry, fields)
          task.started = q.now - pending[3]
          task.worker = claim.worker
          attempt.close(q, task, 'release', nil, '')
        elseif fields then
          if claim.slots == 0 or claim.bytes <= 0 then return false end
          -- Claiming an entry resets its idle time. 0 is the minimum idle time, and JUSTID omits the fields from the
          -- reply.
          redis.call('XCLAIM', stream, ready.GROUP, claim.consumer, 0, pending[1], 'JUSTID')
          local task = tasks.load(q, entry, fields)
          task.options.checkpoint = flags.has(task, flags.CHECKPOINT) or nil
          deliver_task(q, claim, task, fields, task.options.checkpoint or task.record.merged)
        end
        from = '(' .. pending[1]
      end
    until #page < queue.BATCH
  end
  return true
end

return delivery
