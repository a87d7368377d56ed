-- `StepStore::advance`, which states the rules.
--
-- `advance` appends a workflow's new commands to its history, and enqueues their steps. A step usually creates its
-- task. If another task owns its key, the step *shares* that task, or fails. `steps` records which steps wait for a
-- task, and `parents` which step created it.

-- A `WorkflowStep`.
CREATE TYPE new_step AS (
    workflow text, number bigint, part bigint, previous text, first_after_requeue bigint, declared_at_ms bigint,
    kind text, inherits_protection boolean, deadline_ms bigint
);

-- Returns the row of a step that waits for a task.
CREATE FUNCTION step_row(_step new_step, _task bigint, _is_shared boolean, OUT _row steps) LANGUAGE plpgsql AS $$
BEGIN
    _row.task := _task;
    _row.position := nextval('numbers');
    _row.workflow := id_of(_step.workflow);
    _row.workflow_queue := own_queue();
    _row.number := _step.number;
    _row.part := _step.part;
    _row.is_shared := _is_shared;
    _row.is_pivot := _step.kind = 'pivot';
    _row.has_dropped := false;
END $$;

-- Stores that each step has created the task at its position in `_ids`.
CREATE FUNCTION adopt_tasks(_queue int, _steps new_step[], _ids text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    WITH adopted AS (
        INSERT INTO parents (task, queue, workflow, number, kind, inherits_protection, deadline)
        SELECT id_of(_ids[ordinality]), _queue, workflow, number, kind, inherits_protection, from_millis(deadline_ms)
        FROM unnest(_steps) WITH ORDINALITY
        ON CONFLICT (task) DO UPDATE
        SET workflow = excluded.workflow, number = excluded.number, kind = excluded.kind,
            inherits_protection = excluded.inherits_protection, is_only_for_steps = true,
            deadline = excluded.deadline, first_claimed_at = NULL
    )
    INSERT INTO steps
    SELECT step.*
    FROM generate_subscripts(_ids, 1) AS n, step_row(_steps[n], id_of(_ids[n]), _is_shared => false) AS step;
END $$;

-- Fails a step that gets no task because of another one.
CREATE FUNCTION refusal_of_step(_step new_step, _other text, _reason text) RETURNS step_end
RETURN (step_row(_step, NULL, _is_shared => true), _other, 'failed', 'never_started',
        to_json(format('not enqueued, because task %s %s', _other, _reason)))::step_end;

CREATE FUNCTION refusal_of_arguments(_step new_step, _owner text) RETURNS step_end
RETURN refusal_of_step(_step, _owner,
                       'has the same key but other arguments: use another key, or pass the same arguments');

-- Makes a step wait for a task that it did not create.
--
-- Like the following functions, this returns the step's end, or NULL if the step has not ended yet.
CREATE FUNCTION share_task(_step new_step, _task tasks) RETURNS step_end LANGUAGE plpgsql AS $$
BEGIN
    IF (SELECT count(*) FROM steps WHERE task = _task.id) >= max_steps_per_task() THEN
        RETURN refusal_of_step(_step, _task.public_id,
                               format('owns its key, and %s steps already wait for that task', max_steps_per_task()));
    END IF;
    UPDATE tasks SET is_shared = true WHERE id = _task.id AND NOT is_shared AND status <> 'succeeded';
    IF _task.status > 'running' THEN
        RETURN (step_row(_step, _task.id, _is_shared => true), _task.public_id, _task.status,
                failure_stage(_task, _task.status), end_value(_task.status, _task.result, _task.failures))::step_end;
    END IF;
    INSERT INTO steps SELECT * FROM step_row(_step, _task.id, _is_shared => true);
    RETURN NULL;
END $$;

-- Returns true if the owner's outcome is too old to count for this step, which then needs a task of its own.
-- See `WorkflowStep::declared_at` and `WorkflowStep::first_after_requeue`.
CREATE FUNCTION gives_up_keys(_owner tasks, _step new_step) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _parent parents := parent_of(_owner.id);
    _runs_again_after_requeue boolean :=
        _owner.status > 'succeeded' OR _owner.status = 'succeeded' AND _step.kind IN ('undoable', 'cleanup');
BEGIN
    RETURN (_owner.finished_at < from_millis(_step.declared_at_ms)
            OR _runs_again_after_requeue
               AND _parent.workflow = _step.workflow AND _parent.number < _step.first_after_requeue) IS TRUE;
END $$;

-- Enqueues the task of a step, or shares the task that owns its key.
CREATE FUNCTION create_step(_queue queues, _call call, _step new_step, _payload bytea) RETURNS step_end
LANGUAGE plpgsql AS $$
DECLARE
    _outcome json := coalesce(task_of_key(_queue, _call, _payload), insert_task(_queue, _call, _payload));
    _owner tasks;
BEGIN
    IF is_new_task(_outcome) THEN
        PERFORM adopt_tasks(_queue.id, ARRAY[_step], ARRAY[_outcome #>> '{}']);
        RETURN NULL;
    END IF;

    _owner := lock_record(_outcome ->> 'owner');
    IF _owner.id IS NULL THEN
        RETURN refusal_of_step(_step, _outcome ->> 'owner', 'owns its unique key, and its record is deleted');
    ELSIF gives_up_keys(_owner, _step) THEN
        IF release_idempotency_key(_owner) THEN
            RETURN create_step(_queue, _call, _step, _payload);
        END IF;
    END IF;
    IF (_outcome ->> 'other_arguments')::boolean THEN
        RETURN refusal_of_arguments(_step, _owner.public_id);
    ELSIF 'undoable' IN (_step.kind, (parent_of(_owner.id)).kind) THEN
        RETURN refusal_of_step(_step, _owner.public_id,
                               'has the same key, and a step with a compensation cannot be shared: '
                               'give each call its own key');
    END IF;
    RETURN share_task(_step, _owner);
END $$;

-- Enqueues a task that the workflow does not wait for.
CREATE FUNCTION create_detached(_queue queues, _call call, _step new_step, _payload bytea) RETURNS step_end
LANGUAGE plpgsql AS $$
DECLARE
    _outcome json := CASE WHEN _call.refusal IS NOT NULL
                          THEN keep_as_dead_letter(_queue, _call, _payload, _call.refusal)
                          ELSE coalesce(task_of_key(_queue, _call, _payload), insert_task(_queue, _call, _payload)) END;
BEGIN
    IF _outcome ->> 'conflict' IS NOT NULL THEN
        PERFORM keep_refused(_queue, _call, _payload, _outcome ->> 'owner');
        IF _step.kind = 'detached' AND _call.idempotency_key IS NOT NULL THEN
            RETURN refusal_of_step(
                _step, _outcome ->> 'owner',
                'has its key, and has other arguments or has not succeeded: the call is now a dead letter');
        END IF;
    END IF;
    RETURN NULL;
END $$;

-- Returns true if the unsuccessful task of a reopened step is a workflow that can continue for this call.
-- A cancelled one cannot if it has released its key, and another task has taken that.
CREATE FUNCTION can_continue(_task tasks, _call call) RETURNS boolean
RETURN _task.workflow_started AND NOT _task.is_pruned
   AND (_task.status <> 'cancelled'
        OR owner_of(_task.queue, '{idempotency}', _call.idempotency_key, _call.name,
                    _except => _task.public_id) IS NULL);

-- Runs a step again after its workflow was requeued, with its previous task if possible. See `WorkflowStep::previous`.
CREATE FUNCTION reopen_step(_queue queues, _call call, _step new_step, _payload bytea) RETURNS step_end
LANGUAGE plpgsql AS $$
DECLARE
    _previous tasks := lock_record(_step.previous);
    _action action;
BEGIN
    IF _previous.status <= 'succeeded' THEN
        RETURN share_task(_step, _previous);
    ELSIF _previous.id IS NULL OR NOT can_continue(_previous, _call) THEN
        RETURN create_step(_queue, _call, _step, _payload);
    ELSIF has_steps(_previous.id) THEN
        RETURN refusal_of_step(_step, _previous.public_id, 'has steps that have not ended');
    ELSIF key_conflict(_previous) IS NOT NULL THEN
        RETURN refusal_of_step(_step, key_conflict(_previous), 'owns one of its keys');
    END IF;

    _action.mode := 'continue';
    PERFORM save(ARRAY[as_requeued(_previous, _action, _payload => NULL)]);
    UPDATE tasks SET is_step = true WHERE id = _previous.id;
    PERFORM adopt_tasks(_previous.queue, ARRAY[_step], ARRAY[_previous.public_id]);
    RETURN NULL;
END $$;

-- A *plain* batch has new steps in one queue, without keys or orders. Any other batch has one call. See `batch_json` in
-- steps.rs.
CREATE FUNCTION enqueue_steps(_batches jsonb, _payloads bytea[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _batch record;
    _queue queues;
    _end step_end;
    _ends step_end[];
BEGIN
    FOR _batch IN
        SELECT *
        FROM jsonb_to_recordset(_batches) AS batch (queue text, is_plain boolean, calls call[], steps new_step[])
    LOOP
        SELECT * INTO _queue FROM queues WHERE name = _batch.queue;
        IF _batch.is_plain THEN
            PERFORM adopt_tasks(_queue.id, _batch.steps, insert_tasks(_queue, _batch.calls, _payloads));
        ELSE
            IF _batch.calls[1].is_step IS NOT TRUE THEN
                _end := create_detached(_queue, _batch.calls[1], _batch.steps[1], _payloads[1]);
            ELSIF _batch.steps[1].previous IS NULL THEN
                _end := create_step(_queue, _batch.calls[1], _batch.steps[1], _payloads[1]);
            ELSE
                _end := reopen_step(_queue, _batch.calls[1], _batch.steps[1], _payloads[1]);
            END IF;
            IF _end.task IS NOT NULL THEN
                _ends := _ends || _end;
            END IF;
        END IF;
        _payloads := _payloads[cardinality(_batch.calls) + 1:];
    END LOOP;
    PERFORM record_ends(_ends);
END $$;

-- Returns false if the write is refused, because the worker has lost its lease, has an outdated history, or has missed
-- a cancellation or a signal. Returns NULL if the call must be repeated, because another queue is locked or a request
-- must be applied first. A `settlement` in the request ends the attempt after the write.
--
-- A write that concerns no other task comes without `locks`. The lock on its row in `workflows` is then enough, because
-- every call that appends to a running workflow's history or takes its lease away locks that row too.
CREATE FUNCTION advance(_queue queues, _request jsonb, _attachments bytea[]) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _lease lease := jsonb_populate_record(NULL::lease, _request);
    _known_writes bigint := _request -> 'writes';
    _arguments bytea := _attachments[1];  -- NULL unless it continues as new
    _entry bytea := _attachments[2];
    _rest bytea[] := _attachments[3:];    -- the entries that a replacement keeps, or else the payloads of the tasks
    _own workflows;
    _task tasks;
BEGIN
    IF _request -> 'locks' THEN
        _queue := lock_queue(_queue.id);
    END IF;
    IF _known_writes = 0 THEN
        -- It may have no row in `workflows` yet.
        PERFORM FROM tasks WHERE id = id_of(_lease.id) AND NOT workflow_started FOR NO KEY UPDATE;
    END IF;
    SELECT * INTO _own FROM workflows WHERE task = id_of(_lease.id) FOR NO KEY UPDATE;
    SELECT * INTO _task FROM leased_task(_lease);

    IF _task.id IS NULL THEN
        RETURN false;
    ELSIF _own.writes > _known_writes THEN
        -- The reply to an earlier copy of this call was lost. If that had brought this settlement, the lease would have
        -- ended, so the worker must still send it.
        RETURN NOT _request ? 'settlement';
    ELSIF coalesce(_own.writes, 0) < _known_writes OR NOT has_cursor(_task.id, _request -> 'read') THEN
        RETURN false;
    ELSIF _task.cancel_reason IS NOT NULL
          AND ((_request -> 'unless_cancelled')::boolean OR NOT _task.workflow_started)
    THEN
        RETURN false;
    ELSIF _request ? 'closes_after' AND _own.signals > (_request -> 'closes_after')::bigint THEN
        RETURN false;
    ELSIF _request ? 'closes_after' AND first_commit(_queue) IS NOT NULL AND are_mentioned(_queue, _request) THEN
        -- A signal may have committed while this call waited for the lock.
        RETURN NULL;
    ELSIF _request -> 'other_queues' <> '[]' AND NOT also_lock_all(_request -> 'other_queues') THEN
        RETURN NULL;
    END IF;

    IF NOT _task.workflow_started THEN
        INSERT INTO workflows (task, queue) SELECT _task.id, _queue.id WHERE _own.task IS NULL;
        UPDATE tasks SET workflow = true, workflow_started = true, max_attempts = NULL, expires_at = NULL
        WHERE id = _task.id;
    END IF;
    UPDATE workflows
    SET writes = writes + 1, handled_signals = (_request -> 'handled_signals')::bigint,
        is_closed = _request ? 'closes_after', awaited_signals = _request -> 'awaited_signals',
        has_unreadable_signals = (_request -> 'has_unreadable_signals')::boolean,
        has_committed = (has_committed OR _request @> '{"milestone": "committed"}')
                        AND NOT _request ? 'replacement_times'
    WHERE task = _task.id;
    IF _request ->> 'milestone' = 'compensating' THEN
        PERFORM forbid_revival(_task);
    END IF;

    IF _request ? 'replacement_times' THEN
        PERFORM replace_history(_task.id, (_request #> '{read,position}')::int, _entry || _rest,
                                _request -> 'replacement_times');
        UPDATE tasks SET payload = _arguments, has_secrets = (_request -> 'has_secrets')::boolean
        WHERE id = _task.id AND _arguments IS NOT NULL;
    ELSE
        PERFORM append_entries(ARRAY[_task.id], ARRAY[convert_from(_entry, 'UTF8')]);
        IF _request -> 'batches' <> '[]' THEN
            PERFORM enqueue_steps(_request -> 'batches', _rest);
        END IF;
    END IF;

    IF _request ? 'settlement' THEN
        PERFORM settle_one(jsonb_populate_record(NULL::settlement, _request -> 'settlement'), _result => NULL);
        PERFORM note_free_permits(_queue, ARRAY[id_of(_request #>> '{settlement,id}')]);
    END IF;
    RETURN true;
END $$;
