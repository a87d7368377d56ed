-- The ends of attempts: `TaskStore::settle`, and the reclaim of expired leases.
--
-- `settle_successes` handles the common case in one statement, and `settle_one` the rest. A *completion* is a success
-- that the attempt has committed in the application's transaction. It takes precedence over any other end of that
-- lease.

-- How an attempt has ended.
CREATE TYPE settlement AS (
    id         text,
    lease      bigint,
    attempt    bigint,
    outcome    text,     -- names a `Transition`: succeeded, failed, retry, snooze, postpone, rate_limited, release,
                         -- suspend, cancelled or dropped
    delay_ms   bigint,   -- of retry, snooze, postpone and rate_limited
    kind       text,     -- of its failure; NULL if it has none
    message    text,     -- of its failure, or the reason for a cancellation
    workflow   boolean,  -- the failure is that of a workflow
    suspension jsonb     -- of suspend
);

-- Returns a running task to the queue with the same attempt number. A suspect stays one. Any other task goes to the end
-- of its priority, or becomes a resumption.
CREATE FUNCTION release_task(_task tasks) RETURNS status LANGUAGE plpgsql AS $$
BEGIN
    IF _task.is_reclaimed THEN
        -- A reclaimed task counts as ready only from its claim, like in its delivery.
        _task.waiting_since := _task.started_at;
    END IF;
    _task.is_reclaimed := _task.is_suspect;
    RETURN set_status(_task, 'queued', 'released', _level => CASE WHEN _task.is_suspect THEN suspect_level() END);
END $$;

-- Queues a rate-limited task at once and ahead of others, because the cooldown already delays it. It keeps
-- `waiting_since`, so that the queue shows its true age.
CREATE FUNCTION return_to_front(_task tasks) RETURNS status LANGUAGE plpgsql AS $$
DECLARE
    -- This makes a position negative, and so lower than those of all tasks that have not started.
    _offset constant bigint := -(1::bigint << 62);
BEGIN
    _task.is_reclaimed := false;
    IF NOT _task.has_group THEN
        -- It goes before all priorities, but after resumptions and suspects.
        RETURN set_status(_task, 'queued', 'released', _level => front_level());
    END IF;
    -- It must not overtake other groups, so it keeps its priority, and goes to the front of its own lane.
    RETURN set_status(_task, 'queued', 'released', _position => nextval('numbers') + _offset);
END $$;

-- Applies the outcomes failed, retry, snooze, postpone, rate_limited and release. If a later call or a later run of its
-- schedule takes the task's place, the task ends instead of running again. Returns its new status.
CREATE FUNCTION follow_up(_task tasks, _settlement settlement) RETURNS status LANGUAGE plpgsql AS $$
DECLARE
    _outcome text := _settlement.outcome;
    _due_at timestamptz := clock() + millis(coalesce(_settlement.delay_ms, 0));
    _failure jsonb := failure_of(_task, _settlement.kind, _settlement.message);
    _successor tasks := successor_of(_task, _would_run_again => _outcome <> 'failed');
BEGIN
    IF _outcome = 'rate_limited' THEN
        -- The delay applies to all tasks of its name or group, instead of to this one.
        PERFORM start_cooldown(_task, _until => _due_at);
        _due_at := clock();
    ELSIF _outcome = 'retry' AND _task.workflow_started AND (workflow_of(_task.id)).is_interrupted THEN
        -- It was cancelled during this attempt, and must see that at once.
        _due_at := clock();
    END IF;

    IF _successor.id IS NOT NULL THEN
        RETURN supersede(_task, _successor, _outcome, _failure, _due_at);
    ELSIF _outcome = 'retry' AND later_run(_task) IS NOT NULL THEN
        RETURN supersede_run(add_failure(_task, _failure), later_run(_task));
    ELSIF _outcome = 'failed' THEN
        RETURN fail(_task, _failure);
    ELSIF _outcome = 'release' THEN
        RETURN release_task(_task);
    END IF;

    IF _failure IS NULL THEN
        -- Only a snooze gets here without a failure.
        _task.failing_since := NULL;
    ELSE
        _task := add_failure(_task, _failure);
        _task.failing_since := least(_task.failing_since, clock());
    END IF;
    IF _outcome = 'rate_limited' THEN
        RETURN return_to_front(_task);
    ELSIF _outcome = 'retry' THEN
        RETURN delay(_task, 'retrying', _due_at, 'retry_scheduled');
    END IF;
    -- A snoozed or postponed task is `delayed`, so its next run does not use an attempt.
    RETURN delay(_task, 'delayed', _due_at, 'retry_scheduled');
END $$;

-- Lets a task succeed if its attempt has committed a completion, and returns whether it did. Call this after
-- `try_lock_lease`, before a lease ends in any other way.
CREATE FUNCTION finish_if_completed(_task tasks) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    SELECT payload INTO _task.result FROM requests WHERE (task, lease) = (_task.public_id, _task.lease);
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    _task.settled_lease := _task.lease;
    _task.settled_as := 'completed';
    PERFORM finish(_task, 'succeeded');
    PERFORM note_free_permits(read_queue(_task.queue), ARRAY[_task.id]);
    RETURN true;
END $$;

-- Returns true if a completion has ended this lease. The function of the task may still be running.
CREATE FUNCTION was_completed(_public_id text, _lease bigint) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN EXISTS (SELECT FROM tasks
                   WHERE id = id_of(_public_id) AND (settled_lease, settled_as) = (_lease, 'completed'));
END $$;

-- Applies any settlement. The caller holds the lock of the queue. Returns the status of the task, or NULL if the lease
-- is stale.
CREATE FUNCTION settle_one(_settlement settlement, _result bytea) RETURNS status LANGUAGE plpgsql AS $$
DECLARE
    _task tasks := lock_task(id_of(_settlement.id));
    _outcome text := _settlement.outcome;
    _is_deleted boolean := _task.public_id IS DISTINCT FROM _settlement.id OR (_task.delete_at <= clock()) IS TRUE;
    _was_settled boolean := (_task.settled_lease = _settlement.lease) IS TRUE;
    _is_current boolean := ((_task.lease, _task.attempt) = (_settlement.lease, _settlement.attempt)) IS TRUE;
    -- A started workflow reads the request instead, and decides itself when it ends.
    _ends_on_request boolean := _task.cancel_reason IS NOT NULL AND NOT _task.workflow_started;
BEGIN
    IF _was_settled AND _task.settled_as = 'completed' THEN
        RETURN 'succeeded';
    ELSIF _is_deleted THEN
        RETURN NULL;
    ELSIF _was_settled AND _task.settled_as = _outcome THEN
        -- The reply to an earlier copy of this call was lost.
        RETURN _task.status;
    ELSIF NOT _is_current THEN
        -- Only the event has the stale attempt's number. The task is not saved.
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
    _task.settled_as := _outcome;
    IF _settlement.workflow THEN
        -- Its caller may not have known that it is a workflow, whose attempts are unlimited.
        _task.workflow := true;
        _task.max_attempts := NULL;
    END IF;
    IF _outcome = 'dropped' AND _task.cancel_reason IS NULL THEN
        -- It ends because its step's deadline has passed. Record that as if its workflow had dropped the step.
        UPDATE steps SET has_dropped = true WHERE task = _task.id AND NOT is_shared;
        UPDATE parents SET is_dropped = true WHERE task = _task.id;
    END IF;

    IF _outcome = 'succeeded' THEN
        _task.result := _result;
        RETURN finish(_task, 'succeeded');
    ELSIF _outcome IN ('cancelled', 'dropped') OR _ends_on_request THEN
        RETURN finish_as_cancelled(_task, coalesce(_task.cancel_reason, _settlement.message));
    ELSIF _outcome = 'suspend' THEN
        RETURN suspend(_task, _settlement.suspension, failure_of(_task, _settlement.kind, _settlement.message));
    END IF;
    RETURN follow_up(_task, _settlement);
END $$;

-- Returns true if the end of a task can affect other tasks, through a key, an order or a step. It then needs the
-- queue's lock.
CREATE FUNCTION concerns_others(_has_key_or_order boolean, _is_step boolean, _is_shared boolean)
RETURNS boolean IMMUTABLE
RETURN _has_key_or_order OR _is_step OR _is_shared;

-- Does what `settle_one` does for the successes among many settlements, in one statement. Returns the positions of
-- those that it has applied, or NULL if there are none. It leaves the difficult ones to `settle_one`.
CREATE FUNCTION settle_successes(_queue int, _settlements jsonb, _results bytea[], _has_lock boolean) RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _applied bigint[];
    _with_keys bigint[];
    _steps bigint[];
BEGIN
    WITH finished AS (
        UPDATE tasks
        SET status = 'succeeded', result = _results[ordinality],
            finished_at = _now, delete_at = _now + millis(retention_ms),
            settled_lease = tasks.lease, settled_as = 'succeeded',
            lease = NULL, lease_until = NULL, failing_since = NULL,
            -- As in `finish`, a requeued task is never pruned.
            prunable_bytes = CASE WHEN requeues = 0 AND has_default_retention(tasks)
                                  THEN prunable_size(tasks, _results[ordinality]) END
        FROM jsonb_populate_recordset(NULL::settlement, _settlements) WITH ORDINALITY AS own, LATERAL (
            SELECT ctid FROM tasks
            -- The lease is current.
            WHERE id = id_of(own.id) AND (public_id, lease, attempt) = (own.id, own.lease, own.attempt)
              AND (_has_lock
                   OR NOT concerns_others(has_key_or_order(idempotency_key, unique_key, ordering), is_step, is_shared))
              -- Other steps do not wait for it, and it is not a step that must be kept, see `is_kept_step`.
              AND NOT is_shared AND NOT (is_step AND requeues > 0)
              -- It covers no period of a schedule.
              AND schedule IS NULL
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
    INTO _applied, _with_keys, _steps FROM finished;
    IF _steps IS NOT NULL THEN
        PERFORM end_steps(_steps);
    END IF;
    IF _with_keys IS NOT NULL THEN
        PERFORM leave_order(_with_keys), release_keys(_with_keys);
    END IF;
    RETURN _applied;
END $$;

-- Wakes the workers if a task may have waited for the permit of one of these tasks, which have stopped running. The
-- caller need not hold the lock of the queue.
CREATE FUNCTION note_free_permits(_queue queues, _ids bigint[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- A task that arrives while this waits for the disk must find the permit free.
    PERFORM unlock_early();
    PERFORM note_work(_queue.id)
    WHERE _queue.concurrency IS NOT NULL
       -- The turns have moved since the queue was read, so the search below would miss them.
       OR _queue.generation <> (SELECT generation FROM queue_with_id(_queue.id))
       -- A task's group has queued tasks, or its name has a concurrency limit.
       OR EXISTS (SELECT FROM unnest(_ids) AS own_id, task_with_id(own_id) AS task
                  WHERE (SELECT true FROM turns_of(_queue) WHERE group_name = task.group_name LIMIT 1)
                     OR (SELECT concurrency IS NOT NULL FROM limits WHERE queue = _queue.id AND name = task.name));
END $$;

-- `TaskStore::settle`. `_results` has an element for each settlement. Returns the status of each task, or NULL if its
-- lease is stale.
--
-- The status `running` means that the settlement was skipped, and the client sends it again with `locks`. Either it
-- needs the queue's lock, or the time is up, since thousands of steps may wait for each task.
CREATE FUNCTION settle(_queue queues, _request jsonb, _results bytea[]) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _settlements jsonb := _request -> 'settlements';
    _takes_lock boolean := _request -> 'locks';
    _has_repeats boolean := _request -> 'has_repeats';  -- a task has several settlements, which must keep their order
    _applied bigint[];
    _deadline timestamptz;
    _own settlement;
    _position int := 0;
    _statuses status[] := '{}';
BEGIN
    _queue := CASE WHEN _takes_lock THEN lock_queue(_queue.id) ELSE begin_without_lock(_queue) END;
    IF NOT _has_repeats THEN
        _applied := settle_successes(_queue.id, _settlements, _results, _takes_lock);
    END IF;

    IF cardinality(_applied) = cardinality(_results) THEN
        _statuses := array_fill('succeeded'::status, ARRAY[cardinality(_applied)]);
    ELSE
        _deadline := clock_timestamp() + time_limit() / 16;
        FOR _own IN SELECT * FROM jsonb_populate_recordset(NULL::settlement, _settlements) LOOP
            _position := _position + 1;
            IF _position = ANY (_applied) THEN
                _statuses[_position] := 'succeeded';
            ELSIF _takes_lock AND (_position = 1 OR clock_timestamp() < _deadline) THEN
                -- The first one ignores the deadline, so that each call makes progress.
                _statuses[_position] := settle_one(_own, _results[_position]);
            ELSIF was_completed(_own.id, _own.lease) THEN
                _statuses[_position] := 'succeeded';
            ELSE
                _statuses[_position] := 'running';
            END IF;
        END LOOP;
    END IF;

    -- Each pause, each limit and each name's cooldown increases the revision, so at 0 no name or group has a limit.
    IF _queue.concurrency IS NOT NULL OR _queue.revision > 0 THEN
        PERFORM note_free_permits(_queue, ARRAY(SELECT id_of(own ->> 'id')
                                                FROM jsonb_array_elements(_settlements) AS own));
    END IF;
    RETURN to_json(_statuses);
END $$;

CREATE FUNCTION reason_of_loss(_worker text) RETURNS text STABLE
RETURN format('worker %s died or was paused longer than its lease', _worker);

-- Ends an attempt whose lease has expired. That uses an attempt and counts as a crash. The task is queued again, unless
-- it was cancelled, has a successor, or has reached a limit. Returns its new status.
CREATE FUNCTION end_lost_attempt(_task tasks) RETURNS status LANGUAGE plpgsql AS $$
DECLARE
    _failure jsonb := failure_of(_task, 'worker_lost', reason_of_loss(_task.worker));
    -- How many more attempts `max_crashes` permits after this one. It does not apply to workflows.
    _crashes_left bigint := CASE WHEN _task.workflow THEN max_counter() ELSE _task.max_crashes - _task.crashes - 1 END;
    -- `max_attempts` is NULL if they are unlimited, and `least` then ignores it.
    _attempts_left bigint := least(_crashes_left, _task.max_attempts - _task.attempt);
    _level int;
    _successor tasks;
BEGIN
    IF _task.cancel_reason IS NOT NULL AND NOT _task.workflow_started THEN
        RETURN finish_as_cancelled(_task, _task.cancel_reason);
    END IF;
    _task.crashes := _task.crashes + 1;
    _successor := successor_of(_task, _would_run_again => _attempts_left > 0);
    -- A successor has its own attempts, but inherits the crashes.
    IF _successor.id IS NOT NULL AND _crashes_left > 0 THEN
        RETURN supersede(_task, _successor, 'lost', _failure, _due_at => clock());
    ELSIF _attempts_left <= 0 THEN
        RETURN fail(_task, _failure);
    END IF;

    IF _task.is_reclaimed OR _attempts_left = 1 THEN
        -- It was lost twice in a row, or has only one attempt left.
        _level := suspect_level();
    ELSIF _task.workflow_started THEN
        -- `set_status` makes it a resumption.
        _level := NULL;
    ELSE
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

-- The chore `reclaim`. Ends the attempt of a task if its lease is still expired, and it has committed no completion.
CREATE FUNCTION reclaim_if_lost(_id bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _task tasks;
BEGIN
    -- A locked task is being renewed, completed or settled, so it is not lost.
    SELECT * INTO _task FROM tasks WHERE id = _id FOR UPDATE SKIP LOCKED;
    IF NOT FOUND OR _task.status <> 'running' OR _task.lease_until > clock() THEN
        RETURN;
    END IF;
    IF NOT finish_if_completed(_task) THEN
        PERFORM end_lost_attempt(_task);
    END IF;
END $$;

-- Reclaims a batch of the tasks whose leases have expired. Returns a `LostAttempt` for each that was really lost.
CREATE FUNCTION reclaim(_queue queues) RETURNS json[] LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _ids bigint[];
    _attempts bigint[];  -- their numbers before the reclaim
BEGIN
    SELECT array_agg(id), array_agg(attempt) INTO _ids, _attempts FROM (
        SELECT * FROM running_tasks(_queue) WHERE lease_until <= _now AND NOT is_set_aside(_queue, id)
        ORDER BY lease_until, id LIMIT batch_size()) AS lost;
    PERFORM do_chores(_queue, chore_for_each('reclaim', _ids));
    RETURN ARRAY(SELECT json_build_object('id', public_id, 'name', name, 'attempt', own.attempt,
                                          'reason', reason_of_loss(worker), 'metadata', metadata, 'status', status)
                 FROM unnest(_ids, _attempts) AS own (id, attempt), task_with_id(own.id)
                 -- Such a task was renewed, skipped or completed.
                 WHERE status NOT IN ('running', 'succeeded'));
END $$;
