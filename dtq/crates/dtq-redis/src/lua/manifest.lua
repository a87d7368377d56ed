-- manifest.lua: decides when a worker sends its manifest, and whose declarations apply. See manifest.rs in the store
-- contract.
--
--   manifest:<hash>   string: when the store last asked for this manifest
--   declarations      hash, by subject: `<time of its latest declaration> <highest stamp> <digest of its value>`
--
-- A *subject* is what workers can disagree about: `definition <task name>` or `schedule <name>`. A worker's *stamp* is
-- the time of its first declaration. The highest stamp wins, so a new deployment replaces the values of the old one.

local queue = require('queue')

-- As `DECLARATION_INTERVAL` and `DECLARATION_TTL`.
local manifest = { INTERVAL = 10000, TTL = 60000 }

-- Returns true to the first caller with this hash in each interval.
function manifest.is_needed(q, hash)
  local key = q.root .. 'manifest:' .. hash
  if math.abs(q.now - (redis.call('GET', key) or 0)) < manifest.INTERVAL then return false end
  redis.call('SET', key, q.now_text, 'PX', manifest.INTERVAL)
  return true
end

-- Returns the current declarations by subject, and deletes the others. If the clock was set back, a declaration whose
-- time is in the future counts from now.
local function read_current(q, key)
  local current = {}
  for subject, text in pairs(queue.read_hash(key)) do
    local time, stamp, digest = string.match(text, '^(%d+) (%d+) (.*)$')
    if not time or q.now - time >= manifest.TTL then
      redis.call('HDEL', key, subject)
    else
      current[subject] = { stamp = tonumber(stamp), digest = digest }
      if tonumber(time) > q.now then redis.call('HSET', key, subject, q.now_text .. string.sub(text, #time + 1)) end
    end
  end
  return current
end

-- Returns a function `try_declare(subject, value)`, which records that a worker declares a value. It returns false if a
-- worker that started later declares another one.
-- `stamp` is nil in a worker's first declaration, which always wins.
function manifest.declarer(q, stamp)
  local key = q.root .. 'declarations'
  local current = read_current(q, key)
  local accepted = {}
  queue.defer(q, function()
    queue.in_parts(accepted, function(...) redis.call('HSET', key, ...) end)
    redis.call('PEXPIRE', key, manifest.TTL)
  end)

  return function(subject, value)
    local digest = redis.sha1hex(value)
    local stored = current[subject] or { stamp = -1 }
    if stamp and stamp <= stored.stamp and digest ~= stored.digest then return false end
    queue.extend(accepted, { subject, q.now_text .. ' ' .. math.max(stored.stamp, stamp or q.now) .. ' ' .. digest })
    return true
  end
end

-- Ends the declaration of a subject if it has this value.
function manifest.withdraw(q, subject, value)
  local key = q.root .. 'declarations'
  local digest = string.match(redis.call('HGET', key, subject) or '', '%x+$')
  if digest == redis.sha1hex(value) then redis.call('HDEL', key, subject) end
end

return manifest
