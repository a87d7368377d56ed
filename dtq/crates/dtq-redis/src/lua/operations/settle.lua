-- settle.lua: settles attempts.
-- KEYS   1 root
-- ARGV   1 bound of the event stream
--        2 number of attempts for the general path
--        then for each of these attempts, in the order of their entries:
--          entry, task id, attempt number, start time, worker
--          outcome, delay, kind, text   see `attempt.close`. The kind of a success is `result` if the text is its
--                                       result.
--          `workflow` or empty          see `Settlement::is_workflow_failure`
--        then for each run of successes (see successes.lua):
--          worker, stream, attempt number (empty for first entries), retention, `keys` or empty, number of tasks
--          the id of each entry in the stream
--          the record of each task
--          the id of each task, except for first entries
-- Reply  a list of pairs, or nil instead of an empty list, which is slower to send:
--          position (from 1), status    an attempt that may not have ended as requested; `stale` if nothing changed
--          0, peer                      a queue for which there are new transfers, see transfers.lua
--
-- Each attempt has an entry of its own, so a lease is current as long as its worker owns the entry. settle.rs ensures
-- that no task occurs twice in a call.

local attempt = require('attempt')
local leases = require('leases')
local queue = require('queue')
local ready = require('ready')
local successes = require('successes')
local tasks = require('tasks')

local ARGS_PER_ATTEMPT = 10

-- The usual statuses of a task after each outcome, and by how much its attempt number has then grown. A matching `from`
-- shows that the attempt was settled, but not with which outcome. Once the task has moved on, a repeated call gets
-- `stale`, which only adds an event.
local LEADS_TO = {
  succeeded = { succeeded = 0 },
  retry = { retrying = 0, queued = 1, running = 1 },
  snooze = { delayed = 0 },
  rate_limited = { queued = 0, running = 0 },
  suspend = { waiting = 0, retrying = 0, queued = 0, running = 0 }, -- Its attempts may count from 1 again.
  release = { queued = 0, running = 0 },
  failed = { failed = 0, dead_lettered = 0 },
  cancelled = { cancelled = 0 },
  dropped = { cancelled = 0 },
}

-- Returns the reply for an attempt that has already ended: nil if an earlier copy of this call ended it.
local function ended_before(q, settlement)
  local outcome = settlement.outcome
  local task = tasks.find(q, settlement.id)
  -- After a successful first attempt, `from` is the task's id, which differs from the name of a parked entry.
  if task and task.record.from and ready.first_id(task.record.from) == ready.first_id(settlement.entry) then
    local added = LEADS_TO[outcome][task.status]
    if added and (outcome == 'suspend' or added == task.attempt - settlement.number) then return nil end
    if task.record.cancel and task.status == 'cancelled' and outcome ~= 'succeeded' then return 'cancelled' end
  end
  if task then queue.event(q, 'duplicate_absorbed', settlement.id, settlement.number) end
  return 'stale'
end

-- Ends an attempt whose lease is current. Returns the status of its task if a cancellation request, a defect or a
-- successor may have changed it.
local function close(q, settlement, fields, record)
  local task = tasks.open(settlement.entry, fields)
  tasks.attach(task, record)
  task.started = settlement.started
  task.worker = settlement.worker
  -- The producer may not have known that the task is a workflow. 0 means unlimited attempts.
  if settlement.is_workflow then
    task.options.workflow = true
    task.options.max_attempts = 0
  end
  local may_be_superseded = task.options.merges or task.options.schedule
  -- In these cases the store may give the task another status than the worker asked for.
  local may_differ = (task.record.cancel or task.defect or may_be_superseded) and settlement.outcome ~= 'succeeded'
  local status = attempt.close(q, task, settlement.outcome, settlement.delay, settlement.kind, settlement.text)
  if may_differ or settlement.outcome == 'dropped' then return status end
  -- The worker expects `failed`.
  if status == 'dead_lettered' and task.options.dead_letter == false then return status end
  return nil
end

-- Sets `is_owned` of each settlement. The first `sorted` settlements are ordered by entry, so consecutive ones with the
-- same stream and worker are checked together.
local function check_owners(q, settlements, sorted)
  local first = 1
  while settlements[first] do
    local worker = settlements[first].worker
    local stream, id = ready.locate(q, settlements[first].entry)
    local ids = { id }
    for i = first + 1, sorted do
      local next_stream, next_id = ready.locate(q, settlements[i].entry)
      if next_stream ~= stream or settlements[i].worker ~= worker then break end
      ids[#ids + 1] = next_id
    end
    local not_owned = leases.not_owned(stream, ids, worker)
    for i = 1, #ids do settlements[first + i - 1].is_owned = not not_owned[i] end
    first = first + #ids
  end
end

-- The general path: settles a list of attempts, and adds the exceptions to the reply.
local function settle_all(q, settlements, reply)
  local entries = {}
  local ids = {}
  for i, settlement in ipairs(settlements) do
    entries[i] = settlement.entry
    ids[i] = settlement.id
  end
  local found = ready.read_many(q, entries)
  local records = tasks.records(q, ids)

  for i, settlement in ipairs(settlements) do
    local is_current = found[i] and settlement.is_owned
    local status
    if is_current then
      status = close(q, settlement, found[i], records[i])
    else
      status = ended_before(q, settlement)
    end
    if status then
      reply[#reply + 1] = settlement.position
      reply[#reply + 1] = status
    end
  end
end

-- Returns the attempts for the general path, and the index of the next argument.
local function read_settlements(ARGV)
  local settlements = {}
  local at = 3
  for position = 1, tonumber(ARGV[2]) do
    local entry, id, number, started, worker, outcome, delay, kind, text, workflow =
      unpack(ARGV, at, at + ARGS_PER_ATTEMPT - 1)
    if outcome == 'succeeded' and kind ~= 'result' then text = nil end
    settlements[position] = {
      position = position, entry = entry, id = id, number = tonumber(number),
      started = tonumber(started), worker = worker,
      outcome = outcome, delay = tonumber(delay), kind = kind, text = text,
      is_workflow = workflow ~= '', is_owned = false,
    }
    at = at + ARGS_PER_ATTEMPT
  end
  return settlements, at
end

-- Returns the run of successes that starts at an argument, and the index of the next argument.
local function read_run(ARGV, at)
  local worker, priority, number, retention, has_keys, count = unpack(ARGV, at, at + 5)
  count = tonumber(count)
  at = at + 6
  local run = {
    worker = worker, priority = priority, attempt = tonumber(number) or 1, has_first_entries = number == '',
    retention = tonumber(retention), has_keys = has_keys == 'keys',
    stream_ids = { unpack(ARGV, at, at + count - 1) },
    records = { unpack(ARGV, at + count, at + 2 * count - 1) }, ids = false,
  }
  at = at + 2 * count
  if not run.has_first_entries then
    run.ids = { unpack(ARGV, at, at + count - 1) }
    return run, at + count
  end

  local ids = { unpack(run.stream_ids) }
  local prefix = (ready.UNPARKED[priority] or priority) .. '-'
  for i = 1, count do ids[i] = prefix .. ids[i] end
  run.ids = ids
  return run, at
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local settlements, at = read_settlements(ARGV)

  local preceding = #settlements
  local function fall_back(position, entry, task)
    settlements[#settlements + 1] = {
      position = preceding + position, entry = entry, id = task.id, number = task.attempt,
      started = task.record.started,
      worker = task.record.worker, outcome = 'succeeded', text = task.result,
    }
  end
  while ARGV[at] do
    local run
    run, at = read_run(ARGV, at)
    local count = #run.ids -- `successes.settle` shortens the list.
    successes.settle(q, run, fall_back)
    preceding = preceding + count
  end

  local reply = {}
  check_owners(q, settlements, tonumber(ARGV[2]))
  if #settlements > 0 then settle_all(q, settlements, reply) end
  for peer in pairs(q.peers or {}) do
    reply[#reply + 1] = 0
    reply[#reply + 1] = peer
  end
  queue.close(q)
  return #reply > 0 and reply or false
end
