-- schedules.lua: recurring tasks. Workers compute the next run, because Lua has no time zones.
--
--   schedules   hash, by name: a JSON object, a line break, and the definition, which only clients read
--                 revision    changes with the definition, and with each pause
--                 origin      `code` (declared by workers) or `client`
--                 paused      whether it is paused
--                 since       if `next` is absent, it is the first run after this time
--                 next, last  times of the next run (absent: to be computed) and of the latest one
--                 last_task   id of the latest task
--                 runs, skipped, skips_overlaps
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

local schedules = { PER_CLAIM = 64, PER_PAGE = 100, UNDECLARED_RETENTION = 30 * 86400000, VISIBILITY_TIMEOUT = 2000 }

-- Returns a schedule, and its text; nil if there is none of this name. Returns nil and the text if it is damaged, so
-- that a declaration or an addition replaces it.
function schedules.read(q, name)
  local text = redis.call('HGET', q.root .. 'schedules', name)
  if not text then return nil end
  local schedule, definition = parse.schedule(text)
  if schedule then schedule.definition = definition end
  return schedule, text
end

-- Returns the text that `read_schedule` parses in Rust. `schedule` is nil if it is damaged, which the client then logs.
function schedules.describe(q, name, schedule)
  if not schedule then return cjson.encode({ name = name }) end
  local in_code = schedule.origin == 'code'
  local state = {
    name = name, revision = schedule.revision, paused = schedule.paused, in_code = in_code,
    declared = in_code and not schedule.undeclared and q.now < schedule.declared_until,
    since = schedule.since, next = schedule.next, last = schedule.last,
    last_task = queue.full_id(q, schedule.last_task),
    enqueued = schedule.runs, skipped = schedule.skipped,
  }
  return cjson.encode(state) .. '\n' .. schedule.definition
end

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

function schedules.is_defined_as(schedule, skips_overlaps, definition)
  return schedule.skips_overlaps == skips_overlaps and signature(schedule.definition) == signature(definition)
end

-- Returns whether a later run of a task's schedule supersedes its retries.
function schedules.yields_to_later_runs(task)
  return task.options.schedule and not task.options.requeued and not tasks.is_started_workflow(task)
end

-- Returns the id of the later run that supersedes a task's retries, or nil.
function schedules.later_run(q, task)
  if not schedules.yields_to_later_runs(task) then return nil end
  local schedule = schedules.read(q, task.options.schedule)
  if not schedule or schedule.last_task == task.id then return nil end
  return schedule.last_task
end

function schedules.remove(q, name)
  redis.call('HDEL', q.root .. 'schedules', name)
  redis.call('ZREM', q.root .. 'schedules:names', name)
  due.set_schedule(q, name, nil)
end

-- Lists and returns a new schedule, which the caller writes. Its revision was never used before, because a worker may
-- still compute the next run of a removed schedule with the same name.
function schedules.new(q, name, origin, skips_overlaps, definition)
  redis.call('ZADD', q.root .. 'schedules:names', 0, name)
  return {
    revision = q.now, origin = origin, paused = false, runs = 0, skipped = 0, skips_overlaps = skips_overlaps,
    definition = definition,
  }
end

-- Returns the time up to which all runs have been handled. A change continues from there, so that it drops no run that
-- is due.
function schedules.handled_until(q, schedule)
  return math.min(schedule.next and schedule.next - 1 or schedule.since, q.now)
end

-- Makes the next claim compute the first run after `since`.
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

-- Checks a schedule that is due. Returns its description if a worker must compute its next run.
local function check(q, name)
  local schedule, text = schedules.read(q, name)
  if not text or (schedule and schedule.paused and not schedule.undeclared) then
    due.set_schedule(q, name, nil)
  elseif not schedule or schedule.origin == 'client' or q.now < schedule.declared_until then
    -- Hidden from other workers in the meantime.
    due.set_schedule(q, name, q.now + schedules.VISIBILITY_TIMEOUT)
    return schedules.describe(q, name, schedule)
  elseif not schedule.undeclared then
    -- No worker declares the schedule any more. It is deleted at its next check, unless a worker declares it before
    -- then.
    schedule.undeclared = true
    schedules.write(q, name, schedule)
    due.set_schedule(q, name, q.now + schedules.UNDECLARED_RETENTION)
  else
    schedules.remove(q, name)
  end
end

-- Returns the descriptions of some due schedules, until they have `max_bytes`.
function schedules.claim(q, max_bytes)
  local found = {}
  for _, name in ipairs(due.schedules(q, q.now_text, schedules.PER_CLAIM)) do
    local description = check(q, name)
    found[#found + 1] = description
    max_bytes = max_bytes - #(description or '')
    if max_bytes <= 0 then break end
  end
  return found
end

return schedules
