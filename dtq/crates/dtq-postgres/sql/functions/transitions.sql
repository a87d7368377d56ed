-- The changes of status that several operations share. The caller holds the locks of the queue and of the task.
--
-- Here and in other files, a function that is named `as_..` or `after_..` only *decides*: it returns a changed copy of
-- a row. The caller collects such copies, and passes them to `save` together.

CREATE FUNCTION resumption_level(_is_cancelled boolean) RETURNS int IMMUTABLE
RETURN CASE WHEN _is_cancelled THEN -3 ELSE -2 END;

CREATE FUNCTION was_claimed(_task tasks) RETURNS boolean IMMUTABLE RETURN _task.started_at IS NOT NULL;

CREATE FUNCTION is_dead_letter(_task tasks) RETURNS boolean IMMUTABLE
RETURN _task.status = 'dead_lettered' AND _task.discarded_at IS NULL;

-- For a task that is not running. A retrying one still has the number of its failed attempt.
CREATE FUNCTION used_attempts(_task tasks) RETURNS bigint IMMUTABLE
RETURN CASE _task.status WHEN 'retrying' THEN _task.attempt ELSE _task.attempt - 1 END;

-- A reclaimed task does not expire, because it had started in time.
CREATE FUNCTION has_expired(_task tasks) RETURNS boolean
RETURN NOT _task.is_reclaimed AND (_task.expires_at <= clock()) IS TRUE;

-- Returns true if the end of a task can affect other tasks, through a key, an order, a step or a schedule. Even its
-- success then needs the queue's lock.
CREATE FUNCTION concerns_others(_task tasks) RETURNS boolean IMMUTABLE
RETURN has_key_or_order(_task.idempotency_key, _task.unique_key, _task.ordering)
    OR _task.is_step OR _task.is_shared OR _task.schedule IS NOT NULL;

-- Gives a task a new status, and ends its lease.
--
-- `_level` and `_position` say where a task is queued. By default, that is the end of its priority, or of the
-- resumptions if it is a started workflow.
CREATE FUNCTION as_status(INOUT _task tasks, _status status, _level int DEFAULT NULL, _position bigint DEFAULT NULL)
LANGUAGE plpgsql AS $$
BEGIN
    _task.status := _status;
    _task.lease := NULL;
    _task.lease_until := NULL;
    _task.is_suspect := (_level = suspect_level()) IS TRUE;
    IF _status >= 'queued' THEN
        _task.due_at := NULL;
    END IF;
    IF _status <> 'queued' THEN
        _task.level := NULL;
        _task.position := NULL;
        RETURN;
    END IF;
    _task.level := CASE WHEN _level IS NOT NULL THEN _level
                        WHEN _task.workflow_started THEN resumption_level(_task.cancel_reason IS NOT NULL)
                        ELSE level_of(_task.priority) END;
    IF (_task.is_step OR _task.workflow_started) AND _task.group_name = '' AND _task.level > front_level() THEN
        _task.level := begun_level(level_of(_task.priority));
    END IF;
    _task.position := coalesce(_position, nextval('numbers'));
END $$;

-- Queues a task whose wait begins now. `as_status` explains the level.
CREATE FUNCTION as_ready(_task tasks, _level int DEFAULT NULL) RETURNS tasks LANGUAGE plpgsql AS $$
BEGIN
    _task.waiting_since := clock();
    -- A suspect always counts as reclaimed.
    _task.is_reclaimed := (_level = suspect_level()) IS TRUE;
    RETURN as_status(_task, 'queued', _level);
END $$;

-- Lets a task wait until `_due_at`, as `delayed`, `retrying` or `waiting`. With 'infinity', it waits for another task.
CREATE FUNCTION as_delayed(_task tasks, _status status, _due_at timestamptz) RETURNS tasks LANGUAGE plpgsql AS $$
BEGIN
    _task.waiting_since := clock();
    _task.is_reclaimed := false;
    _task.due_at := greatest(_due_at, _task.waiting_since);
    RETURN as_status(_task, _status);
END $$;

-- Returns the record of a task's current attempt, which has failed. It is NULL if `_kind` is, which means no failure.
CREATE FUNCTION failure_of(_task tasks, _kind text, _message text) RETURNS jsonb
RETURN CASE WHEN _kind IS NOT NULL THEN jsonb_build_object(
    'number', _task.attempt, 'kind', _kind, 'message', _message, 'ended_at', to_millis(clock()),
    'started_at', to_millis(CASE _task.status WHEN 'running' THEN _task.started_at ELSE clock() END),
    'worker', CASE _task.status WHEN 'running' THEN _task.worker END) END;

CREATE FUNCTION last_failure(_failures jsonb[]) RETURNS jsonb IMMUTABLE RETURN _failures[cardinality(_failures)];

-- Appends a failure, and keeps only the latest ones.
CREATE FUNCTION add_failure(INOUT _task tasks, _failure jsonb) LANGUAGE plpgsql AS $$
DECLARE
    _kind text := _failure ->> 'kind';
    _count int := cardinality(_task.failures);
    _is_postponement boolean := _kind IN ('missing_key', 'undecodable');
    _is_third_in_a_row boolean := _task.failures[_count] ->> 'kind' = _kind
                                  AND _task.failures[_count - 1] ->> 'kind' = _kind;
BEGIN
    -- Repeated postponements must not displace the other failures, so only the first and the latest are kept.
    IF _is_postponement AND _is_third_in_a_row THEN
        _task.failures := trim_array(_task.failures, 1);
    END IF;
    _task.failures := last_items(_task.failures || _failure, max_failures());
END $$;

-- Returns the size of a task's progress, checkpoint, log and history. A row and its index entry take about 100 bytes.
CREATE FUNCTION size_of_details(_task bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN coalesce(sum(bytes + 100), 0) FROM (
        SELECT coalesce(octet_length(progress::text), 0) + coalesce(length(checkpoint), 0) FROM reports
        WHERE task = _task
        UNION ALL SELECT octet_length(content) FROM log_chunks WHERE task = _task
        UNION ALL SELECT octet_length(entry) FROM history WHERE task = _task) AS details (bytes);
END $$;

-- Returns how many bytes `prune` can free, or NULL if that is no more than a small payload. See `AdminStore::prune`.
CREATE FUNCTION prunable_size(_task tasks, _payload_bytes int) RETURNS bigint STABLE
RETURN nullif(greatest(
    _payload_bytes
    + CASE WHEN _task.has_report OR _task.workflow THEN size_of_details(_task.id) ELSE 0 END
    + CASE
        -- A task without a key is deleted. The rest of its row, its index entries and the free space around them take
        -- about 700 bytes.
        WHEN _task.idempotency_key IS NULL AND _task.unique_key IS NULL THEN
            700 + coalesce(length(_task.result), 0)
            + octet_length(concat(_task.metadata, _task.on_failure, _task.failures))
        -- One with a key keeps its row, and its result unless that is large.
        WHEN length(_task.result) > small_payload() THEN length(_task.result)
        ELSE 0 END,
    small_payload()), small_payload());

-- Returns true if the record must outlast its retention, because a requeue of its workflow may need it. That holds for
-- a step that has succeeded after a requeue, and for a started child workflow that has not succeeded. See `KeptStep`.
CREATE FUNCTION is_kept_step(_task tasks, _status status) RETURNS boolean IMMUTABLE
RETURN _task.is_step AND CASE _status WHEN 'succeeded' THEN _task.requeues > 0 ELSE _task.workflow_started END;

-- Only a finished task with a default retention is pruned. A requeued one is not, because a workflow may need it. See
-- `AdminStore::prune`.
CREATE FUNCTION is_prunable(_task tasks) RETURNS boolean IMMUTABLE
RETURN _task.status BETWEEN 'succeeded' AND 'expired' AND _task.requeues = 0 AND NOT is_kept_step(_task, _task.status)
   AND NOT _task.keeps_record
   AND (_task.retention_ms = 3600000
        OR _task.retention_ms = 86400000 AND (_task.idempotency_key IS NOT NULL OR _task.unique_key IS NOT NULL));

-- Returns when a dead letter is deleted, unless it holds its group or may owe a cleanup.
CREATE FUNCTION dead_letter_expiry(_task tasks) RETURNS timestamptz STABLE
RETURN greatest(_task.dead_place, _task.finished_at + millis(_task.retention_ms));

-- Returns the error of a task whose time to live has ended.
CREATE FUNCTION expiry_message(_task tasks) RETURNS text STABLE
RETURN concat('its time to live ended', '; last error: ' || (last_failure(_task.failures) ->> 'message'));

-- Gives a task its final status, and starts its retention.
CREATE FUNCTION as_finished(_task tasks, _status status) RETURNS tasks LANGUAGE plpgsql AS $$
DECLARE
    _latest_place timestamptz;
BEGIN
    IF _status = 'expired' AND _task.ordering = 'hold' THEN
        -- Only a dead letter can hold the group.
        _task := add_failure(_task, failure_of(_task, 'expired', expiry_message(_task)));
        _status := 'dead_lettered';
    END IF;
    _task.finished_at := clock();
    _task.failing_since := NULL;
    _task.delete_at := _task.finished_at + millis(_task.retention_ms);
    IF _status = 'dead_lettered' THEN
        -- Each dead letter must have a later place than those that are stored. Those of one set may share a place, and
        -- are then listed by their ids.
        SELECT dead_place INTO _latest_place FROM tasks WHERE queue = _task.queue AND dead_place IS NOT NULL
        ORDER BY dead_place DESC LIMIT 1;
        _task.dead_place := greatest(_task.finished_at + dead_letter_retention(), _latest_place + interval '1 us');
        _task.delete_at := CASE
            WHEN _task.ordering = 'hold' OR may_owe_cleanups(_task, last_failure(_task.failures) ->> 'kind')
            THEN 'infinity' ELSE dead_letter_expiry(_task) END;
    ELSIF is_kept_step(_task, _status) THEN
        -- From the end of its own retention on, workers check whether its workflow still needs it.
        UPDATE parents SET check_at = _task.delete_at WHERE task = _task.id;
        _task.delete_at := greatest(_task.delete_at, _task.finished_at + dead_letter_retention());
    END IF;
    RETURN as_status(_task, _status);
END $$;

-- Ends a task that has failed permanently. It becomes a dead letter if its policy says so, and also if it is a workflow
-- that a person must look at: an abandoned one, one past its pivot, or one that may not have cleaned up.
CREATE FUNCTION as_failed(_task tasks, _failure jsonb) RETURNS tasks LANGUAGE plpgsql AS $$
DECLARE
    -- The parent of a cancelled workflow may no longer wait for it, so its failure would go unnoticed.
    _is_abandoned boolean := _task.is_step AND _task.workflow_started AND _task.cancel_reason IS NOT NULL;
    _becomes_dead_letter boolean := _task.dead_letter OR _is_abandoned
        OR has_committed(_task) OR may_owe_cleanups(_task, _failure ->> 'kind');
BEGIN
    RETURN as_finished(add_failure(_task, _failure),
                       CASE WHEN _becomes_dead_letter THEN 'dead_lettered' ELSE 'failed'::status END);
END $$;

-- Cancels a task whose place another one takes. Its last failure names that one.
CREATE FUNCTION as_superseded(_task tasks, _by text) RETURNS tasks
RETURN as_finished(
    add_failure(_task,
                failure_of(_task, 'superseded', 'superseded by task ' || _by)
                || jsonb_build_object('superseded_by', _by)),
    'cancelled');

-- Makes a due task ready, unless its time to live has ended or it must wait for an earlier task.
CREATE FUNCTION as_promoted(_task tasks) RETURNS tasks LANGUAGE plpgsql AS $$
DECLARE
    -- Only a delayed call with a unique key can be due while an earlier task with that key is unfinished.
    _may_follow_another boolean := _task.status = 'delayed' AND _task.unique_key IS NOT NULL
                                   AND NOT _task.workflow_started;
BEGIN
    IF has_expired(_task) THEN
        RETURN as_finished(_task, 'expired');
    ELSIF _task.status = 'retrying' THEN
        _task.attempt := least(_task.attempt + 1, max_counter());
    END IF;
    IF _task.status <> 'waiting' AND steps_aside(_task) THEN
        PERFORM make_way(_task), join_order(ARRAY[_task.id]);
        RETURN CASE WHEN is_first(_task) THEN as_ready(_task) ELSE as_delayed(_task, 'waiting', 'infinity') END;
    ELSIF _may_follow_another AND NOT is_first(_task) THEN
        RETURN as_delayed(_task, 'waiting', 'infinity');
    END IF;
    RETURN as_ready(_task);
END $$;

CREATE FUNCTION drop_checkpoint(_task tasks) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF _task.has_checkpoint THEN
        UPDATE reports SET checkpoint = NULL WHERE task = _task.id;
        UPDATE tasks SET has_checkpoint = false WHERE id = _task.id;
    END IF;
END $$;
