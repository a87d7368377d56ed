-- declared_limits.lua: the limits in the manifests of workers. The strictest apply, see `WorkerStore::declare`.
--
--   declared_limits   hash, by the hash of a manifest: JSON with
--                       time         when it was last declared
--                       queue        the fields of `OF_QUEUE`, if the manifest mentions them
--                       tasks        by task name, the fields of `OF_TASK`
--                       has_limits   true if claims with this manifest need its declaration
--
-- The `manifests` field of the configuration lists the manifests with `has_limits`. operations/claim.lua starts no task
-- for a worker whose manifest has limits but is missing there.

local config = require('limits/config')
local limit_changes = require('limit_changes')
local manifest = require('manifest')
local parse = require('parse')
local queue = require('queue')
local round_robin = require('limits/round_robin')

-- How long the hash outlasts an outage, in ms.
local RETENTION = 86400000

local declared_limits = {}

-- Combines two values with a function, unless one of them is missing.
local function strictest(combine, one, other)
  if one and other then return combine(one, other) end
  return one or other
end

local function lower(one, other) return one < other and one or other end

-- Returns the slower of two rates, with the smaller burst. A rate is `{ starts, seconds, burst }`.
local function slower(one, other)
  local rate = one[1] * other[2] <= other[1] * one[2] and one or other
  return { rate[1], rate[2], math.min(one[3], other[3]) }
end

local function either(one, other) return one or other end

-- How each field is combined.
local OF_GROUPS = { group_concurrency = lower, group_rate = slower }
local OF_QUEUE = {
  max_depth = lower, concurrency = lower, rate = slower, group_concurrency = lower, group_rate = slower,
}
local OF_TASK = {
  concurrency = lower, rate = slower, has_groups = either, group_concurrency = lower,
  group_rate = slower, batch_size = lower,
}

local function merge(fields, merged, limits)
  -- A missing batch size means 1, so it is the strictest.
  local lacks_batch_size = merged and not (merged.batch_size and limits.batch_size)
  merged = merged or {}
  for field, combine in pairs(fields) do merged[field] = strictest(combine, merged[field], limits[field]) end
  if lacks_batch_size then merged.batch_size = nil end
  return merged
end

-- Returns the changes that lead to the strictest limits of some declarations.
local function changes_for(declarations)
  local of_queue = nil
  local of_tasks = {}
  for _, declared in pairs(declarations) do
    if declared.queue then of_queue = merge(OF_QUEUE, of_queue, declared.queue) end
    for name, own in pairs(declared.tasks) do of_tasks[name] = merge(OF_TASK, of_tasks[name], own) end
  end
  if of_queue and (of_queue.group_concurrency or of_queue.group_rate) then
    -- Another version may give the queue's tasks group limits of their own.
    -- A manifest without `queue` only covers tasks that belong in another queue.
    for _, declared in pairs(declarations) do
      for _, own in pairs(declared.queue and declared.tasks or {}) do merge(OF_GROUPS, of_queue, own) end
    end
  end

  local changes = {}
  if of_queue then
    for field in pairs(OF_QUEUE) do
      changes[#changes + 1] = { field = field, limit = of_queue[field], is_declared = true }
    end
  end
  for name, limits in pairs(of_tasks) do
    local groups = limits.has_groups and { limits.group_concurrency or 0, unpack(limits.group_rate or { 0, 0, 0 }) }
    queue.extend(changes, {
      { task = name, field = 'declared_concurrency', limit = limits.concurrency },
      { task = name, field = 'declared_rate', limit = limits.rate },
      { task = name, field = 'groups', limit = groups },
      { task = name, field = 'batch_size', limit = limits.batch_size },
    })
  end
  return changes
end

-- Returns the current declarations of the other manifests by hash, and deletes the rest. If the clock was set back, a
-- declaration whose time is in the future counts from now.
local function read_others(q, key, own_hash)
  local texts = queue.read_hash(key)
  local current = {}
  local previous = parse.declaration(texts[own_hash])
  -- Expiry is judged as of this manifest's previous declaration, so that an outage ends no limits. See
  -- `WorkerStore::declare`.
  local expired_until = math.min(previous and previous.time or q.now, q.now) - manifest.TTL
  for hash, text in pairs(texts) do
    local declared = hash ~= own_hash and parse.declaration(text)
    if not declared or declared.time <= expired_until then
      redis.call('HDEL', key, hash)
    else
      current[hash] = declared
      if declared.time > q.now then
        declared.time = q.now
        redis.call('HSET', key, hash, cjson.encode(declared))
      end
    end
  end
  return current
end

-- Stores the limits of a manifest, or withdraws them if `own` is nil, and applies the result.
function declared_limits.set(q, hash, own)
  local key = q.root .. 'declared_limits'
  local declarations = read_others(q, key, hash)
  if own then
    own.time = q.now
    declarations[hash] = own
    redis.call('HSET', key, hash, cjson.encode(own))
    redis.call('PEXPIRE', key, RETENTION)
  end

  local all = config.read(q)
  all.manifests = {}
  for other, declared in pairs(declarations) do all.manifests[other] = declared.has_limits or nil end
  if not limit_changes.apply(q, changes_for(declarations)) then config.write(q) end
  for name in pairs(config.names(q)) do round_robin.remove_unused(q, name) end
end

return declared_limits
