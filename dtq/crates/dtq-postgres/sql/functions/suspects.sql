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

-- Returns the first suspect that the worker can run and the limits permit, or else when a rate or a cooldown lets one
-- start. Examines a batch of them. If none may start, the next claim continues after those.
CREATE FUNCTION next_suspect(_claim claim, _queue queues, OUT _found candidate[], OUT _start_at timestamptz)
LANGUAGE plpgsql AS $$
DECLARE
    _after bigint := (SELECT suspects_after FROM claim_states WHERE queue = _claim.queue);
    _task record;
    _examined int := 0;
    _of_name gate;
    _of_group gate;
BEGIN
    _found := '{}';
    FOR _task IN SELECT id, name, group_name, position FROM suspects(_queue)
                 WHERE position > _after ORDER BY position LIMIT batch_size()
    LOOP
        _examined := _examined + 1;
        _after := _task.position;
        CONTINUE WHEN _task.name = ANY (skipped_names(_claim));
        _of_name := name_gate(_queue, limits_of(_claim.queue, _task.name));
        IF _task.group_name = '' THEN
            _of_group := _of_name;
        ELSE
            _of_group := group_gate(_queue, limits_of(_claim.queue, _task.name), _task.group_name);
        END IF;
        CONTINUE WHEN NOT (_of_name.has_permit AND _of_group.has_permit);

        IF _of_name.capacity = 0 OR _of_group.capacity = 0 THEN
            _start_at := least(_start_at, greatest(_of_name.start_at, _of_group.start_at));
        ELSE
            -- Both capacities are 1. `has_rate` is true, so that `count_starts` looks the rates up.
            _found := ARRAY[(_task.id, _task.name, _task.group_name, suspect_level(),
                             1, 1, NULL, true, _task.position)::candidate];
            EXIT;
        END IF;
    END LOOP;
    UPDATE claim_states SET suspects_after = CASE WHEN _examined = batch_size() AND _found = '{}' THEN _after ELSE 0 END
    WHERE queue = _claim.queue;
END $$;
