-- Deletes what has reached the end of its retention, and prunes records before that.

CREATE FUNCTION delete_details(_ids bigint[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _workflow bigint;
BEGIN
    DELETE FROM reports WHERE task = ANY (_ids);
    DELETE FROM parents WHERE task = ANY (_ids);
    DELETE FROM merged_calls WHERE owner = ANY (_ids);
    FOR _workflow IN DELETE FROM workflows WHERE task = ANY (_ids) RETURNING task LOOP
        DELETE FROM history WHERE task = _workflow;
        -- A locked step is just ending in another queue.
        DELETE FROM steps WHERE ctid = ANY (ARRAY(SELECT ctid FROM steps WHERE workflow = _workflow FOR UPDATE SKIP LOCKED));
    END LOOP;
END $$;

CREATE FUNCTION delete_records(_queue int, _ids bigint[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF _ids = '{}' THEN
        RETURN;
    END IF;
    PERFORM leave_order(_ids), delete_details(_ids);
    -- The only counts that change are the dead letters and the prunable bytes. There is no event.
    WITH deleted AS (DELETE FROM tasks WHERE id = ANY (_ids) RETURNING public_id, status, discarded_at, prunable_bytes)
    INSERT INTO changes (queue, at, was, prunable_bytes, subjects, attempts)
    SELECT _queue, clock(), 'dead_lettered', -sum(prunable_bytes),
           coalesce(array_agg(public_id) FILTER (WHERE status = 'dead_lettered' AND discarded_at IS NULL), '{}'), '{}'
    FROM deleted;
END $$;

-- Returns up to `_count` of each status.
CREATE FUNCTION expired_records(_queue queues, _now timestamptz, _count int) RETURNS SETOF tasks LANGUAGE sql STABLE AS $$
    SELECT old.* FROM unnest(enum_range('succeeded'::status, NULL)) AS own, LATERAL (
        SELECT * FROM tasks WHERE queue = _queue.id AND status = own AND delete_at BETWEEN _queue.min_time AND _now
        ORDER BY delete_at LIMIT _count) AS old
$$;

-- Returns true if `_at` is less than `_pause` from now. It may be in the future if the clock was set back.
CREATE FUNCTION is_within(_pause interval, _at timestamptz) RETURNS boolean RETURN (clock() - _at < _pause AND _at - clock() < _pause) IS TRUE;

-- Cleans up a queue, unless it is locked. Returns false if work is left.
CREATE FUNCTION clean_up(_queue int, _events_to_keep bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _max_rows constant int := 1024;
    _now timestamptz := clock();
    _ids bigint[];
    _locked queues;
    _applied_until timestamptz;
    _is_done boolean;
BEGIN
    SELECT * INTO _locked FROM queues WHERE id = _queue FOR NO KEY UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN true;
    END IF;

    _locked := drop_future_bounds(_locked);
    PERFORM update_bounds(_locked);

    -- A request needs the keys and the records that existed at its commit.
    _applied_until := time_of(first_commit(_locked));
    _ids := ARRAY(SELECT id FROM expired_records(_locked, _applied_until, _max_rows) LIMIT _max_rows);
    PERFORM delete_records(_queue, _ids), unlock_early();
    DELETE FROM cancellations WHERE queue = _queue AND (SELECT lease FROM tasks WHERE id = task) IS NULL;
    -- `expires_at > '-infinity'` selects the partial indexes `once_by_expiry` and `receipts_by_expiry`.
    WITH old_keys AS (
        DELETE FROM keys WHERE ctid = ANY (ARRAY(SELECT ctid FROM keys WHERE queue = _queue AND expires_at BETWEEN _locked.min_time AND _applied_until
                                                 ORDER BY expires_at LIMIT _max_rows))
        RETURNING 1
    ), old_states AS (
        DELETE FROM group_states WHERE ctid = ANY (ARRAY(SELECT ctid FROM group_states WHERE queue = _queue AND expires_at <= _now
                                                         ORDER BY expires_at LIMIT _max_rows))
        RETURNING 1
    ), old_results AS (
        DELETE FROM once WHERE ctid = ANY (ARRAY(SELECT ctid FROM once WHERE queue = _queue AND expires_at > '-infinity'
                                                 AND expires_at <= _now ORDER BY expires_at LIMIT _max_rows))
        RETURNING 1
    ), old_receipts AS (
        DELETE FROM receipts WHERE ctid = ANY (ARRAY(SELECT ctid FROM receipts WHERE queue = _queue AND expires_at > '-infinity'
                                                     AND expires_at <= _now ORDER BY expires_at LIMIT _max_rows))
        RETURNING 1
    )
    SELECT count(*) + cardinality(_ids) < _max_rows INTO _is_done
    FROM (TABLE old_keys UNION ALL TABLE old_states UNION ALL TABLE old_results UNION ALL TABLE old_receipts) AS deleted;

    IF clock_was_set_back(_queue) THEN
        _is_done := restart_waits(_queue) AND _is_done;
    END IF;
    -- If the row is locked, a reader of events is already summing up the changes.
    IF EXISTS (SELECT FROM totals WHERE queue = _queue FOR UPDATE SKIP LOCKED) OR NOT EXISTS (SELECT FROM totals WHERE queue = _queue) THEN
        _is_done := sum_up_changes(_queue, _events_to_keep) AND _is_done;
    END IF;
    UPDATE cleanups SET cleaned_at = _now, cleaned_number = pg_sequence_last_value('numbers') WHERE queue = _queue AND _is_done;
    RETURN _is_done;
END $$;

CREATE FUNCTION cleanup_time(_queue int) RETURNS timestamptz LANGUAGE plpgsql AS $$
BEGIN
    RETURN cleaned_at FROM cleanups WHERE queue = _queue;
END $$;

-- Cleans up if a pause has passed since the last time. `_cleaned_at` is from the start of the call, and usually saves reading that again.
CREATE FUNCTION clean_up_after(_pause interval, _queue int, _cleaned_at timestamptz, _events_to_keep bigint) RETURNS boolean
RETURN is_within(_pause, _cleaned_at) OR is_within(_pause, cleanup_time(_queue)) OR clean_up(_queue, _events_to_keep);

-- Each claim begins with a cleanup if one is due. But a queue may have no worker, or claims may always find it locked, so some calls
-- also end with one. Returns the pause between such cleanups, or NULL for other calls. It is short under a depth limit, because each
-- enqueue then reads all changes since the last cleanup.
CREATE FUNCTION late_cleanup_pause(_operation text, _queue queues) RETURNS interval
RETURN CASE WHEN NOT (_operation IN ('enqueue', 'relay') OR _operation = 'claim' AND own_queue() IS NOT NULL) THEN NULL
            WHEN _queue.max_depth IS NOT NULL THEN interval '200 ms'
            WHEN _operation = 'claim' THEN interval '2 s'
            ELSE interval '5 s' END;

CREATE FUNCTION prunable_bytes_of(_queue queues) RETURNS bigint RETURN coalesce((counts_of(_queue) -> 'prunable_bytes')::bigint, 0);

-- In the order of their deletion. The expression selects the index `tasks_to_prune`.
CREATE FUNCTION prunable_records(_queue int, _from timestamptz) RETURNS SETOF tasks LANGUAGE sql STABLE AS $$
    SELECT * FROM tasks WHERE queue = _queue AND prunable_bytes IS NOT NULL AND coalesce(delete_at, 'infinity') >= _from
    ORDER BY coalesce(delete_at, 'infinity'), id
$$;

-- Returns the `delete_at` of the first prunable record. That index has no bound, because a new record may have a shorter
-- retention than all others. So a queue with many dead rows continues from its last result, and starts over once a minute.
CREATE FUNCTION first_to_prune(_queue queues) RETURNS timestamptz LANGUAGE plpgsql AS $$
DECLARE
    _last timestamptz := (SELECT pruned_from FROM cleanups WHERE queue = _queue.id AND (_queue.mark).at IS NOT NULL
                          AND date_trunc('minute', pruned_at) = date_trunc('minute', clock()));
BEGIN
    RETURN coalesce((SELECT delete_at FROM prunable_records(_queue.id, _last) LIMIT 1),
                    (SELECT delete_at FROM prunable_records(_queue.id, '-infinity') LIMIT 1));
END $$;

-- Frees a batch of finished records while they exceed `keep` bytes. A task with a key loses only its payload, because duplicate
-- calls need its record.
CREATE FUNCTION prune(_queue queues, _request jsonb) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz;
    _before bigint := prunable_bytes_of(_queue);
    _keep bigint := _request -> 'keep';
    _first timestamptz;
    _wanted bigint;
    _freed bigint := 0;
    _tasks int := 0;
    _ids bigint[] := '{}';
    _task record;
BEGIN
    IF _before <= _keep THEN
        RETURN json_build_object('tasks', 0, 'freed_bytes', 0, 'kept_bytes', greatest(_before, 0));
    END IF;
    -- This may have to pass many dead entries, so it comes before the lock.
    -- An operator expects an exact result, while a worker prunes again soon, and can take the shortcut of `first_to_prune`.
    _first := CASE WHEN _request ? 'audit' THEN '-infinity' ELSE first_to_prune(_queue) END;
    _queue := lock_queue(_queue.id);
    _now := clock();
    _before := prunable_bytes_of(_queue);
    _wanted := least(_before - _keep, batch_bytes());

    -- A `finished_at` in the future means that the clock was set back. Such a record does not wait for the minimum age.
    FOR _task IN SELECT id, prunable_bytes, delete_at, coalesce(idempotency_key, unique_key) IS NOT NULL AS has_key
                 FROM prunable_records(_queue.id, _first)
                 WHERE finished_at <= _now - millis((_request -> 'min_age_ms')::bigint) OR finished_at > _now LIMIT 1024
    LOOP
        EXIT WHEN _freed >= _wanted;
        _freed := _freed + _task.prunable_bytes;
        -- The report leaves out records whose retention had already ended.
        IF _task.delete_at > _now THEN
            _tasks := _tasks + 1;
        END IF;
        IF _task.has_key THEN
            UPDATE tasks
            SET payload = convert_to(format('"pruned:%s"', lpad(to_hex(payload_hash), 16, '0')), 'UTF8'), is_pruned = true, prunable_bytes = NULL
            WHERE id = _task.id;
            PERFORM record_change(lock_task(_task.id), _event => NULL, _prunable_bytes => -_task.prunable_bytes);
        ELSE
            _ids := _ids || _task.id;
        END IF;
    END LOOP;
    UPDATE cleanups SET pruned_at = _now, pruned_from = _first WHERE queue = _queue.id;
    PERFORM delete_records(_queue.id, _ids), write_audit(_queue.id, _request -> 'audit', nullif(_tasks, 0));
    RETURN json_build_object('tasks', _tasks, 'freed_bytes', _freed, 'kept_bytes', greatest(_before - _freed, 0));
END $$;
