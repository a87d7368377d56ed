-- To format 3. Its orders and keys have other rules, which earlier programs would break.
-- This ends an autovacuum, and blocks no query.
LOCK tasks, workflows, receipts, once, schedules IN SHARE UPDATE EXCLUSIVE MODE;
FOR _try IN 1..12 LOOP
    -- The application's queries queue up behind a request for an exclusive lock, so the first tries are short.
    PERFORM set_config('lock_timeout', CASE WHEN _try <= 8 THEN '50ms' ELSE '500ms' END, true);
    BEGIN
        ALTER TABLE tasks ADD dead_place timestamptz, ADD order_position bigint, ADD order_name text COLLATE "C",
                          ADD submitter text, ADD keeps_record boolean NOT NULL DEFAULT false;
        ALTER TABLE workflows ADD awaited_signals jsonb NOT NULL DEFAULT '[]';
        ALTER TABLE receipts ADD hash bigint, ADD call bigint, ADD reply json;
        ALTER TABLE once ADD step text COLLATE "C";
        ALTER TABLE schedules RENAME covered_until TO progress;
        ALTER TABLE schedules ADD edits text, ADD recent_tasks text;
        DROP INDEX IF EXISTS tasks_of_unfinished_sagas, tasks_urgent_of_format_1;
        EXIT;
    EXCEPTION WHEN lock_not_available THEN
        IF _try = 12 THEN
            RAISE lock_not_available USING MESSAGE = 'the upgrade waits for a transaction or a dump that has read '
                || 'the table @name@.tasks';
        END IF;
        PERFORM pg_sleep(0.2);
    END;
END LOOP;
CREATE OR REPLACE FUNCTION oldest_version() RETURNS int RETURN 3;
