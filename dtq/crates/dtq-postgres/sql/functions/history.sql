-- The history of a workflow, and how it is suspended and woken. The caller holds the lock of its queue.
-- If the workflow may be running, it also locks the row in `workflows` before it appends, because of `advance`.

-- All fields are NULL for a task without a history.
CREATE FUNCTION workflow_of(_task bigint, OUT _workflow workflows) LANGUAGE plpgsql STABLE AS $$
BEGIN
    SELECT * INTO _workflow FROM workflows WHERE task = _task;
END $$;

CREATE FUNCTION has_committed(_task tasks) RETURNS boolean STABLE
RETURN _task.workflow_started AND (workflow_of(_task.id)).has_committed;

-- Appends each entry to the history of the workflow with the same index, unless that has been deleted.
CREATE FUNCTION append_entries(_workflows bigint[], _entries text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _at timestamptz := clock();
BEGIN
    INSERT INTO history (task, position, at, entry)
    SELECT workflow, coalesce((SELECT position FROM history WHERE task = workflow ORDER BY position DESC LIMIT 1), 0)
                     + cardinality(array_positions(_workflows[:ordinality], workflow)), _at, _entries[ordinality]
    FROM unnest(_workflows) WITH ORDINALITY AS own (workflow) WHERE (SELECT true FROM workflows WHERE task = workflow);
END $$;

CREATE FUNCTION append_entry(_workflow bigint, _kind text, _fields json) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM append_entries(ARRAY[_workflow], ARRAY[unescaped(json_build_object(_kind, _fields))]);
END $$;

-- Returns a `HistoryCursor`.
CREATE FUNCTION cursor_at(_workflow bigint, _position bigint) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN coalesce((SELECT jsonb_build_object('position', position, 'fingerprint', nonce::text) FROM history
                     WHERE task = _workflow AND position = _position), '{"position": 0, "fingerprint": ""}');
END $$;

CREATE FUNCTION has_cursor(_workflow bigint, _cursor jsonb) RETURNS boolean STABLE
RETURN _cursor -> 'position' = '0' OR cursor_at(_workflow, (_cursor -> 'position')::bigint) = _cursor;

-- Returns a page of the entries after a cursor, or the first page if the cursor is outdated. It is STABLE, so all its
-- statements have one snapshot.
CREATE FUNCTION read_history(_request jsonb, _now timestamptz, OUT _reply reply) LANGUAGE plpgsql STABLE AS $$
DECLARE
    _max_entries constant int := 4096;
    _max_bytes constant int := 2 << 20;
    _own workflows := workflow_of((SELECT id FROM find_task(resolve_id(_request ->> 'workflow'), _now)));
    _known bigint := CASE WHEN has_cursor(_own.task, _request -> 'after') THEN _request #> '{after,position}'
                          ELSE '0' END;
BEGIN
    SELECT json_build_object('now', to_millis(_now), 'end', cursor_at(_own.task, coalesce(max(position), _known)),
                             'writes', coalesce(_own.writes, 0), 'wakes', coalesce(_own.wakes, 0),
                             'signals', coalesce(_own.signals, 0),
                             'has_more', count(*) = _max_entries OR max(bytes) >= _max_bytes),
           array_agg(convert_to(to_millis(at) || ' ' || entry, 'UTF8'))
    INTO _reply FROM (SELECT *, sum(octet_length(entry)) OVER (ORDER BY position ROWS UNBOUNDED PRECEDING) AS bytes
                      FROM history WHERE task = _own.task AND position > _known
                      ORDER BY position LIMIT _max_entries) AS entries
    WHERE bytes - octet_length(entry) < _max_bytes;
END $$;

-- Returns a `ShortHistory`, or NULL if the history has many entries or a long one.
CREATE FUNCTION short_history(_workflow bigint) RETURNS json LANGUAGE plpgsql STABLE AS $$
DECLARE
    _max_entries constant int := 24;
    _max_bytes constant int := 2048;
    _own workflows := workflow_of(_workflow);
BEGIN
    RETURN json_build_object('writes', _own.writes, 'wakes', _own.wakes, 'signals', _own.signals,
                             'entries', json_agg(json_build_array(to_millis(at), nonce, entry) ORDER BY position))
    FROM (SELECT position, at, nonce, CASE WHEN octet_length(entry) <= _max_bytes THEN entry END AS entry
          FROM history WHERE task = _workflow ORDER BY position LIMIT _max_entries + 1) AS first
    HAVING count(*) <= _max_entries AND count(*) = count(entry);
END $$;

-- Replaces the first `_count` entries. A new entry without a time gets the current one.
CREATE FUNCTION replace_history(_workflow bigint, _count int, _entries bytea[], _times jsonb) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    _later history[] := ARRAY(SELECT history FROM history
                              WHERE task = _workflow AND position > _count ORDER BY position);
BEGIN
    DELETE FROM history WHERE task = _workflow;
    INSERT INTO history (task, position, at, entry)
    SELECT _workflow, ordinality, coalesce(from_millis((_times ->> ordinality::int - 1)::bigint), clock()),
           convert_from(entry, 'UTF8')
    FROM unnest(_entries) WITH ORDINALITY AS own (entry)
    UNION ALL
    SELECT _workflow, cardinality(_entries) + ordinality, at, entry FROM unnest(_later) WITH ORDINALITY;
END $$;

-- Counts a reason to resume a workflow for each time that it is listed, and makes those ready that are suspended. They
-- are all in one queue.
CREATE FUNCTION wake(_workflows bigint[]) RETURNS void LANGUAGE plpgsql STRICT AS $$
DECLARE
    _suspended bigint[];
    _task tasks;
    _woken tasks[];
BEGIN
    WITH counted AS (
        UPDATE workflows SET wakes = wakes + cardinality(array_positions(_workflows, task))
        WHERE task = ANY (_workflows) RETURNING task, waits_for
    )
    SELECT array_agg(task) INTO _suspended FROM counted WHERE waits_for IS NOT NULL;
    IF _suspended IS NULL THEN
        RETURN;
    END IF;
    FOREACH _task IN ARRAY lock_tasks(_suspended) LOOP
        IF _task.status < 'queued' THEN
            _woken := _woken || as_promoted(_task);
        ELSIF _task.status = 'queued' THEN
            -- It has yielded, and now becomes a resumption. If it is running, a claim has taken it since.
            _woken := _woken || as_status(_task, 'queued');
        END IF;
    END LOOP;
    PERFORM save(_woken);
END $$;

-- Applies a `Suspension`, and returns the workflow's new status. If a result or a signal has arrived since its worker
-- read the history, it is due at once instead. `_failure` is NULL unless a backoff begins.
CREATE FUNCTION suspend(_task tasks, _suspension jsonb, _failure jsonb) RETURNS status LANGUAGE plpgsql AS $$
DECLARE
    _own workflows := workflow_of(_task.id);  -- it has no row before its first write
    _is_up_to_date boolean := coalesce(_own.wakes, 0) = (_suspension -> 'wakes')::bigint
                              AND coalesce(_own.writes, 0) = (_suspension -> 'writes')::bigint;
    _timer timestamptz := coalesce(from_millis((_suspension -> 'until')::bigint), 'infinity');
    _due_at timestamptz := CASE WHEN _is_up_to_date THEN greatest(_timer, clock()) ELSE clock() END;
    _kind text := _suspension ->> 'kind';  -- see `SuspensionKind`
BEGIN
    _task.is_reclaimed := false;
    _task.due_is_absolute := _is_up_to_date;
    IF _kind = 'idle' THEN
        -- It has made progress, so the next failure is the first.
        _task.attempt := 1;
        _task.failing_since := NULL;
        _task := as_delayed(_task, 'waiting', _due_at);
    ELSIF _kind = 'backoff' THEN
        -- An inline step waits for its retry.
        IF _failure IS NULL THEN
            -- The workflow was only resumed during that wait, so this attempt does not count.
            _task.attempt := greatest(_task.attempt - 1, 1);
        ELSE
            _task := add_failure(_task, _failure);
        END IF;
        _task.failing_since := least(_task.failing_since, clock());
        _task := as_delayed(_task, 'retrying', _due_at);
    ELSIF _is_up_to_date THEN
        -- It yields: an inline step needs a slot, so it waits among the ordinary tasks.
        _task := as_status(_task, 'queued', _level => level_of(_task.priority));
    ELSE
        -- It would yield, but must first read what has arrived, as a resumption.
        _task := as_status(_task, 'queued');
    END IF;
    PERFORM save(ARRAY[_task]);

    IF _is_up_to_date THEN
        -- `save` has set `resume_at`, unless the workflow has yielded. Without `waits_for`, a signal or the end
        -- of a step does not wake it.
        UPDATE workflows
        SET resume_at = coalesce(resume_at, nullif(_due_at, 'infinity')),
            waits_for = CASE WHEN _kind = 'yield_until_timer' THEN NULL ELSE _suspension ->> 'waits_for' END
        WHERE task = _task.id;
        PERFORM note_work(_task.queue, 'resumptions') WHERE _due_at < 'infinity';
    END IF;
    RETURN _task.status;
END $$;
