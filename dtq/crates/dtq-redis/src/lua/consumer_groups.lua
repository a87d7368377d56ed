-- consumer_groups.lua: replaces consumer groups that another program has deleted. The tasks that were running must
-- start again. In most streams they do, because a new consumer group reads all entries. Parked tasks must return to
-- their lanes. The same rebuild restores lanes that another program has deleted.
--
-- Claims rebuild the lanes in batches. Meanwhile, the `rebuilding` field of the configuration maps each stream to the
-- id at which the next batch begins.

local config = require('limits/config')
local eligible = require('limits/eligible')
local limits = require('limits')
local parked = require('limits/parked')
local ready = require('ready')
local round_robin = require('limits/round_robin')
local tasks = require('tasks')

local consumer_groups = {}

local function begin_rebuild(q, priority)
  local all = config.read(q)
  all.rebuilding = all.rebuilding or {}
  all.rebuilding[priority] = '-'
  config.write(q)
end

-- Creates the consumer group of a stream.
local function replace(q, priority)
  -- Fails if the group already exists.
  redis.pcall('XGROUP', 'CREATE', ready.key(q, priority), ready.GROUP, '0', 'MKSTREAM')
  if ready.UNPARKED[priority] then begin_rebuild(q, priority) end
end

-- Runs a command that needs the consumer group of a stream, and replaces that group if it is missing.
function consumer_groups.call(q, priority, ...)
  local reply = redis.pcall(...)
  if not (reply and reply.err) then return reply end
  replace(q, priority)
  return redis.call(...)
end

local function has_lanes(q)
  for name in pairs(config.names(q)) do
    if round_robin.count(q, name) > 0 or parked.count(q, name) > 0 then return true end
  end
  return eligible.any(q)
end

-- Checks the streams of parked tasks. No claim uses them while all lanes are at their limits, or are lost.
function consumer_groups.check(q, priorities)
  for priority in string.gmatch(priorities, ready.PARKED_PATTERN) do
    local stream = ready.key(q, priority)
    local length = redis.call('XLEN', stream)
    if length > 0 then
      local group = ready.group(stream)
      if not group then
        replace(q, priority)
      elseif length > group.pending and not config.read(q).rebuilding and not has_lanes(q) then
        begin_rebuild(q, priority) -- The stream contains parked tasks, but no lane does.
      end
    end
  end
end

-- Parks the next `count` tasks again, unless they are running.
function consumer_groups.rebuild(q, count)
  local all = config.read(q)
  local priority, from = next(all.rebuilding)
  local page = redis.call('XRANGE', ready.key(q, priority), from, '+', 'COUNT', count)
  for _, found in ipairs(page) do
    local task = tasks.load(q, priority .. '-' .. found[1], found[2])
    if not ready.owner(q, task.entry) then
      all.has_parked = true
      -- An earlier release may have parked begun work among the other tasks.
      if tasks.is_begun(task) then parked.remove(q, task.name, parked.member_of(task.entry)) end
      limits.park(q, task)
      limits.revoke(q, task)
    end
  end

  all.rebuilding[priority] = page[count] and '(' .. page[count][1]
  if not next(all.rebuilding) then all.rebuilding = nil end
  config.write(q)
end

return consumer_groups
