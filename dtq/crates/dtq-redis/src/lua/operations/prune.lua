-- prune.lua: prunes records of finished tasks, see ../retained.lua.
-- KEYS   1 root
-- ARGV   1 bytes to keep, 2 minimum age in ms; for a manual action also 3 target, 4 actor and 5 reason for the audit log
-- Reply  number of pruned records, their size in bytes, size of the records that are left

local queue = require('queue')
local retained = require('retained')

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local count, freed, kept = retained.prune(q, tonumber(ARGV[1]), tonumber(ARGV[2]))
  if count > 0 and ARGV[3] then queue.audit(q, 'prune', ARGV[3], count, { ARGV[4], ARGV[5] }) end
  queue.close(q)
  return { count, freed, kept }
end
