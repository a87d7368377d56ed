-- consumer_groups.lua: replaces consumer groups that another program has deleted. The tasks that were running must start again.
-- In most streams they do, because a new consumer group reads all entries. Tasks with a group must return to their lanes.
--
-- While claims do that in batches, the `rebuilding` field of the configuration has by stream the id from which they continue.

local config = require('limits/config')
local limits = require('limits')
local ready = require('ready')
local tasks = require('tasks')

local consumer_groups = {}

-- Creates the consumer group of a stream.
function consumer_groups.replace(q, priority)
  redis.pcall('XGROUP', 'CREATE', q.root .. 'p' .. priority, ready.GROUP, '0', 'MKSTREAM')
  if not ready.UNGROUPED[priority] then return end
  local all = config.read(q)
  all.rebuilding = all.rebuilding or {}
  all.rebuilding[priority] = '-'
  config.write(q)
end

-- Checks the streams of tasks with a group. No claim uses them while all groups are at their limits.
function consumer_groups.check(q, priorities)
  for priority in string.gmatch(priorities, '[23]%d') do
    if not ready.group(q.root .. 'p' .. priority) then consumer_groups.replace(q, priority) end
  end
end

-- Parks the next `count` tasks again, unless they are running.
function consumer_groups.rebuild(q, count)
  local all = config.read(q)
  local priority, from = next(all.rebuilding)
  local page = redis.call('XRANGE', q.root .. 'p' .. priority, from, '+', 'COUNT', count)
  for _, found in ipairs(page) do
    local task = tasks.open(priority .. '-' .. found[1], found[2])
    if not ready.holder(q, task.entry) then
      limits.park(q, task.entry, task.name, task.options.group)
      limits.revoke(q, task)
    end
  end

  all.rebuilding[priority] = page[count] and '(' .. page[count][1]
  if not next(all.rebuilding) then all.rebuilding = nil end
  config.write(q)
end

return consumer_groups
