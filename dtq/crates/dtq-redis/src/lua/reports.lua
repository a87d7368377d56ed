-- reports.lua: progress, log lines and checkpoints of running tasks.
--
--   reports:<id>   hash: `progress` (`<attempt> <time> <millionths> <message>`), `checkpoint`, and `log` (the position
--                  after the last line, and how many bytes the latest attempt has written, followed by its entry)
--   log:<id>       list of chunks: `<position> <time> <attempt> <content>`, see `LogChunk` in dtq-core
--
-- The flags of a task say which of these keys it has. Like those of a workflow, they expire if and only if the task is
-- finished.

local flags = require('flags')
local queue = require('queue')

-- As in `LogLine`.
local KEPT_BYTES = 262144
local IN_RECORD = 100

local reports = { OF_WORKFLOWS = { 'flow:', 'history:', 'steps:' } }

-- Returns the keys of a task's reports and of its log.
local function keys_of(q, id) return q.root .. 'reports:' .. id, q.root .. 'log:' .. id end

-- Returns the number at the start of a chunk or of the `log` field, or 0.
local function position_of(text) return tonumber(string.match(text or '', '^%d+')) or 0 end

-- Returns the approximate size of a task's progress, checkpoint, log and history, without reading the last two. A key
-- that another program has overwritten must not keep its task from finishing.
function reports.size(q, task)
  if not task.record.flags then return 0 end
  local key = keys_of(q, task.id)
  local bytes = 0
  if flags.has(task, flags.REPORTS) then
    bytes = redis.call('HSTRLEN', key, 'progress') + redis.call('HSTRLEN', key, 'checkpoint')
      + math.min(position_of(redis.call('HGET', key, 'log')), KEPT_BYTES)
  end
  local history = flags.has(task, flags.WORKFLOW_KEYS) and redis.pcall('HGET', q.root .. 'flow:' .. task.id, 'bytes')
  return bytes + (tonumber(history) or 0)
end

-- Appends the chunk of a report to the log, unless an earlier copy of this call has done so.
local function append_chunk(q, report)
  local lease = report.lease
  local key, log = keys_of(q, lease.id)
  local state = redis.call('HGET', key, 'log')
  local written, writer = string.match(state or '', '^%d+ (%d+) (.*)$')
  local growth = report.written - (writer == lease.entry and written or 0)
  if growth <= 0 then return end

  local position = position_of(state) + growth
  redis.call('RPUSH', log, table.concat({ queue.digits(position), q.now_text, lease.attempt, report.chunk }, ' '))
  redis.call('HSET', key, 'log',
    table.concat({ queue.digits(position), queue.digits(report.written), lease.entry }, ' '))
  while position > KEPT_BYTES and position_of(redis.call('LINDEX', log, 0)) <= position - KEPT_BYTES do
    redis.call('LPOP', log)
  end
end

-- Stores a report, see operations/report.lua. The caller writes the record if its flags have changed.
function reports.write(q, task, report, checkpoint)
  local key = keys_of(q, task.id)
  local progress = report.progress
  flags.set(task, flags.REPORTS)
  if progress then
    redis.call('HSET', key, 'progress',
      table.concat({ report.lease.attempt, q.now, progress.millionths, progress.message }, ' '))
  end
  if checkpoint then
    flags.set(task, flags.CHECKPOINT)
    redis.call('HSET', key, 'checkpoint', checkpoint)
  end
  if report.chunk then
    flags.set(task, flags.LOG)
    append_chunk(q, report)
  end
end

local function parse_progress(text)
  local number, at, millionths, message = string.match(text or '', '^(%d+) (%d+) (%d+) (.*)$')
  return number and {
    attempt = tonumber(number), at = tonumber(at), millionths = tonumber(millionths), message = message,
  }
end

-- Parses the chunks in a list that end after a position.
local function parse_chunks(texts, after)
  local chunks = {}
  for _, text in ipairs(texts) do
    local position, at, number, content = string.match(text, '^(%d+) (%d+) (%d+) (.*)$')
    if position and tonumber(position) > after then
      chunks[#chunks + 1] = {
        position = tonumber(position), at = tonumber(at), attempt = tonumber(number), content = content,
      }
    end
  end
  return chunks
end

-- Returns the progress, the latest chunks of the log, and the checkpoint of a task.
function reports.read(q, task)
  if not flags.has(task, flags.REPORTS) then return end
  local key, log = keys_of(q, task.id)
  local progress, checkpoint = unpack(redis.call('HMGET', key, 'progress', 'checkpoint'))
  return parse_progress(progress), parse_chunks(redis.call('LRANGE', log, -IN_RECORD, -1), 0), checkpoint
end

-- Returns the progress of a task, and the chunks of its log that end after a position.
function reports.read_after(q, id, after)
  local key, log = keys_of(q, id)
  local progress, state = unpack(redis.call('HMGET', key, 'progress', 'log'))
  if position_of(state) <= after then return parse_progress(progress), {} end

  -- A watcher usually lacks only the last chunk, so this reads a growing part of the end.
  local count = 1
  local texts
  repeat
    count = count * 4
    texts = redis.call('LRANGE', log, -count, -1)
  until #texts < count or position_of(texts[1]) <= after
  return parse_progress(progress), parse_chunks(texts, after)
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
  if redis.call('HEXISTS', q.root .. 'reports:' .. task.id, 'checkpoint') == 1 then
    flags.set(task, flags.CHECKPOINT)
  end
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
    each(q, task, 'UNLINK')
  elseif retention == math.huge then
    each(q, task, 'PERSIST')
  else
    each(q, task, 'PEXPIRE', queue.digits(retention))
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

-- Called when a finished task is deleted or pruned. With UNLINK, another thread of the server frees a long history.
function reports.delete(q, task)
  each(q, task, 'UNLINK')
end

return reports
