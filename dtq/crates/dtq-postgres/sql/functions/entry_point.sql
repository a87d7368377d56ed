-- Each call of the store is one `CALL run(..)`.
--
-- `run` calls `dispatch` in a loop, with one transaction each time. Usually one is enough. A call needs more if it must first
-- apply requests (requests.sql), if a second queue was locked (`also_lock`), or if a claim has raced with a cancellation or a
-- change (`has_overtaken_action`).
--
-- contracts.sql explains who writes the `dtq.*` settings, and how the client reacts to each error code.

-- Runs one transaction of a call. `_next` tells `run` what to do with it: 'reply', 'commit_and_repeat' or 'roll_back_and_repeat'.
-- With a reply, `_work` lists the queues with new work, for the workers in the caller's process.
--
-- `run` passes two values on to the next transaction:
--
--   `_locks`   the queues to lock first, or NULL
--   `_behind`  the queues that must apply requests before the operation runs; NULL until they are looked up
CREATE FUNCTION dispatch(_operation text, _queue_name text, _request jsonb, _attachments bytea[], _options jsonb,
                         INOUT _locks int[], INOUT _behind text[], OUT _next text,
                         OUT _body text, OUT _reply_attachments bytea[], OUT _work text, OUT _needs_flush boolean)
LANGUAGE plpgsql
@settings@
AS $$
DECLARE
    _events_to_keep bigint := _options -> 'event_log_size';
    _statement_timeout_ms float8 := nullif(date_part('epoch', current_setting('statement_timeout')::interval), 0) * 1000;
    -- A lock must time out before the statement does, because only a lock timeout tells the client that nothing was changed.
    _lock_timeout_ms int := least((_options -> 'lock_timeout_ms')::int, _statement_timeout_ms * 0.75);
    _deadline timestamptz := statement_timestamp() + millis(_lock_timeout_ms);
    _queue queues;
    _found record;
    _cleaned_at timestamptz;
    _cleanup_pause interval;
    _is_clean boolean;
    _reply reply;
BEGIN
    PERFORM set_config('lock_timeout', _lock_timeout_ms::text, true), set_test_time((_options -> 'test_time')::bigint);
    IF _queue_name IS NOT NULL THEN
        SELECT queues, cleaned_at, cleaned_number INTO _found FROM queues LEFT JOIN cleanups ON queue = id WHERE name = _queue_name;
        _queue := _found.queues;
        _queue.name := _queue_name;
        _cleaned_at := _found.cleaned_at;
        -- After logical replication, the sequence `numbers` is behind the values in the rows, see repair.sql.
        IF numbers_may_lag(_cleaned_at, _found.cleaned_number) THEN
            PERFORM catch_up_numbers(greatest(_found.cleaned_number, (_queue.mark).number, last_unknown_request()));
        END IF;
        IF _queue.id IS NULL AND (_operation IN ('enqueue', 'pause', 'set_limits') OR _operation = 'relay' AND _request @? '$[*].call'
                                  OR _operation = 'change_schedule' AND _request ->> 'action' = 'add') THEN
            _queue := create_queue(_queue_name);
        END IF;
    END IF;
    IF _locks IS NOT NULL THEN
        PERFORM unlock_early() FROM queues WHERE id = ANY (_locks) ORDER BY id FOR NO KEY UPDATE;
    END IF;

    _behind := coalesce(_behind, queues_behind(_operation, _queue, _request));
    IF _behind <> '{}' THEN
        SELECT * INTO _locks, _behind FROM catch_up(_operation, _request, _deadline, _events_to_keep, _locks, _behind);
        _next := CASE WHEN _locks IS NULL THEN 'commit_and_repeat' ELSE 'roll_back_and_repeat' END;
        RETURN;
    END IF;

    IF _operation IN ('enqueue', 'settle', 'claim') THEN
        -- These may write without the queue's lock. This lock only makes them visible to `running_calls` in bounds.sql.
        LOCK cleanups IN ROW SHARE MODE;
        IF has_future_bounds(_queue) THEN
            _queue := lock_queue(_queue.id);
        END IF;
    END IF;

    CASE _operation
        WHEN 'enqueue' THEN _reply.body := enqueue_calls(_queue, _request, _attachments);
        WHEN 'settle' THEN _reply.body := settle(_queue, _request, _attachments);
        WHEN 'claim' THEN
            _is_clean := clean_up_after('1 s', _queue.id, _cleaned_at, _events_to_keep);
            _reply := claim(_queue, _request, _is_clean);
        WHEN 'claim_resumptions' THEN _reply := claim_resumptions(_queue, _request, _events_to_keep);
        WHEN 'next_work' THEN _reply.body := next_work(_request);
        WHEN 'renew' THEN _reply.body := renew(_request);
        WHEN 'may_start' THEN _reply.body := may_start(_request -> 'attempts');
        WHEN 'cancellations' THEN _reply.body := read_cancellations(_request);
        WHEN 'report' THEN _reply.body := store_reports(_queue.id, _request -> 'attempts', _attachments);
        WHEN 'begin_once' THEN _reply := begin_once(lock_queue(_queue.id), _request);
        WHEN 'end_once' THEN _reply.body := to_json(end_once(lock_queue(_queue.id), _request, _attachments[1]));
        WHEN 'once_results' THEN _reply := once_results(_queue.id, coalesce(_request ->> 'after', ''));
        WHEN 'get' THEN _reply := get_task(resolve_id(_request #>> '{}'));
        WHEN 'has_completed' THEN _reply.body := to_json(has_completed(jsonb_populate_record(NULL::lease, _request)));
        WHEN 'find_by_key' THEN _reply.body := find_by_key(_queue.id, _request ->> 'key');

        WHEN 'history' THEN _reply := read_history(_request, clock());
        WHEN 'advance' THEN _reply.body := to_json(advance(lock_queue(_queue.id), _request, _attachments));
        WHEN 'signal' THEN _reply.body := send_signal(lock_queue(_queue.id), _request, _attachments[1]);
        WHEN 'unfinished_steps' THEN _reply.body := unfinished_steps(_request);
        WHEN 'cancel_steps' THEN PERFORM cancel_steps(lock_queue(_queue.id), _request);
        WHEN 'with_unreadable_signals' THEN _reply.body := with_unreadable_signals(_queue.id, (_request -> 'limit')::bigint);
        WHEN 'due_kept_steps' THEN _reply.body := due_kept_steps(_queue.id);
        WHEN 'delete_kept_steps' THEN PERFORM delete_kept_steps(lock_queue(_queue.id), _request -> 'steps');

        WHEN 'change_schedule' THEN _reply.body := to_json(change_schedule(lock_queue(_queue.id), _request, _attachments[1]));
        WHEN 'run_schedule' THEN _reply.body := run_schedule(lock_queue(_queue.id), _request, _attachments[1]);
        WHEN 'schedules' THEN _reply := list_schedules(_queue.id);
        WHEN 'relay' THEN _reply.body := relay(lock_queue(_queue.id), _request, _attachments);
        WHEN 'release_receipts' THEN PERFORM release_receipts(lock_queue(_queue.id), texts(_request));
        WHEN 'identity' THEN _reply.body := to_json(identify(_request #>> '{}'));

        WHEN 'heartbeat' THEN _reply.body := heartbeat(_request, _events_to_keep);
        WHEN 'deregister' THEN PERFORM deregister(_request ->> 'id', _events_to_keep);
        WHEN 'fleet' THEN _reply.body := fleet();
        WHEN 'declare' THEN
            _reply.body := CASE WHEN _queue_name IS NULL THEN json_build_object('now', declare_definitions(_request))
                                ELSE declare_queue(_queue_name, _request, _attachments) END;
        WHEN 'definitions' THEN
            _reply.body := coalesce(json_object_agg(name, definition), '{}') FROM definitions WHERE name = coalesce(_request ->> 'name', name);

        WHEN 'queues' THEN _reply.body := to_json(ARRAY(SELECT queue_names()));
        WHEN 'list' THEN _reply := list_tasks(_queue, _request);
        WHEN 'search' THEN _reply := search_tasks(_queue.id, _request);
        WHEN 'count' THEN _reply.body := to_json(count_tasks(_queue.id, _request));
        WHEN 'cancel', 'requeue', 'run_now', 'change', 'drop_signals', 'discard' THEN _reply.body := act(_queue.id, _request, _attachments[1]);
        WHEN 'pause', 'set_limits' THEN _reply.body := change_queue(lock_queue(_queue.id), _request);
        WHEN 'end_group_cooldowns' THEN _reply.body := json_build_object('has_more', end_group_cooldowns(lock_queue(_queue.id)) = batch_size());
        WHEN 'limits' THEN _reply.body := describe_limits(_queue.id);
        WHEN 'group_overrides' THEN _reply.body := read_overrides(_queue.id, _request);
        WHEN 'prune' THEN _reply.body := prune(_queue, _request);
        WHEN 'prunable_bytes' THEN _reply.body := to_json(greatest(prunable_bytes_of(_queue), 0));
        WHEN 'audit' THEN _reply.body := read_audit(_queue.id, _request);

        WHEN 'queue_status' THEN _reply.body := queue_status(_queue);
        WHEN 'events' THEN _reply.body := read_events(_request, _events_to_keep);
        WHEN 'add_to_series' THEN PERFORM add_to_series(_queue_name, _request);
        WHEN 'series' THEN _reply.body := read_series(_queue_name, _request);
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

    _cleanup_pause := late_cleanup_pause(_operation, _queue);
    IF _cleanup_pause IS NOT NULL THEN
        -- The result is unused, but an assignment is faster than PERFORM.
        _is_clean := clean_up_after(_cleanup_pause, _queue.id, _cleaned_at, _events_to_keep);
    END IF;
    _locks := locks_for_repeat(_locks, _queue.id);
    IF _locks IS NOT NULL THEN
        _next := 'roll_back_and_repeat';
        RETURN;
    END IF;
    IF _operation IN ('claim', 'claim_resumptions') AND clock_timestamp() > _deadline THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the claim took so long that its worker may no longer wait for it';
    END IF;

    IF current_setting('dtq.has_overtaken', true) = 'on' THEN
        -- Look for requests again, to apply the cancellation or the change first.
        _behind := NULL;
        _next := 'roll_back_and_repeat';
        RETURN;
    END IF;
    _next := 'reply';
    _body := _reply.body;
    _reply_attachments := _reply.attachments;
    _work := to_json(announce_noted_work(_queue));
    -- The reply must wait for the disk if the call has written after `unlock_early`, or has read a finished task.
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
    _behind text[];
    _next text;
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

        SELECT * INTO _locks, _behind, _next, body, attachments, work, _needs_flush
        FROM @schema@.dispatch(_operation, _queue, _request::pg_catalog.jsonb, _attachments, _options::pg_catalog.jsonb, _locks, _behind);
        IF _next = 'roll_back_and_repeat' THEN
            ROLLBACK;
        ELSE
            COMMIT;
            EXIT WHEN _next = 'reply';
        END IF;
    END LOOP;

    -- The log is written in order, so a second, tiny commit makes all earlier ones durable.
    IF _needs_flush THEN
        BEGIN
            PERFORM pg_catalog.setval('@schema@.flushes', 1);
        EXCEPTION WHEN OTHERS THEN
            -- The call has committed, so the client must not take it for a refused one.
            RAISE transaction_resolution_unknown USING MESSAGE = SQLERRM;
        END;
        COMMIT;
    END IF;
END $$;
