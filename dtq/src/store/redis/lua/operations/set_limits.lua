-- set_limits.lua: changes limits. Running tasks continue, and count.
-- KEYS   1 root
-- ARGV   1 target (empty: nothing for the audit log), 2 actor and 3 reason, then for each limit: `depth`,
--        `concurrency`, `rate`, `set`, `declared`, `set_rate`, `declared_rate` or `groups`, the task name (empty for the
--        first three), and the limit (-1: unlimited, empty: none of this kind; a rate: starts, seconds and burst; for
--        groups: a concurrency limit and a rate)

local limits = require('limits')
local queue = require('queue')
local ready = require('ready')

-- Returns a limit from its text, and whether it differs from the former one.
local function parse(text, before)
  local numbers = {}
  for number in string.gmatch(text, '%-?%d+') do numbers[#numbers + 1] = tonumber(number) end
  local value = numbers[2] and numbers or numbers[1]
  return value, cjson.encode({ value }) ~= cjson.encode({ before })
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1])
  local all, names, changed, is_new = limits.read(q), {}, false, false
  local changed_groups = {}
  for i = 4, #ARGV, 3 do
    local is_other
    local field, name, text = ARGV[i], ARGV[i + 1], ARGV[i + 2]
    if name == '' then
      local had_limit = all[field]
      all[field], is_other = parse(text, had_limit)
      is_new = is_new or field == 'concurrency' and all[field] and not had_limit
    else
      local had_limit = limits.of(q, name)
      all[field] = all[field] or {}
      -- While tasks wait in groups, their limits end, but not their turns. Workers declare this again and again.
      if field == 'groups' and text == '' and redis.call('EXISTS', q.root .. 'groups:' .. name) == 1 then text = '0 0 0 0' end
      all[field][name], is_other = parse(text, all[field][name])
      is_new = is_new or field == 'groups' and is_other and text ~= '' and all[field][name][1] > 0
      is_new = is_new or limits.of(q, name) and not had_limit
      names[#names + 1] = name
      if field == 'groups' and is_other then changed_groups[#changed_groups + 1] = name end
    end
    changed = changed or is_other
  end
  if not changed then return end
  if is_new then all.adopt = ready.SUSPECTS .. ' -' end
  for _, name in ipairs(names) do
    all.freed = all.freed or not limits.of(q, name) and redis.call('EXISTS', q.root .. 'waiting:' .. name) == 1 or nil
  end
  limits.write(q)
  if all.adopt then limits.adopt(q) end
  for _, name in ipairs(changed_groups) do limits.update_turns(q, name) end
  for _, name in ipairs(names) do
    if not limits.of(q, name) then redis.call('DEL', q.root .. 'permits:' .. name) end
    limits.touch(q, name)
  end
  if ARGV[1] ~= '' then queue.audit(q, 'set_limits', ARGV[1], 0, { ARGV[2], ARGV[3] }) end
  queue.notify(q)
  queue.close(q)
end
