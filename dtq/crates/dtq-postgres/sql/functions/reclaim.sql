-- Ends the attempts whose leases have expired.

CREATE FUNCTION reason_of_loss(_worker text) RETURNS text STABLE
RETURN format('worker %s died or was paused longer than its lease', _worker);

-- Ends an attempt whose lease has expired. That uses an attempt and counts as a crash. The task is queued again, unless
-- it was cancelled, has a successor, or has reached a limit.
CREATE FUNCTION after_loss(_task tasks) RETURNS tasks LANGUAGE plpgsql AS $$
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
        RETURN as_cancelled(_task, _task.cancel_reason);
    END IF;
    _task.crashes := _task.crashes + 1;
    _successor := successor_of(_task, _would_run_again => _attempts_left > 0);
    -- A successor has its own attempts, but inherits the crashes.
    IF _successor.id IS NOT NULL AND _crashes_left > 0 THEN
        RETURN as_replaced(_task, _successor, 'lost', _failure, _due_at => clock());
    ELSIF _attempts_left <= 0 THEN
        RETURN as_failed(_task, _failure);
    END IF;

    IF _task.is_reclaimed OR _attempts_left = 1 THEN
        -- It was lost twice in a row, or has only one attempt left.
        _level := suspect_level();
    ELSIF _task.workflow_started THEN
        -- `as_status` makes it a resumption.
        _level := NULL;
    ELSE
        _level := front_level();
    END IF;
    _task := add_failure(_task, _failure);
    _task.attempt := least(_task.attempt + 1, max_counter());
    _task.waiting_since := clock();
    _task.failing_since := least(_task.failing_since, clock());
    _task.is_reclaimed := true;
    RETURN as_status(_task, 'queued', _level);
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
        PERFORM save(ARRAY[after_loss(_task)]);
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
    RETURN ARRAY(SELECT json_build_object('id', public_id, 'name', name, 'attempt', own.attempt, 'worker', worker,
                                          'reason', reason_of_loss(worker), 'metadata', metadata, 'status', status)
                 FROM unnest(_ids, _attempts) AS own (id, attempt), task_with_id(own.id)
                 -- Such a task was renewed, skipped or completed.
                 WHERE status NOT IN ('running', 'succeeded'));
END $$;
