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
--          other_hashes, replaces_failed, refusal   see `NewTask`
--          previous      queue and id of the failed task that runs again instead, for a step (see steps.lua)
--          detached      for a detached task with an idempotency key: the step that ends if it is refused
--          transfer      for a step: its queue may be on another node (see transfers.lua)
--        The word `limited` and a space come first if a worker will declare a limit for their name.
-- Reply  a text. Its first line is `new` if the queue is new, else empty. Then follows a line for each task: its id, or
--          existing <id>                task of its idempotency key or unique key; or `existing_other`, if that task
--                                       has other arguments
--          in_progress <id>             this task has its idempotency key, and is unfinished; or `in_progress_other`
--                                       Either may end with a `KeyConflict`, which refuses the call.
--          full <depth> <limit>         refused for the depth limit of the queue
--
-- A sender has at most one call in progress, and numbers its calls. After a lost reply it repeats the call.
--
--   sent:<sender>   number of the last call, and the reply to it. Expires after ten minutes.

local config = require('limits/config')
local create = require('create')
local limits = require('limits')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local DEDUPLICATION_TTL = '600000'

-- How many arguments precede the first run, and how many precede the payloads of each run.
local ARGS_PER_CALL = 3
local ARGS_PER_RUN = 5

-- Returns the progress of a call that has stored no task yet. `priorities`: the streams of the queue.
local function new_call(q, priorities)
  local call = {
    depth = 0, -- counted only if the queue has a depth limit
    free_depth = math.huge, -- how many more tasks the depth limit permits
    has_ready_task = false,
    lines = {}, -- of the reply
  }
  local limit = config.read(q).max_depth
  if limit then
    call.depth = ready.depth(q, priorities)
    call.free_depth = math.max(0, limit - call.depth)
  end
  return call
end

-- The general path: stores the tasks of a run one by one, and adds their lines to the reply.
local function store_each(q, call, run, ARGV)
  for i = run.first, run.last do
    local refusal
    if call.free_depth <= 0 then refusal = 'full ' .. call.depth .. ' ' .. config.read(q).max_depth end
    local options = tasks.decode(run.options_json)
    local line, is_new, due_time =
      create.enqueue(q, run.priority, run.name, ARGV[i], options, run.options_json, run.how, refusal)
    if is_new then
      call.free_depth = call.free_depth - 1
      call.depth = call.depth + 1
      if not due_time then call.has_ready_task = true end
    end
    call.lines[#call.lines + 1] = line
  end
end

-- Deletes a new entry if the time in its name is in the future, as after the clock was set back. Returns whether it
-- did. The general path then adds the task again, with the true time in its options.
local function delete_if_ahead(q, run, entry)
  if not ready.is_ahead(q, run.priority, entry) then return false end
  redis.call('XDEL', ready.locate(q, entry))
  return true
end

-- Adds the tasks of a run to the stream of their priority, and their ids to the reply. Returns false, and adds none, if
-- the stream is ahead of the clock.
local function add_unparked(q, call, run, ARGV, head)
  local id = ready.add(q, run.priority, head, ARGV[run.first])
  if delete_if_ahead(q, run, id) then return false end
  call.lines[#call.lines + 1] = id
  if run.last > run.first then ready.add_simple(q, run.priority, head, ARGV, run.first + 1, run.last, call.lines) end
  return true
end

-- Like `add_unparked`, but parks the tasks in their lane.
local function add_parked(q, call, run, ARGV, head)
  for i = run.first, run.last do
    local entry, id = ready.add_parked(q, run.priority, head, ARGV[i])
    if i == run.first and delete_if_ahead(q, run, entry) then return false end
    limits.park_entry(q, entry, run.name, run.group, run.priority)
    call.lines[#call.lines + 1] = id
  end
  return true
end

-- The fast path: stores a run of simple tasks without decoding their options. Returns false, and stores none, if the
-- run needs the general path.
local function store_simple(q, call, run, ARGV)
  local count = run.last - run.first + 1
  if run.how ~= 'simple' or count > call.free_depth then return false end

  local first_line = #call.lines + 1
  local is_parked = run.group or limits.parks(q, run.name)
  local add = is_parked and add_parked or add_unparked
  if not add(q, call, run, ARGV, tasks.head(run.name, run.options_json)) then return false end

  call.free_depth = call.free_depth - count
  call.depth = call.depth + count
  call.has_ready_task = true
  if count == 1 then
    queue.event(q, 'queued', call.lines[first_line], 1)
  else
    queue.add_events(q, 'queued', { unpack(call.lines, first_line) })
  end
  return true
end

-- Splits the `how` of a run. Returns `simple` or the JSON, the group of simple tasks, and whether the name is limited.
local function parse_how(text)
  local after_limited = string.match(text, '^limited (.*)$')
  local how = after_limited or text
  local group = string.match(how, '^simple (.*)$')
  if group then how = 'simple' end
  return how, group, after_limited ~= nil
end

-- Stores each run of a call. `run.first` and `run.last` are the positions of its payloads in ARGV.
local function store_runs(q, call, ARGV)
  -- All runs reuse this table.
  local run = { priority = '', name = '', options_json = '', how = '', group = false, first = 0, last = 0 }
  local at = ARGS_PER_CALL + 1
  while ARGV[at] do
    local priority, name, options_json, how, count = ARGV[at], ARGV[at + 1], ARGV[at + 2], ARGV[at + 3], ARGV[at + 4]
    q.task_name = name
    local group, is_limited
    if how ~= 'simple' then how, group, is_limited = parse_how(how) end
    if is_limited then limits.expect(q, name) end

    run.priority, run.name, run.options_json, run.how, run.group = priority, name, options_json, how, group or false
    run.first = at + ARGS_PER_RUN
    run.last = run.first + count - 1
    if not store_simple(q, call, run, ARGV) then store_each(q, call, run, ARGV) end
    at = run.last + 1
  end
  q.task_name = false
end

return protocol.positional_operation(function(q, ARGV)
  local sender, call_number = ARGV[2], ARGV[3]
  local sent_key = q.root .. 'sent:' .. sender
  local last_call, limits_text, has_backlog, priorities =
    unpack(redis.call('MGET', sent_key, q.root .. 'limits', q.root .. 'backlog', q.root .. 'priorities'))
  local is_new_queue = not priorities
  local first_line = is_new_queue and 'new\n' or '\n'

  local number_line = call_number .. '\n'
  local is_repeated = last_call and string.sub(last_call, 1, #number_line) == number_line
  if is_repeated then
    redis.call('PEXPIRE', sent_key, DEDUPLICATION_TTL) -- A repeated call must write, see ../protocol.lua.
    return first_line .. string.sub(last_call, #number_line + 1)
  end

  local is_paused = config.load(q, limits_text).paused
  local call = new_call(q, priorities or '')
  store_runs(q, call, ARGV)
  local lines = table.concat(call.lines, '\n')
  redis.call('SET', sent_key, number_line .. lines, 'PX', DEDUPLICATION_TTL)

  if call.has_ready_task and not has_backlog and not is_paused then queue.notify(q) end
  local is_notification_untaken = queue.close(q)
  -- One notification is enough until a worker takes it.
  if is_notification_untaken then redis.call('SET', q.root .. 'backlog', '1') end
  return first_line .. lines
end)
