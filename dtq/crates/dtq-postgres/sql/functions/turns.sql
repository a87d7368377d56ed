-- Serves groups round-robin, so that one group's backlog cannot starve the others.
--
-- The groups of one level and task name form a *rotation*, in the order of `start_at` and `position`. A group that joins or has
-- started a task moves to the back: its `start_at` becomes the current time, or a later one if its rate or a hold requires that.
-- That time can be too early, because the group also starts tasks in other rotations, so each turn checks the limits.

-- Where a queued task of a group waits.
CREATE TYPE lane AS (name text COLLATE "C", group_name text COLLATE "C", level int);

-- Counts a new queued task in each of these lanes.
CREATE FUNCTION join_turns(_queue int, _lanes lane[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
BEGIN
    INSERT INTO turns AS old (queue, group_name, name, level, queued, start_at)
    SELECT _queue, group_name, name, level, count(*),
           CASE WHEN (SELECT true FROM group_overrides WHERE queue = _queue AND group_name = own.group_name)
                  OR (SELECT true FROM group_states WHERE queue = _queue AND group_name = own.group_name LIMIT 1)
                THEN (group_gate(limits_of(_queue, name), group_name)).start_at ELSE _now END
    FROM unnest(_lanes) WITH ORDINALITY AS own GROUP BY group_name, name, level ORDER BY min(ordinality)
    ON CONFLICT (queue, group_name, name, level) DO UPDATE SET queued = old.queued + excluded.queued;
END $$;

-- For a task that leaves its lane without a start.
CREATE FUNCTION leave_turns(_task tasks) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM turns WHERE (queue, group_name, name, level) = (_task.queue, _task.group_name, _task.name, _task.level) AND queued = 1;
    IF NOT FOUND THEN
        UPDATE turns SET queued = queued - 1 WHERE (queue, group_name, name, level) = (_task.queue, _task.group_name, _task.name, _task.level);
    END IF;
END $$;

-- Ends the turn of a group that has started no task.
CREATE FUNCTION move_to_back(_limits limits, _group text, _level int) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE turns SET start_at = (group_gate(_limits, _group)).start_at, position = nextval('numbers'), batch_worker = NULL
    WHERE (queue, group_name, name, level) = (_limits.queue, _group, _limits.name, _level);
END $$;

-- Computes again when a group may start a task. If it could and still can, it keeps its position.
CREATE FUNCTION recheck_turns(_queue int, _group text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE turns
    SET start_at = (SELECT CASE WHEN greatest(gate.start_at, turns.start_at) > clock() THEN gate.start_at ELSE turns.start_at END
                    FROM group_gate(limits_of(_queue, name), _group) AS gate)
    WHERE queue = _queue AND group_name = _group;
END $$;

-- Does that for the next batch of groups.
CREATE FUNCTION continue_recheck(_queue queues) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _groups text[] := ARRAY(SELECT group_name FROM turns WHERE queue = _queue.id AND group_name > _queue.recheck_after
                            ORDER BY group_name LIMIT batch_size());
BEGIN
    PERFORM recheck_turns(_queue.id, unnest(_groups));
    UPDATE queues SET recheck_after = _groups[batch_size()] WHERE id = _queue.id;
END $$;

CREATE FUNCTION has_turns(_queue int) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM turns WHERE queue = _queue AND start_at < 'infinity' ORDER BY level DESC, name DESC, start_at DESC LIMIT 1;
    RETURN FOUND;
END $$;

-- Returns the rotations in the order of their levels. This is a loose index scan, with one lookup for each.
CREATE FUNCTION rotations(_queue int) RETURNS TABLE (level int, name text) LANGUAGE sql STABLE AS $$
    WITH RECURSIVE found (level, name) AS (
        SELECT -1, '' COLLATE "C"
        UNION ALL
        SELECT next.* FROM found, LATERAL (
            SELECT level, name FROM turns WHERE queue = _queue AND start_at < 'infinity' AND (level, name) > (found.level, found.name)
            ORDER BY level, name LIMIT 1) AS next
    )
    SELECT * FROM found WHERE level >= 0
$$;

CREATE FUNCTION rotation(_queue int, _level int, _name text, _until timestamptz) RETURNS SETOF turns LANGUAGE sql STABLE AS $$
    SELECT * FROM turns WHERE (queue, level, name) = (_queue, _level, _name) AND start_at < 'infinity' AND start_at <= _until
    ORDER BY start_at, position
$$;
