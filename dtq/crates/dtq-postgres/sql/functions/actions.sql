-- `AdminStore::act`.
--
-- For each task, `act` asks `refusal` whether the action applies, and then calls `apply_action`. A dry run only asks.
-- An outcome is an object such as {"outcome": "unchangeable", "other": "reclaimed"}. Its name may be a status to which
-- the action does not apply.

-- A `TaskAction`, as `action_fields` in dtq-core writes it. It applies only to tasks that have one of `statuses`.
CREATE TYPE action AS (
    name text, statuses status[], includes_discarded boolean, mode text, reason text,
    payload_hash bigint, has_secrets boolean,
    force boolean, dry_run boolean, priority int, delay_ms bigint, due_at_ms bigint, max_attempts bigint,
    max_crashes bigint, ttl_ms bigint, retention_ms bigint, dead_letter boolean
);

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
        -- A later call has replaced this one. `act` discards an obsolete task.
        IF is_dead_letter(_task) AND _action.payload_hash IS NULL AND NOT _task.workflow_started THEN
            RETURN outcome('obsolete', _other);
        END IF;
        RETURN outcome('superseded', _other);
    ELSIF _task.is_pruned THEN
        RETURN outcome('pruned');
    ELSIF _task.workflow_started AND has_steps(_task.id) THEN
        RETURN outcome('has_steps');
    END IF;
    _other := key_conflict(_task);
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
        WHEN _action.name = 'drop_signals' AND (workflow_of(_task.id)).has_unreadable_signals IS NOT TRUE THEN
            outcome('no_unreadable_signals')
        WHEN _action.name IN ('cancel', 'purge_backlog') AND _action.force IS NOT TRUE THEN protection_of(_task)
        WHEN _action.name = 'change' THEN refusal_of_change(_task, _action)
        WHEN _action.name = 'requeue' THEN refusal_of_requeue(_task, _action)
    END;
END $$;

CREATE FUNCTION discard_dead_letter(_task tasks) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE tasks SET discarded_at = clock(), delete_at = dead_letter_place(delete_at) WHERE id = _task.id;
    PERFORM record_change(_task, _event => NULL, _was => 'dead_lettered'), leave_order(ARRAY[_task.id]);
END $$;

CREATE FUNCTION reopen_workflow(_workflow bigint, _restarts boolean, _skips_failed boolean) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    UPDATE workflows SET is_forced = false, is_closed = false, has_committed = has_committed AND NOT _restarts
    WHERE task = _workflow;
    PERFORM append_entry(_workflow, 'requeue', json_build_object('restart', _restarts, 'skip_failed', _skips_failed));
END $$;

CREATE FUNCTION requeue(_task tasks, _action action, _payload bytea) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _restarts boolean := _action.mode = 'restart' OR _task.status = 'succeeded';
BEGIN
    PERFORM record_change(_task, _event => NULL, _was => CASE WHEN is_dead_letter(_task) THEN _task.status END,
                          _prunable_bytes => -_task.prunable_bytes);
    PERFORM take_keys(ARRAY[_task.id]), join_order(ARRAY[_task.id]);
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
    UPDATE parents SET check_at = NULL, is_only_for_steps = false, is_dropped = false, inherits_protection = false
    WHERE task = _task.id;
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
    _task.discarded_at := NULL;
    _task.prunable_bytes := NULL;
    _task.settled_lease := NULL;
    _task.cancel_reason := NULL;
    _task.result := NULL;
    IF is_first(_task) THEN
        PERFORM make_ready(_task, 'requeued');
    ELSE
        PERFORM delay(_task, 'waiting', 'infinity', 'requeued');
    END IF;
    IF _action.mode = 'cancel' THEN
        PERFORM request_cancellation(lock_task(_task.id), _action.reason);
    END IF;
END $$;

CREATE FUNCTION change_task(_old tasks, _change action) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _due_at timestamptz := coalesce(from_millis(_change.due_at_ms), _now + millis(_change.delay_ms));
    _task tasks := apply_options(_old, _change);
BEGIN
    IF _due_at > _now THEN
        _task.due_is_absolute := _change.due_at_ms IS NOT NULL;
    END IF;

    IF _due_at > _now AND _task.status = 'retrying' THEN
        -- A transition would count as a further retry.
        _task.waiting_since := _now;
        _task.due_at := _due_at;
        PERFORM save(_task), note_work(_task.queue);
    ELSIF _due_at > _now THEN
        PERFORM reschedule(_task, 'delayed', _due_at);
    ELSIF _due_at IS NOT NULL AND _task.status IN ('delayed', 'retrying') THEN
        PERFORM promote(_task);
    ELSIF _task.status <> 'queued' THEN
        PERFORM save(_task);
        -- If its time to live had ended, the task was not promoted when it became the first of its group.
        IF _task.status = 'waiting' AND NOT _task.workflow_started THEN
            PERFORM start_if_first(_task.id);
        END IF;
    ELSIF _task IS DISTINCT FROM _old THEN
        PERFORM set_status(_task, 'queued', _event => NULL);
    END IF;
END $$;

CREATE FUNCTION apply_action(_task tasks, _action action, _payload bytea) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    IF _action.name = 'purge_backlog' AND NOT _task.workflow_started THEN
        _task.retention_ms := 0;
    END IF;
    CASE _action.name
        WHEN 'cancel', 'purge_backlog' THEN
            IF _task.is_step THEN
                PERFORM forbid_revival(_task);
            END IF;
            RETURN outcome(request_cancellation(_task, _action.reason, _action.force IS TRUE));
        WHEN 'run_now' THEN
            IF _task.status = 'waiting' THEN
                PERFORM wake(_task.id);
            ELSE
                PERFORM append_entries(_task.id, ARRAY['"run_now"']) WHERE _task.workflow_started;
                PERFORM promote(_task);
            END IF;
        WHEN 'change' THEN PERFORM change_task(_task, _action);
        WHEN 'drop_signals' THEN
            -- `wake` takes the lock that an append needs.
            PERFORM wake(_task.id), append_entries(_task.id, ARRAY['"drop_signals"']);
        WHEN 'requeue' THEN PERFORM requeue(_task, _action, _payload);
        WHEN 'discard' THEN PERFORM discard_dead_letter(_task);
        WHEN 'purge' THEN PERFORM delete_records(_task.queue, ARRAY[_task.id]);
    END CASE;
    RETURN outcome('done');
END $$;

CREATE FUNCTION act(_queue int, _request jsonb, _payload bytea) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _action action := jsonb_populate_record(NULL::action, _request);
    _target record;
    _now timestamptz;
    _task tasks;
    _outcome jsonb;
    _outcomes jsonb[] := '{}';
    _deadline timestamptz := clock_timestamp() + time_limit() / 4;
BEGIN
    IF NOT _action.dry_run THEN
        PERFORM lock_queue(_queue);
    END IF;
    _now := clock();
    FOR _target IN SELECT * FROM jsonb_to_recordset(_request -> 'targets') AS target (id text, finished_at bigint) LOOP
        _target.id := resolve_id(_target.id);
        SELECT * INTO _task FROM find_task(_target.id, _now) WHERE queue = _queue;
        IF _action.dry_run THEN
            _outcome := coalesce(refusal(_task, _action, _target.finished_at), outcome('done'));
        ELSE
            _task := lock_task(_task.id);
            _outcome := coalesce(refusal(_task, _action, _target.finished_at), apply_action(_task, _action, _payload));
            IF _outcome ->> 'outcome' = 'obsolete' THEN
                PERFORM discard_dead_letter(_task);
            END IF;
        END IF;
        _outcomes := _outcomes || _outcome;
        -- The client sends the remaining targets again.
        EXIT WHEN clock_timestamp() > _deadline;
    END LOOP;

    -- Unlike `count`, `sum` is NULL for no rows, and `write_audit` then writes nothing.
    PERFORM write_audit(_queue, (_request -> 'audit') || '{"action": "discard"}',
                        sum(1) FILTER (WHERE own ->> 'outcome' = 'obsolete')),
            write_audit(_queue, _request -> 'audit', sum(1) FILTER (WHERE own ->> 'outcome' IN ('done', 'requested')))
    FROM unnest(_outcomes) AS own WHERE NOT _action.dry_run;
    RETURN to_json(_outcomes);
END $$;
