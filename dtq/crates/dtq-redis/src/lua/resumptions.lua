-- resumptions.lua: the claim of started workflows. They have their own streams (see ready.lua), due times (`timers` in
-- due.lua) and notification (`resume` in queue.lua), so that they never wait behind other tasks. operations/claim.lua
-- describes `claim`.

local config = require('limits/config')
local delivery = require('delivery')
local due = require('due')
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
    q.task_id = id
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
  q.task_id = false
  return #ids > 0
end

-- Promotes and starts workflows, and completes the reply. `read_state()` updates `claim` after tasks became ready.
function resumptions.claim(q, claim, read_state)
  local is_paused = config.read(q).paused
  -- In a paused queue, only cancelled workflows resume.
  local latest = is_paused and due.CANCELLED_TIMER or q.now
  if promote(q, latest) then read_state() end
  local streams = ready.resumption_streams(claim.streams)
  if is_paused then streams = string.match(streams, tostring(ready.CANCELLED)) or '' end

  local is_drained = delivery.start_resumptions(q, claim, streams)
  local first_timer = queue.first_score(q.root .. 'timers')
  local has_due_timer = first_timer ~= nil and first_timer <= latest
  if has_due_timer then claim.has_more = true end
  if not claim.has_more and not is_drained then claim.has_more = ready.has_unread(q, streams, claim.last_read) end
  if first_timer and not is_paused then claim.next_due = math.max(0, first_timer - q.now) end

  if claim.has_more then
    claim.status = 'more'
  elseif is_paused then
    claim.status = 'paused'
  else
    claim.status = ''
  end
  -- This replaces the notifications of this call: its workflows are delivered, or count as more.
  q.has_resumptions = claim.has_more or false
end

return resumptions
