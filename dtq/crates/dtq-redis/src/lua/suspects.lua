-- suspects.lua: reclaimed tasks that may have crashed their worker. A worker runs one of them at a time, so that a poison
-- task cannot use up the attempts of the others.
--
-- Suspects are the entries of the stream `p11` (see ready.lua), and have the `suspect` option. Claims do not read this
-- stream in order: they choose an entry, and add it to the pending list.
--
--   suspects_from   where the next claim continues, if the last one found no suspect that may start and stopped early
--   reclaimed       exists for PRECEDENCE ms after a task was reclaimed that is no suspect

local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local CURSOR_RETENTION = 60000
local PRECEDENCE = 60000
local STREAM_PATTERN = '^' .. ready.SUSPECTS .. ' ?'

local suspects = {}

local function stream(q) return q.root .. 'p' .. ready.SUSPECTS end

-- Returns the priorities without the stream of suspects, and whether that stream exists.
function suspects.split(priorities)
  local others, count = string.gsub(priorities, STREAM_PATTERN, '')
  return others, count > 0
end

-- Returns whether a suspect is queued.
function suspects.any_queued(q)
  return redis.call('XLEN', stream(q)) > 0 and ready.count(q, tostring(ready.SUSPECTS)) > 0
end

-- Called when a task is reclaimed that is no suspect.
function suspects.record_reclaim(q)
  redis.call('SET', q.root .. 'reclaimed', 1, 'PX', PRECEDENCE)
end

-- Returns whether other reclaimed tasks are queued. One of them may have caused the crash, and must not run beside a suspect.
-- They count only for PRECEDENCE ms, because a limit may delay them for a long time.
function suspects.others_start_first(q)
  return redis.call('EXISTS', q.root .. 'reclaimed') == 1 and ready.count(q, tostring(ready.FRONT)) > 0
end

-- As `Policy::is_last_chance`.
local function is_last_chance(task)
  local options = task.options
  return task.attempt >= tasks.max_attempts(options) or (options.crashes or 0) + 1 >= (options.max_crashes or tasks.MAX_CRASHES)
end

-- Assigns the first queued suspect for which `may_start` is true to a claim. Returns its task and the fields of its
-- entry, or nil. Examines up to BATCH queued suspects.
function suspects.take(q, claim, may_start)
  if not ready.group(stream(q)) then redis.call('XGROUP', 'CREATE', stream(q), ready.GROUP, '0') end
  local cursor = q.root .. 'suspects_from'
  local from = redis.call('GETDEL', cursor) or '-'
  local budget = queue.BATCH
  local bytes = ready.BYTES
  while budget > 0 and bytes > 0 do
    local found = redis.call('XRANGE', stream(q), from, '+', 'COUNT', 1)[1]
    if not found then return nil end
    local id, fields = unpack(found)
    local task = tasks.open(ready.SUSPECTS .. '-' .. id, fields)
    if not ready.owner(q, task.entry) then
      local is_skipped = claim.skips_last_chances and is_last_chance(task)
      if not is_skipped and may_start(task) then
        -- FORCE assigns an entry that is not pending yet. JUSTID omits its fields from the reply.
        redis.call('XCLAIM', stream(q), ready.GROUP, claim.consumer, '0', id, 'FORCE', 'JUSTID')
        return task, fields
      end
      budget = budget - 1
      bytes = bytes - #task.payload
    end
    from = '(' .. id
  end
  redis.call('SET', cursor, from, 'PX', CURSOR_RETENTION)
end

return suspects
