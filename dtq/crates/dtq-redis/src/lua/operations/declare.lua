-- declare.lua: stores or withdraws a part of a worker's manifest. See ../manifest.lua.
-- Request  manifest      its hash
--          stamp         the time of this worker's first declaration; missing in the first one
--          withdraws     true to end the declaration
--        for the whole store:
--          definitions   their JSON by task name
--        or for one queue:
--          limits        see ../declared_limits.lua
--          schedules     a list of `{ name, spec, payload (attached) }`
-- Reply    now, has_created_schedule, and outcomes: a `DeclareOutcome` for each schedule
--
--   definitions   hash, by task name

local declared_limits = require('declared_limits')
local due = require('due')
local manifest = require('manifest')
local protocol = require('protocol')
local queue = require('queue')
local schedules = require('schedules')

local function declare_definitions(q, definitions, try_declare)
  local key = q.root .. 'definitions'
  local stored = queue.read_hash(key)
  local changed = {}
  for name, json in pairs(definitions) do
    if try_declare('definition ' .. name, json) and stored[name] ~= json then queue.extend(changed, { name, json }) end
  end
  queue.in_parts(changed, function(...) redis.call('HSET', key, ...) end)
end

-- Returns the outcome, and whether the schedule is new.
local function declare_schedule(q, name, definition, timing)
  local schedule = schedules.read(q, name)
  if schedule and schedule.origin ~= 'code' then return 'taken' end
  local differs = schedule and not schedules.is_defined_as(schedule, definition)
  local is_new = not schedule
  if is_new then
    schedule = schedules.new(q, name, 'code', definition, timing)
    schedules.restart(q, name, schedule, q.now)
  elseif differs then
    schedules.restart_after_change(q, name, schedule, timing)
  elseif schedule.undeclared then
    -- A worker declares the schedule again. Its stored next run stays, so that the runs since then count as missed.
    local next_check
    if not schedule.paused then next_check = schedule.next or q.now end
    due.set_schedule(q, name, next_check)
  end
  schedule.definition = definition -- This also repairs a damaged payload.
  schedule.undeclared = nil
  schedule.declared_until = math.max(schedule.declared_until or 0, q.now + manifest.TTL)
  schedules.write(q, name, schedule)
  return 'stored', is_new
end

local function withdraw(q, request)
  for name, json in pairs(request.definitions or {}) do manifest.withdraw(q, 'definition ' .. name, json) end
  for _, one in ipairs(request.schedules or {}) do manifest.withdraw(q, 'schedule ' .. one.name, one.spec) end
  if request.limits then declared_limits.set(q, request.manifest, nil) end
  queue.close(q)
end

return protocol.operation(function(q, request, attachments)
  if request.withdraws then return withdraw(q, request) end
  local try_declare = manifest.declarer(q, request.stamp)
  local reply = { now = q.now, outcomes = {} }
  if request.definitions then declare_definitions(q, request.definitions, try_declare) end
  if request.limits then declared_limits.set(q, request.manifest, request.limits) end

  for i, one in ipairs(request.schedules or {}) do
    q.schedule_name = one.name
    local outcome, is_new = 'outdated', false
    if try_declare('schedule ' .. one.name, one.spec) then
      outcome, is_new = declare_schedule(q, one.name, schedules.definition(one, attachments), one.timing)
    end
    reply.outcomes[i] = outcome
    reply.has_created_schedule = reply.has_created_schedule or is_new
  end
  q.schedule_name = false
  -- Schedules store future times, which ../clock_changes.lua corrects only if it notices that the clock was set back.
  if request.schedules and #request.schedules > 0 then queue.record_time(q) end
  queue.close(q)
  return reply
end)
