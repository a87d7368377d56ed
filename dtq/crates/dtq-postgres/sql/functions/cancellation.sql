-- Cancels tasks, workflows and steps.
--
-- A cancelled step *leaves* a task that another caller needs, and the task continues. Otherwise the step *drops* the
-- task, which cancels it. If a new caller joins before that cancellation is complete, the task is *revived*.

-- Returns true for a cleanup, and for a pivot that has started.
CREATE FUNCTION is_protected(_task tasks, _parent parents) RETURNS boolean IMMUTABLE
RETURN (_parent.kind = 'cleanup' OR _parent.kind = 'pivot' AND was_claimed(_task)) IS TRUE;

-- A dropped step does not count, because a call that joins it revives it.
CREATE FUNCTION is_being_cancelled(_id bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN status <= 'running' AND cancel_reason IS NOT NULL
       AND (parent_of(id)).is_dropped IS NOT TRUE AND NOT has_committed(tasks)
    FROM tasks WHERE id = _id;
END $$;

-- Ends a step as cancelled, while its task continues.
CREATE FUNCTION leave_task(_step steps, _task tasks, _reason text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM steps WHERE task = _step.task AND position = _step.position;
    _step.is_shared := true;
    PERFORM record_ends(ARRAY[(_step, _task.public_id, 'cancelled', NULL, unescaped(to_json(_reason)))::step_end]);
END $$;

-- Runs a dropped task again, because a new call has joined it. A workflow starts from the beginning.
CREATE FUNCTION as_revived(_task tasks) RETURNS tasks LANGUAGE plpgsql AS $$
BEGIN
    PERFORM leave_task(steps, _task, coalesce(_task.cancel_reason, '')) FROM steps
    WHERE task = _task.id AND has_dropped;
    UPDATE parents SET is_dropped = false WHERE task = _task.id;
    IF _task.workflow_started THEN
        PERFORM reopen_workflow(_task.id, _restarts => true, _skips_failed => false);
    END IF;
    _task.cancel_reason := NULL;
    RETURN as_ready(_task);
END $$;

CREATE FUNCTION forbid_revival(_task tasks) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE parents SET is_dropped = false WHERE task = _task.id AND is_dropped;
END $$;

-- Ends a task as cancelled, unless it was dropped and is needed again.
CREATE FUNCTION as_cancelled(_task tasks, _reason text) RETURNS tasks LANGUAGE plpgsql AS $$
DECLARE
    _parent parents := CASE WHEN _task.is_step THEN parent_of(_task.id) END;
BEGIN
    IF _parent.is_dropped THEN
        IF NOT _parent.is_only_for_steps OR EXISTS (SELECT FROM steps WHERE task = _task.id AND NOT has_dropped) THEN
            RETURN as_revived(_task);
        END IF;
        PERFORM release_idempotency_key(_task);
    END IF;
    RETURN as_finished(add_failure(_task, failure_of(_task, 'cancelled', _reason)), 'cancelled');
END $$;

-- A started workflow learns of the request from its history. It then cancels its steps, and compensates unless it is
-- forced.
CREATE FUNCTION cancel_workflow(_task tasks, _reason text, _force boolean) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    _is_first_request boolean := _task.cancel_reason IS NULL;
BEGIN
    _task.cancel_reason := coalesce(_task.cancel_reason, _reason);
    UPDATE workflows SET is_forced = is_forced OR _force, is_interrupted = _task.status = 'running'
    WHERE task = _task.id;
    IF _is_first_request OR _force THEN
        PERFORM append_entry(_task.id, 'cancel', json_build_object('reason', _task.cancel_reason, 'force', _force));
    END IF;

    IF _force AND _task.status <> 'running' AND NOT has_steps(_task.id) THEN
        -- This needs no worker, so it also ends a workflow whose function no longer exists.
        PERFORM save(ARRAY[as_cancelled(_task, _task.cancel_reason)]);
        RETURN 'done';
    ELSIF _task.status < 'queued' THEN
        PERFORM save(ARRAY[as_promoted(_task)]);
    ELSIF _task.status = 'running' THEN
        -- Its worker may be running an inline step.
        INSERT INTO cancellations (queue, task) VALUES (_task.queue, _task.id);
        PERFORM save(ARRAY[_task]), note_work(_task.queue, 'cancellations');
    ELSIF _is_first_request OR _force THEN
        PERFORM save(ARRAY[as_ready(_task)]);
    END IF;

    IF NOT (_is_first_request OR _force) THEN
        RETURN 'requested_before';
    END IF;
    PERFORM wake(ARRAY[_task.id]);
    RETURN 'requested';
END $$;

-- Cancels an unfinished task, or asks its worker to do so. Returns the name of the outcome.
CREATE FUNCTION request_cancellation(_task tasks, _reason text, _force boolean DEFAULT false) RETURNS text
LANGUAGE plpgsql AS $$
BEGIN
    IF _task.workflow_started THEN
        RETURN cancel_workflow(_task, _reason, _force);
    ELSIF _task.status <> 'running' THEN
        PERFORM save(ARRAY[as_cancelled(_task, _reason)]);
        RETURN 'done';
    ELSIF _task.cancel_reason IS NOT NULL THEN
        RETURN 'requested_before';
    END IF;
    UPDATE tasks SET cancel_reason = _reason WHERE id = _task.id;
    INSERT INTO cancellations (queue, task) VALUES (_task.queue, _task.id);
    PERFORM note_work(_task.queue, 'cancellations');
    RETURN 'requested';
END $$;

-- Returns true if the caller must now cancel the task of the step. `_mode` is a `CancelMode`.
CREATE FUNCTION drop_step(_step steps, _reason text, _mode text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _task tasks := lock_task(_step.task);
    _parent parents := parent_of(_step.task);
    _is_needed_by_others boolean := _parent.is_only_for_steps IS NOT TRUE OR _parent.is_dropped
        OR EXISTS (SELECT FROM steps WHERE task = _step.task AND position <> _step.position);
    _needs_outcome boolean := _step.is_pivot OR _mode = 'unless_started';
BEGIN
    -- The task continues for its other callers. A pivot or an undoable step keeps waiting for the outcome, unless it is
    -- forced.
    IF _is_needed_by_others AND NOT _step.has_dropped THEN
        IF _mode = 'force' OR NOT _step.is_pivot AND _parent.kind IS DISTINCT FROM 'undoable' THEN
            PERFORM leave_task(_step, _task, _reason);
        END IF;
        RETURN false;
    ELSIF _mode <> 'force' AND (is_protected(_task, _parent) OR _needs_outcome AND was_claimed(_task)) THEN
        RETURN false;
    END IF;

    -- A workflow that has committed is never revived. The request applies once it continues as new.
    IF _task.cancel_reason IS NULL AND NOT has_committed(_task) THEN
        UPDATE steps SET has_dropped = true WHERE task = _step.task AND position = _step.position;
        UPDATE parents SET is_dropped = true WHERE task = _step.task;
    END IF;
    RETURN true;
END $$;

-- Returns the unfinished steps of a workflow that have one of `numbers`, or all of them if that field is missing.
CREATE FUNCTION unfinished_steps(_request jsonb) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    RETURN coalesce(json_agg(json_build_object('number', number, 'position', steps.position,
                                               'task', public_id, 'is_running', status = 'running')
                             ORDER BY number, part NULLS FIRST), '[]')
    FROM unnest(CASE WHEN _request ? 'numbers' THEN texts(_request -> 'numbers')::bigint[]
                     ELSE ARRAY[NULL::bigint] END) AS own,
         steps, task_with_id(task)
    WHERE steps.workflow = id_of(_request ->> 'workflow')
      AND number BETWEEN coalesce(own, 0) AND coalesce(own, max_counter());
END $$;

-- Cancels a batch of steps that `unfinished_steps` has returned, unless they have ended meanwhile.
CREATE FUNCTION cancel_steps(_queue queues, _request jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _lease lease := jsonb_populate_record(NULL::lease, _request);
    _step steps;
    _dropped bigint[] := '{}';
    _id bigint;
    _task tasks;
BEGIN
    IF NOT EXISTS (SELECT FROM leased_task(_lease)) OR NOT also_lock_all(_request -> 'other_queues') THEN
        RETURN;
    END IF;
    FOR _step IN
        SELECT step.* FROM jsonb_to_recordset(_request -> 'steps') AS own (task text, position bigint), LATERAL (
            SELECT * FROM steps WHERE task = id_of(own.task) AND position = own.position LIMIT 1) AS step
        WHERE workflow = id_of(_lease.id)
    LOOP
        IF drop_step(_step, _request ->> 'reason', _request ->> 'mode') THEN
            _dropped := _dropped || _step.task;
        END IF;
    END LOOP;

    -- Cancel the tasks only after all steps are dropped. Otherwise a later step of this batch would revive its task.
    FOREACH _id IN ARRAY _dropped LOOP
        _task := lock_task(_id);
        IF _task.status <= 'running' THEN
            PERFORM request_cancellation(_task, _request ->> 'reason', _request ->> 'mode' = 'force');
        END IF;
    END LOOP;
END $$;
