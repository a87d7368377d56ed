-- The ends of attempts: `TaskStore::settle`, and the reclaim of expired leases.
--
-- `settle_successes` handles the common case in one statement, and `settle_one` the rest. A *completion* is a success
-- that the attempt has committed in the application's transaction. It takes precedence over any other end of that
-- lease.

-- `outcome` names a `Transition`.
CREATE TYPE settlement AS (
    id text, lease bigint, attempt bigint, outcome text, delay_ms bigint, kind text, message text,
    workflow boolean, suspension jsonb
);

-- Returns a task to the backlog as if it had never started.
CREATE FUNCTION release_task(_task tasks) RETURNS status LANGUAGE plpgsql AS $$
BEGIN
    IF _task.is_reclaimed THEN
        _task.waiting_since := _task.started_at;
    END IF;
    _task.is_reclaimed := _task.is_suspect;
    RETURN set_status(_task, 'queued', 'released', CASE WHEN _task.is_suspect THEN suspect_level() END);
END $$;

-- Decides what follows an attempt that has neither succeeded nor been cancelled.
CREATE FUNCTION follow_up(_task tasks, _settlement settlement) RETURNS status LANGUAGE plpgsql AS $$
DECLARE
    _outcome text := _settlement.outcome;
    _due_at timestamptz := clock() + millis(coalesce(_settlement.delay_ms, 0));
    _failure jsonb := CASE WHEN _settlement.kind IS NOT NULL
                           THEN failure_of(_task, _settlement.kind, _settlement.message) END;
    _successor tasks := successor_of(_task, _would_run_again => _outcome <> 'failed');
BEGIN
    IF _outcome = 'rate_limited' THEN
        PERFORM start_cooldown(_task, _due_at);
        _due_at := clock();
    ELSIF _outcome = 'retry' AND _task.workflow_started AND (workflow_of(_task.id)).is_interrupted THEN
        _due_at := clock();
    END IF;
    IF _successor.id IS NOT NULL THEN
        RETURN supersede(_task, _successor, _outcome, _failure, _due_at);
    ELSIF _outcome = 'failed' THEN
        RETURN fail(_task, _failure);
    ELSIF _outcome = 'retry' AND later_run(_task) IS NOT NULL THEN
        RETURN supersede_run(add_failure(_task, _failure), later_run(_task));
    ELSIF _outcome = 'release' THEN
        RETURN release_task(_task);
    END IF;

    IF _failure IS NULL THEN
        _task.failing_since := NULL;
    ELSE
        _task := add_failure(_task, _failure);
        _task.failing_since := least(_task.failing_since, clock());
    END IF;
    -- A rate-limited task is queued at once, because the cooldown already delays it. Without a group, it goes before
    -- all priorities. With one, it goes to the front of its lane, unless it is a started workflow, which returns as a
    -- resumption.
    IF _outcome <> 'rate_limited' THEN
        RETURN delay(_task, CASE _outcome WHEN 'retry' THEN 'retrying' ELSE 'delayed'::status END,
                     _due_at, 'retry_scheduled');
    END IF;
    -- It keeps `waiting_since`, so that the queue shows its true age.
    _task.is_reclaimed := false;
    IF _task.group_name = '' THEN
        RETURN set_status(_task, 'queued', 'released', _level => front_level());
    END IF;
    -- A negative position is before all tasks that have not started.
    RETURN set_status(_task, 'queued', 'released',
                      _position => CASE WHEN NOT _task.workflow_started
                                        THEN nextval('numbers') - (1::bigint << 62) END);
END $$;

-- Lets a task succeed if its attempt has committed a completion. Call this after `try_lock_lease`, before a lease ends
-- in any other way.
CREATE FUNCTION finish_if_completed(_task tasks) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    SELECT payload INTO _task.result FROM requests WHERE (task, lease) = (_task.public_id, _task.lease);
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    _task.settled_lease := _task.lease;
    _task.settled_as := 'completed';
    PERFORM finish(_task, 'succeeded'),
            note_free_permits(read_queue(_task.queue), jsonb_build_array(jsonb_build_object('id', _task.public_id)));
    RETURN true;
END $$;

-- Returns true if a completion has ended this lease. The function of the task may still be running.
CREATE FUNCTION was_completed(_public_id text, _lease bigint) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN EXISTS (SELECT FROM tasks
                   WHERE id = id_of(_public_id) AND (settled_lease, settled_as) = (_lease, 'completed'));
END $$;

-- Returns the status of the task, or NULL if the lease is stale.
CREATE FUNCTION settle_one(_settlement settlement, _result bytea) RETURNS status LANGUAGE plpgsql AS $$
DECLARE
    _task tasks := lock_task(id_of(_settlement.id));
BEGIN
    IF (_task.settled_lease, _task.settled_as) = (_settlement.lease, 'completed') THEN
        RETURN 'succeeded';
    ELSIF _task.public_id IS DISTINCT FROM _settlement.id OR _task.delete_at <= clock() THEN
        RETURN NULL;
    ELSIF (_task.settled_lease, _task.settled_as) = (_settlement.lease, _settlement.outcome) THEN
        -- The reply to an earlier copy of this call was lost.
        RETURN _task.status;
    ELSIF (_task.lease, _task.attempt) IS DISTINCT FROM (_settlement.lease, _settlement.attempt) THEN
        _task.attempt := _settlement.attempt;
        PERFORM record_change(_task, 'duplicate_absorbed');
        RETURN NULL;
    ELSIF NOT try_lock_lease(_task.id) THEN
        -- The attempt is committing its completion. If the commit fails, the task is reclaimed.
        RETURN NULL;
    ELSIF finish_if_completed(_task) THEN
        RETURN 'succeeded';
    END IF;

    _task.settled_lease := _task.lease;
    _task.settled_as := _settlement.outcome;
    IF _settlement.workflow THEN
        _task.workflow := true;
        _task.max_attempts := NULL;
    END IF;
    IF _settlement.outcome = 'dropped' AND _task.cancel_reason IS NULL THEN
        UPDATE steps SET has_dropped = true WHERE task = _task.id AND NOT is_shared;
        UPDATE parents SET is_dropped = true WHERE task = _task.id;
    END IF;
    IF _settlement.outcome = 'succeeded' THEN
        _task.result := _result;
        RETURN finish(_task, 'succeeded');
    ELSIF _settlement.outcome IN ('cancelled', 'dropped')
          OR _task.cancel_reason IS NOT NULL AND NOT _task.workflow_started THEN
        -- Another attempt would ignore the request. A workflow reads it, and decides itself when it ends.
        RETURN finish_as_cancelled(_task, coalesce(_task.cancel_reason, _settlement.message));
    ELSIF _settlement.outcome = 'suspend' THEN
        RETURN suspend(_task, _settlement.suspension,
                       CASE WHEN _settlement.kind IS NOT NULL
                            THEN failure_of(_task, _settlement.kind, _settlement.message) END);
    END IF;
    RETURN follow_up(_task, _settlement);
END $$;

-- Returns true if the end of a task can affect other tasks, through a key, an order or a step. It then needs the
-- queue's lock.
CREATE FUNCTION concerns_others(_has_key_or_order boolean, _is_step boolean, _is_shared boolean)
RETURNS boolean IMMUTABLE
RETURN _has_key_or_order OR _is_step OR _is_shared;

-- Does what `finish` does for many successes at once. Skips locked tasks, shared and kept steps, and without the
-- queue's lock those that concern other tasks. Returns the positions of the settlements that it has applied.
CREATE FUNCTION settle_successes(_queue int, _settlements jsonb, _results bytea[], _has_lock boolean) RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _applied bigint[];
    _with_keys bigint[];
    _awaited bigint[];
BEGIN
    WITH finished AS (
        UPDATE tasks
        SET status = 'succeeded', result = _results[ordinality],
            finished_at = _now, delete_at = _now + millis(retention_ms),
            settled_lease = tasks.lease, settled_as = 'succeeded',
            lease = NULL, lease_until = NULL, failing_since = NULL,
            prunable_bytes = CASE WHEN requeues = 0 AND retention_ms > 0
                                  THEN prunable_size(tasks, _results[ordinality]) END
        FROM jsonb_populate_recordset(NULL::settlement, _settlements) WITH ORDINALITY AS own, LATERAL (
            SELECT ctid FROM tasks
            WHERE id = id_of(own.id) AND (public_id, lease, attempt) = (own.id, own.lease, own.attempt)
              AND (_has_lock
                   OR NOT concerns_others(has_key_or_order(idempotency_key, unique_key, ordering), is_step, is_shared))
              AND NOT (is_shared OR is_step AND requeues > 0)
            FOR UPDATE SKIP LOCKED) AS locked
        WHERE own.outcome = 'succeeded' AND tasks.ctid = locked.ctid
        RETURNING ordinality, tasks.id, public_id, tasks.attempt, prunable_bytes, is_step,
                  has_key_or_order(idempotency_key, unique_key, ordering)
    ), recorded AS (
        INSERT INTO changes (queue, at, event, was, became, prunable_bytes, subjects, attempts)
        SELECT _queue, _now, 'succeeded', 'running', 'succeeded',
               sum(prunable_bytes), array_agg(public_id), array_agg(attempt)
        FROM finished HAVING count(*) > 0
    )
    SELECT array_agg(ordinality), array_agg(id) FILTER (WHERE has_key_or_order), array_agg(id) FILTER (WHERE is_step)
    INTO _applied, _with_keys, _awaited FROM finished;
    IF _awaited IS NOT NULL THEN
        PERFORM end_steps(_awaited);
    END IF;
    IF _with_keys IS NOT NULL THEN
        PERFORM leave_order(_with_keys), release_keys(_with_keys);
    END IF;
    RETURN _applied;
END $$;

-- Wakes workers if a task may have waited for the permit of one that has ended.
CREATE FUNCTION note_free_permits(_queue queues, _settlements jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- A task that arrives while this waits for the disk must find the permit free.
    PERFORM unlock_early();
    -- Without the lock, the turns may have moved since the queue was read.
    PERFORM note_work(_queue.id) WHERE _queue.concurrency IS NOT NULL
      OR _queue.generation <> (SELECT generation FROM queue_with_id(_queue.id)) OR EXISTS (
        SELECT FROM jsonb_populate_recordset(NULL::settlement, _settlements) AS own, task_with_id(id_of(own.id)) AS task
        WHERE (SELECT true FROM turns_of(_queue) WHERE group_name = task.group_name LIMIT 1)
           OR (SELECT concurrency IS NOT NULL FROM limits WHERE queue = _queue.id AND name = task.name));
END $$;

-- Returns the status of each task, or NULL if its lease is stale. `running` means that the task was skipped, and the
-- client sends it again with `locks`. Either it needs that lock, or the time is up, since thousands of steps may wait
-- for each task.
CREATE FUNCTION settle(_queue queues, _request jsonb, _results bytea[]) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _settlements jsonb := _request -> 'settlements';
    _takes_lock boolean := _request -> 'locks';
    _done bigint[];
    _deadline timestamptz;
    _statuses status[];
BEGIN
    _queue := CASE WHEN _takes_lock THEN lock_queue(_queue.id) ELSE begin_without_lock(_queue) END;
    -- A success must not overtake an earlier settlement of its task.
    IF NOT (_request -> 'has_repeats')::boolean THEN
        _done := settle_successes(_queue.id, _settlements, _results, _takes_lock);
    END IF;
    IF cardinality(_done) = cardinality(_results) THEN
        _statuses := array_fill('succeeded'::status, ARRAY[cardinality(_done)]);
    ELSE
        _deadline := clock_timestamp() + time_limit() / 16;
        _statuses := ARRAY(
            SELECT CASE WHEN row_number() OVER () = ANY (_done) THEN 'succeeded'
                        WHEN _takes_lock AND (row_number() OVER () = 1 OR clock_timestamp() < _deadline)
                            THEN settle_one(own, _results[row_number() OVER ()])
                        WHEN was_completed(own.id, own.lease) THEN 'succeeded' ELSE 'running' END
            FROM jsonb_populate_recordset(NULL::settlement, _settlements) AS own);
    END IF;

    -- At revision 0, no name or group of the queue has ever had a limit.
    IF _queue.concurrency IS NOT NULL OR _queue.revision > 0 THEN
        PERFORM note_free_permits(_queue, _settlements);
    END IF;
    RETURN to_json(_statuses);
END $$;

CREATE FUNCTION reason_of_loss(_worker text) RETURNS text STABLE
RETURN format('worker %s died or was paused longer than its lease', _worker);

CREATE FUNCTION end_lost_attempt(_task tasks) RETURNS status LANGUAGE plpgsql AS $$
DECLARE
    _failure jsonb := failure_of(_task, 'worker_lost', reason_of_loss(_task.worker));
    _crashes_left bigint := CASE WHEN _task.workflow THEN max_counter() ELSE _task.max_crashes - _task.crashes - 1 END;
    _attempts_left bigint := least(_crashes_left, _task.max_attempts - _task.attempt);
    _level int;
    _successor tasks;
BEGIN
    IF _task.cancel_reason IS NOT NULL AND NOT _task.workflow_started THEN
        RETURN finish_as_cancelled(_task, _task.cancel_reason);
    END IF;
    _task.crashes := _task.crashes + 1;
    _successor := successor_of(_task, _would_run_again => _attempts_left > 0);
    IF _successor.id IS NOT NULL AND _crashes_left > 0 THEN
        RETURN supersede(_task, _successor, 'lost', _failure, clock());
    ELSIF _attempts_left <= 0 THEN
        RETURN fail(_task, _failure);
    END IF;

    -- A task becomes a suspect if it is lost twice in a row, or if only one attempt is left.
    IF _task.is_reclaimed OR _attempts_left = 1 THEN
        _level := suspect_level();
    ELSIF NOT _task.workflow_started THEN
        _level := front_level();
    END IF;
    PERFORM record_change(_task, 'reclaimed');
    _task := add_failure(_task, _failure);
    _task.attempt := least(_task.attempt + 1, max_counter());
    _task.waiting_since := clock();
    _task.failing_since := least(_task.failing_since, clock());
    _task.is_reclaimed := true;
    RETURN set_status(_task, 'queued', _event => NULL, _level => _level);
END $$;

-- A locked task is being renewed, completed or settled.
CREATE FUNCTION reclaim_if_lost(_id bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _task tasks;
BEGIN
    SELECT * INTO _task FROM tasks WHERE id = _id FOR UPDATE SKIP LOCKED;
    IF (_task.lease_until <= clock()) IS TRUE AND NOT finish_if_completed(_task) THEN
        PERFORM end_lost_attempt(_task);
    END IF;
END $$;

-- Returns each `LostAttempt`.
CREATE FUNCTION reclaim(_queue queues) RETURNS json[] LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _ids bigint[];
    _attempts bigint[];
BEGIN
    SELECT array_agg(id), array_agg(attempt) INTO _ids, _attempts FROM (
        SELECT * FROM running_tasks(_queue) WHERE lease_until <= _now AND NOT is_set_aside(_queue, id)
        ORDER BY lease_until, id LIMIT batch_size()) AS lost;
    PERFORM do_chores(_queue, chore_for_each('reclaim', _ids));
    RETURN ARRAY(SELECT json_build_object('id', public_id, 'name', name, 'attempt', own.attempt,
                                          'reason', reason_of_loss(worker), 'metadata', metadata, 'status', status)
                 FROM unnest(_ids, _attempts) AS own (id, attempt), task_with_id(own.id)
                 WHERE status NOT IN ('running', 'succeeded'));
END $$;
