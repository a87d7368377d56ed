-- Recurring tasks. Workers compute the times of runs, and the store applies each run once. The caller holds the lock of
-- the queue.
--
-- A schedule is either declared by workers, in their code, or added by a client. In its row, NULL means:
--
--   `declared_until`  a client has added it
--   `next_at`         no worker has computed its next run yet, or there is none
--   `check_at`        no claim needs to look at it, because it is paused or has no further run
--
-- A claim *suspends* a schedule whose declaration has expired: it has no runs, and is deleted at `check_at`. Only an
-- operator *pauses* one.
--
-- A change gives the schedule a new `revision`, so that a run which was computed before it is refused.

-- Returns true if a live worker has the schedule in its code.
CREATE FUNCTION is_declared(_schedule schedules) RETURNS boolean RETURN (_schedule.declared_until > clock()) IS TRUE;

-- Returns the text that `read_schedule` parses in Rust: the state as JSON, the definition and the payload, separated by
-- line breaks.
CREATE FUNCTION describe_schedule(_schedule schedules) RETURNS bytea LANGUAGE plpgsql AS $$
DECLARE
    _state json := json_build_object(
        'name', _schedule.name, 'revision', _schedule.revision, 'paused', _schedule.paused,
        'in_code', _schedule.declared_until IS NOT NULL,
        'declared', is_declared(_schedule) AND NOT _schedule.is_suspended,
        'since', to_millis(_schedule.since), 'next', to_millis(_schedule.next_at), 'last', to_millis(_schedule.last_at),
        'progress', _schedule.progress, 'edits', _schedule.edits, 'recent_tasks', _schedule.recent_tasks,
        'last_task', _schedule.last_task, 'enqueued', _schedule.enqueued, 'skipped', _schedule.skipped);
BEGIN
    RETURN convert_to(format(E'%s\n%s\n', _state, _schedule.spec), 'UTF8') || _schedule.payload;
END $$;

-- Answers a `ScheduleQuery`: the schedule with `_name`, a page of those after it, or a page of those that are due
-- first.
CREATE FUNCTION list_schedules(_queue int, _select text, _name text) RETURNS reply LANGUAGE plpgsql STABLE AS $$
DECLARE
    _page schedules[];
    _continue_after text;  -- NULL unless the page is full
BEGIN
    IF _select = 'named' THEN
        _page := ARRAY(SELECT schedules FROM schedules WHERE queue = _queue AND name = _name);
    ELSIF _select = 'after' THEN
        _page := ARRAY(SELECT schedules FROM schedules WHERE queue = _queue AND name > _name
                       ORDER BY name LIMIT schedules_per_page());
    ELSE
        _page := ARRAY(SELECT schedules FROM schedules WHERE queue = _queue AND check_at IS NOT NULL
                       ORDER BY check_at, name LIMIT schedules_per_page());
    END IF;
    _continue_after := _page[schedules_per_page()].name;
    RETURN (json_build_object('now', to_millis(clock()), 'last', _continue_after),
            ARRAY(SELECT describe_schedule(own) FROM unnest(_page) AS own))::reply;
END $$;

-- Returns a schedule. All its fields are NULL if there is none with this name.
CREATE FUNCTION find_schedule(_queue int, _name text, OUT _schedule schedules) LANGUAGE plpgsql STABLE AS $$
BEGIN
    SELECT * INTO _schedule FROM schedules WHERE queue = _queue AND name = _name;
END $$;

-- Makes the next claim compute the schedule's next run, which is the first one after `since`. That is normally the
-- present. With `_keeps_due_runs`, it is the time up to which all runs have been handled, so that none is lost.
CREATE FUNCTION restart_schedule(_queue int, _name text, _keeps_due_runs boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _old schedules := find_schedule(_queue, _name);
    -- Until a next run has been computed, no run after `since` has been handled.
    _handled_until timestamptz := coalesce(_old.next_at - millis(1), _old.since);
BEGIN
    UPDATE schedules
    SET since = CASE WHEN _keeps_due_runs THEN least(_handled_until, _now) ELSE _now END,
        revision = nextval('numbers'), planned_at = _now, next_at = NULL,
        check_at = CASE WHEN paused THEN NULL ELSE _now END
    WHERE queue = _queue AND name = _name;
    PERFORM note_work(_queue);
END $$;

-- Stores a new or changed definition, and restarts the schedule. It belongs to a client until `declare_schedule` sets
-- `declared_until`.
CREATE FUNCTION store_schedule(_queue int, _new jsonb, _payload bytea) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _name text := _new ->> 'name';
    _timing text := (_new ->> 'timing') || E'\n';
BEGIN
    INSERT INTO schedules (queue, name, spec, payload, since, planned_at)
    VALUES (_queue, _name, _new ->> 'spec', _payload, clock(), clock())
    ON CONFLICT (queue, name) DO UPDATE
    SET spec = excluded.spec, payload = _payload, declared_until = NULL, is_suspended = false;
    PERFORM restart_schedule(_queue, _name, _keeps_due_runs => true);
    UPDATE schedules SET edits = concat(edits, to_millis(planned_at), ' ', _timing)
    WHERE queue = _queue AND name = _name AND right(edits, length(_timing)) IS DISTINCT FROM _timing;
END $$;

-- Stores or renews a schedule that a worker has in its code. Returns the name of a `DeclareOutcome`.
--
-- If live workers disagree, the one with the later `_stamp` wins (manifests.sql). A worker has no stamp in its first
-- declaration, so NULL is the latest of all.
CREATE FUNCTION declare_schedule(_queue int, _new jsonb, _payload bytea, _stamp timestamptz) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    _name text := _new ->> 'name';
    _old schedules := find_schedule(_queue, _name);
    _exists boolean := _old.name IS NOT NULL;
    _is_from_client boolean := _exists AND _old.declared_until IS NULL;
    _is_unchanged boolean := _exists AND _old.spec = _new ->> 'spec';
    _old_stamp timestamptz := CASE WHEN is_declared(_old) THEN _old.stamp END;  -- NULL if no live worker declares it
    _has_newer_worker boolean := (_old_stamp >= _stamp) IS TRUE;
BEGIN
    IF _is_from_client THEN
        RETURN 'taken';
    ELSIF NOT _is_unchanged AND _has_newer_worker THEN
        RETURN 'outdated';
    ELSIF NOT _is_unchanged THEN
        PERFORM store_schedule(_queue, _new, _payload);
    ELSIF _old.is_suspended THEN
        -- It keeps its next run, so its runs since then count as missed, as if no worker had been running.
        UPDATE schedules
        SET is_suspended = false, check_at = CASE WHEN paused THEN NULL ELSE coalesce(next_at, clock()) END
        WHERE queue = _queue AND name = _name;
        PERFORM note_work(_queue);
    END IF;
    -- Equal arguments can have another payload, for example after a secret was encrypted with a new key.
    UPDATE schedules
    SET payload = _payload, declared_until = clock() + declaration_ttl(),
        stamp = greatest(_old_stamp, coalesce(_stamp, clock()))
    WHERE queue = _queue AND name = _name;
    RETURN 'stored';
END $$;

-- Adds, changes, pauses, resumes or removes a schedule for a client. Returns the name of a `ScheduleOutcome`.
--
-- A schedule in the code of a live worker can only be paused and resumed. Once no worker declares it, a client may
-- replace or remove it. Meanwhile, a claim suspends it.
CREATE FUNCTION change_schedule(_queue queues, _request jsonb, _payload bytea) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    _action text := _request ->> 'action';
    _name text := _request ->> 'name';
    _spec text := _request #>> '{schedule,spec}';  -- only for `add` and `change`
    _old schedules := find_schedule(_queue.id, _name);
    _exists boolean := _old.name IS NOT NULL;
    _is_from_client boolean := _exists AND _old.declared_until IS NULL;
    _changes_nothing boolean := CASE _action
        WHEN 'pause' THEN _old.paused
        WHEN 'resume' THEN NOT _old.paused
        WHEN 'remove' THEN false
        ELSE _is_from_client AND _old.spec = _spec END;
BEGIN
    IF NOT _exists AND _action <> 'add' THEN
        RETURN 'not_found';
    ELSIF _changes_nothing THEN
        RETURN 'done';
    ELSIF _action = 'add' AND (_is_from_client OR is_declared(_old)) THEN
        RETURN 'exists';
    ELSIF _action IN ('change', 'remove') AND is_declared(_old) THEN
        RETURN 'in_code';
    END IF;

    CASE _action
        WHEN 'add' THEN
            -- It may replace one that no worker declares any more, whose due runs and counts it must not inherit.
            UPDATE schedules
            SET since = clock(), next_at = NULL, last_at = NULL, last_task = NULL, recent_tasks = NULL, progress = NULL,
                edits = NULL, enqueued = 0, skipped = 0
            WHERE queue = _queue.id AND name = _name;
            PERFORM store_schedule(_queue.id, _request -> 'schedule', _payload);
        WHEN 'change' THEN
            PERFORM store_schedule(_queue.id, _request -> 'schedule', _payload);
        WHEN 'pause' THEN
            -- A suspended schedule is still deleted at `check_at`.
            UPDATE schedules
            SET paused = true, revision = nextval('numbers'),
                check_at = CASE WHEN is_suspended THEN check_at ELSE NULL END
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

-- Returns the due schedules, or NULL if there are none, and hides them from other claims for a moment. A schedule that
-- no worker declares any more is suspended instead, and deleted when it is due again.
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
        ELSIF _own.declared_until IS NOT NULL AND _own.declared_until <= _now THEN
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

-- Returns true if a later run of the task's schedule replaces its retries. A requeued task, an ordered one and a
-- started workflow keep theirs.
CREATE FUNCTION yields_to_later_runs(_task tasks) RETURNS boolean IMMUTABLE
RETURN _task.schedule IS NOT NULL AND _task.ordering IS NULL AND _task.requeues = 0 AND NOT _task.workflow_started;

-- Returns the id of the later run that replaces a task's retries. It is NULL if the task is its schedule's last run, or
-- keeps its retries.
CREATE FUNCTION later_run(_task tasks) RETURNS text STABLE
RETURN CASE WHEN yields_to_later_runs(_task)
            THEN nullif((find_schedule(_task.queue, _task.schedule)).last_task, _task.public_id) END;

-- Cancels a failing run in favour of a later one. If that is unfinished, it inherits the time of the first failure.
CREATE FUNCTION as_replaced_run(_task tasks, _later text) RETURNS tasks LANGUAGE plpgsql AS $$
BEGIN
    UPDATE tasks SET failing_since = least(failing_since, _task.failing_since, clock())
    WHERE id = id_of(_later) AND status <= 'running';
    RETURN as_superseded(_task, _later);
END $$;

-- Returns true if a limit, a cooldown or a pause of its group keeps a queued task from starting.
CREATE FUNCTION is_throttled(_queue queues, _task tasks) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _limits limits := limits_of(_queue.id, _task.name);
    _capacity bigint := least((queue_gate(_queue)).capacity, (name_gate(_queue, _limits)).capacity);
BEGIN
    IF _task.has_group THEN
        _capacity := least(_capacity, (group_gate(_queue, _limits, _task.group_name)).capacity);
    END IF;
    -- It is NULL if there is no limit at all.
    RETURN (_capacity = 0) IS TRUE;
END $$;

-- A `ScheduleRun`, without its `tasks`, `progress` and `is_backfill`. Its instants are in milliseconds.
CREATE TYPE schedule_run AS (
    name           text,
    revision       bigint,   -- the worker has computed the run from this revision of the schedule,
    "from"         bigint,   -- and from this `next_at`
    next           bigint,   -- the new `next_at`; NULL if there is no further run
    latest         bigint,   -- the time of the latest due run; NULL if none was due
    missed         bigint,   -- how many earlier runs get no task
    skips_overlaps boolean,  -- no task is enqueued while the previous one is unfinished
    audit          jsonb     -- NULL unless the run was requested by hand
);

-- Applies a `ScheduleRun`: enqueues its tasks unless they would overlap with the previous one, and stores the time of
-- the next run. Returns the `outcome`, and the `ids` of the new tasks.
CREATE FUNCTION run_schedule(_queue queues, _request jsonb, _payloads bytea[]) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _run schedule_run := jsonb_populate_record(NULL::schedule_run, _request);
    _calls call[] := ARRAY(SELECT own FROM jsonb_populate_recordset(NULL::call, _request -> 'tasks') AS own);
    _call call;
    _payload bytea;
    _outcome json;
    _is_backfill boolean := _request -> 'is_backfill';
    _schedule schedules := find_schedule(_queue.id, _run.name);
    _is_by_hand boolean := _run.audit IS NOT NULL;
    _has_changed boolean := (_schedule.revision, _schedule.next_at)
                            IS DISTINCT FROM (_run.revision, from_millis(_run."from"));
    _is_inactive boolean := _queue.pause IS NOT NULL OR _schedule.paused OR _schedule.is_suspended;
    _previous tasks;  -- all fields are NULL if there is none, or if it has been deleted
    _previous_yields boolean;
    _replaces_previous boolean;
    _is_skipped boolean := false;
    _ids text[] := '{}';
BEGIN
    IF _has_changed OR (_is_inactive AND NOT _is_by_hand) THEN
        RETURN '{"outcome": "stale"}';
    END IF;

    _previous := lock_task(id_of(_schedule.last_task));
    _previous_yields := _calls[1].schedule IS NOT NULL AND _calls[1].ordering IS NULL
                        AND yields_to_later_runs(_previous);
    _replaces_previous := _previous_yields AND _previous.status = 'retrying';
    IF cardinality(_calls) > 0 AND _previous.status <= 'running' AND NOT _replaces_previous AND NOT _is_by_hand THEN
        IF _run.skips_overlaps THEN
            _is_skipped := true;
        ELSIF _previous_yields AND _previous.status = 'queued' AND _previous.enqueued_at >= _schedule.since THEN
            -- Runs would pile up behind a limit. A task from before the schedule's last change does not count.
            _is_skipped := is_throttled(_queue, _previous);
        END IF;
    END IF;

    FOREACH _call IN ARRAY _calls LOOP
        EXIT WHEN _is_skipped;
        _payload := _payloads[(_request -> 'payloads' -> cardinality(_ids))::int];
        IF _call.ordering <> 'merge' AND NOT _is_backfill THEN
            PERFORM pass_backfill(_queue.id, _call.group_name, _call.order_name);
        END IF;
        _outcome := CASE WHEN _call.unique_key IS NOT NULL THEN task_of_key(_queue, _call, _payload) END;
        _outcome := coalesce(_outcome, insert_task(_queue, _call, _payload));
        _is_skipped := NOT is_new_task(_outcome);
        EXIT WHEN _is_skipped;
        _ids := _ids || (_outcome #>> '{}');
        _schedule.recent_tasks := array_to_string(
            ((_outcome #>> '{}') || string_to_array(_schedule.recent_tasks, ' '))[:max_recent_tasks()], ' ');
    END LOOP;
    IF _is_skipped THEN
        _schedule.skipped := _schedule.skipped + 1;
    ELSIF _is_backfill THEN
        PERFORM place_backfill(ARRAY(SELECT id_of(unnest(_ids))));
    ELSE
        _schedule.last_at := coalesce(from_millis(_run.latest), _schedule.last_at);
        _schedule.last_task := coalesce(_ids[cardinality(_ids)], _schedule.last_task);
    END IF;
    IF _replaces_previous THEN
        -- The new task continues the attempt numbers, so that the backoff keeps growing during an outage.
        UPDATE tasks
        SET attempt = least(_previous.attempt + 1, max_counter()),
            max_attempts = allow_attempts(max_attempts, _used => _previous.attempt, _count => 1)
        WHERE id = id_of(_ids[1]);
        PERFORM save(ARRAY[as_replaced_run(_previous, _ids[1])]);
    END IF;

    IF _is_by_hand THEN
        PERFORM write_audit(_queue.id, _run.audit, _tasks => cardinality(_ids));
        -- A worker may be computing a run from the earlier progress.
        _schedule.revision := nextval('numbers');
    ELSE
        _schedule.next_at := from_millis(_run.next);
        _schedule.check_at := _schedule.next_at;
    END IF;
    UPDATE schedules
    SET next_at = _schedule.next_at, check_at = _schedule.check_at, revision = _schedule.revision,
        last_at = _schedule.last_at, last_task = _schedule.last_task, recent_tasks = _schedule.recent_tasks,
        progress = coalesce(_request ->> 'progress', progress),
        edits = CASE WHEN _request ->> 'progress' IS NULL THEN edits END,
        enqueued = enqueued + cardinality(_ids), skipped = _schedule.skipped + _run.missed
    WHERE queue = _queue.id AND name = _schedule.name;
    PERFORM note_work(_queue.id);
    RETURN json_build_object('outcome', CASE WHEN _is_skipped THEN 'skipped' ELSE 'applied' END, 'ids', _ids);
END $$;

-- `ScheduleStore::run_schedules`. The field `payloads` of a run has positions in `_payloads`.
CREATE FUNCTION run_schedules(_queue queues, _runs jsonb, _payloads bytea[]) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    RETURN json_build_object('outcomes', ARRAY(
        SELECT run_schedule(_queue, run, _payloads) FROM jsonb_array_elements(_runs) AS run));
END $$;
