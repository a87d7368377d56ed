-- schedules.lua: recurring tasks. Workers compute the next run, because Lua has no time zones.
--
--   schedules   hash, by name: a JSON object, a line break, and the definition, which only clients parse
--                 revision    changes with the definition, and with each pause and each run by hand
--                 origin      `code` (declared by workers) or `client`
--                 paused      whether it is paused
--                 since       if `next` is absent, it is the first run after this time
--                 next, last  times of the next run (absent: to be computed) and of the latest one
--                 covered     which periods have a task, see `Schedule::progress`
--                 edits       the times that it was given since then, see `Schedule::edits`
--                 last_task   id of the latest task, apart from backfills
--                 recent      full ids of the latest tasks, separated by spaces
--                 runs, skipped
--               only for `code`:
--                 declared_until   when its latest declaration expires
--                 undeclared       true once a claim has found that declaration expired
--   schedules:names   sorted set with equal scores, for listings
--
-- due.lua has the time at which a worker checks a schedule: its next run, or the end of its retention.

local due = require('due')
local parse = require('parse')
local queue = require('queue')
local tasks = require('tasks')

local schedules = { PER_CLAIM = 64, PER_PAGE = 100 }

-- How long a schedule is kept after its declaration has expired, in ms.
local UNDECLARED_RETENTION = 30 * 86400000

-- How long a due schedule is hidden from other workers while one computes its runs, in ms.
local VISIBILITY_TIMEOUT = 2000

-- Returns a schedule; nil if there is none of this name. Returns nil and true if it is damaged, so that a declaration
-- or an addition replaces it.
function schedules.read(q, name)
  local text = redis.call('HGET', q.root .. 'schedules', name)
  if not text then return nil, false end
  local schedule, definition = parse.schedule(text)
  if not schedule then return nil, true end
  schedule.definition = definition
  return schedule, false
end

-- Returns whether workers declare a schedule in their code, and their latest declaration has not expired.
function schedules.is_declared(q, schedule)
  return schedule.origin == 'code' and q.now < schedule.declared_until
end

-- Returns the text that `read_schedule` parses in Rust. `schedule` is nil if it is damaged, which the client then logs.
function schedules.describe(q, name, schedule)
  if not schedule then return cjson.encode({ name = name }) end
  local state = {
    name = name, revision = schedule.revision, paused = schedule.paused, in_code = schedule.origin == 'code',
    declared = not schedule.undeclared and schedules.is_declared(q, schedule),
    since = schedule.since, next = schedule.next, last = schedule.last,
    progress = schedule.covered, edits = schedule.edits, recent_tasks = schedule.recent,
    last_task = queue.full_id(q, schedule.last_task),
    enqueued = schedule.runs, skipped = schedule.skipped,
  }
  return cjson.encode(state) .. '\n' .. schedule.definition
end

-- Stores a schedule. Its definition follows the JSON object instead of being a field of it.
function schedules.write(q, name, schedule)
  local definition = schedule.definition
  schedule.definition = nil
  redis.call('HSET', q.root .. 'schedules', name, cjson.encode(schedule) .. '\n' .. definition)
  schedule.definition = definition
end

-- Returns the definition of a schedule in a request.
function schedules.definition(new, attachments)
  return new.spec .. '\n' .. attachments[new.payload]
end

-- Returns the part by which definitions are compared: the first line, which has a hash of the payload that follows it.
local function signature(definition)
  return string.match(definition, '^[^\n]*')
end

-- Returns whether a schedule already has this definition.
function schedules.is_defined_as(schedule, definition)
  return signature(schedule.definition) == signature(definition)
end

-- Returns whether a later run of a task's schedule supersedes its retries.
function schedules.yields_to_later_runs(task)
  local options = task.options
  return options.schedule and not options.ordered and not options.requeued and not tasks.is_started_workflow(task)
end

-- Returns the id of the later run that supersedes a task's retries, or nil.
function schedules.later_run(q, task)
  if not schedules.yields_to_later_runs(task) then return nil end
  local schedule = schedules.read(q, task.options.schedule)
  if not schedule or schedule.last_task == task.id then return nil end
  return schedule.last_task
end

-- Deletes a schedule. Its tasks are not affected.
function schedules.remove(q, name)
  redis.call('HDEL', q.root .. 'schedules', name)
  redis.call('ZREM', q.root .. 'schedules:names', name)
  due.set_schedule(q, name, nil)
end

-- Records the times of a new definition.
local function add_edit(q, schedule, timing)
  local edits = schedule.edits or ''
  if string.sub(edits, -#timing - 1, -2) ~= timing then
    schedule.edits = edits .. q.now_text .. ' ' .. timing .. '\n'
  end
end

-- Adds a name to the listing, and returns a new schedule, which the caller restarts and writes. Its revision is the
-- time instead of 1, because a worker may still compute the next run of a removed schedule with the same name.
function schedules.new(q, name, origin, definition, timing)
  redis.call('ZADD', q.root .. 'schedules:names', 0, name)
  local schedule = { revision = q.now, origin = origin, paused = false, runs = 0, skipped = 0, definition = definition }
  add_edit(q, schedule, timing)
  return schedule
end

-- Makes the next claim compute the first run after `since`, unless the schedule is paused. The caller writes it.
function schedules.restart(q, name, schedule, since)
  schedule.revision = schedule.revision + 1
  schedule.since = since
  schedule.next = nil
  if schedule.paused then
    due.set_schedule(q, name, nil)
  else
    due.set_schedule(q, name, q.now)
  end
end

-- Restarts a schedule whose definition changes. It continues from the time up to which all runs have been handled, so
-- that it drops no run that is due.
function schedules.restart_after_change(q, name, schedule, timing)
  add_edit(q, schedule, timing)
  schedules.restart(q, name, schedule, math.min(schedule.next and schedule.next - 1 or schedule.since, q.now))
end

-- Hides a due schedule from other workers for a while, and returns its description for this one.
local function deliver(q, name, schedule)
  due.set_schedule(q, name, q.now + VISIBILITY_TIMEOUT)
  return schedules.describe(q, name, schedule)
end

-- Retires a schedule that no worker declares any more. The first call marks it, and the next one deletes it after the
-- retention, unless a worker declares it before then.
local function retire(q, name, schedule)
  if schedule.undeclared then return schedules.remove(q, name) end
  schedule.undeclared = true
  schedules.write(q, name, schedule)
  due.set_schedule(q, name, q.now + UNDECLARED_RETENTION)
end

-- Checks a schedule that is due. Returns its description if the worker must compute its runs, or must log that it is
-- damaged, and hides it from other workers for a while. Otherwise returns nil. Retires one that no worker declares.
local function check(q, name)
  local schedule, is_damaged = schedules.read(q, name)
  if is_damaged then return deliver(q, name, nil) end

  -- A paused schedule needs no check, except for the one that deletes it when it is undeclared.
  local needs_no_check = not schedule or (schedule.paused and not schedule.undeclared)
  if needs_no_check then
    due.set_schedule(q, name, nil)
    return nil
  end

  if schedule.origin == 'client' or schedules.is_declared(q, schedule) then return deliver(q, name, schedule) end
  retire(q, name, schedule)
  return nil
end

-- Returns the descriptions of up to PER_CLAIM due schedules. The list ends when it has `max_bytes`.
function schedules.claim(q, max_bytes)
  local descriptions = {}
  local bytes = 0
  for _, name in ipairs(due.schedules(q, q.now_text, schedules.PER_CLAIM)) do
    q.schedule_name = name
    local description = check(q, name)
    if description then
      descriptions[#descriptions + 1] = description
      bytes = bytes + #description
    end
    if bytes >= max_bytes then break end
  end
  q.schedule_name = false
  return descriptions
end

return schedules
