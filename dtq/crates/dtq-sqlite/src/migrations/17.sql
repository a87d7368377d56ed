ALTER TABLE queue_states RENAME retained TO retained_bytes;
ALTER TABLE queue_states ADD retained INTEGER NOT NULL DEFAULT 0;
CREATE TRIGGER refuse_old_programs BEFORE UPDATE OF retained ON queue_states BEGIN
    SELECT RAISE(ABORT, 'a newer version of dtq has upgraded the file; upgrade this program');
END;

-- The trigger does not stop renewals, so an old worker would keep the tasks that it can no longer settle. With another
-- token, its leases expire. Status 4 is `running`.
UPDATE tasks SET token = token - 1 WHERE queue IN (SELECT id FROM queues) AND status = 4;
