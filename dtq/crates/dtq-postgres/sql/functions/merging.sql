-- Unique keys that merge calls. A key has at most two unfinished tasks: one that has started, and its *successor*.
-- `TaskStore::enqueue` and `TaskStore::settle` state the rules.

-- Returns the longest backoff after a failure if the next attempt has other arguments, or secrets that may differ: 1,
-- 2, 4, .. up to 60 seconds. Otherwise returns NULL, and the usual backoff applies.
CREATE FUNCTION max_backoff(_failed tasks, _payload_hash bigint, _has_secrets boolean) RETURNS interval IMMUTABLE
RETURN CASE WHEN _has_secrets OR _payload_hash <> _failed.payload_hash
            THEN least(2 ^ least(_failed.attempt - 1, 6), 60) * interval '1 s' END;

-- Raises a limit of attempts, if necessary, so that `_count` are left after the `_used` ones. NULL is unlimited, and so
-- is a limit that reaches `max_counter`.
CREATE FUNCTION allow_attempts(_limit bigint, _used bigint, _count bigint) RETURNS bigint IMMUTABLE STRICT
RETURN nullif(least(greatest(_limit, _used + _count), max_counter()), max_counter());

-- Gives a task another time to live, unless its own ends later. NULL is unlimited.
CREATE FUNCTION extend_ttl(INOUT _task tasks, _ttl_ms bigint, _expires_at timestamptz) LANGUAGE plpgsql AS $$
BEGIN
    IF coalesce(_expires_at, 'infinity') >= _task.expires_at THEN
        _task.ttl_ms := _ttl_ms;
        _task.expires_at := _expires_at;
    END IF;
END $$;

-- Returns when a task that is not retrying would become ready without a further call: 'infinity' if it would expire
-- first.
CREATE FUNCTION own_due_time(_task tasks, _now timestamptz) RETURNS timestamptz IMMUTABLE
RETURN CASE WHEN _task.status <> 'delayed' THEN _now
            WHEN _task.expires_at <= _task.due_at THEN 'infinity'
            ELSE greatest(_task.due_at, _now) END;

-- Gives a task the options of a later call. Its time to live, attempts, retention and priority can only grow.
CREATE FUNCTION adopt_options(INOUT _task tasks, _call call) LANGUAGE plpgsql AS $$
BEGIN
    _task := extend_ttl(_task, _call.ttl_ms, expiry_of(_call, clock()));
    _task.max_attempts := allow_attempts(_task.max_attempts, used_attempts(_task), _call.max_attempts);
    _task.retention_ms := greatest(_task.retention_ms, _call.retention_ms);
    _task.priority := greatest(_task.priority, _call.priority);
    _task.group_name := coalesce(_call.group_name, '');
    _task.timeout_ms := _call.timeout_ms;
    _task.max_crashes := _call.max_crashes;
    _task.dead_letter := _call.dead_letter;
    _task.on_failure := _call.on_failure;
    _task.metadata := _call.metadata;
END $$;

-- Gives a task in the backlog the arguments and the options of a later call.
-- Returns true if the task continues from its checkpoint, so that the call needs a successor.
CREATE FUNCTION merge_into(_task tasks, _call call, _payload bytea) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _continues boolean := _task.has_checkpoint AND _task.payload_hash = _call.payload_hash;
    _own_due timestamptz := own_due_time(_task, _now);
    -- Without debouncing, a call can only bring the task forward. With it, calls postpone the task up to `max_wait_ms`.
    _latest_due timestamptz := coalesce(_task.enqueued_at + millis(_call.max_wait_ms), _own_due);
    _due timestamptz := greatest(_now, least(due_time(_call, _now), _latest_due));
    _max_backoff interval := max_backoff(_task, _call.payload_hash, _call.has_secrets);
    _asks_for_later_instant boolean := _call.due_at_ms > to_millis(_now);
    _may_move boolean := NOT _task.is_suspect AND _task.status <> 'retrying';
    -- A queued task moves to another lane if its priority or its group changes.
    _needs_position boolean := _task.level >= front_level()
        AND (_call.priority > _task.priority OR coalesce(_call.group_name, '') <> _task.group_name);
BEGIN
    UPDATE tasks SET payload = _payload, payload_hash = _call.payload_hash, has_secrets = _call.has_secrets IS TRUE
    WHERE id = _task.id;
    IF NOT _continues THEN
        PERFORM drop_checkpoint(_task);
    END IF;
    IF _task.status = 'retrying' AND _max_backoff IS NOT NULL THEN
        -- Other arguments may well succeed, so the backoff is shortened.
        _task.due_at := least(_task.due_at,
                              greatest(least(_task.waiting_since, _now) + _max_backoff, due_time(_call, _now)));
    END IF;
    _task := adopt_options(_task, _call);

    IF _asks_for_later_instant AND NOT _continues THEN
        _task.due_is_absolute := true;
        _task.failing_since := NULL;
        _task := as_delayed(_task, 'delayed', due_time(_call, _now));
    ELSIF _due <> _own_due AND _may_move AND NOT _continues THEN
        _task.due_is_absolute := _call.due_at_ms IS NOT NULL;
        _task := as_delayed(_task, 'delayed', _due);
    ELSIF _needs_position THEN
        _task := as_ready(_task);
    ELSE
        -- If its time to live had ended, the task was not promoted when it became the first.
        _task := as_ready_if_first(_task);
    END IF;
    PERFORM save(ARRAY[_task]);
    RETURN _continues;
END $$;

-- Remembers which tasks have the latest calls for their keys, because only those can be requeued.
CREATE FUNCTION set_latest_calls(_queue int, _calls call[], _owners text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO keys (queue, kind, key, name, owner)
    SELECT _queue, 'latest_call', unique_key, name, _owners[ordinality]
    FROM unnest(_calls) WITH ORDINALITY WHERE ordering = 'merge'
    ON CONFLICT (queue, key, name, kind) DO UPDATE SET owner = excluded.owner, expires_at = NULL;
END $$;

-- Merges a call into the tasks that wait with its key. Returns NULL if there are none.
CREATE FUNCTION merge_call(_queue queues, _call call, _payload bytea) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    -- If a claim gets the task first, the call becomes its successor.
    _last tasks := lock_task(last_in_order(_queue.id, 'merge', _call.unique_key, _call.name));
BEGIN
    IF _last.id IS NULL OR _last.status = 'running' OR _last.workflow_started THEN
        RETURN NULL;
    END IF;
    -- If the last task is a successor, the earlier task gets the new arguments too, provided that it is back in the
    -- backlog.
    IF _last.status IN ('waiting', 'delayed') THEN
        PERFORM merge_into(earlier, _call, _payload)
        FROM lock_task(first_in_order(_queue.id, _call.unique_key, _call.name, _merges => true)) AS earlier
        WHERE earlier.id <> _last.id AND earlier.status < 'running' AND (workflow_of(earlier.id)).task IS NULL;
    END IF;
    IF merge_into(_last, _call, _payload) THEN
        RETURN insert_task(_queue, _call, _payload);
    END IF;

    IF _call.idempotency_key IS NOT NULL THEN
        INSERT INTO keys (queue, kind, key, name, owner, expires_at)
        VALUES (_queue.id, 'idempotency', _call.idempotency_key, _call.name, _last.public_id,
                time_of(_call.committed_at) + millis(_call.key_retention_ms))
        ON CONFLICT (queue, key, name, kind) DO UPDATE SET owner = excluded.owner, expires_at = excluded.expires_at;
    END IF;
    PERFORM set_latest_calls(_queue.id, ARRAY[_call], ARRAY[_last.public_id]);
    RETURN json_build_object('owner', _last.public_id, 'other_arguments', false, 'in_progress', false);
END $$;

-- Returns the task that takes over from a running one whose attempt has not succeeded, or NULL if none does.
CREATE FUNCTION successor_of(_task tasks, _would_run_again boolean) RETURNS tasks LANGUAGE plpgsql AS $$
DECLARE
    _successor tasks;
BEGIN
    -- A workflow that has started, or has received a signal, is never replaced.
    IF _task.ordering IS NOT DISTINCT FROM 'merge' AND (workflow_of(_task.id)).task IS NULL THEN
        _successor := lock_task(last_in_order(_task.queue, 'merge', _task.unique_key, _task.name));
    END IF;
    -- Without a successor, the last task with the key is the running one itself.
    IF _successor.id IS NULL OR _successor.status >= 'queued' THEN
        RETURN NULL;
    ELSIF has_expired(_successor) THEN
        -- End it now. Otherwise a later call could extend its time to live while the earlier task is back in the
        -- backlog.
        PERFORM save(ARRAY[as_finished(_successor, 'expired')]);
        RETURN NULL;
    ELSIF _would_run_again AND _task.has_checkpoint AND _task.payload_hash = _successor.payload_hash THEN
        -- The arguments are equal, so the task continues from its checkpoint, with the newer secrets.
        UPDATE tasks SET payload = _successor.payload WHERE id = _task.id;
        RETURN NULL;
    END IF;
    RETURN _successor;
END $$;

-- Cancels a task whose attempt has not succeeded, in favour of its successor. That inherits the failure, the crash
-- count and the backoff, and is saved at once. `_outcome` is that of the settlement, or 'lost'. `_due_at` is when the
-- task would have run again.
CREATE FUNCTION as_replaced(_task tasks, _successor tasks, _outcome text, _failure jsonb, _due_at timestamptz)
RETURNS tasks LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _successor_due timestamptz := own_due_time(_successor, _now);
    _max_backoff interval := max_backoff(_task, _successor.payload_hash, _successor.has_secrets);
BEGIN
    _successor.priority := greatest(_successor.priority, _task.priority);
    _successor.crashes := _task.crashes;
    IF _failure IS NOT NULL THEN
        _task := add_failure(_task, _failure);
        _successor := add_failure(_successor, _failure);
    END IF;
    IF _successor.due_is_absolute AND _successor_due > _now THEN
        -- Its caller has asked for a later instant, which it keeps.
        PERFORM save(ARRAY[_successor]);
        RETURN as_superseded(_task, _successor.public_id);
    END IF;

    _successor := extend_ttl(_successor, _task.ttl_ms, _task.expires_at);
    IF _failure IS NOT NULL THEN
        _successor.failing_since := least(_successor.failing_since, _task.failing_since, _now);
    ELSIF _outcome = 'release' THEN
        _successor.failing_since := least(_successor.failing_since, _task.failing_since);
    END IF;

    IF _outcome = 'lost' AND _task.crashes > 1 THEN
        _successor := as_ready(_successor, _level => suspect_level());
    ELSIF _outcome = 'retry' THEN
        -- It continues the attempt numbers, but gets all its own attempts.
        _successor.attempt := _task.attempt;
        _successor.max_attempts := allow_attempts(_successor.max_attempts,
                                                  _used => _task.attempt, _count => _successor.max_attempts);
        _successor.due_is_absolute := false;
        IF _max_backoff IS NOT NULL THEN
            -- Other arguments may well succeed, so they wait for a shorter backoff, or for their own delay.
            _due_at := least(_due_at, greatest(_now + _max_backoff, _successor_due));
        END IF;
        _successor := as_delayed(_successor, 'retrying', _due_at);
    ELSIF _successor_due > greatest(_due_at, _now) THEN
        -- The task would have run sooner than the successor's delay ends.
        _successor := as_delayed(_successor, 'delayed', _due_at);
    END IF;
    PERFORM save(ARRAY[_successor]);
    RETURN as_superseded(_task, _successor.public_id);
END $$;
