-- Recurring tasks. Workers compute the times of runs, and the store applies each run once. The caller holds the lock of
-- the queue.

-- Returns true if a live worker has the schedule in its code.
CREATE FUNCTION is_declared(_schedule schedules) RETURNS boolean RETURN (_schedule.declared_until > clock()) IS TRUE;

-- Returns the text that `read_schedule` parses in Rust.
CREATE FUNCTION describe_schedule(_schedule schedules) RETURNS bytea
RETURN convert_to(format(E'%s\n%s\n', json_build_object(
    'name', _schedule.name, 'revision', _schedule.revision, 'paused', _schedule.paused,
    'in_code', _schedule.declared_until IS NOT NULL, 'declared', is_declared(_schedule) AND NOT _schedule.is_suspended,
    'since', to_millis(_schedule.since), 'next', to_millis(_schedule.next_at), 'last', to_millis(_schedule.last_at),
    'last_task', _schedule.last_task, 'enqueued', _schedule.enqueued, 'skipped', _schedule.skipped
), _schedule.spec), 'UTF8') || _schedule.payload;

-- `_select` is the kind of a `ScheduleQuery`.
CREATE FUNCTION list_schedules(_queue int, _select text, _name text) RETURNS reply LANGUAGE plpgsql STABLE AS $$
DECLARE
    _page schedules[] := CASE _select
        WHEN 'named' THEN ARRAY(SELECT schedules FROM schedules WHERE queue = _queue AND name = _name)
        WHEN 'after' THEN ARRAY(SELECT schedules FROM schedules
                                WHERE queue = _queue AND name > _name ORDER BY name LIMIT schedules_per_page())
        ELSE ARRAY(SELECT schedules FROM schedules WHERE queue = _queue AND check_at IS NOT NULL
                   ORDER BY check_at, name LIMIT schedules_per_page()) END;
BEGIN
    RETURN (json_build_object('now', to_millis(clock()), 'last', _page[schedules_per_page()].name),
            ARRAY(SELECT describe_schedule(own) FROM unnest(_page) AS own))::reply;
END $$;

CREATE FUNCTION find_schedule(_queue int, _name text, OUT _schedule schedules) LANGUAGE plpgsql STABLE AS $$
BEGIN
    SELECT * INTO _schedule FROM schedules WHERE queue = _queue AND name = _name;
END $$;

-- Makes the next claim compute the next run: from now, or with `_keeps_due_runs` from the time up to which all runs
-- have been handled. `next_at` is NULL until a worker has computed it.
CREATE FUNCTION restart_schedule(_queue int, _name text, _keeps_due_runs boolean) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE schedules
    SET since = CASE WHEN _keeps_due_runs THEN least(coalesce(next_at - millis(1), since), clock()) ELSE clock() END,
        revision = nextval('numbers'), planned_at = clock(), next_at = NULL,
        check_at = CASE WHEN NOT paused THEN clock() END
    WHERE queue = _queue AND name = _name;
    PERFORM note_work(_queue);
END $$;

-- Stores a new or changed definition.
CREATE FUNCTION store_schedule(_queue int, _name text, _spec text, _payload bytea) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO schedules (queue, name, spec, payload, since, planned_at)
    VALUES (_queue, _name, _spec, _payload, clock(), clock())
    ON CONFLICT (queue, name) DO UPDATE
    SET spec = _spec, payload = _payload, declared_until = NULL, is_suspended = false;
    PERFORM restart_schedule(_queue, _name, _keeps_due_runs => true);
END $$;

-- Returns the name of a `DeclareOutcome`. manifests.sql explains `_stamp`. A schedule without `declared_until` belongs
-- to a client.
CREATE FUNCTION declare_schedule(_queue int, _name text, _spec text, _payload bytea, _stamp timestamptz) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    _old schedules := find_schedule(_queue, _name);
    _old_stamp timestamptz := CASE WHEN is_declared(_old) THEN _old.stamp END;
BEGIN
    IF _old.name IS NOT NULL AND _old.declared_until IS NULL THEN
        RETURN 'taken';
    ELSIF _old.spec = _spec THEN
        -- The runs of a suspended schedule were missed, as if no worker had been running.
        IF _old.is_suspended THEN
            PERFORM note_work(_queue);
        END IF;
        UPDATE schedules SET is_suspended = false, check_at = CASE WHEN NOT paused THEN coalesce(next_at, clock()) END
        WHERE queue = _queue AND name = _name AND is_suspended;
    ELSIF _old_stamp >= _stamp THEN
        RETURN 'outdated';
    ELSE
        PERFORM store_schedule(_queue, _name, _spec, _payload);
    END IF;
    UPDATE schedules
    SET payload = _payload, declared_until = clock() + declaration_ttl(),
        stamp = greatest(_old_stamp, coalesce(_stamp, clock()))
    WHERE queue = _queue AND name = _name;
    RETURN 'stored';
END $$;

-- Returns the name of a `ScheduleOutcome`.
CREATE FUNCTION change_schedule(_queue queues, _request jsonb, _payload bytea) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    _action text := _request ->> 'action';
    _name text := _request ->> 'name';
    _spec text := _request #>> '{schedule,spec}';
    _old schedules := find_schedule(_queue.id, _name);
    _is_from_client boolean := _old.name IS NOT NULL AND _old.declared_until IS NULL;
BEGIN
    IF _old.name IS NULL AND _action <> 'add' THEN
        RETURN 'not_found';
    ELSIF _is_from_client AND _old.spec = _spec THEN
        RETURN 'done';
    ELSIF (_action = 'pause' AND _old.paused) OR (_action = 'resume' AND NOT _old.paused) THEN
        RETURN 'done';
    ELSIF _action = 'add' AND (_is_from_client OR is_declared(_old)) THEN
        RETURN 'exists';
    ELSIF _action IN ('change', 'remove') AND is_declared(_old) THEN
        RETURN 'in_code';
    END IF;

    CASE _action
        WHEN 'add', 'change' THEN
            PERFORM store_schedule(_queue.id, _name, _spec, _payload);
            UPDATE schedules SET since = clock(), last_at = NULL, last_task = NULL, enqueued = 0, skipped = 0
            WHERE queue = _queue.id AND name = _name AND _action = 'add';
        WHEN 'pause' THEN
            UPDATE schedules
            SET paused = true, revision = nextval('numbers'), check_at = CASE WHEN is_suspended THEN check_at END
            WHERE queue = _queue.id AND name = _name;
        WHEN 'resume' THEN
            UPDATE schedules SET paused = false WHERE queue = _queue.id AND name = _name;
            IF NOT _old.is_suspended THEN
                PERFORM restart_schedule(_queue.id, _name, _keeps_due_runs => false);
            END IF;
        WHEN 'remove' THEN
            DELETE FROM schedules WHERE queue = _queue.id AND name = _name;
    END CASE;
    PERFORM write_audit(_queue.id, _request -> 'audit', _tasks => 0);
    RETURN 'done';
END $$;

-- Returns the due schedules, and hides them from other claims for a moment. A schedule that no worker declares any more
-- is suspended instead, and deleted later.
CREATE FUNCTION take_due_schedules(_queue int, OUT _due schedules[]) LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _own schedules;
    _bytes bigint := 0;
BEGIN
    FOR _own IN SELECT * FROM schedules WHERE queue = _queue AND check_at <= _now
                ORDER BY check_at, name LIMIT schedules_per_claim()
    LOOP
        IF _own.is_suspended THEN
            DELETE FROM schedules WHERE queue = _queue AND name = _own.name;
        ELSIF _own.declared_until <= _now THEN
            UPDATE schedules SET is_suspended = true, check_at = _now + undeclared_retention()
            WHERE queue = _queue AND name = _own.name;
        ELSE
            UPDATE schedules SET planned_at = _now, check_at = _now + schedule_visibility_timeout()
            WHERE queue = _queue AND name = _own.name;
            _due := _due || _own;
            _bytes := _bytes + octet_length(_own.payload);
            EXIT WHEN _bytes >= batch_bytes();
        END IF;
    END LOOP;
END $$;

CREATE FUNCTION yields_to_later_runs(_task tasks) RETURNS boolean IMMUTABLE
RETURN _task.schedule IS NOT NULL AND _task.requeues = 0 AND NOT _task.workflow_started;

-- Returns the later run of a task's schedule that replaces the task's retries, or NULL.
CREATE FUNCTION later_run(_task tasks) RETURNS text STABLE
RETURN CASE WHEN yields_to_later_runs(_task)
            THEN nullif((find_schedule(_task.queue, _task.schedule)).last_task, _task.public_id) END;

CREATE FUNCTION supersede_run(_task tasks, _later text) RETURNS status LANGUAGE plpgsql AS $$
BEGIN
    UPDATE tasks SET failing_since = least(failing_since, _task.failing_since, clock())
    WHERE id = id_of(_later) AND status <= 'running';
    RETURN finish_as_superseded(_task, _later);
END $$;

-- Returns true if a queued task waits for a limit, a cooldown or a pause of its group.
CREATE FUNCTION is_throttled(_queue queues, _task tasks) RETURNS boolean
RETURN (0 IN ((queue_gate(_queue)).capacity, (name_gate(_queue, limits_of(_queue.id, _task.name))).capacity,
              CASE WHEN _task.group_name <> ''
                   THEN (group_gate(_queue, limits_of(_queue.id, _task.name), _task.group_name)).capacity END)) IS TRUE;

-- Returns the `outcome`, and the `ids` of the new tasks. A run has an `audit` entry if it was requested by hand.
CREATE FUNCTION run_schedule(_queue queues, _request jsonb, _payload bytea) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _own schedules := find_schedule(_queue.id, _request ->> 'name');
    _count int := _request -> 'count';
    _calls call[] := array_fill(jsonb_populate_record(NULL::call, _request -> 'task'), ARRAY[_count]);
    _payloads bytea[] := array_fill(_payload, ARRAY[_count]);
    _is_by_hand boolean := _request ? 'audit';
    _previous tasks := lock_task(id_of(_own.last_task));
    _yields boolean := _calls[1].schedule IS NOT NULL AND yields_to_later_runs(_previous);
    _is_skipped boolean := false;
    _ids text[] := '{}';
BEGIN
    IF (_own.revision, _own.next_at)
       IS DISTINCT FROM ((_request -> 'revision')::bigint, from_millis((_request -> 'from')::bigint))
       OR NOT _is_by_hand AND (_queue.pause IS NOT NULL OR _own.paused OR _own.is_suspended)
    THEN
        RETURN '{"outcome": "stale"}';
    END IF;

    IF _yields AND _previous.status = 'retrying' THEN
        -- The new task continues the attempt numbers, so that the backoff keeps growing during an outage.
        _ids := insert_tasks(_queue, _calls, _payloads);
        UPDATE tasks
        SET attempt = least(_previous.attempt + 1, max_counter()),
            max_attempts = allow_attempts(max_attempts, _previous.attempt, 1)
        WHERE id = id_of(_ids[1]);
        PERFORM supersede_run(_previous, _ids[1]);
    ELSIF _count > 0 THEN
        -- With any overlap policy, skip the run while a limit delays the previous one, unless the schedule has changed
        -- since.
        IF _previous.status <= 'running' AND NOT _is_by_hand THEN
            -- Postgres cannot parse JSON that contains U+0000.
            _is_skipped := replace(_own.spec, E'\\u0000', E'\\u0001')::json ->> 'overlap' = 'skip'
                OR _yields AND _previous.status = 'queued'
                   AND _previous.enqueued_at >= _own.since AND is_throttled(_queue, _previous);
        END IF;
        IF _is_skipped IS NOT TRUE THEN
            _ids := insert_tasks(_queue, _calls, _payloads);
        END IF;
    END IF;

    IF NOT _is_by_hand THEN
        _own.next_at := from_millis((_request -> 'next')::bigint);
        _own.check_at := _own.next_at;
    END IF;
    UPDATE schedules
    SET next_at = _own.next_at, check_at = _own.check_at, last_task = coalesce(_ids[cardinality(_ids)], last_task),
        last_at = coalesce(CASE WHEN NOT _is_skipped THEN from_millis((_request -> 'latest')::bigint) END, last_at),
        enqueued = enqueued + cardinality(_ids), skipped = skipped + (_request -> 'missed')::bigint + _is_skipped::int
    WHERE queue = _queue.id AND name = _own.name;
    PERFORM write_audit(_queue.id, _request -> 'audit', cardinality(_ids)), note_work(_queue.id);
    RETURN json_build_object('outcome', CASE WHEN _is_skipped THEN 'skipped' ELSE 'applied' END, 'ids', _ids);
END $$;

CREATE FUNCTION run_schedules(_queue queues, _runs jsonb, _payloads bytea[]) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    RETURN json_build_object('outcomes', ARRAY(
        SELECT run_schedule(_queue, value, _payloads[(value -> 'payload')::int]) FROM jsonb_array_elements(_runs)));
END $$;
