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
