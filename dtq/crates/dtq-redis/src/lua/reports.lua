-- reports.lua: progress, log lines and checkpoints of running tasks. The field `reports` in the record of a task has a
-- letter for each kind of data:
--
--   reports:<id>   `p`, always there. hash: `progress`, `checkpoint`, `lines` (how many log lines which attempt
--                  wrote)
--   log:<id>       `l`. list of log lines
--
-- The letter `c` means that there is a checkpoint. Three letters belong to workflows.lua: `f`, the task has the keys of a
-- workflow; `h`, the workflow has started; `w`, steps wait for the task. That file describes `x`, `o` and `d`, which have no
-- data. The keys expire if and only if the task is finished.

local reports = { LINES = 100, OF_WORKFLOWS = { 'flow:', 'history:', 'steps:' } }

-- Returns whether the record of a task has a letter.
function reports.has(task, letter)
  return task.record.reports ~= nil and string.find(task.record.reports, letter, 1, true) ~= nil
end

-- Finds the letters of a task whose record is damaged.
function reports.recover(q, task)
  local function letter_if(letter, name) return redis.call('EXISTS', q.root .. name .. task.id) == 1 and letter or '' end
  local has_started = redis.call('HEXISTS', q.root .. 'flow:' .. task.id, 'writes') == 1
  task.record.reports = letter_if('p', 'reports:') .. letter_if('l', 'log:') .. letter_if('f', 'flow:')
    .. letter_if('w', 'waiters:') .. (has_started and 'h' or '')
end

local function each(q, task, command, ...)
  if not task.record.reports then return end
  redis.call(command, q.root .. 'reports:' .. task.id, ...)
  if reports.has(task, 'l') then redis.call(command, q.root .. 'log:' .. task.id, ...) end
  if not reports.has(task, 'f') then return end
  for _, name in ipairs(reports.OF_WORKFLOWS) do redis.call(command, q.root .. name .. task.id, ...) end
end

-- Called when a task finishes. `retention`: for how many ms its record is kept.
function reports.finish(q, task, retention)
  if retention == 0 then each(q, task, 'DEL') else each(q, task, 'PEXPIRE', retention) end
end

-- Called when a finished task is requeued.
function reports.keep(q, task)
  each(q, task, 'PERSIST')
end

-- Deletes the checkpoint of a task. The caller writes its record.
function reports.drop_checkpoint(q, task)
  if not reports.has(task, 'c') then return end
  redis.call('HDEL', q.root .. 'reports:' .. task.id, 'checkpoint')
  task.record.reports = string.gsub(task.record.reports, 'c', '')
end

-- Called when a finished task is deleted.
function reports.delete(q, task)
  each(q, task, 'DEL')
end

return reports
