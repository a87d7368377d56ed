-- The changes of status that several operations share. The caller holds the locks of the queue and of the task.
--
-- A caller changes its copy of the row, except for the status and the level, and passes it on.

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

-- Writes what a transition can change, and derives the columns that follow from it. The payload, `has_checkpoint` and
-- the flags of steps and workflows are updated directly.
CREATE FUNCTION save(_task tasks) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- A reclaimed task is queued, and does not expire.
    _may_have_timer boolean := _task.status < 'running' AND NOT _task.is_reclaimed;
    _waits_for_a_time boolean := _task.status IN ('delayed', 'retrying')
                                 OR (_task.status = 'waiting' AND _task.workflow_started);
BEGIN
    UPDATE tasks
    SET timer_at = CASE WHEN _may_have_timer
                        THEN timer_of(_task.due_at, _task.expires_at, _earliest => least(timer_at, clock())) END,
        due_is_absolute = _task.due_is_absolute AND _waits_for_a_time,
        has_group = _task.group_name <> '',
        status = _task.status, attempt = _task.attempt, waiting_since = _task.waiting_since, due_at = _task.due_at,
        expires_at = _task.expires_at, position = _task.position, level = _task.level, priority = _task.priority,
        lease = _task.lease, lease_until = _task.lease_until,
        settled_lease = _task.settled_lease, settled_as = _task.settled_as,
        finished_at = _task.finished_at, delete_at = _task.delete_at, discarded_at = _task.discarded_at,
        prunable_bytes = _task.prunable_bytes, result = _task.result, cancel_reason = _task.cancel_reason,
        failures = _task.failures, failing_since = _task.failing_since, crashes = _task.crashes,
        requeued_at = _task.requeued_at, earlier_attempts = _task.earlier_attempts, requeues = _task.requeues,
        max_attempts = _task.max_attempts, max_crashes = _task.max_crashes, timeout_ms = _task.timeout_ms,
        retention_ms = _task.retention_ms, ttl_ms = _task.ttl_ms,
        dead_letter = _task.dead_letter, workflow = _task.workflow,
        is_reclaimed = _task.is_reclaimed, is_suspect = _task.is_suspect,
        group_name = _task.group_name, metadata = _task.metadata, on_failure = _task.on_failure
    WHERE id = _task.id;
END $$;

-- Saves a task with a new status, ends its lease, and returns that status. Also updates the counts and the turns, wakes
-- the workers, and writes `_event` unless it is NULL.
--
-- `_level` and `_position` say where a task is queued. By default, that is the end of its priority, or of the
-- resumptions if it is a started workflow.
CREATE FUNCTION set_status(_task tasks, _status status, _event text,
                           _level int DEFAULT NULL, _position bigint DEFAULT NULL)
RETURNS status LANGUAGE plpgsql AS $$
DECLARE
    -- The counts of finished statuses are totals, which a requeue does not lower.
    _counted_as status := CASE WHEN _task.status <= 'running' THEN _task.status END;
    _returns_to_backlog boolean := _task.status = 'running' AND _status < 'running';
    _concerns_task_claims boolean;
BEGIN
    PERFORM record_change(_task, _event, _counted_as, _status, _task.prunable_bytes);
    IF _task.is_step AND _returns_to_backlog THEN
        -- A later claim must know whether the step had started before its deadline.
        UPDATE parents SET first_claimed_at = _task.started_at
        WHERE task = _task.id AND deadline IS NOT NULL AND first_claimed_at IS NULL;
    END IF;

    _task := dequeue(_task);
    _task.status := _status;
    _task.lease := NULL;
    _task.lease_until := NULL;
    _task.is_suspect := (_level = suspect_level()) IS TRUE;
    IF _status >= 'queued' THEN
        _task.due_at := NULL;
    END IF;
    IF _status = 'queued' THEN
        IF _level IS NOT NULL THEN
            _task.level := _level;
        ELSIF _task.workflow_started THEN
            _task.level := resumption_level(_is_cancelled => _task.cancel_reason IS NOT NULL);
        ELSE
            _task.level := level_of(_task.priority);
        END IF;
        _task.position := coalesce(_position, nextval('numbers'));
        -- Suspects and resumptions take no turns.
        IF _task.group_name <> '' AND _task.level >= front_level() THEN
            PERFORM join_turns(_task.queue, ARRAY[(_task.name, _task.group_name, _task.level, _task.position)::lane]);
        END IF;
    END IF;

    -- Claims of tasks start what is queued apart from resumptions, and promote what waits apart from started workflows.
    _concerns_task_claims := _task.level >= suspect_level() OR (_status < 'queued' AND NOT _task.workflow_started);
    PERFORM save(_task), CASE WHEN _concerns_task_claims THEN note_work(_task.queue) END;
    IF _task.workflow_started THEN
        PERFORM track_resumption(_task);
    END IF;
    RETURN _status;
END $$;

-- Queues a task whose wait begins now. `set_status` explains the arguments.
CREATE FUNCTION make_ready(_task tasks, _event text, _level int DEFAULT NULL, _position bigint DEFAULT NULL)
RETURNS status LANGUAGE plpgsql AS $$
BEGIN
    _task.waiting_since := clock();
    -- A suspect always counts as reclaimed.
    _task.is_reclaimed := (_level = suspect_level()) IS TRUE;
    RETURN set_status(_task, 'queued', _event, _level, _position);
END $$;

-- Lets a task wait until `_due_at`, as `delayed`, `retrying` or `waiting`. With 'infinity', it waits for another task.
CREATE FUNCTION delay(_task tasks, _status status, _due_at timestamptz, _event text) RETURNS status
LANGUAGE plpgsql AS $$
BEGIN
    _task.waiting_since := clock();
    _task.is_reclaimed := false;
    _task.due_at := greatest(_due_at, _task.waiting_since);
    RETURN set_status(_task, _status, _event);
END $$;

-- Returns the record of a task's current attempt, which has failed. It is NULL if `_kind` is, which means no failure.
CREATE FUNCTION failure_of(_task tasks, _kind text, _message text) RETURNS jsonb
RETURN CASE WHEN _kind IS NOT NULL THEN jsonb_build_object(
    'number', _task.attempt, 'kind', _kind, 'message', _message, 'ended_at', to_millis(clock()),
    'started_at', to_millis(CASE _task.status WHEN 'running' THEN _task.started_at ELSE clock() END),
    'worker', CASE _task.status WHEN 'running' THEN _task.worker END) END;

CREATE FUNCTION last_failure(_failures jsonb[]) RETURNS jsonb IMMUTABLE RETURN _failures[cardinality(_failures)];

-- Appends a failure, and keeps only the latest ones. The caller saves the task.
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

CREATE FUNCTION has_default_retention(_task tasks) RETURNS boolean IMMUTABLE
RETURN _task.retention_ms = 3600000
    OR _task.retention_ms = 86400000 AND (_task.idempotency_key IS NOT NULL OR _task.unique_key IS NOT NULL);

-- Returns how many bytes `prune` can free, or NULL if that is no more than a small payload. See `AdminStore::prune`.
CREATE FUNCTION prunable_size(_task tasks, _result bytea) RETURNS bigint STABLE
RETURN nullif(greatest(
    length(_task.payload)
    + CASE WHEN _task.has_report OR _task.workflow THEN size_of_details(_task.id) ELSE 0 END
    + CASE
        -- A task without a key is deleted. The rest of its row, its index entries and the free space around them take
        -- about 700 bytes.
        WHEN _task.idempotency_key IS NULL AND _task.unique_key IS NULL THEN
            700 + coalesce(length(_result), 0) + octet_length(concat(_task.metadata, _task.on_failure, _task.failures))
        -- One with a key keeps its row, and its result unless that is large.
        WHEN length(_result) > small_payload() THEN length(_result)
        ELSE 0 END,
    small_payload()), small_payload());

-- Returns true if the record must outlast its retention, because a requeue of its workflow may need it. That holds for
-- a step that has succeeded after a requeue, and for a started child workflow that has not succeeded. See `KeptStep`.
CREATE FUNCTION is_kept_step(_task tasks, _status status) RETURNS boolean IMMUTABLE
RETURN _task.is_step AND CASE _status WHEN 'succeeded' THEN _task.requeues > 0 ELSE _task.workflow_started END;

-- Is added to the `delete_at` of a dead letter that does not expire, because it holds its group or may owe a cleanup.
-- That is more than 2,000 years.
CREATE FUNCTION lasting_offset() RETURNS interval IMMUTABLE RETURN (1::bigint << 46) * interval '1 ms';

-- Returns the `delete_at` of a dead letter without that offset. Dead letters are listed in this order.
CREATE FUNCTION dead_letter_place(_delete_at timestamptz) RETURNS timestamptz STABLE
RETURN CASE WHEN _delete_at >= timestamptz 'epoch' + lasting_offset() THEN _delete_at - lasting_offset()
            ELSE _delete_at END;

-- Gives a task its final status, and starts its retention. Then ends the steps that wait for it, enqueues its failure
-- handler, and releases its order and its keys.
CREATE FUNCTION finish(_task tasks, _status status) RETURNS status LANGUAGE plpgsql AS $$
DECLARE
    _has_key boolean := _task.idempotency_key IS NOT NULL OR _task.unique_key IS NOT NULL;
    _latest_deletion timestamptz;
BEGIN
    _task.finished_at := clock();
    _task.failing_since := NULL;
    _task.delete_at := _task.finished_at + millis(_task.retention_ms);
    IF _status = 'dead_lettered' THEN
        -- Each dead letter must have a later place than those before it, whether they expire or not.
        SELECT max(dead_letter_place(delete_at)) INTO _latest_deletion
        FROM unnest(ARRAY[timestamptz 'epoch' + lasting_offset(), 'infinity']) AS bound, LATERAL (
            SELECT delete_at FROM tasks WHERE queue = _task.queue AND status = 'dead_lettered' AND delete_at < bound
            ORDER BY delete_at DESC LIMIT 1) AS latest;
        _task.delete_at := greatest(_task.finished_at + dead_letter_retention(), _latest_deletion + interval '1 us');
    ELSIF is_kept_step(_task, _status) THEN
        -- From the end of its own retention on, workers check whether its workflow still needs it.
        UPDATE parents SET check_at = _task.delete_at WHERE task = _task.id;
        _task.delete_at := greatest(_task.delete_at, _task.finished_at + dead_letter_retention());
    ELSIF _task.requeues = 0 AND has_default_retention(_task) THEN
        -- A requeued task is never pruned, because a workflow may need it. See `AdminStore::prune`.
        _task.prunable_bytes := prunable_size(_task, _task.result);
    END IF;
    PERFORM set_status(_task, _status, _status::text);
    IF _task.is_step OR _task.is_shared THEN
        -- `failure_stage` needs the previous status, which this copy still has.
        PERFORM end_steps(ARRAY[_task.id], failure_stage(_task, _status));
    END IF;
    _task.status := _status;

    IF _task.on_failure IS NOT NULL AND _status IN ('failed', 'dead_lettered', 'expired') THEN
        PERFORM enqueue_failure_handler(_task);
    END IF;
    IF _task.ordering = 'hold' AND _status = 'dead_lettered' THEN
        -- No later task of its group starts while the dead letter exists.
        UPDATE order_members SET held_until = date_bin('1 ms', _task.delete_at, 'epoch') WHERE task = _task.id;
    ELSIF _task.ordering IS NOT NULL THEN
        PERFORM leave_order(ARRAY[_task.id]);
    END IF;
    IF _has_key THEN
        PERFORM release_keys(ARRAY[_task.id]);
    END IF;
    IF _status = 'succeeded' AND _task.schedule IS NOT NULL THEN
        PERFORM cover_period(_task);
    ELSIF _status = 'dead_lettered'
          AND (_task.ordering = 'hold' OR may_owe_cleanups(_task, last_failure(_task.failures) ->> 'kind'))
    THEN
        UPDATE tasks SET delete_at = delete_at + lasting_offset() WHERE id = _task.id;
    END IF;
    RETURN _status;
END $$;

-- Ends a task that has failed permanently. It becomes a dead letter if its policy says so, and also if it is a workflow
-- that a person must look at: an abandoned one, one past its pivot, or one that may not have cleaned up.
CREATE FUNCTION fail(_task tasks, _failure jsonb) RETURNS status LANGUAGE plpgsql AS $$
DECLARE
    -- The parent of a cancelled workflow may no longer wait for it, so its failure would go unnoticed.
    _is_abandoned boolean := _task.is_step AND _task.workflow_started AND _task.cancel_reason IS NOT NULL;
    _becomes_dead_letter boolean := _task.dead_letter OR _is_abandoned
        OR has_committed(_task) OR may_owe_cleanups(_task, _failure ->> 'kind');
BEGIN
    RETURN finish(add_failure(_task, _failure),
                  CASE WHEN _becomes_dead_letter THEN 'dead_lettered' ELSE 'failed'::status END);
END $$;

-- Cancels a task whose place another one takes. Its last failure names that one.
CREATE FUNCTION finish_as_superseded(_task tasks, _by text) RETURNS status
RETURN finish(
    add_failure(_task,
                failure_of(_task, 'superseded', 'superseded by task ' || _by)
                || jsonb_build_object('superseded_by', _by)),
    'cancelled');

-- Makes a due task ready, unless its time to live has ended or it must wait for an earlier task. Returns its new
-- status.
CREATE FUNCTION promote(_task tasks) RETURNS status LANGUAGE plpgsql AS $$
DECLARE
    -- Only a delayed call with a unique key can be due while an earlier task with that key is unfinished.
    _may_follow_another boolean := _task.status = 'delayed' AND _task.unique_key IS NOT NULL
                                   AND NOT _task.workflow_started;
BEGIN
    IF has_expired(_task) THEN
        RETURN finish(_task, 'expired');
    ELSIF _task.status = 'retrying' THEN
        _task.attempt := least(_task.attempt + 1, max_counter());
        RETURN make_ready(_task, 'retried');
    ELSIF _may_follow_another AND NOT is_first(_task) THEN
        RETURN delay(_task, 'waiting', 'infinity', _event => NULL);
    END IF;
    RETURN make_ready(_task, 'queued');
END $$;

CREATE FUNCTION drop_checkpoint(_task tasks) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF _task.has_checkpoint THEN
        UPDATE reports SET checkpoint = NULL WHERE task = _task.id;
        UPDATE tasks SET has_checkpoint = false WHERE id = _task.id;
    END IF;
END $$;
