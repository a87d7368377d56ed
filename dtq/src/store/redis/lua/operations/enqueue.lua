-- enqueue.lua: stores tasks.
-- KEYS   1 root, `dtq:{queue}:`
-- ARGV   1 bound of the event stream, 2 sender, 3 number of the call, then for each task: priority, name, payload,
--        options (JSON, see tasks.lua; or empty), and how it is enqueued (JSON, or empty):
--          delay or at   ms, or the time at which it becomes ready
--          on_conflict   if its unique key is held: `replace` or `reschedule` the holder, `debounce` for both, `error`;
--                        else the holder is returned
--          max_wait      for `debounce`: how long the holder waits after it was enqueued, at most
--          repeats       queue and id of the failed task that runs again instead, for a step (see steps.lua)
--          transfer      for a step: its queue may be on another node (see transfers.lua)
-- Reply  whether the queue is new (0 or 1), then for each task its id, or:
--          existing <id>                task of its idempotency key or unique key; or `existing_other`, if that task has
--                                       other arguments
--          in_progress <id>             refused: this task of its idempotency key is unfinished; or `in_progress_other`
--          unique <id>                  refused: this task holds its unique key
--          full <depth> <limit>         refused for the depth limit of the queue
--
-- A sender has at most one call in progress, and numbers its calls. After a lost reply it repeats the call.
--
--   sent:<sender>   number of the last call, and the reply to it. Expires after ten minutes.

local config = require('limits/config')
local create = require('create')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local DEDUPLICATION_TTL = 600000

-- Returns how many tasks the depth limit still permits, and the depth.
local function free_depth(q, priorities, limit)
  local counters = redis.call('HMGET', q.root .. 'counters', 'delayed', 'retrying', 'waiting')
  local depth = ready.count(q, priorities) + (counters[1] or 0) + (counters[2] or 0) + (counters[3] or 0)
  return math.max(0, limit - depth), depth
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local sender = ARGV[2]
  local number = ARGV[3]
  local names = { q.root .. 'sent:' .. sender, q.root .. 'limits', q.root .. 'backlog', q.root .. 'priorities' }
  local sent, limits_text, backlog, priorities = unpack(redis.call('MGET', unpack(names)))
  local reply = { priorities and '0' or '1' }
  if sent and string.match(sent, '^%d+') == number then
    redis.call('PEXPIRE', names[1], DEDUPLICATION_TTL) -- WAIT covers the first call only if this one writes, too.
    for answer in string.gmatch(sent, '\n([^\n]+)') do reply[#reply + 1] = answer end
    return reply
  end

  local all = config.load(q, limits_text)
  local left = math.huge
  local depth = 0
  if all.depth then left, depth = free_depth(q, priorities or '', all.depth) end
  local is_ready = false
  for i = 4, #ARGV, 5 do
    local priority, name, payload, text, how = ARGV[i], ARGV[i + 1], ARGV[i + 2], ARGV[i + 3], ARGV[i + 4]
    local full = left == 0 and 'full ' .. depth .. ' ' .. all.depth
    local answer, is_new, time = create.enqueue(q, priority, name, payload, tasks.decode(text), text, how, full)
    if is_new then left, depth, is_ready = left - 1, depth + 1, is_ready or not time end
    reply[#reply + 1] = answer
  end
  redis.call('SET', q.root .. 'sent:' .. sender, number .. '\n' .. table.concat(reply, '\n', 2), 'PX', DEDUPLICATION_TTL)
  if is_ready and not backlog and not all.paused then queue.notify(q) end
  -- One notification is enough until a worker takes it.
  if queue.close(q) then redis.call('SET', q.root .. 'backlog', 1) end
  return reply
end
