-- steps.lua: returns a part of the unfinished steps of a workflow.
-- KEYS   1 root
-- ARGV   1 task id, 2 cursor, first 0
-- Reply  next cursor, or 0; a list with the field and the link of each step (see workflows.lua)

return function(KEYS, ARGV)
  return redis.call('HSCAN', KEYS[1] .. 'steps:' .. ARGV[1], ARGV[2], 'COUNT', 1000)
end
