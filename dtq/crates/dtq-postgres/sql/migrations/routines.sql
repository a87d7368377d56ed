-- Changes the functions and types of earlier formats that cannot be replaced in place. This is part of install.sql,
-- which creates the current ones right afterwards.

DROP FUNCTION IF EXISTS differing_calls, queue_locks;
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

-- Format 1, whose programs the first step has shut out.
IF _installed = 1 AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'action'::regclass AND attname = 'ttl_ms')
THEN
    ALTER TYPE action ADD ATTRIBUTE max_crashes bigint, ADD ATTRIBUTE ttl_ms bigint, ADD ATTRIBUTE retention_ms bigint,
                      ADD ATTRIBUTE dead_letter boolean;
    ALTER TYPE new_step ADD ATTRIBUTE deadline_ms bigint;
    DROP TYPE IF EXISTS claim, candidate CASCADE;
    -- The `store migrate` of a program of format 2 may have added its own functions beside those with the same names.
    DROP FUNCTION IF EXISTS signal(text, anycompatible, text, text, text);
    FOREACH _statement IN ARRAY ARRAY(
        SELECT format('DROP FUNCTION IF EXISTS %s CASCADE', oid::regprocedure) FROM pg_proc
        WHERE pronamespace = _namespace AND proname = ANY (
            '{delete_details, has_history, is_first, leave_turns, log_size, new_due_time, note_free_permits,
              protects_steps, prunable_size, restart_schedule, resume, suspend}'))
    LOOP
        EXECUTE _statement;
    END LOOP;
END IF;

IF _installed < 3 THEN
    ALTER TYPE call ADD ATTRIBUTE other_hashes bigint[], ADD ATTRIBUTE replaces_failed boolean,
                    ADD ATTRIBUTE submitter text, ADD ATTRIBUTE order_name text, ADD ATTRIBUTE keeps_record boolean,
                    ADD ATTRIBUTE refusal text;
    ALTER TYPE action ADD ATTRIBUTE signal text;
    IF to_regtype('placement') IS NOT NULL THEN
        ALTER TYPE placement ADD ATTRIBUTE order_position bigint;
    END IF;
    ALTER TYPE argument ADD ATTRIBUTE is_default boolean, ADD ATTRIBUTE is_compared boolean;
    DROP FUNCTION IF EXISTS lasting_offset, dead_letter_place, conflict_of_repeat, add_receipt, add_key_options CASCADE;
    DROP FUNCTION IF EXISTS cover_period, declare_schedule, run_schedule, store_schedule;
    DROP TYPE IF EXISTS schedule_run;

    -- The public functions get other parameters, and keep their grants.
    FOR _function IN
        SELECT pg_proc.oid, proname, proacl, format('%s_of_format_%s', proname, _installed) AS old_name, parameters
        FROM pg_proc JOIN (VALUES
            ('signal', 'name text, value anycompatible, id text, task text, key text, idempotency_key text) '
                       'RETURNS void'),
            ('enqueue', 'task text, arguments anycompatible, priority int, delay interval, due_at timestamptz, '
                        'group_name text, idempotency_key text, unique_key text, metadata jsonb, '
                        'replace_failed boolean) RETURNS text')
        ) AS new (name, parameters) ON name = proname WHERE pronamespace = _namespace
    LOOP
        EXECUTE format('ALTER FUNCTION %s RENAME TO %I', _function.oid::regprocedure, _function.old_name);
        EXECUTE format($f$CREATE OR REPLACE FUNCTION %I(%s LANGUAGE plpgsql AS 'BEGIN END'$f$,
                       _function.proname, _function.parameters);
        EXECUTE format('REVOKE ALL ON FUNCTION %I FROM PUBLIC', _function.proname);
        FOR _statement IN
            SELECT format('GRANT EXECUTE ON FUNCTION %I TO %s %s', _function.proname,
                          CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
                          CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END)
            FROM aclexplode(_function.proacl)
        LOOP
            EXECUTE _statement;
        END LOOP;
        BEGIN
            EXECUTE format('DROP FUNCTION %s', _function.oid::regprocedure);
        EXCEPTION WHEN dependent_objects_still_exist THEN
            -- A function or a view of the application keeps calling it.
            NULL;
        END;
    END LOOP;
    -- The bodies of the kept ones do not know the new rules.
    FOR _statement IN
        SELECT replace(pg_get_functiondef(kept.oid), kept.prosrc, format(
            'BEGIN %s %I(%s); END', CASE heir.proname WHEN 'signal' THEN 'PERFORM' ELSE 'RETURN' END, heir.proname,
            (SELECT string_agg(format('%I => $%s', name, place), ', ')
             FROM unnest(kept.proargnames) WITH ORDINALITY AS own (name, place) WHERE name = ANY (heir.proargnames))))
        FROM pg_proc AS kept JOIN pg_proc AS heir USING (pronamespace)
        WHERE pronamespace = _namespace AND starts_with(kept.proname, heir.proname || '_of_format_')
    LOOP
        EXECUTE _statement;
    END LOOP;
END IF;
