-- Serves groups round-robin, so that one group's backlog cannot starve the others.
--
-- The groups of one level and task name form a *rotation*, in the order of `start_at` and `position`. A group that
-- joins or has started a task moves to the back: its `start_at` becomes the current time, or a later one if its rate or
-- a cooldown requires that. That time can be too early, because the group also starts tasks in other rotations, so each
-- turn checks the limits. A turn that is deferred keeps its position, so that it precedes the one that has used up the
-- rate.

-- Where a queued task of a group waits.
CREATE TYPE lane AS (name text COLLATE "C", group_name text COLLATE "C", level int, position bigint);

-- Suspects and resumptions take no turns, and a task that is not queued has no level.
CREATE FUNCTION takes_turns(_group text, _level int) RETURNS boolean IMMUTABLE
RETURN _group <> '' AND _level >= front_level();

-- The turns of a queue. The caller holds its lock, or has read its row in the same snapshot.
CREATE FUNCTION turns_of(_queue queues) RETURNS SETOF turns LANGUAGE sql STABLE AS $$
    SELECT * FROM turns WHERE (queue, generation) = (_queue.id, _queue.generation)
$$;

-- Finds the turn of a lane. In a join, this is always one lookup for each row.
CREATE FUNCTION turn_of(_queue queues, _group text, _name text, _level int) RETURNS TABLE (address tid, queued bigint)
LANGUAGE sql STABLE AS $$
    SELECT ctid, queued FROM turns
    WHERE (queue, generation, group_name, name, level) = (_queue.id, _queue.generation, _group, _name, _level) LIMIT 1
$$;

-- Counts a new queued task in each of these lanes. A lane that was empty joins its rotation at the back.
CREATE FUNCTION join_turns(_queue int, _lanes lane[]) RETURNS void LANGUAGE plpgsql STRICT AS $$
DECLARE
    _now timestamptz := clock();
BEGIN
    INSERT INTO turns AS old (queue, generation, group_name, name, level, queued, min_position, start_at)
    SELECT _queue, (SELECT generation FROM queue_with_id(_queue)), group_name, name, level, count(*), min(position),
           -- Only a group with an override, a used rate or a cooldown can have to wait.
           CASE WHEN (SELECT true FROM group_overrides WHERE queue = _queue AND group_name = own.group_name)
                  OR (SELECT true FROM group_states WHERE queue = _queue AND group_name = own.group_name LIMIT 1)
                THEN (group_gate(read_queue(_queue), limits_of(_queue, name), group_name)).start_at ELSE _now END
    FROM unnest(_lanes) WITH ORDINALITY AS own GROUP BY group_name, name, level ORDER BY min(ordinality)
    ON CONFLICT (queue, generation, group_name, name, level) DO UPDATE
    SET queued = old.queued + excluded.queued, min_position = least(old.min_position, excluded.min_position);
END $$;

-- Subtracts a task that has not started from each of these lanes. A lane that becomes empty leaves its rotation.
CREATE FUNCTION leave_turns(_queue int, _lanes lane[]) RETURNS void LANGUAGE plpgsql STRICT AS $$
DECLARE
    _locked queues := read_queue(_queue);
BEGIN
    WITH own AS (
        SELECT turn.*, tasks
        FROM (SELECT group_name, name, level, count(*) AS tasks FROM unnest(_lanes) GROUP BY 1, 2, 3) AS lane,
             turn_of(_locked, lane.group_name, lane.name, lane.level) AS turn
    ), emptied AS (
        DELETE FROM turns USING own WHERE turns.ctid = address AND own.queued <= tasks
    )
    UPDATE turns SET queued = own.queued - tasks FROM own WHERE turns.ctid = address AND own.queued > tasks;
END $$;

-- Moves a lane that has started no task to the back of its rotation. For a lane without a group, it does nothing.
CREATE FUNCTION move_to_back(_queue queues, _name text, _group text, _level int) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE turns
    SET start_at = (group_gate(_queue, limits_of(_queue.id, _name), _group)).start_at,
        position = nextval('numbers'), batch_worker = NULL
    WHERE (queue, generation, group_name, name, level) = (_queue.id, _queue.generation, _group, _name, _level);
END $$;

-- Computes again when a group may start a task. A group that may start both before and after keeps its position.
CREATE FUNCTION recheck_turns(_id int, _group text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _queue queues := read_queue(_id);
BEGIN
    UPDATE turns
    SET start_at = (
        SELECT CASE WHEN greatest(gate.start_at, turns.start_at) > clock() THEN gate.start_at ELSE turns.start_at END
        FROM group_gate(_queue, limits_of(_id, name), _group) AS gate)
    WHERE (queue, generation, group_name) = (_id, _queue.generation, _group);
END $$;

-- Rechecks the turns of the next batch of groups, after the limits of all groups have changed. `recheck_after` is '' at
-- the beginning, then the last group that is done, and NULL at the end.
CREATE FUNCTION continue_recheck(_queue queues) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _groups text[] := ARRAY(SELECT group_name FROM turns_of(_queue) WHERE group_name > _queue.recheck_after
                            ORDER BY group_name LIMIT batch_size());
    _continue_after text := _groups[batch_size()];  -- NULL unless the batch is full
BEGIN
    PERFORM recheck_turns(_queue.id, own) FROM unnest(_groups) AS own;
    UPDATE queues SET recheck_after = _continue_after WHERE id = _queue.id;
END $$;

-- Returns true if a group has queued tasks, and is not stopped indefinitely. It needs no lock, so the caller's copy of
-- the queue may have an earlier generation.
CREATE FUNCTION has_turns(_queue queues) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    -- Reading the index backwards finds the live rows before the dead ones.
    PERFORM FROM turns WHERE queue = _queue.id AND generation >= _queue.generation AND start_at < 'infinity'
    ORDER BY generation DESC, level DESC, name DESC, start_at DESC LIMIT 1;
    RETURN FOUND;
END $$;

-- Returns the rotations in the order of their levels. This is a loose index scan, with one lookup for each.
CREATE FUNCTION rotations(_queue queues) RETURNS TABLE (level int, name text) LANGUAGE sql STABLE AS $$
    WITH RECURSIVE found (level, name) AS (
        -- A row that sorts before all rotations, and is dropped at the end.
        SELECT front_level() - 1, '' COLLATE "C"
        UNION ALL
        SELECT next.* FROM found, LATERAL (
            SELECT level, name FROM turns_of(_queue)
            WHERE start_at < 'infinity' AND (level, name) > (found.level, found.name)
            ORDER BY level, name LIMIT 1) AS next
    )
    SELECT * FROM found WHERE level >= front_level()
$$;

-- The turns of one rotation that may start by `_until`, in their order.
CREATE FUNCTION rotation(_queue queues, _level int, _name text, _until timestamptz) RETURNS SETOF turns
LANGUAGE sql STABLE AS $$
    SELECT * FROM turns_of(_queue)
    WHERE (level, name) = (_level, _name) AND start_at < 'infinity' AND start_at <= _until
    ORDER BY start_at, position
$$;
