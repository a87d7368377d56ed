-- list_finished.lua: lists finished tasks of one key.
-- KEYS   1 root
-- ARGV   1 status, 2 key (`done:..`, see tasks.lua), 3 cursor of HSCAN
-- Reply  time of the store, next cursor, then for each task: id, empty, summary (see ../tasks.lua), which is empty if the
--        record is damaged

local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

return function(KEYS, ARGV)
  local q, status, key, cursor = queue.open(KEYS[1]), ARGV[1], ARGV[2], ARGV[3]
  local reply, bytes = { q.now, '0' }, 0

  local function add(id, text)
    local task, is_damaged = tasks.open_finished(q, id, text)
    bytes = bytes + #text
    if not is_damaged and not (task and task.status == status) then return end
    reply[#reply + 1] = id
    reply[#reply + 1] = ''
    reply[#reply + 1] = task and tasks.summary(task) or ''
  end

  local id = string.match(key, ':done:(%d%-%d+%-%d+)$')
  if id then
    local text = redis.call('GET', key)
    if text then add(id, text) end
    return reply
  end
  local count = 1
  repeat
    local page = redis.call('HSCAN', key, cursor, 'COUNT', count)
    cursor = page[1]
    for i = 1, #page[2], 2 do add(page[2][i], page[2][i + 1]) end
    -- A page is read with its payloads, so large ones are read one by one.
    count = 16 * bytes > ready.BYTES and 1 or math.min(2 * count, 128)
  until cursor == '0' or bytes > ready.BYTES
  reply[2] = cursor
  return reply
end
