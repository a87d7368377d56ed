-- Tasks that run one after another. Only the first is ready, running or delayed. The others are `waiting`, so no retry,
-- release or reclaim can change the order.
--
-- `tasks.ordering` is `release` or `hold` in an ordered group: with `hold`, no task starts after a dead letter. It is
-- `merge` for the tasks with a unique key that merges calls.
--
-- A requeued task returns to its position. If a later task has already begun, that one is *pinned* at the front until
-- it ends. A run of a schedule can *step aside*: it leaves its group while it snoozes or waits for a retry, and then
-- returns in the same way.

CREATE FUNCTION order_key(_ordering text, _unique_key text, _group text) RETURNS text IMMUTABLE
RETURN CASE _ordering WHEN 'merge' THEN _unique_key ELSE _group END;

CREATE FUNCTION members_of(_queue int, _key text, _name text, _merges boolean) RETURNS SETOF order_members
LANGUAGE sql STABLE AS $$
    SELECT * FROM order_members WHERE (queue, merges, key, name) = (_queue, _merges, _key, _name)
$$;

CREATE FUNCTION last_in_order(_queue int, _ordering text, _key text, _name text) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN task FROM members_of(_queue, _key, _name, _ordering = 'merge') ORDER BY position DESC LIMIT 1;
END $$;

CREATE FUNCTION first_in_order(_queue int, _key text, _name text, _merges boolean) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN task FROM members_of(_queue, _key, _name, _merges) ORDER BY position LIMIT 1;
END $$;

-- Returns the first task of the group in which a task waits.
CREATE FUNCTION blocker(_task bigint) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN public_id FROM tasks
    WHERE id = nullif((SELECT first_in_order(queue, key, name, merges) FROM order_members WHERE task = _task), _task);
END $$;

-- Returns false if a task must wait for an earlier one in its order, or for the workflow whose unique key it has taken
-- over (`task_of_key`).
CREATE FUNCTION is_first(_task tasks) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (SELECT FROM order_members WHERE task = _task.id AND first_in_order(queue, key, name, merges) <> task)
    THEN
        RETURN false;
    ELSIF _task.unique_key IS NULL OR _task.ordering = 'merge' OR _task.unique_period_ms IS NOT NULL
          OR _task.workflow_started
    THEN
        RETURN true;
    END IF;
    RETURN (SELECT workflow_started AND status <= 'running' FROM tasks
            WHERE unique_key = _task.unique_key AND (queue, name) = (_task.queue, _task.name) AND id <> _task.id
            ORDER BY id DESC LIMIT 1) IS NOT TRUE;
END $$;

-- Adds new or requeued tasks to their orders.
CREATE FUNCTION join_order(_ids bigint[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO order_members (task, position, queue, merges, key, name)
    SELECT id, coalesce(order_position, nextval('numbers')), queue, ordering = 'merge',
           order_key(ordering, unique_key, group_name), coalesce(order_name, name)
    FROM unnest(_ids) AS own, task_with_id(own) WHERE ordering IS NOT NULL
    ON CONFLICT (task) DO UPDATE SET held_until = NULL;
END $$;

-- Prepares the first task of the group to which a task is about to return: pins it if it has begun, and otherwise lets
-- it wait if it is the later one.
CREATE FUNCTION make_way(_task tasks) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _first tasks := lock_task(first_in_order(_task.queue, _task.group_name, _task.order_name, _merges => false));
BEGIN
    IF _first.status <> 'queued' OR _first.attempt > 1 OR _first.workflow_started THEN
        UPDATE order_members SET position = 0 WHERE task = _first.id AND held_until IS NULL;
    ELSIF EXISTS (SELECT FROM order_members WHERE task = _first.id AND position > _task.order_position) THEN
        PERFORM save(ARRAY[as_delayed(_first, 'waiting', 'infinity')]);
    END IF;
END $$;

CREATE FUNCTION steps_aside(_task tasks) RETURNS boolean IMMUTABLE
RETURN _task.schedule IS NOT NULL AND _task.ordering IS NOT NULL AND NOT _task.workflow_started;

-- Added to the positions of a backfill's tasks.
CREATE FUNCTION backfill_offset() RETURNS bigint IMMUTABLE RETURN 1::bigint << 61;

-- Moves the new tasks of a backfill behind all others.
CREATE FUNCTION place_backfill(_ids bigint[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE tasks SET order_position = order_position + backfill_offset() WHERE id = ANY (_ids);
    UPDATE order_members SET position = position + backfill_offset() WHERE task = ANY (_ids);
END $$;

-- Lets the next new task of a group pass those of a backfill, except the one that is first.
CREATE FUNCTION pass_backfill(_queue int, _key text, _name text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _first bigint := first_in_order(_queue, _key, _name, _merges => false);
BEGIN
    UPDATE order_members SET position = 0 WHERE task = _first AND position >= backfill_offset();
END $$;

-- Returns true if a task waits only for earlier ones. One whose time to live has ended is left to the next claim, so
-- that one transition does not expire a whole group.
CREATE FUNCTION is_follower(_task tasks) RETURNS boolean
RETURN _task.status = 'waiting' AND NOT _task.workflow_started AND NOT has_expired(_task);

-- Makes a follower ready if no earlier task is left. Returns any other task unchanged.
CREATE FUNCTION as_ready_if_first(_task tasks) RETURNS tasks
RETURN CASE WHEN is_follower(_task) AND is_first(_task) THEN as_ready(_task) ELSE _task END;

-- Lets a dead letter hold its group. If it was pinned, an earlier task is first now.
CREATE FUNCTION hold_order(_task tasks) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _first tasks;
BEGIN
    UPDATE order_members
    SET held_until = date_bin('1 ms', _task.dead_place, 'epoch'), position = coalesce(_task.order_position, position)
    WHERE task = _task.id;
    _first := lock_task(first_in_order(_task.queue, _task.group_name, _task.order_name, _merges => false));
    PERFORM save(ARRAY[as_ready(_first)]) WHERE is_follower(_first);
END $$;

-- Removes tasks of one queue from their orders, and makes the tasks ready that are now first. `is_first` has nothing
-- to add for them, because a task with an order has no unique key, or one that merges calls.
CREATE FUNCTION leave_order(_ids bigint[]) RETURNS void LANGUAGE plpgsql STRICT AS $$
DECLARE
    _firsts bigint[];
    _task tasks;
    _ready tasks[];
BEGIN
    WITH gone AS (
        DELETE FROM order_members AS own WHERE task = ANY (_ids)
        RETURNING task, (SELECT task FROM members_of(own.queue, own.key, own.name, own.merges)
                         WHERE task <> ALL (_ids) ORDER BY position LIMIT 1) AS first
    )
    SELECT array_agg(first) INTO _firsts
    FROM (SELECT first FROM gone WHERE first IS NOT NULL
          GROUP BY first ORDER BY min(array_position(_ids, task))) AS in_order;
    IF _firsts IS NULL THEN
        RETURN;
    END IF;
    FOREACH _task IN ARRAY lock_tasks(_firsts) LOOP
        IF is_follower(_task) THEN
            _ready := _ready || as_ready(_task);
        END IF;
    END LOOP;
    PERFORM save(_ready);
END $$;
