-- once.lua: work that is done at most once per key.
--
--   once:<key>   string: JSON with the entry of the attempt, the number of the run, and whether it is done; a line
--                break; the result

local queue = require('queue')

local once = { IN_PROGRESS_TTL = 7 * 86400000 }

-- Returns the record of a key and its result; nil if there is none.
function once.read(q, key)
  local text = redis.call('GET', q.root .. 'once:' .. key)
  if not text then return nil end
  return queue.decode(text)
end

function once.write(q, key, entry, run, result, retention)
  local line = cjson.encode({ entry = entry, run = run, done = result and true })
  redis.call('SET', q.root .. 'once:' .. key, line .. '\n' .. (result or ''), 'PX', retention or once.IN_PROGRESS_TTL)
end

function once.delete(q, key)
  redis.call('DEL', q.root .. 'once:' .. key)
end

return once
