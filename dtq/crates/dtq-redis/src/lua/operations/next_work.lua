-- next_work.lua: finds the queues that need a claim. Writes nothing. This is the only operation on unrelated queues, so a cluster
-- cannot run it.
-- KEYS   1 root of the first queue
-- ARGV   1 `resumptions` for the claims of resumptions, or empty
--        2 names of the tasks that the worker would skip, each between line breaks
--        then the root of each queue
-- Reply  for each queue: ms until a claim has work, or -1

local config = require('limits/config')
local due = require('due')
local eligible = require('limits/eligible')
local queue = require('queue')
local rate = require('limits/rate')
local ready = require('ready')

local function has_entries(q, priorities)
  for priority in string.gmatch(priorities, '%d+') do
    if redis.call('XLEN', q.root .. 'p' .. priority) > 0 then return true end
  end
  return false
end

local function has_eligible(q, skipped)
  for _, name in ipairs(config.is_by_name(q) and eligible.names(q) or {}) do
    if not string.find(skipped, '\n' .. name .. '\n', 1, true) then return true end
  end
  return false
end

-- Returns when a ready task may start. A task that has not been parked yet counts, whatever the limits of its name are.
local function next_start(q, priorities, skipped)
  local all = config.read(q)
  if not ready.has_unread(q, priorities) and not has_eligible(q, skipped) then return due.NEVER end
  if all.concurrency and select(2, ready.count(q, priorities)) >= all.concurrency then return due.NEVER end
  return math.ceil(rate.next_start(q, rate.QUEUE, all.rate))
end

-- Returns when a claim of tasks has work.
local function for_tasks(q, skipped)
  local root = q.root
  local config_text, streams, next_due, sweep, clock =
    unpack(redis.call('MGET', root .. 'limits', root .. 'priorities', root .. 'next', root .. 'sweep', root .. 'clock'))
  if config.load(q, config_text).paused then return due.NEVER end
  if clock and tonumber(clock) > q.now then return q.now end -- See clock_steps.lua.

  next_due = tonumber(next_due or due.NEVER)
  if not streams or not has_entries(q, streams) then return next_due end
  local priorities = ready.split(streams)
  local is_sweep_due = not sweep or tonumber(sweep) <= q.now
  if is_sweep_due and select(2, ready.count(q, streams)) > 0 then return q.now end -- A running task may be lost.
  return math.min(next_due, next_start(q, priorities, skipped))
end

-- Returns when a claim of resumptions has work.
local function for_resumptions(q)
  local _, streams = ready.split(redis.call('GET', q.root .. 'priorities') or '')
  if has_entries(q, streams) and ready.has_unread(q, streams) then return q.now end
  return tonumber(redis.call('ZRANGE', q.root .. 'timers', '0', '0', 'WITHSCORES')[2] or due.NEVER)
end

return function(KEYS, ARGV)
  local now = queue.open(KEYS[1]).now
  local next_work = ARGV[1] == 'resumptions' and for_resumptions or for_tasks
  local reply = {}
  for i = 3, #ARGV do
    local time = next_work({ root = ARGV[i], now = now }, ARGV[2])
    reply[#reply + 1] = time < due.NEVER and math.max(0, time - now) or -1
  end
  return reply
end
