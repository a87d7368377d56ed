-- limits.lua: returns the limits of a queue and whether it is paused.
-- Reply    the fields of `QueueLimits`. Limits have the form of ../limits/config.lua.

local config = require('limits/config')
local cooldowns = require('limits/cooldowns')
local eligible = require('limits/eligible')
local order = require('order')
local overrides = require('limits/overrides')
local permits = require('limits/permits')
local protocol = require('protocol')
local queue = require('queue')
local ready = require('ready')
local round_robin = require('limits/round_robin')

-- `QueuedGroup::LISTED`
local LISTED = 20

local function largest_groups(q, name)
  local list = {}
  for group in pairs(round_robin.largest(q, name, LISTED)) do
    local queued = round_robin.size(q, name, group)
    local cooldown_until = cooldowns.group_until(q, name, group)
    list[#list + 1] = {
      group = group, queued = queued, rate_limited_until = cooldown_until > q.now and cooldown_until or nil,
    }
  end
  return list
end

local function paused_groups(q)
  local total, list = overrides.paused(q, LISTED)
  for i, group in ipairs(list) do
    local queued = 0
    -- The field `priorities` has an entry for each task name that may have groups with parked tasks.
    for name in pairs(config.read(q).priorities or {}) do queued = queued + round_robin.size(q, name, group) end
    list[i] = { group = group, pause = (overrides.get(q, group) or {}).paused, queued = queued }
  end
  return total, list
end

local function of_task(q, name)
  local function own(field) return (config.read(q)[field] or {})[name] end
  return {
    task = name, declared_concurrency = own('declared_concurrency'), concurrency_override = own('concurrency_override'),
    declared_rate = own('declared_rate'), rate_override = own('rate_override'),
    rate_limited_until = own('cooldown_until'),
    -- Zeros: the task has groups, but no limits for them.
    groups = own('groups') or (own('priorities') and { 0, 0, 0, 0 }),
    running = permits.count(q, name), throttled = eligible.throttled(q, name),
    queued_groups = round_robin.count(q, name), busiest_groups = largest_groups(q, name),
  }
end

return protocol.operation(function(q)
  -- Unlike the field of that name, the key `priorities` lists the priorities that have a stream.
  local config_text, priorities = unpack(redis.call('MGET', q.root .. 'limits', q.root .. 'priorities'))
  config.load(q, config_text)
  cooldowns.drop_ended(q)
  local all = config.read(q)
  local reply = {
    paused = all.paused, max_depth = all.max_depth, concurrency = all.concurrency, rate = all.rate, tasks = {},
  }
  reply.declared = all.queue_declared
  reply.depth, reply.running = ready.depth(q, priorities or '')
  reply.held_group_count, reply.held_groups = order.held_groups(q, LISTED)
  for _, held in ipairs(reply.held_groups) do held.dead_letter = queue.full_id(q, held.dead_letter) end
  reply.paused_group_count = 0
  reply.overridden_group_count = 0
  if all.has_overrides then
    reply.paused_group_count, reply.paused_groups = paused_groups(q)
    reply.overridden_group_count = overrides.count(q)
  end

  for name in pairs(config.names(q)) do table.insert(reply.tasks, of_task(q, name)) end
  return reply
end)
