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
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local successes = require('successes')
local tasks = require('tasks')

-- How many arguments precede the first attempt, how many each attempt has, and how many precede the lists of a run.
local ARGS_PER_CALL = 2
local ARGS_PER_ATTEMPT = 10
local ARGS_PER_RUN = 6

-- Stands for a position in the reply, before the name of a peer.
local NO_POSITION = 0

-- The usual statuses of a task after each outcome, and by how much its attempt number has then grown.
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

-- Returns whether a settlement of this attempt has led to the task's current status. The record does not say with
-- which outcome.
local function is_last_settled(task, settlement)
  -- After a successful first attempt, `from` is the task's id, which differs from the name of a parked entry.
  return task.record.from and ready.first_id(task.record.from) == ready.first_id(settlement.entry)
end

-- Returns whether a task has a status and an attempt number that the outcome of a settlement leads to.
local function matches_outcome(task, settlement)
  local added_attempts = LEADS_TO[settlement.outcome][task.status]
  if not added_attempts then return false end
  return settlement.outcome == 'suspend' or task.attempt == settlement.number + added_attempts
end

-- Returns the reply for an attempt whose lease is not current. If an earlier copy of this call has ended it, that is
-- nil (as requested) or `cancelled`. Otherwise, or once the task has moved on, it is `stale`.
local function ended_before(q, settlement)
  local task = tasks.find(q, settlement.id)
  if not task then return 'stale' end
  if is_last_settled(task, settlement) then
    if matches_outcome(task, settlement) then return nil end
    local was_cancelled_on_request = task.status == 'cancelled' and task.record.cancel
    if was_cancelled_on_request and settlement.outcome ~= 'succeeded' then return 'cancelled' end
  end
  queue.event(q, 'duplicate_absorbed', settlement.id, settlement.number)
  return 'stale'
end

-- Returns whether the store may give a task another status than the worker expects after an outcome.
local function may_overrule(task, outcome)
  if outcome == 'succeeded' then return false end
  local may_be_revived = outcome == 'dropped'
  local may_be_superseded = task.options.merges or task.options.schedule
  return task.record.cancel or task.defect or may_be_revived or may_be_superseded
end

-- Ends an attempt whose lease is current. Returns the new status of its task, or nil if the worker already knows it.
local function close(q, settlement, fields, record)
  local task = tasks.open(settlement.entry, fields)
  tasks.attach(task, record)
  task.started = settlement.started
  task.worker = settlement.worker
  -- The producer may not have known that the task is a workflow.
  if settlement.is_workflow then
    task.options.workflow = true
    tasks.set_max_attempts(task, math.huge)
  end

  local may_differ = may_overrule(task, settlement.outcome)
  local status = attempt.close(q, task, settlement.outcome, settlement.delay, settlement.kind, settlement.text)
  local is_unexpected_dead_letter = status == 'dead_lettered' and task.options.dead_letter == false
  if may_differ or is_unexpected_dead_letter then return status end
  return nil
end

-- Sets `is_owned` of each settlement. The first `sorted_count` settlements are ordered by entry, so consecutive ones
-- with the same stream and worker are checked together. The others are checked one by one.
local function check_owners(q, settlements, sorted_count)
  local first = 1
  while settlements[first] do
    local worker = settlements[first].worker
    local stream, id = ready.locate(q, settlements[first].entry)
    local ids = { id }
    for i = first + 1, sorted_count do
      local next_stream, next_id = ready.locate(q, settlements[i].entry)
      if next_stream ~= stream or settlements[i].worker ~= worker then break end
      ids[#ids + 1] = next_id
    end

    local is_lost = leases.not_owned(stream, ids, worker)
    for i = 1, #ids do settlements[first + i - 1].is_owned = not is_lost[i] end
    first = first + #ids
  end
end

-- The general path: settles a list of attempts, and adds those that may not have ended as requested to the reply.
local function settle_all(q, settlements, reply)
  local entries = {}
  local ids = {}
  for i, settlement in ipairs(settlements) do
    entries[i] = settlement.entry
    ids[i] = settlement.id
  end
  local entry_fields = ready.read_many(q, entries)
  local records = tasks.records(q, ids)

  for i, settlement in ipairs(settlements) do
    q.task_id = settlement.id
    local is_current = entry_fields[i] and settlement.is_owned
    local status
    if is_current then
      status = close(q, settlement, entry_fields[i], records[i])
    else
      status = ended_before(q, settlement)
    end
    if status then
      reply[#reply + 1] = settlement.position
      reply[#reply + 1] = status
    end
  end
  q.task_id = false
end

-- Returns the first `count` attempts, which take the general path, and the index of the next argument.
local function read_settlements(ARGV, count)
  local settlements = {}
  local at = ARGS_PER_CALL + 1
  for position = 1, count do
    local entry, id, number, started, worker, outcome, delay, kind, text, workflow =
      unpack(ARGV, at, at + ARGS_PER_ATTEMPT - 1)
    if outcome == 'succeeded' and kind ~= 'result' then text = nil end -- The task has no result.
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

-- Returns a list of `count` arguments, and the index of the next argument.
local function read_list(ARGV, at, count)
  return { unpack(ARGV, at, at + count - 1) }, at + count
end

-- Returns the run of successes that starts at an argument, and the index of the next argument.
local function read_run(ARGV, at)
  local worker, priority, number, retention, keys, count = unpack(ARGV, at, at + ARGS_PER_RUN - 1)
  count = tonumber(count)
  local run = {
    worker = worker, priority = priority, attempt = tonumber(number) or 1, has_first_entries = number == '',
    retention = tonumber(retention), has_keys = keys == 'keys',
    stream_ids = false, records = false, ids = false,
  }
  run.stream_ids, at = read_list(ARGV, at + ARGS_PER_RUN, count)
  run.records, at = read_list(ARGV, at, count)
  if run.has_first_entries then
    run.ids = ready.first_ids(priority, run.stream_ids)
  else
    run.ids, at = read_list(ARGV, at, count)
  end
  return run, at
end

-- The fast path: settles the runs of successes from an argument on. Appends the attempts that need the general path
-- to `settlements`.
local function settle_runs(q, ARGV, at, settlements)
  local preceding = #settlements -- how many attempts of the request precede the current run
  local function fall_back(position_in_run, entry, task)
    settlements[#settlements + 1] = {
      position = preceding + position_in_run, entry = entry, id = task.id, number = task.attempt,
      started = task.record.started, worker = task.record.worker, outcome = 'succeeded', text = task.result,
    }
  end

  while ARGV[at] do
    local run
    run, at = read_run(ARGV, at)
    local count = #run.ids -- `successes.settle` shortens the list.
    successes.settle(q, run, fall_back)
    preceding = preceding + count
  end
end

return protocol.positional_operation(function(q, ARGV)
  local general_count = tonumber(ARGV[2])
  local settlements, at = read_settlements(ARGV, general_count)
  settle_runs(q, ARGV, at, settlements)

  local reply = {}
  check_owners(q, settlements, general_count)
  if #settlements > 0 then settle_all(q, settlements, reply) end
  for peer in pairs(q.peers or {}) do
    reply[#reply + 1] = NO_POSITION
    reply[#reply + 1] = peer
  end
  queue.close(q)
  if #reply == 0 then return false end -- The server sends this as nil.
  return reply
end)
