-- Keeps claims fast while vacuum cannot remove dead rows, such as during a backup or a long transaction.
--
-- Each task leaves dead entries at the front of the indexes that claims read. So while there are many, the cleanup
-- records in the row of a busy queue where the live entries begin, and scans start at these *bounds*:
--
--   `min_positions`  the queued tasks of each level; a group has its own bound in `turns`
--   `min_by_name`    the queued tasks of each frequent name, so that its backlog does not keep the bounds of others low
--   `min_time`       the ends of leases, timers, resumptions, and the deletion of records and keys
--   `min_change`     the rows of `changes` and `requests`
--
-- No live row may be below a bound. So these positions come from `numbers`, and no transition writes a time from before
-- its call, apart from a `resume_at` of '-infinity', which has its own scan. But calls without the queue's lock commit
-- in any order, so a bound rises in two phases. One cleanup records a *mark*: the time, the value of `numbers`, and the
-- calls that are running. Once those calls have ended, nothing can write below the mark, and a later cleanup raises the
-- bounds at most to it.
--
-- `turns` has no such order. Its few live rows move to a new *generation* instead, which leaves the dead ones behind.

-- Returns true if `tasks` has many dead rows. Reads the statistics only every ten seconds, because Postgres 14 has to
-- ask another process for them.
CREATE FUNCTION needs_bounds(_queue queues) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF date_bin('10 s', cleanup_time(_queue.id), 'epoch') = date_bin('10 s', clock(), 'epoch') THEN
        RETURN (_queue.mark).at IS NOT NULL;
    END IF;
    RETURN pg_stat_get_dead_tuples(to_regclass('tasks')) >= 10000;
END $$;

-- A new mark needs this many events since the last one, so a quiet queue gets few.
CREATE FUNCTION events_between_marks() RETURNS int IMMUTABLE RETURN 1000;

-- Returns the bound of a level, or the smallest `bigint` if there is none.
CREATE FUNCTION min_position(_queue queues, _level int) RETURNS bigint IMMUTABLE
RETURN coalesce(_queue.min_positions[_level - first_level() + 1], 1::bigint << 63);

-- How many levels one scan covers. With bounds, each level needs its own.
CREATE FUNCTION levels_per_scan(_queue queues) RETURNS int IMMUTABLE
RETURN CASE WHEN _queue.min_positions IS NULL THEN last_level() - first_level() + 1 ELSE 1 END;

CREATE FUNCTION min_position_of_name(_queue queues, _level int, _name text) RETURNS bigint IMMUTABLE
RETURN greatest(min_position(_queue, _level), (_queue.min_by_name -> _name ->> _level::text)::bigint);

-- Returns how far ahead to look for timers. A task that starts before its time to live ends leaves a dead entry in the
-- future, so a queue with a recent mark looks only a few seconds ahead.
CREATE FUNCTION horizon(_queue queues, _now timestamptz) RETURNS timestamptz STABLE
RETURN CASE WHEN _now < (_queue.mark).at + interval '5 s' THEN (_queue.mark).at + interval '10 s' ELSE 'infinity' END;

-- Each mark and each cleanup leaves a dead version of its row. Reading the index backwards usually finds the latest one
-- first.
CREATE FUNCTION queue_with_id(_id int) RETURNS SETOF queues LANGUAGE sql STABLE AS $$
    SELECT * FROM queues WHERE id BETWEEN _id AND _id ORDER BY id DESC LIMIT 1
$$;

CREATE FUNCTION queue_with_name(_name text) RETURNS SETOF queues LANGUAGE sql STABLE AS $$
    SELECT * FROM queues WHERE name BETWEEN _name AND _name ORDER BY name DESC LIMIT 1
$$;

CREATE FUNCTION last_cleanup(_queue int) RETURNS SETOF cleanups LANGUAGE sql STABLE AS $$
    SELECT * FROM cleanups WHERE queue BETWEEN _queue AND _queue ORDER BY queue DESC LIMIT 1
$$;

-- Returns a queue as a value, for use in an expression.
CREATE FUNCTION read_queue(_id int, OUT _queue queues) LANGUAGE plpgsql STABLE AS $$
BEGIN
    SELECT * INTO _queue FROM queue_with_id(_id);
END $$;

CREATE FUNCTION drop_bounds(_id int, OUT _queue queues) LANGUAGE plpgsql AS $$
BEGIN
    UPDATE queues SET min_time = DEFAULT, min_change = DEFAULT, min_positions = NULL, min_by_name = NULL, mark = NULL
    WHERE id = _id RETURNING * INTO _queue;
END $$;

-- How far the clock may be set back without harm to the bounds.
CREATE FUNCTION clock_margin() RETURNS interval IMMUTABLE RETURN interval '1 s';

-- Returns true if the clock was set back further, so that a transition could write below a bound.
CREATE FUNCTION has_future_bounds(_queue queues) RETURNS boolean RETURN (_queue.mark).at > clock() + clock_margin();

-- Call this after taking the lock of a queue.
CREATE FUNCTION drop_future_bounds(_queue queues) RETURNS queues
RETURN CASE WHEN has_future_bounds(_queue) THEN drop_bounds(_queue.id) ELSE _queue END;

-- Returns the `timer_at` of a task. An expiry in the past would be below the bound, so that timer fires at `_earliest`.
CREATE FUNCTION timer_of(_due_at timestamptz, _expires_at timestamptz, _earliest timestamptz)
RETURNS timestamptz IMMUTABLE
RETURN least(_due_at, timestamptz_larger(_expires_at, _earliest));

-- Returns the other calls that may write without the lock of their queue. They hold a table lock that blocks nothing.
-- An application's transaction keeps that lock when it is prepared, but has no process then, so it is listed as
-- 'prepared'.
CREATE FUNCTION running_calls() RETURNS text[]
RETURN ARRAY(SELECT DISTINCT CASE WHEN pid IS NULL THEN 'prepared' ELSE virtualtransaction END FROM pg_locks
             WHERE relation = to_regclass('cleanups') AND mode = 'RowShareLock'
               AND pid IS DISTINCT FROM pg_backend_pid()
               AND database = (SELECT oid FROM pg_database WHERE datname = current_database()));

-- Returns the position of the first queued task of each level, or at most the mark. Only the tasks that take no turns
-- count.
CREATE FUNCTION first_positions(_queue queues) RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT least((_queue.mark).number,
                     (SELECT position FROM queued_at(_queue, own, _has_group => false) ORDER BY position LIMIT 1),
                     (SELECT position FROM queued_at(_queue, own, _has_group => true)
                      WHERE own < front_level() ORDER BY position LIMIT 1))
        FROM generate_series(first_level(), last_level()) AS own);
END $$;

-- Returns the new `min_by_name`, for the levels that have a backlog. It finds frequent names by sampling a task from
-- each recent change.
CREATE FUNCTION first_positions_by_name(_queue queues) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _max_names constant int := 64;
BEGIN
    RETURN jsonb_object_agg(own.name, (
        SELECT jsonb_object_agg(own_level, least(
            (_queue.mark).number, (SELECT position FROM ungrouped(_queue, own_level, own.name) LIMIT 1)))
        FROM generate_series(front_level(), last_level()) AS own_level
        WHERE min_position(_queue, own_level) < (_queue.mark).number))
    FROM (
        SELECT name FROM (
            SELECT task.name, 1 AS weight
            FROM (SELECT * FROM pending_changes(_queue) ORDER BY number DESC LIMIT _max_names) AS change,
                 task_with_id(id_of(subjects[1 + number % greatest(cardinality(subjects), 1)])) AS task
            UNION ALL
            SELECT jsonb_object_keys(_queue.min_by_name), 0) AS seen
        GROUP BY name ORDER BY sum(weight) DESC LIMIT _max_names) AS own;
END $$;

-- Returns the earliest time from `min_time` on that is still to be handled, or at most `_until`.
CREATE FUNCTION first_time(_queue queues, _until timestamptz) RETURNS timestamptz LANGUAGE plpgsql AS $$
BEGIN
    RETURN least(
        _until, first_timer(_queue, _until),
        (SELECT lease_until FROM running_tasks(_queue) WHERE lease_until < _until ORDER BY lease_until LIMIT 1),
        (SELECT resume_at FROM workflows_due(_queue, _until) LIMIT 1),
        (SELECT min(delete_at) FROM expired_records(_queue, _until, 1)),
        (SELECT expires_at FROM keys
         WHERE queue = _queue.id AND expires_at BETWEEN _queue.min_time AND _until ORDER BY expires_at LIMIT 1));
END $$;

-- Moves the turns of a queue to a new generation if the move is cheap compared with its recent work, and fits into one
-- call. Returns their generation, which is the queue's event count at their last move.
CREATE FUNCTION next_generation(_queue queues, _events bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _events_per_turn constant int := 16;
    _max_per_call constant int := 20000;
    _max_turns constant bigint := least((_events - _queue.generation) / _events_per_turn, _max_per_call);
BEGIN
    IF _max_turns < 1 OR EXISTS (SELECT FROM turns_of(_queue) OFFSET greatest(_max_turns, 0)) THEN
        RETURN _queue.generation;
    END IF;
    UPDATE turns SET generation = _events WHERE (queue, generation) = (_queue.id, _queue.generation);
    RETURN _events;
END $$;

-- Raises the bounds towards the previous mark, and records a new mark. The caller holds the lock of the queue.
CREATE FUNCTION update_bounds(_queue queues) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _last mark := _queue.mark;
    _mark mark;
BEGIN
    IF NOT needs_bounds(_queue) THEN
        IF _last.at IS NOT NULL THEN
            PERFORM drop_bounds(_queue.id);
        END IF;
        RETURN;
    END IF;
    _mark.events := events FROM totals WHERE queue = _queue.id;
    IF abs(_mark.events - coalesce(_last.events, 0)) < events_between_marks() THEN
        RETURN;
    END IF;

    -- In this order: a call that is not in the list has ended, or gets later times and numbers.
    _mark.at := clock();
    _mark.number := nextval('numbers');
    _mark.calls := running_calls();
    IF _mark.calls && _last.calls OR 'prepared' = ANY (_mark.calls) THEN
        RETURN;
    ELSIF _last.at IS NOT NULL THEN
        -- The task of a request gets a position from the time of its commit.
        _queue.mark.number := least(_last.number, (SELECT position FROM committed_requests(_queue) LIMIT 1));
        _queue.min_positions := first_positions(_queue);
        _queue.min_by_name := first_positions_by_name(_queue);
        _queue.min_time := first_time(_queue, least(_last.at, time_of(first_commit(_queue))) - clock_margin());
        _queue.min_change := least((_queue.mark).number,
                                   (SELECT number FROM pending_changes(_queue) ORDER BY number LIMIT 1));
        _queue.generation := next_generation(_queue, _mark.events);
    END IF;
    UPDATE queues
    SET min_positions = _queue.min_positions, min_by_name = _queue.min_by_name,
        min_time = _queue.min_time, min_change = _queue.min_change,
        generation = _queue.generation, mark = _mark
    WHERE id = _queue.id;
END $$;

-- Finds rows that were changed by hand.
CREATE FUNCTION has_rows_below_bounds(_queue queues) RETURNS boolean STABLE
RETURN EXISTS (SELECT FROM tasks LEFT JOIN turns USING (queue, group_name, name, level) WHERE queue = _queue.id AND (
           least(timer_at, lease_until, delete_at) < _queue.min_time
           OR tasks.position < coalesce(turns.min_position, min_position_of_name(_queue, level, name))))
    OR EXISTS (SELECT FROM workflows
               WHERE queue = _queue.id AND resume_at > '-infinity' AND resume_at < _queue.min_time)
    OR EXISTS (SELECT FROM keys WHERE queue = _queue.id AND expires_at < _queue.min_time);
