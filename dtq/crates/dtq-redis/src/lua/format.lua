-- format.lua: the version of a queue's keys. Each queue has its own, because a call on a cluster can read only one.
--
--   format   string: the version, and the oldest one whose programs may still use the keys, such as `5 4`. A queue gets
--            it with its first data. Data without it has format 1 or 2, whose programs never read it.
--
-- The keys that belong to no queue have a version too. operations/migrate.lua upgrades the keys.

-- Increment VERSION with each change of a key or a value. Raise OLDEST if earlier programs cannot use the result.
local VERSION = 4
local OLDEST = 4

local format = {}

local CURRENT = VERSION .. ' ' .. OLDEST

-- Returns whether a queue has had a task, a schedule or a manual action.
local function has_data(root)
  return redis.call('EXISTS', root .. 'events', root .. 'schedules', root .. 'audit') > 0
end

-- Returns `usable`, `new` if the queue has no data, `older` if it needs a migration, or `newer`. Also returns the
-- stored version.
function format.read(root)
  local stored = redis.call('GET', root .. 'format')
  if stored == CURRENT then return 'usable' end
  if not stored then return has_data(root) and 'older' or 'new', 1 end

  local version, oldest = string.match(stored, '^(%d+) (%d+)$')
  if not version or tonumber(oldest) > VERSION then return 'newer', version or stored end
  return tonumber(version) < VERSION and 'older' or 'usable', tonumber(version)
end

-- Refuses earlier programs, before the keys of a version are migrated.
function format.close(root, version)
  redis.call('SET', root .. 'format', version .. ' ' .. OLDEST)
end

function format.write(root)
  redis.call('SET', root .. 'format', CURRENT)
end

-- Returns the reply of `run`, or an error reply if the keys have another format. errors.rs knows its codes.
function format.guard(root, run)
  local state, version = format.read(root)
  if state == 'usable' then return run() end
  if state ~= 'new' then
    local text = 'DTQ%s the keys %s* have format %s, and this program has %d'
    return { err = string.format(text, string.upper(state), root, version, VERSION) }
  end

  local reply = run()
  if has_data(root) then format.write(root) end
  return reply
end

return format
