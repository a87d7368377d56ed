-- successes.lua: the fast path for settling successful first attempts of simple tasks.
--
-- A task is *simple* if the store has nothing to decide about it until an attempt fails: see `Options::is_simple` in
-- task_format.rs. The worker already has its name, options and payload, so the worker encodes its record. This file checks the
-- lease and adds the time. It leaves the same state as `attempt.close`, which tests/standard/redis_store/fast_path.rs checks.
--
-- The tasks of a *run* share `worker`, `priority`, `retention` (ms) and `has_keys` (idempotency keys). A run has three lists, in
-- the order of the stream: `ids`, `stream_ids`, and `records` (see tasks.lua) from the field after `ended`.
-- If the retention is zero, the records are not stored and have no payloads.

local finished = require('finished')
local keys = require('keys')
local leases = require('leases')
local limits = require('limits')
local queue = require('queue')
local tasks = require('tasks')

local successes = {}

-- Releases the permits of a task and deletes the record that it had while it ran. Returns false, and changes nothing, if the task
-- has reports or a damaged record: these and workflows need the general path.
local function close_record(q, id, text)
  local task = { id = id, entry = id }
  tasks.attach(task, text)
  if task.record.flags or task.defect then return false end
  limits.release(q, task)
  tasks.delete_record(q, task)
  return true
end

-- Removes the tasks that need the general path from a run, and calls `fall_back(position, task)` for each.
local function remove_exceptions(q, run, stream, opening, fall_back)
  local not_held = leases.not_held(stream, run.stream_ids, run.worker)
  local running_records = tasks.records(q, run.ids)
  local removed = 0
  for position = 1, #running_records do
    local record = running_records[position]
    local at = position - removed
    if not_held[position] or record and not close_record(q, run.ids[at], record) then
      table.remove(run.stream_ids, at)
      fall_back(position, tasks.decode_finished(table.remove(run.ids, at), opening .. table.remove(run.records, at)))
      removed = removed + 1
    end
  end
end

local function store_records(q, run, opening)
  local ids, records = run.ids, run.records
  local fields = {}
  local size = #ids * #opening
  for i = 1, #ids do
    fields[2 * i - 1], fields[2 * i] = ids[i], opening .. records[i]
    size = size + #records[i]
  end
  tasks.store_finished(q, fields, run.retention)
  if not run.has_keys then finished.add_simple(q, ids, run.retention, size) end
end

local function finish_keys(q, run, opening)
  for i, id in ipairs(run.ids) do
    local text = opening .. run.records[i]
    local task = tasks.decode_finished(id, text)
    finished.add(q, task, 'succeeded', run.retention, #text)
    keys.finish(q, task, 'succeeded', run.retention)
  end
end

-- Settles a run. Calls `fall_back(position, task)` for each task that needs the general path instead.
function successes.settle(q, run, fall_back)
  local stream = q.root .. 'p' .. run.priority
  local opening = '{"ended":' .. q.now_text .. ','
  remove_exceptions(q, run, stream, opening, fall_back)
  if not run.ids[1] then return end

  if run.retention > 0 then store_records(q, run, opening) end
  if run.has_keys then finish_keys(q, run, opening) end
  queue.count(q, 'succeeded', #run.ids)
  queue.add_events(q, 'succeeded', run.ids)
  queue.acknowledge(q, stream, run.stream_ids)
end

return successes
