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

-- The positions in the fields of an entry, see ready.lua. FORM is nil, `id` or `options`.
local HEAD, PAYLOAD, FORM, TASK_ID, ATTEMPT = 1, 2, 3, 4, 6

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
    head = tasks.head_of_entry(fields)
  end
  deliver(q, claim, task.entry, task.name, head, task.payload)
end

-- Removes an entry that must not run: a duplicate, one with a defect, or one past its time to live. The last two also
-- finish their task. Returns whether it has removed the entry.
local function drop_if_unusable(q, claim, task)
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
    local status = attempt.fail(q, task)
    -- The client logs it. Attempt 0 tells it apart from a lost attempt.
    claim.lost = claim.lost or {}
    queue.extend(claim.lost, { task.id, '', 0, status, task.defect, '', '' })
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

-- Parks a task that may not start, and takes it off the pending list. Returns whether it has parked the task.
local function park_if_blocked(q, claim, task, was_parked)
  local is_unknown = claim.unknown[task.name]
  if not is_unknown then
    -- The limits were checked when the task was taken out of its lane. That check is outdated if a task has since
    -- started out of turn.
    local is_checked = was_parked and not claim.rechecks
    if is_checked or limits.may_start(q, task) then return false end
  end

  limits.park(q, task)
  local stream, id = ready.locate(q, task.entry)
  redis.call('XACK', stream, ready.GROUP, id)
  if is_unknown then config.set_has_parked(q, true) end -- Other workers may start it.
  return true
end

-- Returns whether a task must pass the limits and be counted by them. `lane`: see `try_start`.
local function needs_limits(q, claim, task, lane)
  if not is_free(q, claim, task.name) then return true end
  if not task.options.group then return false end
  -- Only the turn of a group has already found out whether the group has a limit.
  return not lane or lane.has_group_limit
end

-- Starts a task, or parks it if a limit stops it. Returns whether it started.
local function start_or_park(q, claim, task, fields, lane)
  local is_limited = needs_limits(q, claim, task, lane)
  if is_limited and park_if_blocked(q, claim, task, lane) then return false end

  if task.options.ttl then due.set_expiry(q, task.id, nil) end
  if is_limited then limits.start(q, task) end
  local is_out_of_turn = is_limited and not lane
  if is_out_of_turn then
    claim.rechecks = true
    limits.started_out_of_turn(q, task)
  end
  queue.event(q, 'started', task.id, task.attempt)
  deliver_task(q, claim, task, fields, task.record.merged)
  return true
end

-- The general path: starts, drops or parks a task whose entry the claim has put on the pending list. Returns whether it
-- started. `lane`: the one that it was taken from, or nil or false if it was not parked.
local function try_start(q, claim, entry, fields, lane)
  local task = tasks.open(entry, fields)
  q.task_id = task.id
  -- Only the record of a later entry, or of a task that merges calls, can change how the task starts.
  if task.options.id or task.options.merges then tasks.attach(task, tasks.text(q, task.id)) end

  local has_started = not drop_if_unusable(q, claim, task) and start_or_park(q, claim, task, fields, lane)
  if not has_started then claim.skips_left = claim.skips_left - 1 end
  q.task_id = false
  return has_started
end

-- Returns the task id and the attempt number in an entry of the form `<head> <payload> id <id> attempt <n>`. Returns
-- nil if the entry has another form, or if the task's record has changed since it was added.
local function read_if_unchanged(q, entry, first_id, fields)
  local number = fields[FORM] == 'id' and tonumber(fields[ATTEMPT])
  if not number then return nil end
  local is_first_entry = fields[TASK_ID] == ''
  local id = is_first_entry and first_id or fields[TASK_ID]

  local record = tasks.text(q, id)
  local has_changed = record and not tasks.is_fresh(record, entry)
  local is_duplicate = not record and not is_first_entry
  if has_changed or is_duplicate then return nil end
  return id, number
end

-- The fast path: starts a task of a free name without decoding it. Returns false if it needs the general path.
-- `first_id`: the id of the task if this is its first entry.
local function start_undecoded(q, claim, entry, first_id, name, fields)
  local id, number = first_id, 1
  if fields[FORM] then id, number = read_if_unchanged(q, entry, first_id, fields) end
  if not id then return false end
  queue.event(q, 'started', id, number)
  deliver(q, claim, entry, name, fields[HEAD], fields[PAYLOAD])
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

-- Returns the bytes that are left in the reply if `count` payloads may not fit into them, and otherwise false. The last
-- payload of a reply may exceed its size, so it does not count.
function delivery.byte_limit(claim, count)
  if not claim.largest then return false end
  local may_overflow = (count - 1) * claim.largest >= claim.bytes
  return may_overflow and claim.bytes
end

-- Puts up to `count` entries that were never delivered on the pending list, and returns them as `{ id, fields }`. If
-- the consumer group was deleted, a new one starts with all entries.
local function read_new(q, claim, priority, count)
  local stream = ready.key(q, priority)
  local streams = consumer_groups.call(q, priority,
    'XREADGROUP', 'GROUP', ready.GROUP, claim.consumer, 'COUNT', queue.integer(count), 'STREAMS', stream, '>')
  if not streams then return {} end
  local _, entries = unpack(streams[1])
  return entries
end

-- Shortens a list of members to those that fit into the reply, and puts the others back into their lanes.
local function restore_excess(q, claim, members, lanes)
  local bytes = delivery.byte_limit(claim, #members)
  local last_to_fit = bytes and ready.position_reaching(q, members, bytes)
  if not last_to_fit then return end
  for i = #members, last_to_fit + 1, -1 do
    if lanes[i] then
      parked.restore(q, lanes[i].lane, members[i])
      lanes[i].growth = lanes[i].growth + 1
    end
    members[i] = nil
  end
end

-- Puts the parked entries with these ids on the pending list of a stream, and adds their fields to `fields_of`.
local function claim_parked(q, claim, priority, ids, fields_of)
  -- Parked entries are not pending, so XCLAIM would ignore them without FORCE. 0 is the minimum idle time.
  ids[#ids + 1] = 'FORCE'
  local stream = ready.key(q, priority)
  local page = consumer_groups.call(q, priority, 'XCLAIM', stream, ready.GROUP, claim.consumer, '0', unpack(ids))
  for _, claimed in ipairs(page) do
    if claimed then -- Redis 6.2 replies with nil for a deleted entry.
      local id, fields = claimed[1], claimed[2]
      fields_of[priority .. '-' .. id] = fields
    end
  end
end

-- Puts the entries of members on the pending list, with one command for each stream. Returns the entry of each member,
-- or false if it has none, and the fields by entry. A deleted entry has no fields.
local function claim_members(q, claim, members, lanes)
  local entries = {}
  local parked_ids = {} -- by stream
  local unparked_stream, unparked_positions -- The tasks that were not parked are all in one stream.
  for i = 1, #members do
    local priority, id = ready.parse_sortable(members[i])
    if not lanes[i] then
      entries[i] = false -- It is filled in below.
      unparked_stream = priority
      unparked_positions = queue.extend(unparked_positions, { i })
    elseif priority then
      entries[i] = priority .. '-' .. id
      local ids = parked_ids[priority] or {}
      parked_ids[priority] = ids
      ids[#ids + 1] = id
    else
      entries[i] = false -- The member is damaged.
    end
  end

  local fields_of = {}
  if unparked_stream then
    for i, new in ipairs(read_new(q, claim, unparked_stream, #unparked_positions)) do
      local id, fields = new[1], new[2]
      local entry = unparked_stream .. '-' .. id
      entries[unparked_positions[i]] = entry
      fields_of[entry] = fields
    end
  end
  for priority, ids in pairs(parked_ids) do claim_parked(q, claim, priority, ids, fields_of) end
  return entries, fields_of
end

-- Starts the tasks of a list of members. `lanes[i]` says where `members[i]` comes from:
--   false     the task was not parked, and is the next unread entry of its stream
--   a table   with the task `name`, the `lane`, and `growth`, the change in the lane's size. For a task with a group,
--             this table is the group's turn, see limits/round_robin.lua.
function delivery.start_members(q, claim, members, lanes)
  if claim.largest then restore_excess(q, claim, members, lanes) end
  local entries, fields_of = claim_members(q, claim, members, lanes)
  for i, entry in ipairs(entries) do
    local fields = fields_of[entry]
    local lane = lanes[i]
    if fields then
      local needs_no_check = lane and not lane.has_group_limit and is_free(q, claim, lane.name)
      local has_started = needs_no_check and start_undecoded(q, claim, entry, ready.first_id(entry), lane.name, fields)
      if not has_started then has_started = try_start(q, claim, entry, fields, lane) end
      local is_turn_of_group = lane and lane.group
      if has_started and is_turn_of_group then round_robin.count_start(lane) end
    else
      -- The member is damaged, or its entry was deleted.
      claim.skips_left = claim.skips_left - 1
      if entry then ready.remove(q, entry) end
    end
  end
end

-- Returns how many new entries of a stream the claim reads with its next command; 0 if it is full.
local function count_to_read(q, claim, priority)
  local count = delivery.capacity(claim)
  local bytes = count > 0 and delivery.byte_limit(claim, count)
  if not bytes then return count end
  local entries_that_fit = ready.peek(q, priority, count, bytes)
  return math.max(1, #entries_that_fit)
end

-- Calls `start(entry, fields)` for the new entries of a stream. Returns false if the claim is full before it has read
-- them all.
local function each_new(q, claim, priority, start)
  local prefix = priority .. '-'
  repeat
    local wanted = count_to_read(q, claim, priority)
    if wanted == 0 then return false end
    local page = read_new(q, claim, priority, wanted)
    local entry
    for i = 1, #page do
      local id, fields = page[i][1], page[i][2]
      entry = prefix .. id
      start(entry, fields)
    end
    if entry then claim.last_read = entry end
  until #page < wanted
  return true
end

-- Starts the new tasks of a stream. Returns false if the claim is full before it has read them all.
function delivery.start_new(q, claim, priority)
  local head, name, is_free_name -- Of the last task. The next one often has the same head.
  return each_new(q, claim, priority, function(entry, fields)
    if fields[HEAD] ~= head then
      head = fields[HEAD]
      name = tasks.split_head(head)
      -- A task in FRONT may belong to a group in a cooldown.
      is_free_name = priority ~= FRONT and is_free(q, claim, name)
    end
    -- A name becomes unknown when its quota is used up.
    local needs_no_check = is_free_name and not claim.unknown[name]
    local has_started = needs_no_check and start_undecoded(q, claim, entry, entry, name, fields)
    if not has_started then try_start(q, claim, entry, fields) end
  end)
end

-- Starts the first suspect that the worker can run and the limits permit. If they all wait for a time, a worker claims
-- again then.
local function start_first_suspect(q, claim)
  local earliest = math.huge
  local task, fields = suspects.take(q, claim, function(suspect)
    if claim.unknown[suspect.name] then return false end
    local time = limits.start_time(q, suspect)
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
  local slots_before = claim.slots
  if claim.accepts_suspect and claim.slots > 0 then start_first_suspect(q, claim) end
  local has_started = claim.slots < slots_before
  return suspects.any_queued(q), has_started
end

-- Starts the workflows of some streams of resumptions. No limit applies to them. A workflow that the worker does not
-- know moves to the stream of its priority, where it blocks no other task. Returns false if the claim is full before it
-- has read them all.
function delivery.start_resumptions(q, claim, priorities)
  local function start(entry, fields)
    local task = tasks.load(q, entry, fields)
    q.task_id = task.id
    if drop_if_unusable(q, claim, task) then
      claim.skips_left = claim.skips_left - 1
    elseif claim.unknown[task.name] then
      claim.skips_left = claim.skips_left - 1
      ready.remove(q, entry)
      backlog.make_ready(q, task, tasks.own_priority(task), tasks.ready_since(task))
    else
      queue.event(q, 'started', task.id, task.attempt)
      deliver_task(q, claim, task, fields)
    end
    q.task_id = false
  end

  for priority in ready.each(priorities) do
    if not each_new(q, claim, priority, start) then return false end
  end
  return true
end

-- Calls `visit(task, fields, idle)` for each task that the worker owns but does not know of, because a reply was lost.
-- `idle` is the age of its lease in ms. Stops and returns false as soon as `visit` returns false.
local function each_unlisted(q, claim, priorities, visit)
  for priority in ready.each(priorities) do
    local from = '-'
    repeat
      -- Fails if the stream or its consumer group is missing, in which case no entry is pending.
      local page = redis.pcall('XPENDING', ready.key(q, priority), ready.GROUP, from, '+', queue.BATCH, claim.consumer)
      if page.err then break end
      for _, pending in ipairs(page) do
        local id, _, idle = unpack(pending)
        local entry = priority .. '-' .. id
        local fields = not claim.running[entry] and ready.read(q, entry)
        if fields then
          local task = tasks.load(q, entry, fields)
          q.task_id = task.id
          local continues = visit(task, fields, idle)
          q.task_id = false
          if not continues then return false end
        end
        from = '(' .. id
      end
    until #page < queue.BATCH
  end
  return true
end

-- Delivers the tasks again that the worker owns but does not know of, and restarts their leases. Returns false if the
-- claim is full before that is done.
function delivery.redeliver(q, claim, priorities)
  return each_unlisted(q, claim, priorities, function(task, fields)
    if claim.slots == 0 or claim.bytes <= 0 then return false end
    local stream, id = ready.locate(q, task.entry)
    -- Claiming an entry resets its idle time. 0 is the minimum idle time, and JUSTID omits the fields from the reply.
    redis.call('XCLAIM', stream, ready.GROUP, claim.consumer, 0, id, 'JUSTID')
    task.options.checkpoint = flags.has(task, flags.CHECKPOINT) or nil
    local has_changed = task.options.checkpoint or task.record.merged
    deliver_task(q, claim, task, fields, has_changed)
    return true
  end)
end

-- Releases the tasks that the worker owns but does not know of.
function delivery.release_unlisted(q, claim, priorities)
  each_unlisted(q, claim, priorities, function(task, _, idle)
    task.started = q.now - idle
    task.worker = claim.worker
    attempt.close(q, task, 'release', nil, '')
    return true
  end)
end

return delivery
