-- get_limits.lua: returns the limits of a queue and whether it is paused.
-- KEYS   1 root
-- ARGV   1 number of groups to return for each name
-- Reply  the configuration (JSON, see ../limits/config.lua), the held groups (see ../order.lua), then for each limited
--        name: the name, the number of running tasks, the number of parked tasks without a group, the number of groups with
--        parked tasks, and a list of the largest groups: group, number of parked tasks, and the end of its hold or 0

local config = require('limits/config')
local eligible = require('limits/eligible')
local holds = require('limits/holds')
local order = require('order')
local parked = require('limits/parked')
local permits = require('limits/permits')
local queue = require('queue')
local round_robin = require('limits/round_robin')

local function largest_groups(q, name, count)
  local largest = round_robin.largest(q, name, count)
  local list = {}
  for i = 1, #largest, 2 do
    local held_until = holds.group_until(q, name, largest[i])
    table.insert(list, largest[i])
    table.insert(list, tonumber(largest[i + 1]))
    table.insert(list, held_until > q.now and held_until or 0)
  end
  return list
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  holds.drop_ended(q)
  local names = config.names(q)
  for _, name in ipairs(eligible.names(q)) do names[name] = true end

  local reply = { cjson.encode(config.read(q)), order.held_groups(q, ARGV[1]) }
  for name in pairs(names) do
    table.insert(reply, name)
    table.insert(reply, permits.count(q, name))
    table.insert(reply, parked.count(q, name))
    table.insert(reply, round_robin.count(q, name))
    table.insert(reply, largest_groups(q, name, ARGV[1]))
  end
  return reply
end
