-- Tells workflows how the tasks of their steps have ended.

-- A `StepEnd`. Its value is JSON.
CREATE TYPE step_end AS (step steps, task text, status status, stage text, value text);

-- All fields are NULL unless a step has created the task.
CREATE FUNCTION parent_of(_task bigint, OUT _parent parents) LANGUAGE plpgsql STABLE AS $$
BEGIN
    SELECT * INTO _parent FROM parents WHERE task = _task;
END $$;

CREATE FUNCTION has_steps(_workflow bigint) RETURNS boolean STABLE
RETURN EXISTS (SELECT FROM steps WHERE workflow = _workflow);

CREATE FUNCTION end_value(_status status, _result bytea, _failures jsonb[]) RETURNS text STABLE
RETURN CASE _status WHEN 'succeeded' THEN coalesce(convert_from(_result, 'UTF8'), 'null')
                    ELSE unescaped(to_json(coalesce(last_failure(_failures) ->> 'message', ''))) END;

-- Returns true for a workflow that may not have finished its cleanups if it ends with this kind of error.
CREATE FUNCTION may_owe_cleanups(_task tasks, _error text) RETURNS boolean IMMUTABLE
RETURN _task.workflow_started AND (_error IN ('cleanup', 'unknown_task')) IS TRUE;

-- Returns `StepEnd::stage` for a task that ends with this status, or has done so.
CREATE FUNCTION failure_stage(_task tasks, _status status) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    _error text := CASE WHEN _status <> 'expired' THEN last_failure(_task.failures) ->> 'kind' END;
    _cancels_itself boolean := _task.status = 'running' AND _status = 'cancelled' AND _task.cancel_reason IS NULL;
BEGIN
    RETURN CASE
        WHEN _status = 'succeeded' THEN NULL
        WHEN has_committed(_task) THEN 'committed'
        WHEN NOT was_claimed(_task) THEN 'never_started'
        WHEN _task.workflow THEN
            CASE WHEN (workflow_of(_task.id)).is_forced OR may_owe_cleanups(_task, _error) THEN 'in_doubt' END
        WHEN NOT _cancels_itself AND _error IS DISTINCT FROM 'permanent' THEN 'in_doubt'
    END;
END $$;

-- Writes ends to the histories, and wakes a workflow for each step that has no unfinished task left.
CREATE FUNCTION record_ends(_ends step_end[]) RETURNS void LANGUAGE plpgsql STRICT AS $$
DECLARE
    _own record;
BEGIN
    FOR _own IN
        SELECT (step).workflow_queue AS queue, array_agg((step).workflow ORDER BY ordinality) AS workflows,
               array_agg((step).number ORDER BY ordinality) AS numbers,
               array_agg((step).workflow)
                   FILTER (WHERE (step).is_pivot AND (status = 'succeeded' OR stage = 'committed')) AS committed,
               array_agg(format('{"step":{"number":%s,"part":%s,"task":%s,"shared":%s,%s"status":"%s","value":%s}}',
                                (step).number, coalesce((step).part::text, 'null'), coalesce(to_json(task), 'null'),
                                (step).is_shared::text, '"stage":"' || stage || '",', status, value)
                         ORDER BY ordinality) AS entries
        FROM unnest(_ends) WITH ORDINALITY GROUP BY 1
    LOOP
        CONTINUE WHEN NOT also_lock(_own.queue);
        PERFORM FROM workflows WHERE task = ANY (_own.workflows) FOR NO KEY UPDATE;
        PERFORM append_entries(_own.workflows, _own.entries);
        IF _own.committed IS NOT NULL THEN
            UPDATE workflows SET has_committed = true WHERE task = ANY (_own.committed);
        END IF;
        PERFORM wake(array_agg(workflow))
        FROM (SELECT DISTINCT unnest(_own.workflows) AS workflow, unnest(_own.numbers) AS number) AS step
        WHERE (SELECT true FROM steps WHERE (workflow, number) = (step.workflow, step.number) LIMIT 1) IS NULL;
    END LOOP;
END $$;

-- Ends the steps that wait for these finished tasks.
CREATE FUNCTION end_steps(_ids bigint[], _stage text DEFAULT NULL) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _steps steps[];
BEGIN
    -- Each step gets a copy of the result, so those that share tasks could together exceed the size of an array.
    FOR _steps IN
        WITH ended AS (DELETE FROM steps WHERE task = ANY (_ids) RETURNING *, steps AS step)
        SELECT array_agg(step ORDER BY array_position(_ids, task), position) FROM ended
        GROUP BY CASE WHEN is_shared THEN workflow ELSE 0 END
    LOOP
        PERFORM record_ends(ARRAY(
            SELECT (step, public_id, status, _stage, end_value(status, result, failures))::step_end
            FROM unnest(_steps) AS step, task_with_id(step.task)));
    END LOOP;
END $$;

-- Returns the `KeptStep`s whose check is due, and schedules their next one. It waits for no lock.
CREATE FUNCTION due_kept_steps(_queue int) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _due json;
BEGIN
    WITH checked AS (
        -- The pause is the step's age, between `KeptStep::MIN_PAUSE` and `KeptStep::MAX_PAUSE`.
        UPDATE parents
        SET check_at = _now + least(greatest(_now - (SELECT finished_at FROM tasks WHERE id = task), '5 s'), '1 hour')
        WHERE task = ANY (ARRAY(SELECT task FROM parents WHERE queue = _queue AND check_at <= _now
                                ORDER BY check_at LIMIT batch_size() FOR NO KEY UPDATE SKIP LOCKED))
        RETURNING task, workflow, number
    )
    SELECT coalesce(json_agg(json_build_object('id', public_id, 'finished_at', to_millis(finished_at),
                                               'workflow', checked.workflow, 'number', number)), '[]')
    INTO _due FROM checked, task_with_id(task) WHERE finished_at IS NOT NULL;
    RETURN _due;
END $$;

CREATE FUNCTION delete_kept_steps(_queue queues, _steps jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM delete_records(_queue.id, ARRAY(
        SELECT task.id
        FROM jsonb_to_recordset(_steps) AS step (id text, finished_at bigint), task_with_id(id_of(step.id)) AS task
        WHERE task.queue = _queue.id AND to_millis(task.finished_at) = step.finished_at
          AND (parent_of(task.id)).check_at IS NOT NULL));
END $$;
