-- resumptions.lua: the claim of started workflows. They have their own streams (see ready.lua), due times (`timers` in
-- due.lua) and notification (`resume` in queue.lua), so that they never wait behind other tasks. operations/claim.lua
-- describes `claim`.

local config = require('limits/config')
local delivery = require('delivery')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')
local workflows = require('workflows')

local resumptions = {}

-- Promotes the workflows whose score in `timers` is at most `latest`. Returns whether there were any.
local function promote(q, latest)
  local timers = q.root .. 'timers'
  local ids = redis.call('ZRANGEBYSCORE', timers, '-inf', latest, 'LIMIT', 0, queue.BATCH)
  local bytes = 0
  for _, id in ipairs(ids) do
    local task = tasks.find_unfinished(q, id)
    local time = task and task.record.due
    if time and time > q.now then
      redis.call('ZADD', timers, time, id) -- The clock was set back.
    else
      redis.call('ZREM', timers, id)
      if task then
        workflows.resume(q, task)
        bytes = bytes + #task.payload
      end
    end
    if bytes >= ready.BYTES then break end
  end
  return #ids > 0
end

-- Promotes and starts workflows, and completes the reply. `read_state()` updates `claim` after tasks became ready.
function resumptions.claim(q, claim, read_state)
  local is_paused = config.read(q).paused
  -- In a paused queue, only cancelled workflows resume. Their score is 0.
  local latest = is_paused and 0 or q.now
  if promote(q, latest) then read_state() end
  local _, streams = ready.split(claim.streams)
  if is_paused then streams = string.match(streams, tostring(ready.CANCELLED)) or '' end

  local is_drained = delivery.start_resumptions(q, claim, streams)
  local first = tonumber(redis.call('ZRANGE', q.root .. 'timers', 0, 0, 'WITHSCORES')[2] or math.huge)
  claim.has_more = claim.has_more or first <= latest
    or (not is_drained and ready.has_unread(q, streams, claim.last_read))
  if not is_paused and first < math.huge then claim.next_due = math.max(0, first - q.now) end

  if claim.has_more then
    claim.status = 'more'
  elseif is_paused then
    claim.status = 'paused'
  else
    claim.status = ''
  end
  q.has_resumptions = claim.has_more
end

return resumptions
