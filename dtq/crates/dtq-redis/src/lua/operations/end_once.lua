-- end_once.lua: ends work that is done at most once per key.
-- KEYS   1 root
-- ARGV   1 key, 2 entry of the attempt, 3 its worker, 4 number of the run; if it was done: 5 for how many ms the result
--        is kept, 6 result
-- Reply  1 if the work belonged to this run, else 0

local once = require('once')
local workers = require('workers')

return function(KEYS, ARGV)
  local q, key, entry, worker, run, retention, result = { root = KEYS[1] }, unpack(ARGV)
  local work = once.read(q, key)
  if not work or work.entry ~= entry or work.run ~= run then return 0 end
  if work.done then return retention and 1 or 0 end -- an earlier copy of this call
  if not retention then
    redis.call('DEL', q.root .. 'once:' .. key)
    return 1
  end
  if not workers.holds(q, entry, worker) then return 0 end
  once.write(q, key, entry, run, result, retention)
  return 1
end
