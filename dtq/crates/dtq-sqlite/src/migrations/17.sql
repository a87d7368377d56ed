ALTER TABLE queue_states RENAME retained TO retained_bytes;
ALTER TABLE queue_states ADD retained INTEGER NOT NULL DEFAULT 0;
CREATE TRIGGER refuse_old_programs BEFORE UPDATE OF retained ON queue_states BEGIN
    SELECT RAISE(ABORT, 'a newer version of dtq has upgraded the file; upgrade this program');
END;

-- The trigger does not stop renewals, so an old worker would keep the tasks that it can no longer settle. With another
-- token, its leases expire. Status 4 is `running`.
UPDATE tasks SET token = token - 1 WHERE queue IN (SELECT id FROM queues) AND status = 4;

ALTER TABLE schedules ADD covered_until TEXT;

-- A dead letter that holds its group or owes a cleanup no longer expires. Status 8 is `dead_lettered`, and
-- the flag 512 is that of a started workflow.
UPDATE tasks SET key = key | (1 << 46)
WHERE queue IN (SELECT id FROM queues) AND status = 8 AND (
    seq IN (SELECT task FROM group_order WHERE held_until IS NOT NULL)
    OR flags & 512 AND (SELECT kind FROM attempts WHERE task = seq ORDER BY n DESC LIMIT 1)
                       IN ('cleanup', 'unknown_task'));

-- Format 16 marks the group of a unique key with a slash after the task name.
DROP INDEX group_order_by_position;
DROP INDEX group_order_by_key;
ALTER TABLE group_order ADD is_key INTEGER NOT NULL DEFAULT 0;
UPDATE group_order SET is_key = 1, name = rtrim(name, '/') WHERE name LIKE '%/';
UPDATE latest_calls SET name = rtrim(name, '/');
CREATE INDEX group_order_by_position ON group_order (queue, is_key, name, grp, position) WHERE position IS NOT NULL;
CREATE INDEX group_order_by_key ON group_order (grp) WHERE is_key = 1;

ALTER TABLE workflows ADD first_call BLOB;
