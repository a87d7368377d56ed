-- reports.lua: progress, log lines and checkpoints of running tasks.
--
--   reports:<id>   hash: `progress` (`<attempt> <time> <millionths> <message>`), `checkpoint`, and `lines` (the entry of the
--                  latest attempt that wrote log lines, and their number)
--   log:<id>       list: `<time> <attempt> <text>`
--
-- The flags of a task say which of these keys it has. Like those of a workflow, they expire if and only if the task is finished.

local flags = require('flags')

local reports = { LINES = 100, OF_WORKFLOWS = { 'flow:', 'history:', 'steps:' } }

-- Returns the keys of a task's reports and of its log.
local function keys_of(q, id) return q.root .. 'reports:' .. id, q.root .. 'log:' .. id end

-- Adds log lines. An earlier copy of this call may have added some.
-- Each lease numbers its lines from 0, and `first` is the number of `lines[1]`.
local function add_lines(q, lease, first, lines)
  local key, log = keys_of(q, lease.id)
  local writer, count = string.match(redis.call('HGET', key, 'lines') or '', '^(.*) (%d+)$')
  count = writer == lease.entry and tonumber(count) or 0
  for i = math.max(0, count - first) + 1, #lines do
    redis.call('RPUSH', log, q.now .. ' ' .. lease.attempt .. ' ' .. lines[i])
  end
  redis.call('LTRIM', log, -reports.LINES, -1)
  redis.call('HSET', key, 'lines', lease.entry .. ' ' .. math.max(first + #lines, count))
end

-- Stores a report, see operations/report.lua. The caller writes the record if its flags have changed.
function reports.write(q, task, report, checkpoint)
  local key = keys_of(q, task.id)
  local progress = report.progress
  flags.set(task, flags.REPORTS)
  if progress then
    redis.call('HSET', key, 'progress', table.concat({ report.lease.attempt, q.now, progress.millionths, progress.message }, ' '))
  end
  if checkpoint then
    flags.set(task, flags.CHECKPOINT)
    redis.call('HSET', key, 'checkpoint', checkpoint)
  end
  if #report.lines > 0 then
    flags.set(task, flags.LOG)
    add_lines(q, report.lease, report.first_line, report.lines)
  end
end

local function parse_progress(text)
  local number, at, millionths, message = string.match(text, '^(%d+) (%d+) (%d+) (.*)$')
  return { attempt = tonumber(number), at = tonumber(at), millionths = tonumber(millionths), message = message }
end

-- Returns the progress, the log lines and the checkpoint of a task.
function reports.read(q, task)
  if not flags.has(task, flags.REPORTS) then return end
  local key, log = keys_of(q, task.id)
  local progress, checkpoint = unpack(redis.call('HMGET', key, 'progress', 'checkpoint'))
  local lines = {}
  for i, line in ipairs(redis.call('LRANGE', log, 0, -1)) do
    local at, number, text = string.match(line, '^(%d+) (%d+) (.*)$')
    lines[i] = { at = tonumber(at), attempt = tonumber(number), text = text }
  end
  return progress and parse_progress(progress) or nil, lines, checkpoint
end

-- Finds the flags of a task whose record is damaged. Those that no other key reveals are lost.
function reports.recover(q, task)
  local function set_if_exists(flag, prefix)
    if redis.call('EXISTS', q.root .. prefix .. task.id) == 1 then flags.set(task, flag) end
  end
  task.record.flags = nil
  set_if_exists(flags.REPORTS, 'reports:')
  set_if_exists(flags.LOG, 'log:')
  set_if_exists(flags.WORKFLOW_KEYS, 'flow:')
  set_if_exists(flags.WAITERS, 'waiters:')
  if redis.call('HEXISTS', q.root .. 'reports:' .. task.id, 'checkpoint') == 1 then flags.set(task, flags.CHECKPOINT) end
  if redis.call('HEXISTS', q.root .. 'flow:' .. task.id, 'writes') == 1 then flags.set(task, flags.STARTED_WORKFLOW) end
end

-- Runs a command on each key that a task has besides its record.
local function each(q, task, command, ...)
  if not task.record.flags then return end
  redis.call(command, q.root .. 'reports:' .. task.id, ...)
  if flags.has(task, flags.LOG) then redis.call(command, q.root .. 'log:' .. task.id, ...) end
  if not flags.has(task, flags.WORKFLOW_KEYS) then return end
  for _, name in ipairs(reports.OF_WORKFLOWS) do redis.call(command, q.root .. name .. task.id, ...) end
end

-- Called when a task finishes. `retention`: for how many ms its record is kept.
function reports.finish(q, task, retention)
  if retention == 0 then
    each(q, task, 'DEL')
  else
    each(q, task, 'PEXPIRE', retention)
  end
end

-- Called when a finished task is requeued.
function reports.keep(q, task)
  each(q, task, 'PERSIST')
end

-- Deletes the checkpoint of a task. The caller writes its record.
function reports.drop_checkpoint(q, task)
  if not flags.has(task, flags.CHECKPOINT) then return end
  redis.call('HDEL', q.root .. 'reports:' .. task.id, 'checkpoint')
  flags.clear(task, flags.CHECKPOINT)
end

-- Called when a finished task is deleted.
function reports.delete(q, task)
  each(q, task, 'DEL')
end

return reports
