-- report.lua: stores the progress, log lines and checkpoints of running attempts.
-- KEYS   1 root
-- ARGV   for each attempt: entry, task id, worker, attempt number, progress (`<millionths> <message>`, or empty), `=` and
--        a checkpoint or empty, number of the first log line, number of log lines n, then n lines
-- Reply  for each attempt: 1 if it holds its lease, else 0, and then nothing is kept

local queue = require('queue')
local reports = require('reports')
local tasks = require('tasks')
local workers = require('workers')

-- Adds log lines. An earlier copy of this call may have added some.
local function add_lines(q, id, entry, number, first, lines)
  local key = q.root .. 'reports:' .. id
  local log = q.root .. 'log:' .. id
  local writer, count = string.match(redis.call('HGET', key, 'lines') or '', '^(.*) (%d+)$')
  count = writer == entry and tonumber(count) or 0
  for i = math.max(0, count - first) + 1, #lines do
    redis.call('RPUSH', log, q.now .. ' ' .. number .. ' ' .. lines[i])
  end
  redis.call('LTRIM', log, -reports.LINES, -1)
  redis.call('HSET', key, 'lines', entry .. ' ' .. math.max(first + #lines, count))
end

-- Updates the letters in the record of a task, see reports.lua.
local function record_flags(q, task, letters)
  local before = task.record.reports or ''
  local after = before
  for letter in string.gmatch(letters, '%l') do
    if not string.find(after, letter, 1, true) then after = after .. letter end
  end
  if after == before then return end
  task.record.reports = after
  tasks.update(q, task)
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local reply = {}
  local at = 1
  while at <= #ARGV do
    local entry, id, worker, number, progress, checkpoint, first, count = unpack(ARGV, at, at + 7)
    local lines = { unpack(ARGV, at + 8, at + 7 + count) }
    at = at + 8 + count
    if workers.holds(q, entry, worker) then
      local task = { id = id, entry = entry, record = {} }
      tasks.attach(task, tasks.text(q, id))
      record_flags(q, task, 'p' .. (checkpoint ~= '' and 'c' or '') .. (lines[1] and 'l' or ''))
      local key = q.root .. 'reports:' .. id
      if progress ~= '' then redis.call('HSET', key, 'progress', number .. ' ' .. q.now .. ' ' .. progress) end
      if checkpoint ~= '' then redis.call('HSET', key, 'checkpoint', string.sub(checkpoint, 2)) end
      if lines[1] then add_lines(q, id, entry, number, tonumber(first), lines) end
      reply[#reply + 1] = 1
    else
      reply[#reply + 1] = 0
    end
  end
  return reply
end
