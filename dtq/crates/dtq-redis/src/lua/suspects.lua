-- suspects.lua: reclaimed tasks that may have crashed their worker. A worker runs one of them at a time, so that a
-- poison task cannot use up the attempts of the others.
--
-- Suspects are the entries of the stream `p11` (see ready.lua), and have the `suspect` option. Claims do not read this
-- stream in order: they choose an entry, and add it to the pending list.
--
--   suspects_from   where the next claim continues, if the last one found no suspect that may start and stopped early

local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local CURSOR_RETENTION = 60000
local STREAM_PATTERN = '^' .. ready.SUSPECTS .. ' ?'

local suspects = {}

local function stream(q) return ready.key(q, ready.SUSPECTS) end

-- Returns the priorities without the stream of suspects, and whether that stream exists.
function suspects.split(priorities)
  local others, count = string.gsub(priorities, STREAM_PATTERN, '')
  return others, count > 0
end

-- Returns whether a suspect is queued.
function suspects.any_queued(q)
  return redis.call('XLEN', stream(q)) > 0 and ready.count(q, tostring(ready.SUSPECTS)) > 0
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
    local is_running = ready.owner(q, task.entry)
    if not is_running then
      if may_start(task) then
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
