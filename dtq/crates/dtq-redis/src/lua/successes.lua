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
local tasks = require('tasks')

local successes = {}

-- Applies the record that a task had while it ran. Returns false, and changes nothing, if the task has reports or a
-- damaged record: these and workflows need the general path.
local function close_record(q, run, at, text)
  local entry = run.priority .. '-' .. run.stream_ids[at]
  local _, has_only_entry = tasks.is_fresh(text, entry)
  if has_only_entry then return true end
  local record = parse.record(text)
  if not record or record.damaged then return false end
  if record.flags and record.flags ~= flags.ATTEMPTED then return false end

  local task = { id = run.ids[at], entry = entry, record = record }
  limits.release(q, task)
  if record.flags then run.records[at] = '"flags":"' .. record.flags .. '",' .. run.records[at] end
  if record.failures then
    run.records[at] = '"failures":' .. cjson.encode(record.failures) .. ',' .. run.records[at]
    failing.remove(q, task)
  end
  return true
end

-- Removes the tasks that need the general path from a run, and deletes the records that the others had while they ran.
local function remove_exceptions(q, run, stream, opening, fall_back)
  local not_owned = leases.not_owned(stream, run.stream_ids, run.worker)
  local running_records = tasks.records(q, run.ids)
  local removed = 0
  local closed
  for position = 1, #running_records do
    local record = running_records[position]
    local at = position - removed
    if not_owned[position] or (record and not close_record(q, run, at, record)) then
      local entry = run.priority .. '-' .. table.remove(run.stream_ids, at)
      fall_back(position, entry,
        tasks.decode_finished(table.remove(run.ids, at), opening .. table.remove(run.records, at)))
      removed = removed + 1
    elseif record then
      closed = closed or {}
      closed[#closed + 1] = run.ids[at]
    end
  end
  if closed then tasks.delete_records(q, closed) end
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

local function finish_keys(q, run, fields)
  for i = 1, #fields, 2 do
    local task = tasks.decode_finished(fields[i], fields[i + 1])
    finished.add(q, task, 'succeeded', run.retention, #fields[i + 1], task.result)
    keys.finish(q, task, 'succeeded', run.retention)
    -- A successor can be in the `failing` set without failures of its own, see `failing.pass_on`.
    failing.remove(q, task)
    if order.applies(task.options) then order.finish(q, task, 'succeeded', run.retention) end
  end
end

local function add_events(q, run)
  if run.attempt == 1 then return queue.add_events(q, 'succeeded', run.ids) end
  for _, id in ipairs(run.ids) do queue.event(q, 'succeeded', id, run.attempt) end
end

-- Settles a run. Calls `fall_back(position, entry, task)` for each task that needs the general path instead.
function successes.settle(q, run, fall_back)
  local stream = q.root .. 'p' .. run.priority
  local opening = '{"ended":' .. q.now_text .. ','
  remove_exceptions(q, run, stream, opening, fall_back)
  if #run.ids == 0 then return end

  local fields, size = complete_records(run, opening)
  if run.retention > 0 and not run.has_keys then finished.add_simple(q, run.ids, run.retention, size) end
  queue.count(q, 'succeeded', #run.ids)
  add_events(q, run)
  if run.has_keys then finish_keys(q, run, fields) end
  if run.retention > 0 then tasks.store_finished(q, fields, run.retention, run.has_first_entries) end
  queue.acknowledge(q, stream, run.stream_ids)
end

return successes
