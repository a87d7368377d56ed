-- successes.lua: the fast path for settling successful attempts.
--
-- The worker already has the name, options and payload of its task, so it encodes the record: see `SuccessOptions` in
-- task_format.rs. This file checks the lease, and adds the time and earlier failures. It leaves the same state as
-- `attempt.close`, which tests/standard/redis_store/fast_path.rs checks.
--
-- The tasks of a *run* share `worker`, `priority` (their stream), `attempt`, `retention` (ms) and `has_keys` (a key or
-- an order). `has_first_entries` is true if each task is still at its first entry, so that its id follows from the
-- entry's name.
--
-- A run has three lists, in the order of the stream: `ids`, `stream_ids` and `records` (see tasks.lua). Each record
-- lacks its *opening*, `{"ended":<time>,`, because only the store knows that time. If the retention is zero, the
-- records are not stored and have no payloads.

local failing = require('failing')
local finished = require('finished')
local flags = require('flags')
local keys = require('keys')
local leases = require('leases')
local limits = require('limits')
local order = require('order')
local parse = require('parse')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local successes = {}

-- Adds a field, with its value as JSON, to the record of the task at a position of a run.
local function add_field(run, at, name, json)
  run.records[at] = '"' .. name .. '":' .. json .. ',' .. run.records[at]
end

-- Applies the record that a task had while it ran: releases its permits, and copies its flags and failures to its final
-- record. Returns false, and changes nothing, if the task needs the general path.
local function close_record(q, run, at, text)
  local entry = run.priority .. '-' .. run.stream_ids[at]
  if tasks.has_only_entry(text, entry) then return true end
  local record = parse.record(text)
  if not record or record.damaged then return false end
  -- Each other flag stands for reports, a workflow, or steps that depend on the task.
  local has_other_flags = record.flags and record.flags ~= flags.ATTEMPTED
  if has_other_flags then return false end

  local task = { id = run.ids[at], entry = entry, record = record }
  q.task_id = task.id
  limits.release(q, task)
  if record.flags then add_field(run, at, 'flags', cjson.encode(record.flags)) end
  if record.failures then
    add_field(run, at, 'failures', cjson.encode(record.failures))
    failing.remove(q, task)
  end
  q.task_id = false
  return true
end

-- Removes the task at a position from a run. Returns its entry, and the task as the worker has described it.
local function remove_task(run, at, opening)
  local entry = run.priority .. '-' .. table.remove(run.stream_ids, at)
  local id = table.remove(run.ids, at)
  local record = opening .. table.remove(run.records, at)
  return entry, tasks.decode_finished(id, record)
end

-- Passes the tasks that need the general path from a run to `fall_back`, and deletes the records that the others had
-- while they ran.
local function remove_exceptions(q, run, stream, opening, fall_back)
  local is_lost = leases.not_owned(stream, run.stream_ids, run.worker)
  local running_records = tasks.records(q, run.ids)
  local removed = 0
  local closed_ids
  for position = 1, #running_records do
    local record = running_records[position] -- Most tasks have none.
    local at = position - removed
    if is_lost[position] or (record and not close_record(q, run, at, record)) then
      fall_back(position, remove_task(run, at, opening))
      removed = removed + 1
    elseif record then
      closed_ids = closed_ids or {}
      closed_ids[#closed_ids + 1] = run.ids[at]
    end
  end
  if closed_ids then tasks.delete_records(q, closed_ids) end
end

-- Returns pairs of id and complete record, and the total length of the records.
local function complete_records(run, opening)
  local ids = run.ids
  local records = run.records
  local fields = {}
  local size = #ids * #opening
  for i = 1, #ids do
    fields[2 * i - 1] = ids[i]
    fields[2 * i] = opening .. records[i]
    size = size + #records[i]
  end
  return fields, size
end

-- Does the part of `attempt.finish` that only tasks with a key or an order need. `fields`: pairs of id and record.
local function finish_keys(q, run, fields)
  for i = 1, #fields, 2 do
    local id, record = fields[i], fields[i + 1]
    q.task_id = id
    local task = tasks.decode_finished(id, record)
    finished.add(q, task, 'succeeded', run.retention, #record, task.result)
    keys.finish(q, task, 'succeeded', run.retention)
    -- A successor can be in the `failing` set without failures of its own, see `failing.pass_on`.
    failing.remove(q, task)
    if order.applies(task.options) then order.finish(q, task, 'succeeded', run.retention) end
  end
  q.task_id = false
end

-- Adds a `succeeded` event for each task of a run.
local function add_events(q, run)
  if run.attempt == 1 then return queue.add_events(q, 'succeeded', run.ids) end
  for _, id in ipairs(run.ids) do queue.event(q, 'succeeded', id, run.attempt) end
end

-- Settles a run. Calls `fall_back(position, entry, task)` for each task that needs the general path instead.
function successes.settle(q, run, fall_back)
  local stream = ready.key(q, run.priority)
  local opening = '{"ended":' .. q.now_text .. ','
  remove_exceptions(q, run, stream, opening, fall_back)
  if #run.ids == 0 then return end

  local fields, size = complete_records(run, opening)
  local keeps_records = run.retention > 0
  if keeps_records and not run.has_keys then finished.add_simple(q, run.ids, run.retention, size) end
  queue.count(q, 'succeeded', #run.ids)
  add_events(q, run)
  if run.has_keys then finish_keys(q, run, fields) end
  if keeps_records then tasks.store_finished(q, fields, run.retention, run.has_first_entries) end
  queue.acknowledge(q, stream, run.stream_ids)
end

return successes
