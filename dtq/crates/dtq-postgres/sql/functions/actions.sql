-- `AdminStore::act`.
--
-- For each task, `apply_action` first asks `refusal` whether the action applies. A dry run only asks.
-- An outcome is an object such as {"outcome": "unchangeable", "other": "reclaimed"}. Its name may be a status to which
-- the action does not apply.

-- A `TaskAction`, as `action_fields` in dtq-core writes it. It applies only to tasks that have one of `statuses`.
CREATE TYPE action AS (
    name text, statuses status[], includes_discarded boolean, mode text, reason text,
    payload_hash bigint, has_secrets boolean,
    force boolean, dry_run boolean, priority int, delay_ms bigint, due_at_ms bigint, max_attempts bigint,
    max_crashes bigint, ttl_ms bigint, retention_ms bigint, dead_letter boolean, signal text
);

-- Only a worker knows the names of the unread signals.
CREATE FUNCTION has_signals_to_drop(_workflow bigint, _name text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN (has_unreadable_signals OR _name IS NOT NULL AND signals > handled_signals) IS TRUE
    FROM workflow_of(_workflow);
END $$;

CREATE FUNCTION outcome(_name text, _other text DEFAULT NULL) RETURNS jsonb STABLE
RETURN jsonb_build_object('outcome', _name, 'other', _other);

-- Returns why a task cannot be requeued, or NULL if it can. `payload_hash` is set only if the requeue brings new
-- arguments.
CREATE FUNCTION refusal_of_requeue(_task tasks, _action action) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _merges boolean := _task.ordering IS NOT DISTINCT FROM 'merge';
    _other text := owner_of(_task.queue, '{latest_call}', _task.unique_key, _task.name, _except => _task.public_id);
BEGIN
    IF _merges AND _other IS NOT NULL AND _action.mode IN ('continue', 'restart') THEN
        -- A later call has replaced this one. `apply_action` discards an obsolete task.
        IF is_dead_letter(_task) AND _action.payload_hash IS NULL AND NOT _task.workflow_started THEN
            RETURN outcome('obsolete', _other);
        END IF;
        RETURN outcome('superseded', _other);
    ELSIF _task.is_pruned THEN
        RETURN outcome('pruned');
    ELSIF _task.workflow_started AND has_steps(_task.id) THEN
        RETURN outcome('has_steps');
    END IF;
    _other := CASE WHEN concerns_others(_task) THEN key_conflict(_task) END;
    RETURN CASE WHEN _other IS NOT NULL THEN outcome('key_conflict', _other) END;
END $$;

-- Gives a task the options of a change, except its due time. An option that the change leaves out is NULL.
CREATE FUNCTION apply_options(INOUT _task tasks, _change action) LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    _task.priority := coalesce(_change.priority, _task.priority);
    -- A change writes "unlimited" as `max_counter()`, and the table as NULL.
    _task.max_attempts := nullif(coalesce(_change.max_attempts, _task.max_attempts), max_counter());
    _task.max_crashes := coalesce(_change.max_crashes, _task.max_crashes);
    _task.retention_ms := greatest(_change.retention_ms, _task.retention_ms);
    _task.dead_letter := _task.dead_letter OR _change.dead_letter IS TRUE;
    IF _change.ttl_ms > _task.ttl_ms THEN
        _task.expires_at := _task.expires_at + millis(_change.ttl_ms - _task.ttl_ms);
        _task.ttl_ms := _change.ttl_ms;
    END IF;
END $$;

-- Returns why a task cannot be changed, as a `ChangeRefusal`, or NULL if it can.
CREATE FUNCTION refusal_of_change(_task tasks, _change action) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _due_at pg_catalog.timestamptz := coalesce(from_millis(_change.due_at_ms), clock() + millis(_change.delay_ms));
    _concerns_start boolean := num_nonnulls(_change.priority, _due_at, _change.max_attempts) > 0;
    _reason pg_catalog.text := CASE
        WHEN _task.workflow_started AND _concerns_start THEN 'started_workflow'
        WHEN _task.is_reclaimed THEN 'reclaimed'
        WHEN coalesce(_change.max_attempts, _change.max_crashes) IS NOT NULL AND _task.workflow THEN 'workflow_attempts'
        WHEN _change.max_attempts <= used_attempts(_task) THEN 'no_attempt_left'
        WHEN _due_at IS NOT NULL AND _task.ordering <> 'merge' THEN 'ordered'
        WHEN _change.dead_letter AND NOT _task.dead_letter AND _task.is_step THEN 'step_dead_letter'
        WHEN _due_at >= (apply_options(_task, _change)).expires_at THEN 'would_expire' END;
BEGIN
    RETURN CASE WHEN _reason IS NOT NULL THEN outcome('unchangeable', _reason) END;
END $$;

-- Returns why a cancellation of the task needs force, or NULL if it does not.
CREATE FUNCTION protection_of(_task tasks) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _parent parents := CASE WHEN _task.is_step THEN parent_of(_task.id) END;
BEGIN
    RETURN CASE WHEN has_committed(_task) THEN outcome('too_late')
                WHEN is_protected(_task, _parent) OR _parent.inherits_protection THEN outcome('protected') END;
END $$;

-- Returns why an action does not apply to a task, or NULL if it does.
CREATE FUNCTION refusal(_task tasks, _action action, _seen_finished_at bigint) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _needs_finished boolean := _action.name IN ('requeue', 'discard', 'purge');
BEGIN
    RETURN CASE
        WHEN _task.id IS NULL THEN outcome('not_found')
        WHEN _needs_finished AND to_millis(_task.finished_at) <> _seen_finished_at THEN outcome('changed')
        WHEN _needs_finished AND _task.discarded_at IS NOT NULL AND NOT _action.includes_discarded THEN
            outcome('discarded')
        -- The one exception to `statuses`: the workflow resumes, so that a worker tries again to read its signals.
        WHEN _action.name = 'run_now' AND _task.status = 'waiting' AND (workflow_of(_task.id)).has_unreadable_signals
            THEN NULL
        WHEN _task.status <> ALL (_action.statuses) THEN outcome(_task.status::text)
        -- The next claim records the expiry.
        WHEN _action.name IN ('run_now', 'change') AND has_expired(apply_options(_task, _action)) THEN
            outcome('expired')
        WHEN _action.name = 'drop_signals' AND NOT has_signals_to_drop(_task.id, _action.signal) THEN
            outcome('no_unreadable_signals')
        WHEN _action.name IN ('cancel', 'purge_backlog') AND _action.force IS NOT TRUE THEN protection_of(_task)
        WHEN _action.name = 'change' THEN refusal_of_change(_task, _action)
        WHEN _action.name = 'requeue' THEN refusal_of_requeue(_task, _action)
    END;
END $$;

CREATE FUNCTION discard_dead_letters(_ids bigint[]) RETURNS void LANGUAGE plpgsql STRICT AS $$
BEGIN
    WITH discarded AS (
        UPDATE tasks SET discarded_at = clock(), delete_at = dead_letter_expiry(tasks) WHERE id = ANY (_ids)
        RETURNING queue, public_id
    )
    INSERT INTO changes (queue, at, was, subjects, attempts)
    SELECT queue, clock(), 'dead_lettered', array_agg(public_id), '{}' FROM discarded GROUP BY queue;
    PERFORM leave_order(_ids);
END $$;

CREATE FUNCTION reopen_workflow(_workflow bigint, _restarts boolean, _skips_failed boolean) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    UPDATE workflows SET is_forced = false, is_closed = false, has_committed = has_committed AND NOT _restarts
    WHERE task = _workflow;
    PERFORM append_entry(_workflow, 'requeue', json_build_object('restart', _restarts, 'skip_failed', _skips_failed));
END $$;

CREATE FUNCTION as_requeued(_task tasks, _action action, _payload bytea) RETURNS tasks LANGUAGE plpgsql AS $$
DECLARE
    _restarts boolean := _action.mode = 'restart' OR _task.status = 'succeeded';
    _has_key_or_order boolean := has_key_or_order(_task.idempotency_key, _task.unique_key, _task.ordering);
BEGIN
    IF _has_key_or_order THEN
        PERFORM take_keys(ARRAY[_task.id]), CASE WHEN _task.ordering <> 'merge' THEN make_way(_task) END,
                join_order(ARRAY[_task.id]);
    END IF;
    IF _task.ordering = 'merge' THEN
        PERFORM keep_latest_call(_task.queue, _task.unique_key, _task.name, clock());
    END IF;
    IF _payload IS NOT NULL THEN
        UPDATE tasks SET payload = _payload, payload_hash = _action.payload_hash, has_secrets = _action.has_secrets
        WHERE id = _task.id;
    END IF;
    IF _payload IS NOT NULL OR _restarts THEN
        PERFORM drop_checkpoint(_task);
    END IF;
    IF _task.is_step THEN
        UPDATE parents SET check_at = NULL, is_only_for_steps = false, is_dropped = false, inherits_protection = false
        WHERE task = _task.id;
    END IF;
    IF _task.workflow_started THEN
        PERFORM reopen_workflow(_task.id, _restarts, _skips_failed => _action.mode = 'skip_failed');
    END IF;

    _task.requeues := _task.requeues + 1;
    _task.requeued_at := clock();
    _task.ttl_ms := NULL;
    _task.expires_at := NULL;
    _task.earlier_attempts := least(coalesce(_task.earlier_attempts, 0) + _task.attempt, max_counter());
    _task.attempt := 1;
    _task.crashes := 0;
    _task.finished_at := NULL;
    _task.delete_at := NULL;
    _task.dead_place := NULL;
    _task.discarded_at := NULL;
    _task.settled_lease := NULL;
    _task.cancel_reason := NULL;
    _task.result := NULL;
    RETURN CASE WHEN NOT _has_key_or_order OR is_first(_task) THEN as_ready(_task)
                ELSE as_delayed(_task, 'waiting', 'infinity') END;
END $$;

CREATE FUNCTION after_change(_old tasks, _change action) RETURNS tasks LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _due_at timestamptz := coalesce(from_millis(_change.due_at_ms), _now + millis(_change.delay_ms));
    _task tasks := apply_options(_old, _change);
BEGIN
    IF _due_at > _now THEN
        _task.due_is_absolute := _change.due_at_ms IS NOT NULL;
        RETURN as_delayed(_task, CASE _task.status WHEN 'retrying' THEN _task.status ELSE 'delayed' END, _due_at);
    ELSIF _due_at IS NOT NULL AND _task.status IN ('delayed', 'retrying') THEN
        RETURN as_promoted(_task);
    ELSIF _task.status = 'queued' AND _task IS DISTINCT FROM _old THEN
        RETURN as_status(_task, 'queued');
    END IF;
    -- If its time to live had ended, the task was not promoted when it became the first of its group.
    RETURN as_ready_if_first(_task);
END $$;

-- Applies an action to tasks of one queue, whose lock the caller holds. Returns the outcomes of the first ones.
-- It stops after the deadline, and before an id that it has already handled.
CREATE FUNCTION apply_action(_ids bigint[], _action action, _deadline timestamptz,
                             _seen_finished_at bigint[] DEFAULT NULL, _payload bytea DEFAULT NULL)
RETURNS jsonb[] LANGUAGE plpgsql AS $$
DECLARE
    _began timestamptz := clock_timestamp();
    -- How many tasks it can handle in time, at the pace so far. A trigger of the application can make each one slow.
    _affordable float := 1;
    _task tasks;
    _index int := 0;
    _outcome jsonb;
    _outcomes jsonb[] := '{}';
    _changed tasks[];
    _discarded bigint[];
    _purged bigint[];
BEGIN
    FOREACH _task IN ARRAY lock_tasks(_ids) LOOP
        _index := _index + 1;
        EXIT WHEN array_position(_ids, _task.id) < _index AND _task.id IS NOT NULL;
        -- The earlier actions can affect a task that belongs to a workflow or an order.
        IF _index > 1 AND (_task.is_step OR _task.is_shared OR _task.workflow OR _task.ordering IS NOT NULL
                           OR _index > _affordable)
        THEN
            PERFORM save(_changed), discard_dead_letters(_discarded), delete_records(own_queue(), _purged);
            _changed := NULL;
            _discarded := NULL;
            _purged := NULL;
            EXIT WHEN clock_timestamp() > _deadline;
            _affordable := (_index - 1) * date_part('epoch', _deadline - _began)
                           / greatest(date_part('epoch', clock_timestamp() - _began), 1e-6);
            _task := lock_task(_task.id);
        END IF;

        _outcome := refusal(_task, _action, _seen_finished_at[_index]);
        CASE coalesce(_outcome ->> 'outcome', _action.name)
            WHEN 'cancel', 'purge_backlog' THEN
                IF _action.name = 'purge_backlog' AND NOT _task.workflow_started THEN
                    _task.retention_ms := 0;
                END IF;
                IF _task.is_step THEN
                    PERFORM forbid_revival(_task);
                END IF;
                IF _task.status = 'running' OR _task.workflow_started THEN
                    _outcome := outcome(request_cancellation(_task, _action.reason, _action.force IS TRUE));
                ELSE
                    _changed := _changed || as_cancelled(_task, _action.reason);
                END IF;
            WHEN 'run_now' THEN
                IF _task.status = 'waiting' THEN
                    PERFORM wake(ARRAY[_task.id]);
                ELSE
                    PERFORM append_entries(ARRAY[_task.id], ARRAY['"run_now"']) WHERE _task.workflow_started;
                    _changed := _changed || as_promoted(_task);
                END IF;
            WHEN 'change' THEN
                _changed := _changed || after_change(_task, _action);
            WHEN 'drop_signals' THEN
                -- `wake` takes the lock that an append needs.
                PERFORM wake(ARRAY[_task.id]), append_entries(ARRAY[_task.id], ARRAY[
                    CASE WHEN _action.signal IS NULL THEN '"drop_signals"'
                         ELSE unescaped(json_build_object('drop_signals_named', _action.signal)) END]);
            WHEN 'requeue' THEN
                _changed := _changed || as_requeued(_task, _action, _payload);
                IF _action.mode = 'cancel' THEN
                    PERFORM save(_changed);
                    _changed := NULL;
                    PERFORM request_cancellation(lock_task(_task.id), _action.reason);
                END IF;
            WHEN 'discard', 'obsolete' THEN
                _discarded := _discarded || _task.id;
            WHEN 'purge' THEN
                _purged := _purged || _task.id;
            ELSE
                NULL;  -- it is refused
        END CASE;
        _outcomes := _outcomes || coalesce(_outcome, outcome('done'));
    END LOOP;
    PERFORM save(_changed), discard_dead_letters(_discarded), delete_records(own_queue(), _purged);
    RETURN _outcomes;
END $$;

-- Returns the outcomes of the first targets. The client sends the others again.
CREATE FUNCTION act(_queue int, _request jsonb, _payload bytea) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _action action := jsonb_populate_record(NULL::action, _request);
    _now timestamptz;
    _ids bigint[];  -- NULL for a task that does not exist
    _seen_finished_at bigint[];
    _outcomes jsonb[];
BEGIN
    IF NOT _action.dry_run THEN
        PERFORM lock_queue(_queue);
    END IF;
    _now := clock();
    SELECT array_agg(coalesce((SELECT id FROM find_task(target.id, _now) WHERE queue = _queue),
                              (SELECT id FROM find_task(resolve_id(target.id), _now) WHERE queue = _queue))),
           array_agg(target.finished_at)
    INTO _ids, _seen_finished_at FROM jsonb_to_recordset(_request -> 'targets') AS target (id text, finished_at bigint);
    IF _action.dry_run THEN
        RETURN coalesce(json_agg(coalesce(refusal(task, _action, seen), outcome('done'))), '[]')
        FROM unnest(_ids, _seen_finished_at) AS own (id, seen) LEFT JOIN task_with_id(own.id) AS task ON true;
    END IF;

    _outcomes := apply_action(_ids, _action, clock_timestamp() + time_limit() / 4, _seen_finished_at, _payload);
    -- Unlike `count`, `sum` is NULL for no rows, and `write_audit` then writes nothing.
    PERFORM write_audit(_queue, (_request -> 'audit') || '{"action": "discard"}',
                        sum(1) FILTER (WHERE own ->> 'outcome' = 'obsolete')),
            write_audit(_queue, _request -> 'audit', sum(1) FILTER (WHERE own ->> 'outcome' IN ('done', 'requested')))
    FROM unnest(_outcomes) AS own;
    RETURN to_json(_outcomes);
END $$;
