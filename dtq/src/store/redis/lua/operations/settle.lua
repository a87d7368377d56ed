-- settle.lua: settles attempts.
-- KEYS   1 root
-- ARGV   1 bound of the event stream, then for each attempt: entry, task id, attempt number, outcome (see
--        attempt.lua), when it began, delay in ms or empty, kind of failure or empty, text: the failure, the reason,
--        or `=` and the result, or empty
-- Reply  for each attempt that did not end as wanted: its position in the call, from 1, and
--        the status of its task, or `stale` if nothing changed. Then 0 and the name of each peer that has new
--        transfers (see transfers.lua).
--
-- Each attempt has an entry of its own, so a lease is current as long as the entry exists. No two attempts are of one
-- task. After a server lost its last writes, it may have delivered an entry again, to another worker. Then the first
-- settlement counts.

local attempt = require('attempt')
local queue = require('queue')
local ready = require('ready')
local tasks = require('tasks')

local ARGS_PER_ATTEMPT = 8

-- The statuses that an outcome can lead to, each with the number of attempts that are added by then.
local LEADS_TO = {
  succeeded = { succeeded = 0 },
  retry = { retrying = 0, queued = 1, running = 1 },
  snooze = { delayed = 0 },
  rate_limited = { queued = 0, running = 0 },
  suspend = { waiting = 0, queued = 0, running = 0 }, -- Its attempts count from 1 again.
  release = { queued = 0, running = 0 },
  failed = { failed = 0, dead_lettered = 0 },
  cancelled = { cancelled = 0 },
}

-- Returns the reply for an attempt that has already ended: nil if an earlier copy of this call ended it.
local function ended_before(q, entry, id, number, outcome)
  local task = tasks.find(q, id)
  if task and task.record.from == entry then
    local added = LEADS_TO[outcome][task.status]
    if added and (outcome == 'suspend' or added == task.attempt - number) then return nil end
    if task.record.cancel and task.status == 'cancelled' and outcome ~= 'succeeded' then return 'cancelled' end
  end
  if task then queue.event(q, 'duplicate_absorbed', id, number) end
  return 'stale'
end

return function(KEYS, ARGV)
  local q = queue.open(KEYS[1], ARGV[1])
  local entries = {}
  local ids = {}
  for i = 2, #ARGV, ARGS_PER_ATTEMPT do
    entries[#entries + 1] = ARGV[i]
    ids[#ids + 1] = ARGV[i + 1]
  end
  local found = ready.read_many(q, entries)
  local records = tasks.records(q, ids)
  local reply = {}
  for n, entry in ipairs(entries) do
    local number, outcome, started, delay, kind, text = unpack(ARGV, ARGS_PER_ATTEMPT * n - 4, ARGS_PER_ATTEMPT * n + 1)
    local status
    if found[n] then
      local task = tasks.open(entry, found[n])
      tasks.attach(task, records[n])
      local is_requested = task.record.cancel and outcome ~= 'succeeded'
      if outcome == 'succeeded' then text = text ~= '' and string.sub(text, 2) or nil end
      status = attempt.close(q, task, outcome, tonumber(started), tonumber(delay), kind, text)
      if not is_requested then status = nil end
    else
      status = ended_before(q, entry, ids[n], tonumber(number), outcome)
    end
    if status then
      reply[#reply + 1] = n
      reply[#reply + 1] = status
    end
  end
  for peer in pairs(q.peers or {}) do
    reply[#reply + 1] = 0
    reply[#reply + 1] = peer
  end
  queue.close(q)
  return reply
end
