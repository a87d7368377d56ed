-- Chooses and starts the tasks of a claim, in the order that `TaskStore::claim` states.
--
-- `start_in_order` goes through the levels (see basics.sql), and starts tasks in one of three ways:
--
--   `start_unrestricted`  without a group, if no queued name is restricted: the first tasks by position
--   `first_of_each_name`  without a group, otherwise: the first tasks of each name that has capacity
--   `start_round`         with a group: round-robin, see turns.sql
--
-- The last two read *candidates* without locking them, and `start_candidates` then starts those that fit the limits
-- together. A *capacity* is how many more tasks a limit lets start, or NULL for any number. A *lane* is the queued
-- tasks with one name, group and level.

-- A `Claim` and its progress. `slots`, `quota`, `bytes_left` and `skips_left` count down.
CREATE TYPE claim AS (
    worker text, lease_ms bigint, slots int, unknown text[], quota_names text[], quota int, manifest text,
    reclaim_until_ms bigint, accepts_suspect boolean, owned_leases jsonb, releases_unlisted boolean,
    -- Set by the store:
    queue int, is_for_resumptions boolean, lease bigint, started bigint[], bytes_left bigint, due_schedules schedules[],
    has_requests_left boolean,
    skips_left int,     -- bounds the work that starts nothing: expiring a task, or deferring a turn
    restricted text[],  -- the names that have a limit or a cooldown, or that it may have to skip
    capacities jsonb,   -- see `measure_capacities`
    counted text[],     -- the name of each task that it has started after measuring those
    by_name boolean     -- true if a restricted name has queued tasks without a group
);

CREATE FUNCTION new_claim(_queue int, _request jsonb, _has_requests_left boolean, _is_for_resumptions boolean,
                          OUT _claim claim) LANGUAGE plpgsql AS $$
BEGIN
    _claim := jsonb_populate_record(NULL::claim, _request);
    _claim.queue := _queue;
    _claim.is_for_resumptions := _is_for_resumptions;
    _claim.has_requests_left := _has_requests_left IS TRUE;
    _claim.started := '{}';
    _claim.skips_left := batch_size();
    _claim.bytes_left := batch_bytes();
END $$;

-- A queued task, with the capacities that its name, its group and its batch had when it was read. Without an id, it is
-- the turn of a group. Either way, the rest of its lane begins at `position`.
CREATE TYPE candidate AS (
    id bigint, name text COLLATE "C", group_name text COLLATE "C", level int,
    name_capacity bigint, group_capacity bigint, batch_capacity bigint, has_rate boolean, position bigint
);

CREATE FUNCTION skipped_names(_claim claim) RETURNS text[] IMMUTABLE
RETURN _claim.unknown || CASE WHEN _claim.quota <= 0 THEN _claim.quota_names END;

-- The queued tasks of a level that have no group, or are suspects or resumptions.
CREATE FUNCTION queued_at(_queue queues, _level int, _has_group boolean) RETURNS SETOF tasks LANGUAGE sql STABLE AS $$
    SELECT * FROM tasks
    WHERE queue = _queue.id AND has_group = _has_group AND level = _level AND position >= min_position(_queue, _level)
$$;

-- The queued tasks of a lane, in their order. The expression selects the index `tasks_by_name`.
CREATE FUNCTION queued_in_lane(_queue int, _group text, _name text, _level int, _from bigint) RETURNS SETOF tasks
LANGUAGE sql STABLE AS $$
    SELECT * FROM tasks
    WHERE queue = _queue AND status = 'queued'
      AND (group_name, name, level) = (_group, _name, _level) AND coalesce(position, 0) >= _from
    ORDER BY coalesce(position, 0)
$$;

CREATE FUNCTION ungrouped(_queue queues, _level int, _name text) RETURNS SETOF tasks LANGUAGE sql STABLE AS $$
    SELECT * FROM queued_in_lane(_queue.id, '', _name, _level, min_position_of_name(_queue, _level, _name))
    WHERE NOT is_set_aside(_queue, id)
$$;

-- The queued tasks with a name and no group, apart from suspects and resumptions. They are unordered, and no bound
-- applies.
CREATE FUNCTION queued_with_name(_queue int, _name text) RETURNS SETOF tasks LANGUAGE sql STABLE AS $$
    SELECT * FROM tasks
    WHERE queue = _queue AND status = 'queued' AND group_name = '' AND name = _name AND level >= front_level()
$$;

-- Returns the level and the name of each lane without a group. The frequent names are known from `min_by_name`
-- (bounds.sql), and a loose index scan finds the names between them.
CREATE FUNCTION ungrouped_lanes(_queue queues) RETURNS TABLE (level int, name text) LANGUAGE sql STABLE AS $$
    WITH RECURSIVE found (name, next_frequent) AS (
        SELECT name, lead(name, 1, after_all_names()) OVER (ORDER BY name)
        FROM (SELECT '' COLLATE "C" UNION ALL SELECT jsonb_object_keys(_queue.min_by_name)) AS frequent (name)
        UNION ALL
        SELECT next.name, next_frequent FROM found, LATERAL (
            SELECT name FROM tasks
            WHERE queue = _queue.id AND status = 'queued' AND group_name = ''
              AND name > found.name AND name < next_frequent
            ORDER BY name LIMIT 1) AS next
    )
    SELECT own, lane.name FROM generate_series(front_level(), last_level()) AS own, LATERAL (
        SELECT name FROM found
        WHERE name <> '' AND (SELECT true FROM ungrouped(_queue, own, found.name) LIMIT 1) OFFSET 0) AS lane
    WHERE (SELECT true FROM queued_at(_queue, own, _has_group => false) ORDER BY position LIMIT 1)
$$;

-- Reads how many tasks each restricted name may start. A limit can open during a claim, because time passes and a
-- success needs no lock. If a claim saw that, it could give the capacity to a low priority after it has passed a higher
-- one.
CREATE FUNCTION measure_capacities(INOUT _claim claim, _queue queues) LANGUAGE plpgsql AS $$
BEGIN
    _claim.counted := '{}';
    IF _claim.restricted <> '{}' THEN
        _claim.capacities := jsonb_object_agg(name, (name_gate(_queue, limits_of(_queue.id, name))).capacity)
        FROM (SELECT name FROM rotations(_queue)
              UNION SELECT name FROM ungrouped_lanes(_queue) WHERE _claim.by_name) AS queued
        WHERE name = ANY (_claim.restricted);
    END IF;
END $$;

-- Returns how many more tasks with a name the claim may start, or NULL for any number. A restricted name whose
-- first task has only just arrived has none.
CREATE FUNCTION capacity_of_name(_claim claim, _limits limits) RETURNS bigint LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF _claim.capacities ? _limits.name THEN
        RETURN int8larger((_claim.capacities ->> _limits.name)::bigint - occurrences(_claim.counted, _limits.name), 0);
    ELSIF _limits.name = ANY (_claim.restricted) THEN
        RETURN 0;
    END IF;
    RETURN NULL;
END $$;

-- While a large commit is being applied, the tasks that it may cancel or change must not hold up the others. Skipping
-- many takes long, so a scan gives up after a moment, and `claim_reply` then rolls the claim back.
CREATE FUNCTION should_skip(_queue queues, _scan_began timestamptz, _ids bigint[]) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN clock() < _scan_began + interval '50 ms' AND have_pending_actions(_queue, _ids);
END $$;

-- Gives queued tasks a lease. The caller has locked their rows.
CREATE FUNCTION start_tasks(INOUT _claim claim, _ids bigint[]) LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
BEGIN
    IF _ids IS NULL THEN
        RETURN;
    END IF;
    _claim.lease := coalesce(_claim.lease, nextval('numbers'));
    WITH started AS (
        UPDATE tasks
        SET status = 'running', level = NULL, position = NULL, timer_at = NULL, settled_lease = NULL, started_at = _now,
            lease = _claim.lease, lease_ms = _claim.lease_ms, lease_until = _now + millis(_claim.lease_ms),
            worker = _claim.worker, is_resumption = _claim.is_for_resumptions
        WHERE id = ANY (_ids)
        RETURNING id, public_id, attempt
    )
    INSERT INTO changes (queue, at, event, was, became, subjects, attempts)
    SELECT _claim.queue, _now, 'started', 'queued', 'running', array_agg(public_id), array_agg(attempt)
    FROM (SELECT * FROM started ORDER BY array_position(_ids, id)) AS in_order;
    _claim.started := _claim.started || _ids;
    _claim.slots := CASE WHEN _claim.bytes_left > 0 THEN _claim.slots - cardinality(_ids) ELSE 0 END;
END $$;

-- Starts the first tasks that no limit of a name or a group concerns. Any number of claims do this at once.
CREATE FUNCTION start_unrestricted(INOUT _claim claim, _queue queues, _last_level int, _count int)
LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _ids bigint[];
    _bytes bigint;
BEGIN
    -- The inner query locks up to `_count` tasks, and the outer ones cut them off at the payload budget.
    SELECT array_agg(id), coalesce(sum(bytes), 0) INTO _ids, _bytes FROM (
        SELECT *, sum(bytes) OVER (ROWS UNBOUNDED PRECEDING) - bytes AS bytes_before FROM (
            SELECT id, bytes FROM generate_series(front_level(), _last_level, levels_per_scan(_queue)) AS own, LATERAL (
                SELECT id, length(payload) AS bytes FROM tasks
                WHERE queue = _queue.id AND NOT has_group
                  AND level BETWEEN own AND least(own + levels_per_scan(_queue) - 1, _last_level)
                  AND position >= min_position(_queue, own)
                  AND name <> ALL (_claim.restricted) AND coalesce(timer_at, 'infinity') > _now
                  AND NOT (_claim.has_requests_left AND should_skip(_queue, _now, ARRAY[id]))
                ORDER BY level, position FOR NO KEY UPDATE SKIP LOCKED) AS of_levels
            -- Start nothing if a pause, a limit or a cooldown has changed since this claim read the queue.
            WHERE _queue.revision = (SELECT revision FROM queue_with_id(_queue.id))
            LIMIT _count) AS locked) AS sized
    WHERE bytes_before < _claim.bytes_left;
    _claim.bytes_left := _claim.bytes_left - _bytes;
    _claim := start_tasks(_claim, _ids);
END $$;

-- Counts starts towards the rates of a name and a group. Returns when the group may start the next task.
CREATE FUNCTION use_rates(_queue queues, _limits limits, _group text, _starts bigint) RETURNS timestamptz
LANGUAGE plpgsql AS $$
DECLARE
    _gate gate;
BEGIN
    IF _limits.rate IS NOT NULL THEN
        _gate := name_gate(_queue, _limits);
        UPDATE limits
        SET rate_used_at = clock(), rate_used_to = rate_used_after(_gate, _starts),
            rate_interval = micros_per_start(_gate.rate)
        WHERE queue = _limits.queue AND name = _limits.name;
    END IF;
    IF _group = '' THEN
        RETURN clock();
    END IF;
    _gate := group_gate(_queue, _limits, _group);
    IF _gate.rate IS NULL THEN
        RETURN clock();
    END IF;
    INSERT INTO group_states (queue, group_name, scope, rate_used_at, rate_used_to, rate_interval)
    VALUES (_limits.queue, _group, group_scope(_queue, _limits.name), clock(), rate_used_after(_gate, _starts),
            micros_per_start(_gate.rate))
    ON CONFLICT (queue, group_name, scope) DO UPDATE
    SET rate_used_at = excluded.rate_used_at,
        rate_used_to = excluded.rate_used_to, rate_interval = excluded.rate_interval;
    RETURN (group_gate(_queue, _limits, _group)).start_at;
END $$;

-- Counts tasks towards their rates, and moves their groups to the back. A worker keeps the turn if it lacks tasks for
-- its batch.
CREATE FUNCTION count_starts(_claim claim, _queue queues, _started candidate[]) RETURNS void
LANGUAGE plpgsql STRICT AS $$
DECLARE
    _now timestamptz := clock();
    _own record;
    _start_at timestamptz;
BEGIN
    FOR _own IN SELECT name, group_name, level, count(*) AS starts,
                       min(batch_capacity) - count(*) AS batch_left, bool_or(has_rate) AS has_rate,
                       max(position) AS last_position
                FROM unnest(_started) WITH ORDINALITY GROUP BY name, group_name, level ORDER BY max(ordinality)
    LOOP
        IF _own.has_rate THEN
            _start_at := use_rates(_queue, limits_of(_queue.id, _own.name), _own.group_name, _own.starts);
        ELSE
            _start_at := _now;
        END IF;
        CONTINUE WHEN _own.group_name = '';
        DELETE FROM turns
        WHERE (queue, generation, group_name, name, level)
            = (_queue.id, _queue.generation, _own.group_name, _own.name, _own.level)
          AND queued <= _own.starts;
        CONTINUE WHEN FOUND;
        UPDATE turns
        SET queued = queued - _own.starts, start_at = _start_at,
            position = nextval('numbers'), batch_left = _own.batch_left,
            min_position = _own.last_position,
            batch_worker = CASE WHEN _own.batch_left > 0 AND _start_at <= clock() THEN _claim.worker END
        WHERE (queue, generation, group_name, name, level)
            = (_queue.id, _queue.generation, _own.group_name, _own.name, _own.level);
    END LOOP;
END $$;

-- Starts up to `_count` candidates, as far as the limits permit them together. Ends those whose time to live is over.
CREATE FUNCTION start_candidates(INOUT _claim claim, _queue queues, _candidates candidate[], _count int)
LANGUAGE plpgsql AS $$
DECLARE
    _next candidate;
    _task record;
    _chosen candidate[];
    _ids bigint[];
    _expired bigint[];
    _last_expired candidate;
    _names text[] := '{}';
    _groups text[] := '{}';
BEGIN
    FOREACH _next IN ARRAY _candidates LOOP
        EXIT WHEN cardinality(_names) >= _count OR _claim.bytes_left <= 0 OR _claim.skips_left <= 0;
        CONTINUE WHEN _next.name = ANY (skipped_names(_claim))
            OR occurrences(_names, _next.name) >= _next.name_capacity
            OR occurrences(_groups, group_scope(_queue, _next.name) || ' ' || _next.group_name) >= _next.group_capacity;

        SELECT status, timer_at, length(payload) AS bytes INTO _task FROM tasks WHERE id = _next.id FOR NO KEY UPDATE;
        IF _task.status <> 'queued' THEN
            -- A claim without the queue's lock has taken it.
            _claim.skips_left := _claim.skips_left - 1;
        ELSIF _task.timer_at <= clock() THEN
            _expired := _expired || _next.id;
            _last_expired := _next;
        ELSE
            _chosen := _chosen || _next;
            _ids := _ids || _next.id;
            _names := _names || _next.name;
            _groups := _groups || (group_scope(_queue, _next.name) || ' ' || _next.group_name);
            _claim.bytes_left := _claim.bytes_left - _task.bytes;
            IF _next.name = ANY (_claim.quota_names) THEN
                _claim.quota := _claim.quota - 1;
            END IF;
        END IF;
    END LOOP;
    IF _expired IS NOT NULL THEN
        -- Each pass has a subtransaction, so it counts as several skips.
        _claim.skips_left := _claim.skips_left - greatest(cardinality(_expired), 8);
        -- This does not use the turn of a group, unless so many have ended that others would wait.
        IF NOT do_chores(_queue, chore_for_each('promote', _expired))
           OR _claim.skips_left <= 0 OR clock_timestamp() > chore_deadline()
        THEN
            PERFORM move_to_back(_queue, _last_expired.name, _last_expired.group_name, _last_expired.level);
            _claim.skips_left := 0;
        END IF;
    END IF;
    _claim := start_tasks(_claim, _ids);
    _claim.counted := _claim.counted || _names;
    PERFORM count_starts(_claim, _queue, _chosen);
END $$;

-- Merges the first tasks of each name that may start, so that the backlog of another name costs nothing.
CREATE FUNCTION first_of_each_name(_claim claim, _queue queues, _last_level int, _count int) RETURNS candidate[]
LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
BEGIN
    RETURN ARRAY(
        SELECT (task.id, limits.name, '', task.level, capacity, NULL, NULL,
                limits.rate IS NOT NULL, task.position)::candidate
        FROM ungrouped_lanes(_queue) AS own, limits_of(_queue.id, own.name) AS limits,
             capacity_of_name(_claim, limits) AS capacity, LATERAL (
            SELECT id, level, position FROM ungrouped(_queue, own.level, own.name)
            WHERE NOT (_claim.has_requests_left AND should_skip(_queue, _now, ARRAY[id]))
            LIMIT least(_count, capacity)) AS task
        WHERE own.level <= _last_level AND own.name <> ALL (skipped_names(_claim))
        ORDER BY task.level, task.position LIMIT _count);
END $$;

-- Returns the turn of a batch that the worker can continue, or else the next turns of groups with a free permit. Few
-- groups are skipped, because each one without a permit has a running task.
CREATE FUNCTION next_turns(_claim claim, _queue queues, _level int, _count int) RETURNS candidate[]
LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _turns candidate[];
BEGIN
    _turns := ARRAY(
        SELECT (NULL, turn.name, turn.group_name, _level, name_capacity, of_group.capacity, turn.batch_left, true,
                turn.min_position)::candidate
        FROM (SELECT * FROM turns_of(_queue) WHERE batch_worker = _claim.worker ORDER BY batch_worker) AS turn,
             limits_of(_queue.id, turn.name) AS limits, capacity_of_name(_claim, limits) AS name_capacity,
             group_gate(_queue, limits, turn.group_name) AS of_group
        WHERE turn.level = _level AND turn.name <> ALL (skipped_names(_claim))
          AND least(name_capacity, of_group.capacity, 1) > 0
        LIMIT 1);
    IF _turns <> '{}' THEN
        RETURN _turns;
    END IF;

    RETURN ARRAY(
        SELECT (NULL, own.name, turn.group_name, _level, name_capacity, turn.capacity, limits.declared ->> 'batch_size',
                coalesce(limits.rate, turn.rate) IS NOT NULL, turn.min_position)::candidate
        FROM rotations(_queue) AS own, limits_of(_queue.id, own.name) AS limits,
             capacity_of_name(_claim, limits) AS name_capacity, LATERAL (
            SELECT turn.*, of_group.capacity, of_group.rate
            FROM rotation(_queue, _level, own.name, _now) AS turn,
                 group_gate(_queue, limits, turn.group_name) AS of_group
            WHERE of_group.has_permit
              AND NOT (_claim.has_requests_left AND should_skip(_queue, _now, ARRAY(
                  SELECT id FROM queued_in_lane(_queue.id, turn.group_name, own.name, _level, turn.min_position)
                  LIMIT _count)))
              -- The group's limit may have opened after the claim skipped its higher-priority tasks; those go first.
              AND (of_group.capacity = 0
                   OR (SELECT true FROM turns_of(_queue)
                       WHERE group_name = turn.group_name AND name = own.name AND level < _level
                       LIMIT 1) IS NULL)
            LIMIT least(_count, name_capacity)) AS turn
        WHERE own.level = _level AND own.name <> ALL (skipped_names(_claim))
        ORDER BY turn.start_at, turn.position LIMIT _count);
END $$;

-- Starts one task of each of the next groups in turn. If there are more slots than groups, the rotation repeats. A
-- group whose tasks run in batches gets one whole batch instead.
CREATE FUNCTION start_round(INOUT _claim claim, _queue queues, _level int, _count int) LANGUAGE plpgsql AS $$
DECLARE
    _turns candidate[] := next_turns(_claim, _queue, _level, _count);
    _turn candidate;
    _has_batches boolean := false;
    _share int;
    _slots int := _claim.slots;
BEGIN
    IF _turns = '{}' THEN
        RETURN;
    END IF;
    FOREACH _turn IN ARRAY _turns LOOP
        _has_batches := _has_batches OR _turn.batch_capacity IS NOT NULL;
        IF _turn.group_capacity = 0 THEN
            PERFORM recheck_turns(_queue.id, _turn.group_name);
            _claim.skips_left := _claim.skips_left - 1;
        END IF;
    END LOOP;

    -- Each group gets an equal share, rounded up.
    -- The tasks are interleaved (a1 b1 a2 b2), but batches stay together (a1 a2 b1 b2).
    _share := CASE WHEN _has_batches THEN 1 ELSE (_count - 1) / cardinality(_turns) + 1 END;
    _claim := start_candidates(_claim, _queue, ARRAY(
        SELECT (task.id, name, group_name, level,
                name_capacity, group_capacity, batch_capacity, has_rate, task.position)::candidate
        FROM unnest(_turns) WITH ORDINALITY AS turn, LATERAL (
            SELECT *, row_number() OVER () AS round FROM (
                SELECT id, position FROM queued_in_lane(_queue.id, turn.group_name, turn.name, _level, turn.position)
                WHERE NOT is_set_aside(_queue, id)
                LIMIT least(coalesce(batch_capacity, _share), group_capacity, name_capacity, _count)) AS first) AS task
        ORDER BY CASE WHEN NOT _has_batches THEN round END, ordinality, round), _count);

    -- A group would keep its turn forever if its tasks were set aside, or deleted by hand.
    IF _claim.slots = _slots THEN
        FOREACH _turn IN ARRAY _turns LOOP
            CONTINUE WHEN EXISTS (
                SELECT FROM queued_in_lane(_queue.id, _turn.group_name, _turn.name, _level, _turn.position)
                WHERE NOT is_set_aside(_queue, id));
            UPDATE turns SET start_at = clock() + interval '1 s'
            WHERE (queue, generation, group_name, name, level)
                = (_queue.id, _queue.generation, _turn.group_name, _turn.name, _level);
            _claim.skips_left := _claim.skips_left - FOUND::int;
        END LOOP;
    END IF;
END $$;

-- Starts up to `_count` tasks: those of the groups at a level, or those without a group up to that level.
CREATE FUNCTION start_some(INOUT _claim claim, _queue queues, _level int, _count int, _of_groups boolean)
LANGUAGE plpgsql AS $$
DECLARE
    _slots_to_leave int := _claim.slots - _count;
    _before int;
BEGIN
    WHILE _claim.slots > _slots_to_leave AND _claim.skips_left > 0 LOOP
        _before := _claim.slots + _claim.skips_left;
        _count := _claim.slots - _slots_to_leave;
        IF _of_groups THEN
            _claim := start_round(_claim, _queue, _level, _count);
            EXIT WHEN NOT EXISTS (SELECT FROM turns_of(_queue) WHERE level = _level AND start_at < 'infinity');
        ELSIF _claim.by_name THEN
            _claim := start_candidates(_claim, _queue, first_of_each_name(_claim, _queue, _level, _count), _count);
        ELSE
            _claim := start_unrestricted(_claim, _queue, _level, _count);
            EXIT;
        END IF;
        -- Stop if this pass has neither started nor skipped anything.
        EXIT WHEN _claim.slots + _claim.skips_left = _before;
    END LOOP;
END $$;

-- Splits the slots between the tasks of a level with and without a group. One kind gets half of the slots, the other
-- kind the rest, and the first kind whatever is still free. The kind that goes first alternates between claims.
CREATE FUNCTION share_level(INOUT _claim claim, _queue queues, _level int) LANGUAGE plpgsql AS $$
DECLARE
    _groups_first boolean := (SELECT _level <> ALL (groups_second) FROM claim_states WHERE queue = _queue.id);
    _slots int := _claim.slots;
    _wants_more boolean;
    _skips_left int;
BEGIN
    _claim := start_some(_claim, _queue, _level, _slots - _slots / 2, _groups_first);
    _wants_more := _claim.slots = _slots / 2;
    IF _claim.slots < _slots THEN
        UPDATE claim_states
        SET groups_second = CASE WHEN _groups_first THEN groups_second || _level
                                 ELSE array_remove(groups_second, _level) END
        WHERE queue = _queue.id;
    END IF;

    -- Many tasks to end on one side must not delay the other.
    _skips_left := _claim.skips_left;
    _claim.skips_left := batch_size();
    _claim := start_some(_claim, _queue, _level, _claim.slots, NOT _groups_first);
    _claim.skips_left := least(_claim.skips_left, _skips_left);
    IF _wants_more THEN
        _claim := start_some(_claim, _queue, _level, _claim.slots, _groups_first);
    END IF;
END $$;

CREATE FUNCTION has_ungrouped(_queue queues, _last_level int DEFAULT last_level()) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM generate_series(front_level(), _last_level, levels_per_scan(_queue)) AS own, LATERAL (
        SELECT FROM tasks
        WHERE queue = _queue.id AND NOT has_group
          AND level BETWEEN own AND least(own + levels_per_scan(_queue) - 1, _last_level)
          AND position >= min_position(_queue, own) ORDER BY level, position LIMIT 1) AS first);
END $$;

CREATE FUNCTION start_in_order(INOUT _claim claim, _queue queues) LANGUAGE plpgsql AS $$
DECLARE
    _level int;
BEGIN
    _claim := measure_capacities(_claim, _queue);
    FOR _level IN SELECT DISTINCT level FROM rotations(_queue) ORDER BY level LOOP
        IF has_ungrouped(_queue, _level - 1) THEN
            _claim := start_some(_claim, _queue, _level - 1, _claim.slots, _of_groups => false);
        END IF;
        EXIT WHEN _claim.slots = 0 OR _claim.skips_left <= 0;
        _claim := share_level(_claim, _queue, _level);
    END LOOP;
    IF _claim.slots > 0 AND has_ungrouped(_queue) THEN
        _claim := start_some(_claim, _queue, last_level(), _claim.slots, _of_groups => false);
    END IF;
END $$;

-- Returns when the rates and cooldowns let the queued tasks of each name start. Leaves out tasks that wait for a
-- concurrency permit.
CREATE FUNCTION start_times(_queue queues) RETURNS TABLE (_name text, _start_at timestamptz)
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF NOT has_ungrouped(_queue) AND NOT has_turns(_queue) THEN
        RETURN;
    END IF;
    RETURN QUERY
    SELECT own.name, gate.start_at
    FROM (SELECT DISTINCT name FROM ungrouped_lanes(_queue)) AS own,
         name_gate(_queue, limits_of(_queue.id, own.name)) AS gate
    WHERE gate.has_permit
    UNION ALL
    SELECT own.name, greatest(gate.start_at, turn.start_at)
    FROM rotations(_queue) AS own, limits_of(_queue.id, own.name) AS limits,
         name_gate(_queue, limits) AS gate, LATERAL (
        SELECT turn.start_at
        FROM rotation(_queue, own.level, own.name, 'infinity') AS turn,
             group_gate(_queue, limits, turn.group_name) AS of_group
        WHERE of_group.has_permit LIMIT 1) AS turn
    WHERE gate.has_permit;
END $$;
