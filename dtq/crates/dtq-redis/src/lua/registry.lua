-- registry.lua: the fleet, which is the live workers and relays. The keys belong to no queue. A *kind* is `workers` or
-- `relays`.
--
--   <kind>         hash, by id: `<started> <ms for which a heartbeat counts> <report>`
--   alive:<kind>   sorted set: the ids, by the time at which their heartbeat expires
--   versions       list, oldest first: `<time> <version>` for each start of a version

local queue = require('queue')

-- `ProgramVersion::MAX_KEPT`
local MAX_VERSIONS = 100

local registry = {}

-- Returns the keys of the entries and of the sorted set of live members.
local function keys_of(q, kind) return q.root .. kind, q.root .. 'alive:' .. kind end

-- Removes members by their ids, and returns whether there were any.
function registry.remove(q, kind, ...)
  local entries, alive = keys_of(q, kind)
  redis.call('ZREM', alive, ...)
  return redis.call('HDEL', entries, ...) > 0
end

-- Adds or renews the entry of a member, which has `is_worker`, `id`, `ttl_ms` and `report`. Returns whether it is new.
function registry.renew(q, member)
  local kind = member.is_worker and 'workers' or 'relays'
  local entries, alive = keys_of(q, kind)
  local before = redis.call('HGET', entries, member.id)
  local started = string.match(before or '', '^%d+') or q.now
  local text = started .. ' ' .. member.ttl_ms .. ' ' .. member.report
  if text ~= before then redis.call('HSET', entries, member.id, text) end
  redis.call('ZADD', alive, q.now + member.ttl_ms, member.id)
  if before then return false end

  local expired = redis.call('ZRANGEBYSCORE', alive, '-inf', q.now, 'LIMIT', 0, queue.BATCH)
  if #expired > 0 then registry.remove(q, kind, unpack(expired)) end
  return true
end

-- Returns the ids of the members, each followed by the time at which its heartbeat expires.
local function live_ids(q, kind)
  local _, alive = keys_of(q, kind)
  return redis.call('ZRANGEBYSCORE', alive, '(' .. q.now, '+inf', 'WITHSCORES')
end

-- Returns a member with its `id`, `is_worker`, `started_at`, `seen_at` and `report`, or nil if its heartbeat does not
-- count.
local function read_member(q, kind, id, expires_at)
  local entries = keys_of(q, kind)
  local started, ttl, report = string.match(redis.call('HGET', entries, id) or '', '^(%d+) (%d+) (.*)$')
  local seen_at = started and expires_at - ttl
  -- After the clock was set back, a heartbeat may be in the future. It counts only if it is less than its timeout
  -- ahead.
  if not seen_at or seen_at >= q.now + ttl then return nil end
  return { id = id, is_worker = kind == 'workers', started_at = tonumber(started), seen_at = seen_at, report = report }
end

-- Returns the members with a current heartbeat.
function registry.members(q, kind)
  local members = {}
  local found = live_ids(q, kind)
  for i = 1, #found, 2 do members[#members + 1] = read_member(q, kind, found[i], found[i + 1]) end
  return members
end

-- Returns the starts of versions, each with its `name` and `since`.
function registry.versions(q)
  local versions = {}
  for i, text in ipairs(redis.call('LRANGE', q.root .. 'versions', 0, -1)) do
    local since, name = string.match(text, '^(%d+) (.*)$')
    versions[i] = { name = name, since = tonumber(since) }
  end
  return versions
end

-- Records the start of a new worker's `version`, unless it is the latest one or another live worker has it.
function registry.record_version(q, worker)
  local key = q.root .. 'versions'
  if worker.version == '' or string.match(redis.call('LINDEX', key, -1) or '', ' (.*)$') == worker.version then
    return
  end
  local found = live_ids(q, 'workers')
  for i = 1, #found, 2 do
    local other = found[i] ~= worker.id and read_member(q, 'workers', found[i], found[i + 1])
    if other and cjson.decode(other.report).version == worker.version then return end
  end
  redis.call('RPUSH', key, q.now .. ' ' .. worker.version)
  redis.call('LTRIM', key, -MAX_VERSIONS, -1)
end

return registry
