-- Reclaimed tasks that may have crashed their worker, see `Delivery::suspect`.

CREATE FUNCTION suspects(_queue queues) RETURNS SETOF tasks LANGUAGE sql STABLE AS $$
    SELECT * FROM queued_at(_queue, suspect_level(), _has_group => false)
    UNION ALL
    SELECT * FROM queued_at(_queue, suspect_level(), _has_group => true)
$$;

CREATE FUNCTION has_suspects(_queue queues) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM suspects(_queue));
END $$;

-- Returns true if a running task had at most half of its lease left when a suspect was reclaimed, and has not been renewed since.
-- That task may have crashed the same worker, so the suspect waits until it is reclaimed, too.
CREATE FUNCTION awaits_overdue_lease(_claim claim, _queue queues, _reclaimed_at timestamptz) RETURNS boolean
RETURN EXISTS (SELECT FROM running_tasks(_queue) WHERE lease_until - millis(least(lease_ms, _claim.lease_ms) / 2) <= _reclaimed_at);

-- Returns the first suspect that the worker can run and the limits permit, or else when a rate or a cooldown lets one start. Examines
-- a batch of them. If none may start, the next claim continues after those.
CREATE FUNCTION next_suspect(_claim claim, _queue queues, OUT _found candidate[], OUT _start_at timestamptz) LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _after bigint := (SELECT suspects_after FROM claim_states WHERE queue = _claim.queue);
    _task record;
    _examined int := 0;
    _of_name gate;
    _of_group gate;
BEGIN
    _found := '{}';
    -- Another reclaimed task may have caused the crash. It counts only for a while, because a limit may keep it waiting for long.
    IF EXISTS (SELECT FROM tasks WHERE queue = _queue.id AND has_group = ANY ('{false,true}') AND level = front_level() AND position IS NOT NULL
               AND is_reclaimed AND waiting_since BETWEEN _now - interval '1 min' AND _now) THEN
        RETURN;
    END IF;

    -- `is_last_chance` is the rule of `Policy::is_last_chance`.
    FOR _task IN SELECT id, name, group_name, position, waiting_since, attempt >= max_attempts OR crashes + 1 >= max_crashes AS is_last_chance
                 FROM suspects(_queue) WHERE position > _after ORDER BY position LIMIT batch_size()
    LOOP
        _examined := _examined + 1;
        _after := _task.position;
        CONTINUE WHEN _task.name = ANY (skipped_names(_claim)) OR _claim.skips_last_chances AND _task.is_last_chance;
        _of_name := name_gate(_queue, limits_of(_claim.queue, _task.name));
        IF _task.group_name = '' THEN
            _of_group := _of_name;
        ELSE
            _of_group := group_gate(_queue, limits_of(_claim.queue, _task.name), _task.group_name);
        END IF;
        CONTINUE WHEN NOT (_of_name.has_permit AND _of_group.has_permit);

        IF _of_name.capacity = 0 OR _of_group.capacity = 0 THEN
            _start_at := least(_start_at, greatest(_of_name.start_at, _of_group.start_at));
        ELSIF NOT awaits_overdue_lease(_claim, _queue, least(_task.waiting_since, _now)) THEN
            -- Both capacities are 1. `has_rate` is true, so that `count_starts` looks the rates up.
            _found := ARRAY[(_task.id, _task.name, _task.group_name, suspect_level(), 1, 1, NULL, true, _task.position)::candidate];
            EXIT;
        END IF;
    END LOOP;
    UPDATE claim_states SET suspects_after = CASE WHEN _examined = batch_size() AND _found = '{}' THEN _after ELSE 0 END
    WHERE queue = _claim.queue;
END $$;
