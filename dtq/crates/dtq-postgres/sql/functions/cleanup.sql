-- Deletes what has reached the end of its retention, and prunes records before that.

-- With `_keeps_records`, the rows that lead to the tasks stay.
CREATE FUNCTION delete_details(_ids bigint[], _keeps_records boolean DEFAULT false) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _workflow bigint;
BEGIN
    WITH deleted AS (DELETE FROM reports WHERE task = ANY (_ids) RETURNING task, log_end)
    DELETE FROM log_chunks WHERE task = ANY (ARRAY(SELECT task FROM deleted WHERE log_end > 0));
    DELETE FROM parents WHERE task = ANY (_ids) AND NOT _keeps_records;
    DELETE FROM merged_calls WHERE owner = ANY (_ids) AND NOT _keeps_records;
    FOR _workflow IN DELETE FROM workflows WHERE task = ANY (_ids) RETURNING task LOOP
        DELETE FROM history WHERE task = _workflow;
        -- A locked step is just ending in another queue.
        DELETE FROM steps
        WHERE ctid = ANY (ARRAY(SELECT ctid FROM steps WHERE workflow = _workflow FOR UPDATE SKIP LOCKED));
    END LOOP;
END $$;

CREATE FUNCTION delete_records(_queue int, _ids bigint[]) RETURNS void LANGUAGE plpgsql STRICT AS $$
BEGIN
    PERFORM leave_order(_ids), delete_details(_ids);
    -- The only counts that change are the dead letters and the prunable bytes. There is no event.
    WITH deleted AS (DELETE FROM tasks WHERE id = ANY (_ids)
                     RETURNING public_id, status, discarded_at, prunable_bytes, dead_place, idempotency_key, name),
    freed AS (
        DELETE FROM keys USING deleted
        WHERE dead_place IS NOT NULL AND (keys.queue, key, keys.name) = (_queue, idempotency_key, deleted.name)
          AND kind = 'idempotency' AND owner = public_id)
    INSERT INTO changes (queue, at, was, prunable_bytes, subjects, attempts)
    SELECT _queue, clock(), 'dead_lettered', -sum(prunable_bytes),
           coalesce(array_agg(public_id) FILTER (WHERE status = 'dead_lettered' AND discarded_at IS NULL), '{}'), '{}'
    FROM deleted HAVING count(*) > 0;
END $$;

-- A foreign key may hold on to all records. Setting each one aside would then keep the server busy.
CREATE FUNCTION may_delete(_queue queues) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN count(*) < 16 FROM unnest(_queue.set_aside) AS own, task_with_id(own) WHERE delete_at IS NOT NULL;
END $$;

-- Returns false if records are left.
CREATE FUNCTION delete_in_batches(_queue queues, _ids bigint[]) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN do_chores(_queue, ARRAY(SELECT ('delete', _ids[first:first + batch_size() - 1])::chore
                                   FROM generate_series(1, cardinality(_ids), batch_size()) AS first));
END $$;

-- Returns up to `_count` of each status.
CREATE FUNCTION expired_records(_queue queues, _now timestamptz, _count int) RETURNS SETOF tasks
LANGUAGE sql STABLE AS $$
    SELECT old.* FROM unnest(enum_range('succeeded'::status, NULL)) AS own, LATERAL (
        SELECT * FROM tasks WHERE queue = _queue.id AND status = own AND delete_at BETWEEN _queue.min_time AND _now
        AND NOT is_set_aside(_queue, id) ORDER BY delete_at LIMIT _count) AS old
$$;

-- Returns true if `_at` is less than `_pause` from now. It may be in the future if the clock was set back.
-- Postgres can inline this with any arguments, because it uses each only once.
CREATE FUNCTION is_within(_pause interval, _at timestamptz) RETURNS boolean
RETURN (abs(date_part('epoch', clock() - _at)) < date_part('epoch', _pause)) IS TRUE;

-- The part of a cleanup that concerns no task's record. Returns false if work is left.
CREATE FUNCTION clean_up_tables(_locked queues, _events_to_keep bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _max_rows constant int := 1024;
    _queue int := _locked.id;
    _now timestamptz := clock();
    _applied_until timestamptz := time_of(first_commit(_locked));
    _is_done boolean;
BEGIN
    DELETE FROM cancellations WHERE queue = _queue AND (SELECT lease FROM tasks WHERE id = task) IS NULL;
    -- `expires_at > '-infinity'` selects the partial indexes `once_by_expiry` and `receipts_by_expiry`.
    WITH old_keys AS (
        DELETE FROM keys WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM keys WHERE queue = _queue AND expires_at BETWEEN _locked.min_time AND _applied_until
            ORDER BY expires_at LIMIT _max_rows))
        RETURNING 1
    ), old_states AS (
        DELETE FROM group_states WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM group_states WHERE queue = _queue AND expires_at <= _now
            ORDER BY expires_at LIMIT _max_rows))
        RETURNING 1
    ), old_results AS (
        DELETE FROM once WHERE ctid = ANY (ARRAY(SELECT ctid FROM once WHERE queue = _queue AND expires_at > '-infinity'
                                                 AND expires_at <= _now ORDER BY expires_at LIMIT _max_rows))
        RETURNING 1
    ), old_receipts AS (
        DELETE FROM receipts WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM receipts WHERE queue = _queue AND expires_at > '-infinity' AND expires_at <= _now
            ORDER BY expires_at LIMIT _max_rows))
        RETURNING 1
    )
    SELECT count(*) < _max_rows INTO _is_done
    FROM (TABLE old_keys UNION ALL TABLE old_states
          UNION ALL TABLE old_results UNION ALL TABLE old_receipts) AS deleted;

    IF clock_was_set_back(_queue) THEN
        _is_done := restart_waits(_queue) AND _is_done;
    END IF;
    -- If the row is locked, a reader of events is already summing up the changes.
    IF EXISTS (SELECT FROM totals WHERE queue = _queue FOR UPDATE SKIP LOCKED)
       OR NOT EXISTS (SELECT FROM totals WHERE queue = _queue)
    THEN
        _is_done := sum_up_changes(_queue, _events_to_keep) AND _is_done;
    END IF;
    RETURN _is_done;
END $$;

-- Cleans up a queue, unless it is locked. Returns false if work is left.
CREATE FUNCTION clean_up(_id int, _events_to_keep bigint, _deletes_records boolean DEFAULT true) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    _max_records constant int := 1024;
    _queue queues;
    _applied_until timestamptz;
    _ids bigint[];
    _is_done boolean;
BEGIN
    SELECT * INTO _queue FROM queues WHERE id BETWEEN _id AND _id
    ORDER BY id DESC LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN true;
    END IF;
    _queue := drop_future_bounds(_queue);
    IF _queue.set_aside IS NOT NULL THEN
        _queue := update_set_aside(_id);
    END IF;
    PERFORM update_bounds(_queue), unlock_early();

    -- A request needs the keys and the records that existed at its commit.
    _applied_until := time_of(first_commit(_queue));
    _ids := ARRAY(SELECT id FROM expired_records(_queue, _applied_until, _max_records)
                  WHERE _deletes_records AND may_delete(_queue) LIMIT _max_records);
    _is_done := delete_in_batches(_queue, _ids) AND cardinality(_ids) < _max_records;
    IF NOT is_set_aside(_queue, 0) THEN
        _is_done := do_chores(_queue, chore_for_each('clean up', '{0}'), _events_to_keep) AND _is_done;
    END IF;
    UPDATE cleanups SET cleaned_at = clock(), cleaned_number = pg_sequence_last_value('numbers')
    WHERE queue = _id AND _is_done;
    RETURN _is_done;
END $$;

CREATE FUNCTION cleanup_time(_queue int) RETURNS timestamptz LANGUAGE plpgsql AS $$
BEGIN
    RETURN cleaned_at FROM last_cleanup(_queue);
END $$;

-- Cleans up if a pause has passed since the last time. `_cleaned_at` is from the start of the call, and usually saves
-- reading that again.
CREATE FUNCTION clean_up_after(_pause interval, _queue int, _cleaned_at timestamptz, _events_to_keep bigint,
                               _deletes_records boolean DEFAULT true) RETURNS boolean
RETURN is_within(_pause, _cleaned_at) OR is_within(_pause, cleanup_time(_queue))
    OR clean_up(_queue, _events_to_keep, _deletes_records);

-- A queue may have no worker, so the calls that add tasks also clean up. The pause is short under a depth limit,
-- because each enqueue then reads all changes since the last cleanup. A plain enqueue leaves the records to others,
-- because they can take long.
CREATE FUNCTION clean_up_after_enqueue(_queue queues, _cleaned_at timestamptz, _events_to_keep bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    _pause interval := CASE WHEN _queue.max_depth IS NULL THEN interval '5 s' ELSE '200 ms' END;
BEGIN
    RETURN clean_up_after(_pause, _queue.id, _cleaned_at, _events_to_keep, _deletes_records => own_queue() IS NOT NULL);
END $$;

CREATE FUNCTION prunable_bytes_of(_queue queues) RETURNS bigint
RETURN coalesce((counts_of(_queue) -> 'prunable_bytes')::bigint, 0);

-- In the order of their deletion. The expression selects the index `tasks_to_prune`.
CREATE FUNCTION prunable_records(_queue int, _from timestamptz) RETURNS SETOF tasks LANGUAGE sql STABLE AS $$
    SELECT * FROM tasks WHERE queue = _queue AND prunable_bytes IS NOT NULL AND coalesce(delete_at, 'infinity') >= _from
    ORDER BY coalesce(delete_at, 'infinity'), id
$$;

-- Returns the `delete_at` of the first prunable record. That index has no bound, because a new record may have a
-- shorter retention than all others. So a queue with many dead rows continues from its last result, and starts over
-- once a minute.
CREATE FUNCTION first_to_prune(_queue queues) RETURNS timestamptz LANGUAGE plpgsql AS $$
DECLARE
    _last timestamptz := (SELECT pruned_from FROM cleanups WHERE queue = _queue.id AND (_queue.mark).at IS NOT NULL
                          AND date_trunc('minute', pruned_at) = date_trunc('minute', clock()));
BEGIN
    RETURN coalesce((SELECT delete_at FROM prunable_records(_queue.id, _last) LIMIT 1),
                    (SELECT delete_at FROM prunable_records(_queue.id, '-infinity') LIMIT 1));
END $$;

-- Frees a batch of finished records while they exceed `keep` bytes. A task with a key keeps its row, because
-- duplicate calls need it.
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
    _with_keys bigint[] := '{}';
    _task record;
BEGIN
    IF _before <= _keep OR NOT may_delete(_queue) THEN
        RETURN json_build_object('tasks', 0, 'freed_bytes', 0, 'kept_bytes', greatest(_before, 0));
    END IF;
    -- This may have to pass many dead entries, so it comes before the lock.
    -- An operator expects an exact result, while a worker prunes again soon, and can take the shortcut of
    -- `first_to_prune`.
    _first := CASE WHEN _request ? 'audit' THEN '-infinity' ELSE first_to_prune(_queue) END;
    _queue := lock_queue(_queue.id);
    _now := clock();
    _before := prunable_bytes_of(_queue);
    _wanted := least(_before - _keep, batch_bytes());

    -- A `finished_at` in the future means that the clock was set back. Such a record does not wait for the minimum age.
    FOR _task IN SELECT id, prunable_bytes, delete_at, coalesce(idempotency_key, unique_key) IS NOT NULL AS has_key
                 FROM prunable_records(_queue.id, _first)
                 WHERE (finished_at <= _now - millis((_request -> 'min_age_ms')::bigint) OR finished_at > _now)
                   AND NOT is_set_aside(_queue, id) LIMIT 1024
    LOOP
        EXIT WHEN _freed >= _wanted;
        _freed := _freed + _task.prunable_bytes;
        -- The report leaves out records whose retention had already ended.
        IF _task.delete_at > _now THEN
            _tasks := _tasks + 1;
        END IF;
        IF _task.has_key THEN
            UPDATE tasks
            SET payload = convert_to(format('"pruned:%s"', lpad(to_hex(payload_hash), 16, '0')), 'UTF8'),
                result = CASE WHEN length(result) > small_payload() THEN '{"$pruned":true}' ELSE result END,
                is_pruned = true, prunable_bytes = NULL
            WHERE id = _task.id;
            PERFORM record_change(lock_task(_task.id), _event => NULL, _prunable_bytes => -_task.prunable_bytes);
            _with_keys := _with_keys || _task.id;
        ELSE
            _ids := _ids || _task.id;
        END IF;
    END LOOP;
    PERFORM delete_details(_with_keys, _keeps_records => true);
    UPDATE cleanups SET pruned_at = _now, pruned_from = _first WHERE queue = _queue.id;
    IF NOT delete_in_batches(_queue, _ids) THEN
        SELECT _tasks - count(*) FILTER (WHERE delete_at > _now), _freed - sum(prunable_bytes) INTO _tasks, _freed
        FROM tasks WHERE id = ANY (_ids);
    END IF;
    PERFORM write_audit(_queue.id, _request -> 'audit', nullif(_tasks, 0));
    RETURN json_build_object('tasks', _tasks, 'freed_bytes', _freed, 'kept_bytes', greatest(_before - _freed, 0));
END $$;
