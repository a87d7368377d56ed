ALTER TABLE tasks ADD dead_place INTEGER;
ALTER TABLE tasks ADD payload_hash INTEGER;
ALTER TABLE tasks ADD submitter TEXT;
ALTER TABLE receipts ADD hash INTEGER;
ALTER TABLE once ADD step TEXT;
CREATE INDEX once_by_step ON once (step) WHERE step IS NOT NULL;

-- Format 17 lists dead letters by their key, which has bit 46 set if they do not expire. Status 8 is `dead_lettered`,
-- and 12 is that of a discarded one.
UPDATE tasks
SET dead_place = key & ~(1 << 46),
    key = iif(key & (1 << 46), 99999999999999, max(key, finished_at + min(retention_ms, 99999999999999)))
WHERE queue IN (SELECT id FROM queues) AND status IN (8, 12);
CREATE INDEX tasks_dead ON tasks (queue, dead_place) WHERE status = 8;

-- Kind 2 is an idempotency key, and `until` is 0 for a task's own one.
UPDATE keys SET expires_at = 9223372036854775807
WHERE kind = 2 AND until = 0 AND is_owner = 1
  AND task IN (SELECT seq FROM tasks WHERE queue IN (SELECT id FROM queues) AND status IN (8, 12));
UPDATE tasks SET submitter = substr(own.rest, 1, instr(own.rest, ':') - 1)
FROM (SELECT task, substr(key, instr(key, '/') + length('/dtq-submitter:')) AS rest FROM keys
      WHERE kind = 2 AND until = 0 AND substr(key, instr(key, '/')) GLOB '/dtq-submitter:*') AS own
WHERE seq = own.task;

-- Format 17 has an order for each task name. `default_order` has the rule for its new name.
ALTER TABLE group_order ADD place INTEGER;
UPDATE group_order
SET place = position,
    name = coalesce((SELECT replace(replace(json ->> 'group', '{', ''), '}', '') FROM definitions
                     WHERE definitions.name = group_order.name AND json_valid(json)), name)
WHERE is_key = 0;

-- Format 17 has the awaited signals only in a sentence, such as `charge, signal approved, signal stop`.
ALTER TABLE workflows ADD awaited_signals TEXT NOT NULL DEFAULT '[]';
UPDATE workflows SET awaited_signals = (
    SELECT json_group_array(substr(value, length('signal ') + 1))
    FROM json_each('[' || replace(json_quote(waits), ', ', '","') || ']') WHERE value GLOB 'signal *')
WHERE waits GLOB '*signal *';

ALTER TABLE schedules RENAME covered_until TO progress;
ALTER TABLE schedules ADD edits TEXT;
ALTER TABLE schedules ADD recent_tasks TEXT;
