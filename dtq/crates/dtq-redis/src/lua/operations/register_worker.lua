-- register_worker.lua: adds a worker to the registry, or renews its entry. The keys belong to no queue.
-- KEYS   1 root, `dtq:{@fleet}:`
-- ARGV   1 bound of the event stream, 2 worker, 3 for how many ms the heartbeat counts, 4 description (JSON),
--        5 version, 6 bound of the list of versions
-- Reply  time of the store
--
--   alive     sorted set: workers by the time at which their heartbeat expires
--   workers   hash, by worker: `<started> <ms for which a heartbeat counts> <description>`
--   versions  list, oldest first: `<time> <version>` for each start of a version
--   events    stream: `worker_started` or `worker_stopped`, and the worker

local queue = require('queue')

-- Removes workers whose heartbeat expired.
local function remove_expired(q)
  local gone = redis.call('ZRANGEBYSCORE', q.root .. 'alive', '-inf', q.now, 'LIMIT', 0, queue.BATCH)
  if not gone[1] then return end
  redis.call('HDEL', q.root .. 'workers', unpack(gone))
  redis.call('ZREM', q.root .. 'alive', unpack(gone))
end

-- Records the start of a new worker's version, unless it is the latest one or another live worker has it.
local function record_version(q, worker, version, kept)
  local key = q.root .. 'versions'
  if version == '' or string.match(redis.call('LINDEX', key, -1) or '', ' (.*)$') == version then return end
  for _, other in ipairs(redis.call('ZRANGEBYSCORE', q.root .. 'alive', '(' .. q.now, '+inf')) do
    local text = other ~= worker and redis.call('HGET', q.root .. 'workers', other)
    if text and cjson.decode(string.match(text, '{.*')).version == version then return end
  end
  redis.call('RPUSH', key, q.now .. ' ' .. version)
  redis.call('LTRIM', key, -kept, -1)
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local worker = ARGV[2]
  local before = redis.call('HGET', q.root .. 'workers', worker)
  local started = before and string.match(before, '^%d+') or q.now
  local text = started .. ' ' .. ARGV[3] .. ' ' .. ARGV[4]
  if text ~= before then redis.call('HSET', q.root .. 'workers', worker, text) end
  redis.call('ZADD', q.root .. 'alive', q.now + ARGV[3], worker)
  if not before then
    queue.event(q, 'worker_started', worker, 1)
    remove_expired(q)
    record_version(q, worker, ARGV[5], ARGV[6])
  end
  queue.close(q)
  return q.now
end
