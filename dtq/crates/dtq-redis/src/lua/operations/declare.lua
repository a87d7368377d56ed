-- declare.lua: stores a part of a worker's manifest. See ../manifest.lua.
-- Request  stamp; then either definitions: each with its task and json; or for a queue limits: each with its task, concurrency,
--          rate and groups, queue_limits: its depth, concurrency and rate, and schedules: each with its name, skips_overlaps and
--          definition (attached)
-- Reply    stamp, epoch, and outcomes: for each schedule `current`, `new`, `outdated`, `taken` or `full`
--
--   definitions   hash, by task name

local config = require('limits/config')
local limit_changes = require('limit_changes')
local manifest = require('manifest')
local protocol = require('protocol')
local queue = require('queue')
local schedules = require('schedules')

local function declare_definitions(q, definitions, try_declare)
  local key = q.root .. 'definitions'
  local stored, changed = queue.read_hash(key), {}
  for _, one in ipairs(definitions) do
    if try_declare('definition ' .. one.task, one.json) and stored[one.task] ~= one.json then
      queue.extend(changed, { one.task, one.json })
    end
  end
  queue.in_parts(changed, function(...) redis.call('HSET', key, ...) end)
end

local function declare_limits(q, declared, of_queue, try_declare)
  local changes = {}
  local value = of_queue and cjson.encode({ of_queue.depth or false, of_queue.concurrency or false, of_queue.rate or false })
  if (of_queue or declared[1]) and try_declare('queue', value) then
    for i, field in ipairs({ 'depth', 'concurrency', 'rate' }) do
      changes[i] = { field = field, limit = of_queue and of_queue[field], is_declared = true }
    end
  end
  for _, one in ipairs(declared) do
    if try_declare('limits ' .. one.task, cjson.encode({ one.concurrency or false, one.rate or false, one.groups or false })) then
      queue.extend(changes, {
        { field = 'declared', task = one.task, limit = one.concurrency },
        { field = 'declared_rate', task = one.task, limit = one.rate },
        { field = 'groups', task = one.task, limit = one.groups },
      })
    end
  end
  limit_changes.apply(q, changes)
end

local function declare_schedule(q, name, skips_overlaps, definition)
  local schedule = schedules.read(q, name)
  if not schedule and schedules.is_full(q) then return 'full' end
  if schedule and schedule.origin ~= 'code' then return 'taken' end
  local differs = schedule and not schedules.is_defined_as(schedule, skips_overlaps, definition)
  local answer = schedule and 'current' or 'new'
  if not schedule then
    schedule = schedules.new(q, 'code', skips_overlaps, definition)
    schedules.restart(q, name, schedule)
  elseif differs then
    schedules.restart(q, name, schedule)
  elseif schedule.left then
    schedules.set_next_check(q, name, not schedule.paused and (schedule.next or q.now) or nil) -- Runs since then were missed.
  end
  schedule.skips_overlaps, schedule.definition = skips_overlaps, definition -- This also repairs a damaged payload.
  schedule.left = nil
  schedule.declared_until = math.max(schedule.declared_until or 0, q.now + manifest.TTL)
  schedules.write(q, name, schedule)
  return answer
end

return protocol.operation(function(q, request, attachments)
  local try_declare = manifest.declarer(q, request.stamp)
  local reply = { stamp = request.stamp or q.now, outcomes = {} }
  if request.definitions then declare_definitions(q, request.definitions, try_declare) end
  if request.limits then
    declare_limits(q, request.limits, request.queue_limits, try_declare)
    reply.epoch = tonumber(config.read(q).epoch)
  end

  for i, one in ipairs(request.schedules or {}) do
    local definition = attachments[one.definition]
    local is_newest = try_declare('schedule ' .. one.name, schedules.signature(definition))
    reply.outcomes[i] = is_newest and declare_schedule(q, one.name, one.skips_overlaps, definition) or 'outdated'
  end
  if reply.outcomes[1] then queue.record_time(q) end
  queue.close(q)
  return reply
end)
