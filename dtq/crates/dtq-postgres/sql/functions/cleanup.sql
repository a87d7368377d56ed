-- Deletes what has reached the end of its retention, and prunes records before that.

CREATE FUNCTION delete_details(_ids bigint[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _workflow bigint;
BEGIN
    DELETE FROM reports WHERE task = ANY (_ids);
    DELETE FROM parents WHERE task = ANY (_ids);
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
    WITH deleted AS (DELETE FROM tasks WHERE id = ANY (_ids) RETURNING public_id, status, discarded_at, prunable_bytes)
    INSERT INTO changes (queue, at, was, prunable_bytes, subjects, attempts)
    SELECT _queue, clock(), 'dead_lettered', -sum(prunable_bytes),
           coalesce(array_agg(public_id) FILTER (WHERE status = 'dead_lettered' AND discarded_at IS NULL), '{}'), '{}'
    FROM deleted;
END $$;

-- Cleans up a queue if that was last done longer ago than `_pause`, and nobody else is at it. Returns false if work is left.
CREATE FUNCTION clean_up_after(_queue int, _pause interval, _events_to_keep bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _max_rows constant int := 1024;
    _now timestamptz := clock();
    _ids bigint[];
    _is_done boolean;
BEGIN
    IF (SELECT _now > cleaned_at - _pause AND _now < cleaned_at + _pause FROM claim_states WHERE queue = _queue) THEN
        RETURN true;
    END IF;
    PERFORM FROM queues WHERE id = _queue FOR NO KEY UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN true;
    END IF;

    _ids := ARRAY(SELECT id FROM unnest(enum_range('succeeded'::status, NULL)) AS own, LATERAL (
        SELECT id FROM tasks WHERE queue = _queue AND status = own AND delete_at <= _now LIMIT _max_rows) AS old LIMIT _max_rows);
    PERFORM delete_records(_queue, _ids), unlock_early();
    DELETE FROM cancellations WHERE queue = _queue AND (SELECT lease FROM tasks WHERE id = task) IS NULL;
    DELETE FROM outbox_names WHERE queue = _queue AND expires_at <= _now;
    WITH old_keys AS (
        DELETE FROM keys WHERE ctid = ANY (ARRAY(SELECT ctid FROM keys WHERE queue = _queue AND expires_at <= _now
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
    -- Otherwise a reader of events is doing this.
    IF EXISTS (SELECT FROM totals WHERE queue = _queue FOR UPDATE SKIP LOCKED) THEN
        _is_done := sum_up_changes(_queue, _events_to_keep) AND _is_done;
    END IF;
    UPDATE claim_states SET cleaned_at = _now WHERE queue = _queue AND _is_done;
    RETURN _is_done;
END $$;

CREATE FUNCTION prune(_queue queues, _request jsonb) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _before bigint := coalesce((counts_of(_queue.id) -> 'prunable_bytes')::bigint, 0);
    _wanted bigint := least(_before - (_request -> 'keep')::bigint, 4 << 20);
    _freed bigint := 0;
    _tasks int := 0;
    _ids bigint[] := '{}';
    _task record;
BEGIN
    FOR _task IN SELECT id, prunable_bytes, delete_at, coalesce(idempotency_key, unique_key) IS NOT NULL AS has_key FROM tasks
                 WHERE queue = _queue.id AND prunable_bytes IS NOT NULL AND _wanted > 0
                   AND (finished_at <= _now - millis((_request -> 'min_age_ms')::bigint) OR finished_at > _now)
                 ORDER BY delete_at, id LIMIT 1024
    LOOP
        EXIT WHEN _freed >= _wanted;
        _freed := _freed + _task.prunable_bytes;
        _tasks := _tasks + (_task.delete_at > _now)::int;
        IF _task.has_key THEN
            UPDATE tasks
            SET payload = convert_to(format('"pruned:%s"', lpad(to_hex(payload_hash), 16, '0')), 'UTF8'), is_pruned = true, prunable_bytes = NULL
            WHERE id = _task.id;
            PERFORM record_change(lock_task(_task.id), NULL, _prunable_bytes => -_task.prunable_bytes);
        ELSE
            _ids := _ids || _task.id;
        END IF;
    END LOOP;
    PERFORM delete_records(_queue.id, _ids), write_audit(_queue.id, _request -> 'audit', nullif(_tasks, 0));
    RETURN json_build_object('tasks', _tasks, 'freed_bytes', _freed, 'kept_bytes', greatest(_before - _freed, 0));
END $$;
