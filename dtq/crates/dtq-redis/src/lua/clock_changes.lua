-- clock_changes.lua: restarts waits after the clock was set back.
--
-- The store keeps the length of each wait beside its end. A wait with more time left than its length began in the
-- future, so it begins again now. This never shortens a wait, however often and in whichever direction the clock
-- changes.
--
--   clock        see queue.lua. A claim that finds it in the future restarts the waits.
--   restarting   `schedules` or a status, and a cursor in that hash or set (see due.lua), while claims restart a batch
--                each

local due = require('due')
local limits = require('limits')
local manifest = require('manifest')
local parse = require('parse')
local queue = require('queue')
local ready = require('ready')
local schedules = require('schedules')
local tasks = require('tasks')

local clock_changes = {}

-- Keys that only space out periodic work. Without them, that work is due.
local TIMERS = { 'sweep', 'expiry', 'cleanup', 'watch', 'alerted', 'exchanged', 'reclaimed' }

-- How many members one ZSCAN reads. It is small, because each may have a large payload.
local SCAN_COUNT = 16

local NEXT_STAGE = { delayed = 'retrying', retrying = 'waiting', waiting = 'schedules' }

-- Restarts the leases that began in the future. The server reports no idle time for them.
local function restart_leases(q, priorities)
  for priority in ready.each(priorities) do
    local stream = ready.key(q, priority)
    local from = '-'
    repeat
      -- Fails if the stream or its consumer group is missing, in which case no entry is pending.
      local page = redis.pcall('XPENDING', stream, ready.GROUP, from, '+', queue.BATCH)
      if page.err then break end
      for _, pending in ipairs(page) do
        local id, consumer, idle = unpack(pending)
        -- Claiming an entry resets its idle time. 0 is the minimum idle time, and JUSTID omits the fields from the
        -- reply.
        if idle <= 0 then redis.call('XCLAIM', stream, ready.GROUP, consumer, 0, id, 'JUSTID') end
        from = '(' .. id
      end
    until #page < queue.BATCH
  end
end

-- Makes a worker compute the next run of a schedule again. The new revision rejects a run that was computed with the
-- old clock.
local function restart_schedule(q, name)
  local schedule = schedules.read(q, name)
  if not schedule then return end
  schedule.revision = schedule.revision + 1
  if schedule.declared_until then schedule.declared_until = math.min(schedule.declared_until, q.now + manifest.TTL) end
  -- A schedule that no worker declares any more gets its next run when a worker declares it again.
  if schedule.undeclared and schedule.next and schedule.next > q.now then
    schedule.next = nil
    schedule.since = q.now
  end
  schedules.write(q, name, schedule)
  if not schedule.undeclared then due.set_schedule(q, name, not schedule.paused and q.now) end
end

-- Restarts the delay of a task. Returns the size of its record.
local function restart_delay(q, id)
  local text = tasks.text(q, id)
  if not text then return 0 end
  local record, payload = parse.record(text)
  if record and record.status and record.delay and record.due > q.now + record.delay then
    record.due = q.now + record.delay
    tasks.write(q, id, record, payload)
    due.move_task(q, id, record)
  end
  return #text
end

-- Restarts a batch of schedules or delays. Returns the next position, or nil after the last batch.
local function restart_batch(q, position)
  local stage, cursor = string.match(position, '^(%l+) (%d+)$')
  local bytes = 0
  for _ = 1, queue.BATCH / SCAN_COUNT do
    if not stage or bytes >= ready.BYTES then break end
    local page
    if stage == 'schedules' then
      page = redis.call('HSCAN', q.root .. 'schedules', cursor, 'COUNT', SCAN_COUNT)
      for i = 1, #page[2], 2 do
        restart_schedule(q, page[2][i])
        bytes = bytes + #page[2][i + 1]
      end
    else
      page = redis.call('ZSCAN', due.key(q, stage), cursor, 'COUNT', SCAN_COUNT)
      for i = 1, #page[2], 2 do bytes = bytes + restart_delay(q, page[2][i]) end
    end
    cursor = page[1]
    if cursor == '0' then stage = NEXT_STAGE[stage] end
  end
  return stage and stage .. ' ' .. cursor
end

-- Restarts waits if the clock was set back, or continues to do so. `cursor`: the value of `restarting`. Returns whether
-- anything changed.
function clock_changes.recover(q, priorities, cursor)
  if q.now < q.clock then
    q.clock = q.now
    redis.call('SET', q.root .. 'clock', q.now)
    for _, name in ipairs(TIMERS) do redis.call('DEL', q.root .. name) end
    restart_leases(q, priorities)
    limits.restart_waits(q)
    cursor = 'delayed 0'
  end
  queue.record_time(q)
  if not cursor then return false end

  cursor = restart_batch(q, cursor)
  if not cursor then
    redis.call('DEL', q.root .. 'restarting')
  else
    redis.call('SET', q.root .. 'restarting', cursor)
  end
  due.flush(q)
  return true
end

return clock_changes
