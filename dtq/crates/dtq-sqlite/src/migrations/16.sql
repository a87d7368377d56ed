ALTER TABLE tasks ADD deadline INTEGER;
ALTER TABLE tasks ADD first_claimed INTEGER;
ALTER TABLE tasks ADD prunable INTEGER NOT NULL DEFAULT -256;

-- Each record gets the size that format 15 has added to `queue_states.retained` for it. The statuses are `succeeded`,
-- `failed`, `cancelled` and `expired`, and 544 is the flags STEP and STARTED.
UPDATE tasks SET prunable = length(payload) + iif(keyed, 0, 150 + coalesce(length(result), 0) + coalesce(
    (SELECT min(max(log_end, 0), 262144) FROM reports WHERE task = tasks.seq), 0))
WHERE status IN (6, 7, 9, 10) AND requeued_at = 0 AND (status = 6 OR flags & 544 <> 544)
  AND (NOT keyed OR length(payload) > 256);

-- In format 15, a requeue has started the time to live again.
UPDATE tasks SET ttl_from = requeued_at WHERE ttl_ms IS NOT NULL AND ttl_from IS NULL AND requeued_at > enqueued_at;

DROP INDEX tasks_by_expiry;
CREATE INDEX tasks_by_expiry ON tasks (queue, (coalesce(ttl_from, enqueued_at) + ttl_ms), seq)
    WHERE ttl_ms < 99999999999999 AND status = 3 AND flags & 640 = 0;
DROP INDEX tasks_urgent;
CREATE INDEX tasks_urgent ON tasks (queue, coalesce(new_priority, priority), key)
    WHERE status IN (2, 5) AND coalesce(new_priority, priority) > 0;
CREATE INDEX attempts_of_unfinished_sagas ON attempts (task) WHERE kind = 'cleanup';
