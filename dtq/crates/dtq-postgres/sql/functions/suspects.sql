-- Reclaimed tasks that may have crashed their worker, see `Delivery::suspect`.

-- The queued suspects, unordered. They take no turns, even if they have a group.
CREATE FUNCTION suspects(_queue queues) RETURNS SETOF tasks LANGUAGE sql STABLE AS $$
    SELECT * FROM queued_at(_queue, suspect_level(), _has_group => false)
    UNION ALL
    SELECT * FROM queued_at(_queue, suspect_level(), _has_group => true)
$$;

CREATE FUNCTION has_suspects(_queue queues) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM suspects(_queue));
END $$;

-- Looks for the first suspect that the worker can run and the limits permit. `_found` has that one, or is empty.
-- `_start_at` is when a rate or a cooldown lets one of the suspects before it start, or NULL.
--
-- It examines one batch. If that is full and none may start, the next claim continues after it.
CREATE FUNCTION next_suspect(_claim claim, _queue queues, OUT _found candidate[], OUT _start_at timestamptz)
LANGUAGE plpgsql AS $$
DECLARE
    _after bigint := (SELECT suspects_after FROM claim_states WHERE queue = _claim.queue);
    _task record;
    _examined int := 0;
    _limits limits;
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
        _limits := limits_of(_claim.queue, _task.name);
        _of_name := name_gate(_queue, _limits);
        -- Without a group, only the limits of the name apply.
        _of_group := CASE WHEN _task.group_name = '' THEN _of_name
                          ELSE group_gate(_queue, _limits, _task.group_name) END;
        CONTINUE WHEN NOT (_of_name.has_permit AND _of_group.has_permit);

        IF _of_name.capacity = 0 OR _of_group.capacity = 0 THEN
            _start_at := least(_start_at, greatest(_of_name.start_at, _of_group.start_at));
        ELSE
            _found := ARRAY[(_task.id, _task.name, _task.group_name, suspect_level(), _task.position,
                             1, 1, NULL,  -- its name and its group permit one task, and it runs in no batch
                             true)::candidate];  -- it may have a rate
            EXIT;
        END IF;
    END LOOP;

    IF _found <> '{}' OR _examined < batch_size() THEN
        _after := 0;
    END IF;
    UPDATE claim_states SET suspects_after = _after WHERE queue = _claim.queue;
END $$;
