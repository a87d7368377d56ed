-- Changes the functions and types of earlier formats that cannot be replaced in place. This is part of install.sql,
-- which creates the current ones right afterwards.

DROP FUNCTION IF EXISTS differing_calls;
DROP FUNCTION IF EXISTS json_error(jsonb, int), has_too_many_signals(bigint, bigint);
DROP FUNCTION IF EXISTS share_level, start_some, has_ungrouped(queues, int);
DROP FUNCTION IF EXISTS first_of_each_name(claim, queues, int, int), start_unrestricted(claim, queues, int, int);
-- These changed one task at a time.
DROP FUNCTION IF EXISTS
    append_entries(bigint, text[]), apply_action(tasks, action, bytea), concerns_others(boolean, boolean, boolean),
    prunable_size(tasks, bytea), record_change(tasks, text, status, status, bigint), release_keys(bigint[]),
    save(tasks), use_rates(queues, limits, text, bigint), wake(bigint, bigint),
    change_task, delay, dequeue, discard_dead_letter, end_lost_attempt, fail, finish, finish_as_cancelled,
    finish_as_superseded, follow_up, make_ready, promote, promote_if_due, release_task, requeue, reschedule,
    return_to_front, revive, set_status, settle_successes, start_if_first, supersede, supersede_run CASCADE;

-- A dead letter that holds its group or owes a cleanup no longer expires. This is no step of its own, because only the
-- new functions can tell it from the others. See `lasting_offset`.
UPDATE tasks SET delete_at = delete_at + (1::bigint << 46) * interval '1 ms'
WHERE _installed = 1 AND queue = ANY (ARRAY(SELECT id FROM queues)) AND status = 'dead_lettered'
  AND delete_at IS NOT NULL AND discarded_at IS NULL
  AND (EXISTS (SELECT FROM order_members WHERE task = tasks.id AND held_until IS NOT NULL)
       OR workflow_started AND failures[cardinality(failures)] ->> 'kind' IN ('cleanup', 'unknown_task'));

-- Format 1, whose programs the first step has shut out.
IF _installed = 1 AND oldest_version() > 1 THEN
    ALTER TYPE action ADD ATTRIBUTE max_crashes bigint, ADD ATTRIBUTE ttl_ms bigint, ADD ATTRIBUTE retention_ms bigint,
                      ADD ATTRIBUTE dead_letter boolean;
    ALTER TYPE new_step ADD ATTRIBUTE deadline_ms bigint;
    DROP TYPE IF EXISTS claim, candidate CASCADE;
    -- The `store migrate` of a program of format 2 may have added its own functions beside those with the same names.
    FOREACH _statement IN ARRAY ARRAY(
        SELECT format('DROP FUNCTION IF EXISTS %s CASCADE', oid::regprocedure) FROM pg_proc
        WHERE pronamespace = _namespace AND proname = ANY (
            '{delete_details, has_history, is_first, leave_turns, log_size, new_due_time, note_free_permits,
              protects_steps, prunable_size, restart_schedule, resume, suspend}'))
    LOOP
        EXECUTE _statement;
    END LOOP;

    -- The public function loses a parameter, and keeps its grants.
    ALTER FUNCTION signal(text, anycompatible, text, text, text, text) RENAME TO signal_of_format_1;
    CREATE OR REPLACE FUNCTION signal(
        name text, value anycompatible DEFAULT 'null'::jsonb,
        id text DEFAULT NULL, task text DEFAULT NULL, key text DEFAULT NULL
    ) RETURNS void LANGUAGE plpgsql AS 'BEGIN END';
    REVOKE ALL ON FUNCTION signal FROM PUBLIC;
    FOR _statement IN
        SELECT format('GRANT EXECUTE ON FUNCTION signal TO %s %s',
                      CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
                      CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END)
        FROM pg_proc, aclexplode(proacl) WHERE pg_proc.oid = 'signal_of_format_1'::regproc
    LOOP
        EXECUTE _statement;
    END LOOP;
    BEGIN
        DROP FUNCTION signal_of_format_1;
    EXCEPTION WHEN dependent_objects_still_exist THEN
        -- A function or a view of the application keeps calling it.
        NULL;
    END;
END IF;
