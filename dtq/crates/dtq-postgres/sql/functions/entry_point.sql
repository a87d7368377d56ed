-- Each call of the store is one `CALL run(..)`.

-- A queue outruns its statistics, so the planner is left only index scans and nested loops. The settings and the cached plans belong
-- to the functions, so they work behind a pooler, and never reach the application.
CREATE FUNCTION dispatch(_operation text, _name text, _request jsonb, _attachments bytea[], _options jsonb, OUT _reply reply)
LANGUAGE plpgsql
SET search_path FROM CURRENT SET plan_cache_mode = force_generic_plan SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off
SET enable_hashagg = off SET enable_memoize = off SET enable_material = off
AS $$
DECLARE
    _events_to_keep bigint := _options -> 'event_log_size';
    _queue queues;
BEGIN
    PERFORM set_config('lock_timeout', _options ->> 'lock_timeout_ms', true),
            set_config('dtq.test_time', coalesce(from_millis((_options -> 'test_time')::bigint)::text, ''), true);
    SELECT * INTO _queue FROM queues WHERE name = _name;
    IF NOT FOUND AND (_operation IN ('enqueue', 'relay', 'change_queue') OR _operation = 'change_schedule' AND _request ->> 'action' = 'add') THEN
        _queue := create_queue(_name);
    END IF;

    CASE _operation
        WHEN 'enqueue' THEN _reply.body := enqueue(_queue, _request, _attachments);
        WHEN 'settle' THEN _reply.body := settle(_queue, _request, _attachments);
        WHEN 'claim' THEN _reply := claim(_queue, _request, _events_to_keep);
        WHEN 'next_work' THEN _reply.body := next_work(_request);
        WHEN 'renew' THEN _reply.body := renew(_request);
        WHEN 'may_start' THEN _reply.body := may_start(_request);
        WHEN 'cancellations' THEN _reply.body := read_cancellations(_request);
        WHEN 'report' THEN _reply.body := store_reports(_queue.id, _request, _attachments);
        WHEN 'begin_once' THEN _reply := begin_once(lock_queue(_queue.id), _request);
        WHEN 'end_once' THEN _reply.body := to_json(end_once(lock_queue(_queue.id), _request, _attachments[1]));
        WHEN 'get' THEN _reply := get_task(_request #>> '{}');
        WHEN 'find_by_key' THEN _reply.body := find_by_key(_queue.id, _request #>> '{}');

        WHEN 'change_schedule' THEN _reply.body := to_json(change_schedule(lock_queue(_queue.id), _request, _attachments[1]));
        WHEN 'run_schedule' THEN _reply.body := run_schedule(lock_queue(_queue.id), _request, _attachments);
        WHEN 'schedules' THEN _reply := list_schedules(_queue.id);
        WHEN 'relay' THEN _reply.body := relay(lock_queue(_queue.id), _request, _attachments);
        WHEN 'release_receipts' THEN PERFORM release_receipts(lock_queue(_queue.id), texts(_request));
        WHEN 'identity' THEN _reply.body := to_json(identify(_request #>> '{}'));

        WHEN 'heartbeat' THEN _reply.body := heartbeat(_request, _events_to_keep);
        WHEN 'deregister' THEN PERFORM deregister(_request #>> '{}', _events_to_keep);
        WHEN 'fleet' THEN _reply.body := fleet();
        WHEN 'declare_queue' THEN
            _reply.body := declare_queue(_name, _request, _attachments);
            SELECT * INTO _queue FROM queues WHERE name = _name;
        WHEN 'declare_definitions' THEN _reply.body := json_build_object('now', declare_definitions(_request));
        WHEN 'definitions' THEN
            _reply.body := coalesce(json_object_agg(name, definition), '{}') FROM definitions WHERE name = coalesce(_request #>> '{}', name);

        WHEN 'queues' THEN _reply.body := to_json(ARRAY(SELECT name FROM queues ORDER BY name));
        WHEN 'list' THEN _reply := list_tasks(_queue.id, _request);
        WHEN 'act' THEN _reply.body := act(_queue.id, _request, _attachments[1]);
        WHEN 'change_queue' THEN _reply.body := to_json(change_queue(lock_queue(_queue.id), _request));
        WHEN 'release_held_groups' THEN _reply.body := to_json(release_held_groups(lock_queue(_queue.id)));
        WHEN 'limits' THEN _reply.body := describe_limits(_queue);
        WHEN 'group_overrides' THEN _reply.body := read_overrides(_queue.id, _request);
        WHEN 'prune' THEN _reply.body := prune(lock_queue(_queue.id), _request);
        WHEN 'counts' THEN _reply.body := counts_of(_queue.id);
        WHEN 'audit' THEN _reply.body := read_audit(_queue.id, _request);

        WHEN 'queue_status' THEN _reply.body := queue_status(_queue.id);
        WHEN 'events' THEN _reply.body := read_events(_request, _events_to_keep);
        WHEN 'add_to_series' THEN PERFORM add_to_series(_name, _request);
        WHEN 'series' THEN _reply.body := read_series(_name, _request);
        WHEN 'try_lock_sampling' THEN
            _reply.body := to_json(to_millis(clock())) WHERE take_duty('sample', date_bin('1 min', clock(), 'epoch'), '1 min');
        WHEN 'set_session' THEN PERFORM set_session(_request);
        WHEN 'has_session' THEN
            _reply.body := to_json(count(*) > 0) FROM sessions
                           WHERE (owner, hash) = (_request ->> 'owner', _request ->> 'hash') AND expires_at > clock();
        WHEN 'describe' THEN _reply.body := describe_server();
    END CASE;

    -- The queue may have no worker, or claims may always find it locked. A depth limit reads all changes that are not summed up.
    IF _operation IN ('enqueue', 'relay') OR _operation = 'claim' AND current_setting('synchronous_commit') = 'off' THEN
        PERFORM clean_up_after(_queue.id, CASE WHEN _queue.max_depth IS NULL THEN interval '5 s' ELSE '200 ms' END, _events_to_keep);
    END IF;
    IF _operation = 'claim' AND clock_timestamp() > now() + millis((_options -> 'lock_timeout_ms')::bigint) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the claim took so long that its worker may no longer wait for it';
    END IF;
    IF _queue.id IS NOT NULL AND current_setting('dtq.has_work', true) = 'on' THEN
        PERFORM announce_work(_queue);
    END IF;
END $$;

-- Commits before it replies, so no lock waits for the client. A procedure that commits cannot have its own search path, so the
-- installer puts the name of the schema in place of `@schema@`.
CREATE PROCEDURE run(_operation text, _queue text, _request text, _attachments bytea[], _options text,
                     OUT body text, OUT attachments bytea[], OUT has_work boolean) LANGUAGE plpgsql AS $$
DECLARE
    _reply @schema@.reply;
    _has_unlocked_early boolean;
BEGIN
    -- After waiting for a lock, each statement must see what its holder has written.
    IF pg_catalog.current_setting('transaction_isolation') <> 'read committed' THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    _reply := @schema@.dispatch(_operation, _queue, _request::pg_catalog.jsonb, _attachments, _options::pg_catalog.jsonb);
    body := _reply.body;
    attachments := _reply.attachments;
    has_work := pg_catalog.current_setting('dtq.has_work', true) IS NOT DISTINCT FROM 'on';
    _has_unlocked_early := pg_catalog.current_setting('synchronous_commit') = 'off' AND pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL;
    COMMIT;

    -- The log is written in order, so a second, tiny commit makes the first one durable.
    IF _has_unlocked_early THEN
        BEGIN
            PERFORM pg_catalog.setval('@schema@.flushes', 1);
        EXCEPTION WHEN OTHERS THEN
            RAISE transaction_resolution_unknown USING MESSAGE = SQLERRM;
        END;
    END IF;
END $$;

REVOKE ALL ON ALL ROUTINES IN SCHEMA @schema@ FROM PUBLIC;
