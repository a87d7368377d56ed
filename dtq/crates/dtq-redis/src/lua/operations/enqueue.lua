-- enqueue.lua: stores tasks.
-- KEYS   1 root, `dtq:{queue}:`
-- ARGV   1 bound of the event stream
--        2 sender
--        3 number of the call
--        then for each *run* of tasks that differ only in their payloads:
--          priority, name, options (JSON or empty, see tasks.lua), how, number of tasks, each payload
--
--        `how` is `simple` or `simple <group>` for tasks without a delay, a key, an order or a time to live. Otherwise
--        it is empty, or JSON with these fields (`EnqueueOptions` in task_format.rs):
--          delay or at   ms, or the time at which it becomes ready
--          age           ms of its time to live that it has spent in an outbox
--          max_wait      if it is debounced: how long its task waits after it was enqueued, at most
--          previous      queue and id of the failed task that runs again instead, for a step (see steps.lua)
--          detached      for a detached task with an idempotency key: the step that ends if it is refused
--          transfer      for a step: its queue may be on another node (see transfers.lua)
--        The word `limited` and a space come first if a worker will declare a limit for their name.
-- Reply  a text. Its first line is `new` if the queue is new, else empty. Then follows a line for each task: its id, or
--          existing <id>                task of its idempotency key or unique key; or `existing_other`, if that task
--                                       has other arguments
--          in_progress <id>             refused: this task has its key, and is unfinished; or `in_progress_other`
--          full <depth> <limit>         refused for the depth limit of the queue
--
-- A sender has at most one call in progress, and numbers its calls. After a lost reply it repeats the call.
--
--   sent:<sender>   number of the last call, and the reply to it. Expires after ten minutes.

local config = require('limits/config')
local create = require('create')
local limits = require('limits')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local DEDUPLICATION_TTL = '600000'

-- Returns how many tasks the depth limit still permits, and the depth.
local function free_depth(q, priorities, limit)
  local depth = ready.depth(q, priorities)
  return math.max(0, limit - depth), depth
end

-- Stores the tasks of a run one by one, and adds their lines to the reply.
local function store_each(q, call, run, ARGV)
  for i = run.first, run.last do
    local full = call.free_depth <= 0 and 'full ' .. call.depth .. ' ' .. config.read(q).max_depth
    local options = tasks.decode(run.text)
    local line, is_new, time = create.enqueue(q, run.priority, run.name, ARGV[i], options, run.text, run.how, full)
    if is_new then
      call.free_depth = call.free_depth - 1
      call.depth = call.depth + 1
      if not time then call.is_ready = true end
    end
    call.lines[#call.lines + 1] = line
  end
end

-- Returns whether the time in a new entry's name is correct. If the clock was set back, it is not, and the entry is
-- deleted so that `backlog.add_entry` can add it with the true time.
local function check_time(q, run, entry)
  if not ready.is_ahead(q, run.priority, entry) then return true end
  redis.call('XDEL', ready.locate(q, entry))
  return false
end

local function add_unparked(q, call, run, ARGV, head)
  local id = ready.add(q, run.priority, head, ARGV[run.first])
  if not check_time(q, run, id) then return false end
  call.lines[#call.lines + 1] = id
  if run.last > run.first then ready.add_simple(q, run.priority, head, ARGV, run.first + 1, run.last, call.lines) end
  return true
end

local function add_parked(q, call, run, ARGV, head)
  for i = run.first, run.last do
    local entry, id = ready.add_parked(q, run.priority, head, ARGV[i])
    if i == run.first and not check_time(q, run, entry) then return false end
    limits.park_entry(q, entry, run.name, run.group, run.priority)
    call.lines[#call.lines + 1] = id
  end
  return true
end

-- The fast path: stores a run of simple tasks without decoding their options. Returns false if it has stored none.
local function store_simple(q, call, run, ARGV)
  local count = run.last - run.first + 1
  local before = #call.lines
  local is_parked = run.group or limits.parks(q, run.name)
  if run.how ~= 'simple' or count > call.free_depth then return false end
  local add = is_parked and add_parked or add_unparked
  if not add(q, call, run, ARGV, tasks.head(run.name, run.text)) then return false end

  call.free_depth = call.free_depth - count
  call.depth = call.depth + count
  call.is_ready = true
  if count == 1 then
    queue.event(q, 'queued', call.lines[before + 1], 1)
  else
    queue.add_events(q, 'queued', { unpack(call.lines, before + 1) })
  end
  return true
end

-- Stores the tasks of the call. Returns the lines of the reply as one text, and whether a task is ready.
local function store_all(q, ARGV, priorities)
  -- `free_depth`: how many more tasks the depth limit permits.
  local call = { free_depth = math.huge, depth = 0, is_ready = false, lines = {} }
  local limit = config.read(q).max_depth
  if limit then call.free_depth, call.depth = free_depth(q, priorities or '', limit) end

  -- All runs reuse this table. `first` and `last` are the positions of a run's payloads in ARGV. The first run follows
  -- ARGV[3].
  local run = { priority = '', name = '', text = '', how = '', group = false, first = 0, last = 3 }
  while ARGV[run.last + 1] do
    local at = run.last + 1
    run.priority = ARGV[at]
    run.name = ARGV[at + 1]
    run.text = ARGV[at + 2]
    run.how = ARGV[at + 3]
    run.first = at + 5
    run.last = at + 4 + ARGV[at + 4]
    local limited = run.how ~= 'simple' and string.match(run.how, '^limited (.*)$')
    if limited then
      run.how = limited
      limits.expect(q, run.name)
    end
    run.group = run.how ~= 'simple' and string.match(run.how, '^simple (.*)$')
    if run.group then run.how = 'simple' end
    if not store_simple(q, call, run, ARGV) then store_each(q, call, run, ARGV) end
  end
  return table.concat(call.lines, '\n'), call.is_ready
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local sent_key = q.root .. 'sent:' .. ARGV[2]
  local number_line = ARGV[3] .. '\n'
  local sent, limits_text, backlog, priorities =
    unpack(redis.call('MGET', sent_key, q.root .. 'limits', q.root .. 'backlog', q.root .. 'priorities'))
  local first_line = priorities and '\n' or 'new\n'
  if sent and string.sub(sent, 1, #number_line) == number_line then
    redis.call('PEXPIRE', sent_key, DEDUPLICATION_TTL) -- A repeated call must write, see ../protocol.lua.
    return first_line .. string.sub(sent, #number_line + 1)
  end

  local all = config.load(q, limits_text)
  local lines, is_ready = store_all(q, ARGV, priorities)
  redis.call('SET', sent_key, number_line .. lines, 'PX', DEDUPLICATION_TTL)
  if is_ready and not backlog and not all.paused then queue.notify(q) end
  -- One notification is enough until a worker takes it.
  if queue.close(q) then redis.call('SET', q.root .. 'backlog', '1') end
  return first_line .. lines
end
