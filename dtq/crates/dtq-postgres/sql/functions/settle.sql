-- `TaskStore::settle`. A *completion* is a success that the attempt has committed in the application's transaction. It
-- takes precedence over any other end of that lease.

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
CREATE FUNCTION as_released(_task tasks) RETURNS tasks LANGUAGE plpgsql AS $$
BEGIN
    IF _task.is_reclaimed THEN
        -- A reclaimed task counts as ready only from its claim, like in its delivery.
        _task.waiting_since := _task.started_at;
    END IF;
    _task.is_reclaimed := _task.is_suspect;
    RETURN as_status(_task, 'queued', _level => CASE WHEN _task.is_suspect THEN suspect_level() END);
END $$;

-- Queues a rate-limited task at once and ahead of others, because the cooldown already delays it. It keeps
-- `waiting_since`, so that the queue shows its true age.
CREATE FUNCTION as_rate_limited(_task tasks) RETURNS tasks LANGUAGE plpgsql AS $$
DECLARE
    -- This makes a position negative, and so lower than those of all tasks that have not started.
    _offset constant bigint := -(1::bigint << 62);
BEGIN
    _task.is_reclaimed := false;
    IF NOT _task.has_group THEN
        -- It goes before all priorities, but after resumptions and suspects.
        RETURN as_status(_task, 'queued', _level => front_level());
    END IF;
    -- It must not overtake other groups, so it keeps its priority, and goes to the front of its own lane.
    RETURN as_status(_task, 'queued', _position => nextval('numbers') + _offset);
END $$;

-- Applies the outcomes failed, retry, snooze, postpone, rate_limited and release. If a later call or a later run of its
-- schedule takes the task's place, the task ends instead of running again.
CREATE FUNCTION after_setback(_task tasks, _settlement settlement) RETURNS tasks LANGUAGE plpgsql AS $$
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
        RETURN as_replaced(_task, _successor, _outcome, _failure, _due_at);
    ELSIF _outcome = 'retry' AND later_run(_task) IS NOT NULL THEN
        RETURN as_replaced_run(add_failure(_task, _failure), later_run(_task));
    ELSIF _outcome = 'failed' THEN
        RETURN as_failed(_task, _failure);
    ELSIF _outcome = 'release' THEN
        RETURN as_released(_task);
    END IF;

    IF _failure IS NULL THEN
        -- Only a snooze gets here without a failure.
        _task.failing_since := NULL;
    ELSE
        _task := add_failure(_task, _failure);
        _task.failing_since := least(_task.failing_since, clock());
    END IF;
    IF _outcome IN ('retry', 'snooze') AND steps_aside(_task) THEN
        PERFORM leave_order(ARRAY[_task.id]);
    END IF;
    IF _outcome = 'rate_limited' THEN
        RETURN as_rate_limited(_task);
    ELSIF _outcome = 'retry' THEN
        RETURN as_delayed(_task, 'retrying', _due_at);
    END IF;
    -- A snoozed or postponed task is `delayed`, so its next run does not use an attempt.
    RETURN as_delayed(_task, 'delayed', _due_at);
END $$;

-- Applies a settlement to the task that has its lease. After a suspension it is still running, see `suspend`.
CREATE FUNCTION after_attempt(_task tasks, _settlement settlement, _result bytea) RETURNS tasks LANGUAGE plpgsql AS $$
DECLARE
    _outcome text := _settlement.outcome;
BEGIN
    _task.settled_lease := _task.lease;
    _task.settled_as := _outcome;
    IF _outcome = 'succeeded' THEN
        _task.result := _result;
        RETURN as_finished(_task, 'succeeded');
    END IF;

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
    -- A started workflow reads a request to cancel it, and decides itself when it ends.
    IF _outcome IN ('cancelled', 'dropped') OR _task.cancel_reason IS NOT NULL AND NOT _task.workflow_started THEN
        RETURN as_cancelled(_task, coalesce(_task.cancel_reason, _settlement.message));
    END IF;
    RETURN CASE _outcome WHEN 'suspend' THEN _task ELSE after_setback(_task, _settlement) END;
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
    PERFORM save(ARRAY[as_finished(_task, 'succeeded')]);
    PERFORM note_free_permits(read_queue(_task.queue), ARRAY[_task.id]);
    RETURN true;
END $$;

-- Returns true if a completion has ended this lease. The function of the task may still be running.
CREATE FUNCTION was_completed(_public_id text, _lease bigint) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN EXISTS (SELECT FROM tasks
                   WHERE id = id_of(_public_id) AND (settled_lease, settled_as) = (_lease, 'completed'));
END $$;

-- Waits for the lock of a task, and settles it alone. The caller holds the lock of the queue. Returns the status of the
-- task, or NULL if the lease is stale.
CREATE FUNCTION settle_one(_settlement settlement, _result bytea) RETURNS status LANGUAGE plpgsql AS $$
DECLARE
    _task tasks := lock_task(id_of(_settlement.id));
    _is_deleted boolean := _task.public_id IS DISTINCT FROM _settlement.id OR (_task.delete_at <= clock()) IS TRUE;
    _was_settled boolean := (_task.settled_lease = _settlement.lease) IS TRUE;
    _is_current boolean := ((_task.lease, _task.attempt) = (_settlement.lease, _settlement.attempt)) IS TRUE;
BEGIN
    IF _was_settled AND _task.settled_as = 'completed' THEN
        RETURN 'succeeded';
    ELSIF _is_deleted THEN
        RETURN NULL;
    ELSIF _was_settled AND _task.settled_as = _settlement.outcome THEN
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

    _task := after_attempt(_task, _settlement, _result);
    IF _task.status = 'running' THEN
        RETURN suspend(_task, _settlement.suspension, failure_of(_task, _settlement.kind, _settlement.message));
    END IF;
    PERFORM save(ARRAY[_task]);
    RETURN _task.status;
END $$;

-- Returns true if a settlement cannot be part of a set: it may take long, or the decision reads or writes what the
-- other settlements can change. That is a workflow's history, a successor, a later run, or the steps of a dropped task.
CREATE FUNCTION must_settle_alone(_task tasks, _outcome text) RETURNS boolean IMMUTABLE
RETURN may_end_slowly(_task, _fails => _outcome = 'failed')
    OR _outcome <> 'succeeded' AND (_outcome IN ('suspend', 'dropped') OR _task.ordering = 'merge'
                                    OR _task.schedule IS NOT NULL OR _task.is_step AND _task.cancel_reason IS NOT NULL);

-- Settles different tasks together, and returns their statuses. It waits for no lock. The status is `running` if it has
-- left a settlement to `settle_one`.
CREATE FUNCTION settle_set(_settlements settlement[], _results bytea[], _has_lock boolean) RETURNS status[]
LANGUAGE plpgsql AS $$
DECLARE
    _task tasks;
    _index int := 0;
    _outcome text;
    _settled tasks[];
    _statuses status[];
BEGIN
    FOR _task IN
        SELECT task.* FROM unnest(_settlements) AS own LEFT JOIN LATERAL (
            SELECT * FROM tasks
            WHERE id = id_of(own.id) AND (public_id, lease, attempt) = (own.id, own.lease, own.attempt)
              AND (_has_lock OR NOT concerns_others(tasks))
            FOR UPDATE SKIP LOCKED) AS task ON true
    LOOP
        _task.payload := NULL;  -- as in `lock_tasks`
        _index := _index + 1;
        _outcome := _settlements[_index].outcome;
        IF _task.id IS NULL OR must_settle_alone(_task, _outcome) THEN
            _statuses[_index] := 'running';
        ELSIF _outcome <> 'succeeded' AND finish_if_completed(_task) THEN
            _statuses[_index] := 'succeeded';
        ELSE
            _task := after_attempt(_task, _settlements[_index], _results[_index]);
            _settled := _settled || _task;
            _statuses[_index] := _task.status;
        END IF;
    END LOOP;
    PERFORM save(_settled);
    RETURN _statuses;
END $$;

-- Wakes the workers if a task may have waited for the permit of one of these tasks, which have stopped running. The
-- caller need not hold the lock of the queue.
CREATE FUNCTION note_free_permits(_queue queues, _ids bigint[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- Each pause, each limit and each name's cooldown increases the revision, so at 0 the queue has no limit.
    IF _queue.concurrency IS NULL AND _queue.revision = 0 THEN
        RETURN;
    ELSIF _queue.concurrency IS NULL AND NOT _queue.declared ? 'group_concurrency'
          AND NOT EXISTS (SELECT FROM limits
                          WHERE queue = _queue.id AND (concurrency IS NOT NULL OR declared ? 'group_concurrency'))
          AND NOT EXISTS (SELECT FROM group_overrides WHERE queue = _queue.id)
    THEN
        RETURN;
    END IF;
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

-- `locks` is false if all are successes that seem to concern no other task. With `has_repeats`, a task has several
-- settlements, which must keep their order.
CREATE TYPE settle_request AS (locks boolean, has_repeats boolean, settlements settlement[]);

-- `TaskStore::settle`. `_results` has an element for each settlement. Returns the status of each task, or NULL if its
-- lease is stale.
--
-- The status `running` means that the settlement was skipped, and the client sends it again with `locks`. Either it
-- needs the queue's lock, or the time is up.
CREATE FUNCTION settle(_queue queues, _request jsonb, _results bytea[]) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _own settle_request := jsonb_populate_record(NULL::settle_request, _request);
    _settlements settlement[] := _own.settlements;
    _statuses status[];
    _left int[];
    _index int;
    _deadline timestamptz;
BEGIN
    _queue := CASE WHEN _own.locks THEN lock_queue(_queue.id) ELSE begin_without_lock(_queue) END;
    _statuses := CASE WHEN _own.has_repeats THEN array_fill('running'::status, ARRAY[cardinality(_settlements)])
                      ELSE settle_set(_settlements, _results, _has_lock => _own.locks) END;

    _left := array_positions(_statuses, 'running');
    FOREACH _index IN ARRAY _left LOOP
        _deadline := coalesce(_deadline, clock_timestamp() + time_limit() / 16);
        -- The first one ignores the deadline, so that each call makes progress.
        IF _own.locks AND (_index = _left[1] OR clock_timestamp() < _deadline) THEN
            _statuses[_index] := settle_one(_settlements[_index], _results[_index]);
        ELSIF was_completed(_settlements[_index].id, _settlements[_index].lease) THEN
            _statuses[_index] := 'succeeded';
        END IF;
    END LOOP;

    IF _queue.concurrency IS NOT NULL OR _queue.revision > 0 THEN
        PERFORM note_free_permits(_queue, ARRAY(SELECT id_of(id) FROM unnest(_settlements)));
    END IF;
    RETURN to_json(_statuses);
END $$;
