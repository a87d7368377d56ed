-- begin_once.lua: begins work that is done at most once per key.
-- KEYS   1 root
-- ARGV   1 key, 2 entry of the attempt, 3 its worker, 4 number of the run
-- Reply  `begun`, `busy` (another attempt does it), `lost` (the attempt has lost its lease), or `done` and the result

local once = require('once')
local ready = require('ready')
local workers = require('workers')

return function(KEYS, ARGV)
  local q, key, entry, worker, run = { root = KEYS[1] }, unpack(ARGV)
  if not workers.holds(q, entry, worker) then return { 'lost' } end
  local work, result = once.read(q, key)
  if work and work.done then return { 'done', result } end
  if work and work.entry ~= entry and ready.holder(q, work.entry) then return { 'busy' } end
  once.write(q, key, entry, run)
  return { 'begun' }
end
