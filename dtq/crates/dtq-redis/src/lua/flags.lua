-- flags.lua: the field `flags` in the record of a task. It has one letter for each flag, which only this file knows.

local flags = {
  -- Data outside the record, see reports.lua and workflows.lua.
  REPORTS = 'p',
  LOG = 'l',
  CHECKPOINT = 'c',
  WORKFLOW_KEYS = 'f',
  WAITERS = 'w', -- A step that did not create the task has waited for it, or has received its failure.

  STARTED_WORKFLOW = 'h',
  ATTEMPTED = 'a', -- An attempt has ended without success. Only a task that a step may wait for has this flag.

  -- Who needs the task of a step, see `StepStore::cancel_steps`.
  CREATOR_LEFT = 'x', -- The step that created the task no longer needs it.
  JOINED = 'o', -- A caller that is not a step needs the task.
  WANTS_DEAD_LETTER = 'd', -- That caller wants a dead letter.
}

function flags.has(task, flag)
  return task.record.flags ~= nil and string.find(task.record.flags, flag, 1, true) ~= nil
end

-- Sets a flag, and returns whether it is new. The caller writes the record.
function flags.set(task, flag)
  if flags.has(task, flag) then return false end
  task.record.flags = (task.record.flags or '') .. flag
  return true
end

function flags.clear(task, flag)
  if task.record.flags then task.record.flags = string.gsub(task.record.flags, flag, '') end
end

return flags
