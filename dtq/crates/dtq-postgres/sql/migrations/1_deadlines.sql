-- To format 2. Stores of formats 1 and 2, and of all earlier ones, may call themselves version 1. Their columns tell
-- them apart.
CASE (
    SELECT md5(string_agg(concat_ws(' ', relname, attname, typname), ',' ORDER BY relname, attname))
    FROM pg_class JOIN pg_attribute ON attrelid = pg_class.oid JOIN pg_type ON pg_type.oid = atttypid
    WHERE relnamespace = '@schema@'::regnamespace AND attnum > 0 AND relname = ANY (
        '{queues, claim_states, cleanups, failed_chores, tasks, requests, merged_calls, reports, log_chunks, workflows,
          history, steps, parents, cancellations, keys, order_members, limits, group_states, group_overrides, turns,
          once, schedules, receipts, identity, changes, totals, event_batches, audit, members, versions, duties,
          definitions, manifests, locks, series, sessions}'))
WHEN 'f5068dbfc24eb3f1b5fa66eee7b1cbe9' THEN
    -- It has format 2 already, and its programs keep working.
    NULL;
WHEN '624ca43fc696020449c68c37325dceee' THEN
    -- This ends an autovacuum, and blocks no query.
    LOCK tasks, parents IN SHARE UPDATE EXCLUSIVE MODE;
    -- The application's queries queue up behind a request for an exclusive lock, so each try is short.
    SET LOCAL lock_timeout = '50ms';
    FOR _try IN 1..12 LOOP
        BEGIN
            IF _try <= 4 THEN
                DROP INDEX IF EXISTS tasks_urgent;
            ELSE
                -- The application's transactions may overlap without end. This needs no lock that they have.
                ALTER INDEX IF EXISTS tasks_urgent RENAME TO tasks_urgent_of_format_1;
            END IF;
            ALTER TABLE parents ADD deadline timestamptz, ADD first_claimed_at timestamptz;
            EXIT;
        EXCEPTION WHEN lock_not_available THEN
            IF _try = 12 THEN
                RAISE lock_not_available USING MESSAGE = 'the upgrade waits for a transaction or a dump that has read '
                    || 'the table @name@.parents';
            END IF;
            PERFORM pg_sleep(0.2);
        END;
    END LOOP;
    CREATE OR REPLACE FUNCTION oldest_version() RETURNS int RETURN 2;
ELSE
    RAISE SQLSTATE 'DQ000' USING MESSAGE =
        'its tables are older than any format that dtq can upgrade, or were changed by hand; undo such a change, or '
        || 'finish its tasks with the program that wrote it, and give this one another schema=NAME in the URL';
END CASE;
