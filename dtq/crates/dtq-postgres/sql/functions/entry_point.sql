-- Each call of the store is one `CALL run(..)`.

-- A queue outruns its statistics, so the planner is left only index scans and nested loops. The settings and the cached plans belong
-- to the functions, so they work behind a pooler, and never reach the application.
--
-- `_locks` are the queues to lock first. If this returns any, the call must be repeated with those.
CREATE FUNCTION dispatch(_operation text, _name text, _request jsonb, _attachments bytea[], _options jsonb,
                         INOUT _locks int[], OUT _body text, OUT _replied bytea[], OUT _work text, OUT _needs_flush boolean)
LANGUAGE plpgsql
SET search_path FROM CURRENT SET plan_cache_mode = force_generic_plan SET jit = off SET row_security = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off SET enable_mergejoin = off
SET enable_hashagg = off SET enable_memoize = off SET enable_material = off
AS $$
DECLARE
    _events_to_keep bigint := _options -> 'event_log_size';
    -- Unlike the timeout of a statement, that of a lock shows that nothing was changed.
    _lock_timeout_ms int := least((_options -> 'lock_timeout_ms')::int,
                                  nullif(date_part('epoch', current_setting('statement_timeout')::interval), 0) * 750);
    _queue queues;
    _found record;
    _cleaned_at timestamptz;
    _pause interval;
    _is_clean boolean;
    _reply reply;
BEGIN
    PERFORM set_config('lock_timeout', _lock_timeout_ms::text, true),
            set_config('dtq.test_time', coalesce(from_millis((_options -> 'test_time')::bigint)::text, ''), true);
    IF _name IS NOT NULL THEN
        SELECT queues, cleaned_at, cleaned_number INTO _found FROM queues LEFT JOIN cleanups ON queue = id WHERE name = _name;
        _queue := _found.queues;
        _cleaned_at := _found.cleaned_at;
        IF numbers_may_lag(_cleaned_at, _found.cleaned_number) THEN
            PERFORM catch_up_numbers(greatest(_found.cleaned_number, (_queue.mark).number));
        END IF;
        IF _queue.id IS NULL AND (_operation IN ('enqueue', 'change_queue') OR _operation = 'relay' AND _request @? '$[*].call'
                                  OR _operation = 'change_schedule' AND _request ->> 'action' = 'add') THEN
            _queue := create_queue(_name);
        END IF;
    END IF;
    IF _locks IS NOT NULL THEN
        PERFORM unlock_early() FROM queues WHERE id = ANY (_locks) ORDER BY id FOR NO KEY UPDATE;
    END IF;
    IF _operation IN ('enqueue', 'settle', 'claim') THEN
        -- See `running_calls`.
        LOCK cleanups IN ROW SHARE MODE;
        IF has_future_bounds(_queue) THEN
            _queue := lock_queue(_queue.id);
        END IF;
    END IF;

    CASE _operation
        WHEN 'enqueue' THEN _reply.body := enqueue(_queue, _request, _attachments);
        WHEN 'settle' THEN _reply.body := settle(_queue, _request, _attachments);
        WHEN 'claim' THEN
            _is_clean := clean_up_after('1 s', _queue.id, _cleaned_at, _events_to_keep);
            _reply := claim(_queue, _request, _is_clean);
        WHEN 'claim_resumptions' THEN _reply := claim_resumptions(_queue, _request, _events_to_keep);
        WHEN 'next_work' THEN _reply.body := next_work(_request);
        WHEN 'renew' THEN _reply.body := renew(_request);
        WHEN 'may_start' THEN _reply.body := may_start(_request);
        WHEN 'cancellations' THEN _reply.body := read_cancellations(_request);
        WHEN 'report' THEN _reply.body := store_reports(_queue.id, _request, _attachments);
        WHEN 'begin_once' THEN _reply := begin_once(lock_queue(_queue.id), _request);
        WHEN 'end_once' THEN _reply.body := to_json(end_once(lock_queue(_queue.id), _request, _attachments[1]));
        WHEN 'get' THEN _reply := get_task(_request #>> '{}');
        WHEN 'find_by_key' THEN _reply.body := find_by_key(_queue.id, _request #>> '{}');

        WHEN 'history' THEN _reply := read_history(_request, clock());
        WHEN 'advance' THEN _reply.body := to_json(advance(lock_queue(_queue.id), _request, _attachments));
        WHEN 'signal' THEN _reply.body := signal(lock_queue(_queue.id), _request, _attachments[1]);
        WHEN 'unfinished_steps' THEN _reply.body := unfinished_steps(_request);
        WHEN 'cancel_steps' THEN PERFORM cancel_steps(lock_queue(_queue.id), _request);
        WHEN 'with_unreadable_signals' THEN _reply.body := with_unreadable_signals(_queue.id, _request::bigint);
        WHEN 'due_kept_steps' THEN _reply.body := due_kept_steps(_queue.id);
        WHEN 'delete_kept_steps' THEN PERFORM delete_kept_steps(lock_queue(_queue.id), _request);

        WHEN 'change_schedule' THEN _reply.body := to_json(change_schedule(lock_queue(_queue.id), _request, _attachments[1]));
        WHEN 'run_schedule' THEN _reply.body := run_schedule(lock_queue(_queue.id), _request, _attachments);
        WHEN 'schedules' THEN _reply := list_schedules(_queue.id);
        WHEN 'relay' THEN _reply.body := relay(lock_queue(_queue.id), _request, _attachments);
        WHEN 'release_receipts' THEN PERFORM release_receipts(lock_queue(_queue.id), texts(_request));
        WHEN 'outbox' THEN _reply.body := to_json(ARRAY(SELECT query_outbox(_request ->> 'statement', _request ->> 'parameter')));
        WHEN 'record_postgres_outbox' THEN UPDATE identity SET has_postgres_outbox = true WHERE NOT has_postgres_outbox;
        WHEN 'identity' THEN _reply.body := to_json(identify(_request #>> '{}'));

        WHEN 'heartbeat' THEN _reply.body := heartbeat(_request, _events_to_keep);
        WHEN 'deregister' THEN PERFORM deregister(_request #>> '{}', _events_to_keep);
        WHEN 'fleet' THEN _reply.body := fleet();
        WHEN 'declare_queue' THEN _reply.body := declare_queue(_name, _request, _attachments);
        WHEN 'declare_definitions' THEN _reply.body := json_build_object('now', declare_definitions(_request));
        WHEN 'definitions' THEN
            _reply.body := coalesce(json_object_agg(name, definition), '{}') FROM definitions WHERE name = coalesce(_request #>> '{}', name);

        WHEN 'queues' THEN _reply.body := to_json(ARRAY(SELECT name FROM queues ORDER BY name));
        WHEN 'list' THEN _reply := list_tasks(_queue, _request);
        WHEN 'act' THEN _reply.body := act(_queue.id, _request, _attachments[1]);
        WHEN 'change_queue' THEN _reply.body := to_json(change_queue(lock_queue(_queue.id), _request));
        WHEN 'release_held_groups' THEN _reply.body := to_json(release_held_groups(lock_queue(_queue.id)));
        WHEN 'limits' THEN _reply.body := describe_limits(_queue.id);
        WHEN 'group_overrides' THEN _reply.body := read_overrides(_queue.id, _request);
        WHEN 'prune' THEN _reply.body := prune(_queue, _request);
        WHEN 'counts' THEN _reply.body := counts_of(_queue);
        WHEN 'audit' THEN _reply.body := read_audit(_queue.id, _request);

        WHEN 'queue_status' THEN _reply.body := queue_status(_queue);
        WHEN 'events' THEN _reply.body := read_events(_request, _events_to_keep);
        WHEN 'add_to_series' THEN PERFORM add_to_series(_name, _request);
        WHEN 'series' THEN _reply.body := read_series(_name, _request);
        WHEN 'try_lock_sampling' THEN
            _reply.body := to_json(to_millis(clock())) WHERE take_duty('sample', date_bin('1 min', clock(), 'epoch'), '1 min');
        WHEN 'set_session' THEN PERFORM set_session(_request);
        WHEN 'has_session' THEN
            _reply.body := to_json(count(*) > 0) FROM sessions
                           WHERE (owner, hash) = (_request ->> 'owner', _request ->> 'hash') AND expires_at > clock();
        WHEN 'describe' THEN _reply.body := describe_server(texts(_request));
        WHEN 'probe' THEN _reply.body := probe(_request);
        WHEN 'now' THEN _reply.body := to_json(to_millis(clock()));
    END CASE;

    _pause := late_cleanup_pause(_operation, _queue);
    IF _pause IS NOT NULL THEN
        -- Unlike PERFORM, an assignment starts no executor.
        _is_clean := clean_up_after(_pause, _queue.id, _cleaned_at, _events_to_keep);
    END IF;
    IF current_setting('dtq.lacks_lock', true) = 'on' THEN
        _locks := _locks || _queue.id || noted('dtq.other_queues');
        RETURN;
    END IF;
    IF _operation IN ('claim', 'claim_resumptions') AND clock_timestamp() > statement_timestamp() + millis((_options -> 'lock_timeout_ms')::bigint) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the claim took so long that its worker may no longer wait for it';
    END IF;

    _locks := NULL;
    _body := _reply.body;
    _replied := _reply.attachments;
    _work := to_json(announce_noted_work(_queue));
    _needs_flush := current_setting('synchronous_commit') = 'off' AND pg_current_xact_id_if_assigned() IS NOT NULL
                    OR current_setting('dtq.needs_flush', true) = 'on';
END $$;

-- Commits before it replies, so no lock waits for the client. A procedure that commits cannot have its own search path, so this one
-- qualifies each name. An upgrade replaces it in place, because calls may be waiting in it.
CREATE OR REPLACE PROCEDURE run(_version int, _operation text, _queue text, _request text, _attachments bytea[], _options text,
                                OUT body text, OUT attachments bytea[], OUT work text) LANGUAGE plpgsql AS $$
DECLARE
    _oldest int;
    _newest int;
    _locks int[];
    _needs_flush boolean;
BEGIN
    LOOP
        -- After waiting for a lock, each statement must see what its holder has written.
        IF pg_catalog.current_setting('transaction_isolation') <> 'read committed' THEN
            COMMIT;
            SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
        END IF;
        SELECT oldest, newest INTO _oldest, _newest FROM @schema@.schema_version;
        IF _version > _newest THEN
            RAISE 'the store has schema version %, and this program needs %', _newest, _version USING ERRCODE = 'DQ001';
        ELSIF _version < _oldest THEN
            RAISE 'it has schema version %, which no longer serves this version of dtq; upgrade this program', _newest USING ERRCODE = 'DQ000';
        END IF;

        SELECT * INTO _locks, body, attachments, work, _needs_flush
        FROM @schema@.dispatch(_operation, _queue, _request::pg_catalog.jsonb, _attachments, _options::pg_catalog.jsonb, _locks);
        EXIT WHEN _locks IS NULL;
        ROLLBACK;
    END LOOP;
    COMMIT;

    -- The log is written in order, so a second, tiny commit makes all earlier ones durable.
    IF _needs_flush THEN
        BEGIN
            PERFORM pg_catalog.setval('@schema@.flushes', 1);
        EXCEPTION WHEN OTHERS THEN
            RAISE transaction_resolution_unknown USING MESSAGE = SQLERRM;
        END;
        COMMIT;
    END IF;
END $$;
