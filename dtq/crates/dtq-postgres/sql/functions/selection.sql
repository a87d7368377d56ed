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

-- The fields of a `ClaimReply`, apart from the deliveries and the schedules. A NULL flag is false, and a NULL time is
-- never.
CREATE TYPE claim_report AS (
    more boolean, has_suspects boolean, over_quota boolean, paused boolean, needs_manifest boolean, lost json[],
    next_due_ms bigint, next_upkeep_ms bigint
);

-- A claim and its progress.
CREATE TYPE claim AS (
    -- The worker's request, see `Claim`.
    worker             text,
    lease_ms           bigint,
    slots              int,          -- how many more tasks it may start
    unknown            text[],       -- the names that the worker cannot run
    quota_names        text[],       -- names that share a quota in the worker; NULL if there is none
    quota              int,          -- how many more tasks with those names it may start
    manifest           text,         -- the hash of the worker's limits; NULL if it declares none
    reclaim_until_ms   bigint,       -- NULL if it may not reclaim tasks
    accepts_suspect    boolean,
    owned_leases       jsonb,        -- NULL unless the reply to an earlier claim may have been lost
    releases_unlisted  boolean,

    -- Set by the store.
    queue              int,
    is_for_resumptions boolean,
    has_requests_left  boolean,      -- some committed requests are not applied yet, see requests.sql
    bytes_left         bigint,       -- for payloads
    skips_left         int,          -- bounds the work that starts nothing, such as expiring a task or deferring a turn
    restricted         text[],       -- the names that have a limit or a cooldown, or that it may have to skip
    by_name            boolean,      -- it selects the tasks without a group through `first_of_each_name`
    capacities         jsonb,        -- see `measure_capacities`
    counted            text[],       -- the name of each task that it has started after measuring those

    -- Its result.
    lease              bigint,       -- the fencing token of all its tasks
    started            bigint[],
    due_schedules      schedules[],
    report             claim_report
);

-- Returns a claim that has started nothing yet.
CREATE FUNCTION new_claim(_queue int, _request jsonb, _has_requests_left boolean, _is_for_resumptions boolean,
                          OUT _claim claim) LANGUAGE plpgsql AS $$
BEGIN
    _claim := jsonb_populate_record(NULL::claim, _request);
    _claim.queue := _queue;
    _claim.is_for_resumptions := _is_for_resumptions;
    _claim.has_requests_left := _has_requests_left IS TRUE;  -- NULL: this call has not had to apply any
    _claim.started := '{}';
    _claim.skips_left := batch_size();
    _claim.bytes_left := batch_bytes();
END $$;

-- A queued task that may start, with the capacities that applied when it was read. Without an id, it is the turn of a
-- group.
CREATE TYPE candidate AS (
    id             bigint,
    name           text COLLATE "C",
    group_name     text COLLATE "C",
    level          int,
    position       bigint,  -- the rest of its lane begins here
    name_capacity  bigint,
    group_capacity bigint,
    batch_capacity bigint,  -- how many tasks its batch still takes; NULL if its tasks do not run in batches
    may_have_rate  boolean  -- false saves `count_starts` looking up the rates of its name and its group
);

-- Returns the names that the claim must not start: those that its worker cannot run, and those whose quota is used up.
CREATE FUNCTION skipped_names(_claim claim) RETURNS text[] IMMUTABLE
RETURN CASE WHEN _claim.quota <= 0 THEN _claim.unknown || _claim.quota_names ELSE _claim.unknown END;

-- The queued tasks of a level, unordered. Pass `_has_group` only for suspects and resumptions, because the bound does
-- not hold for tasks that take turns.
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

-- The queued tasks with a level, a name and no group, in their order.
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

-- Returns the level and the name of each lane without a group.
--
-- A loose index scan finds the names, with one lookup for each. It must not enter the frequent names, which have many
-- dead rows. But those are known from `min_by_name` (bounds.sql), so it only searches the gaps between them.
CREATE FUNCTION ungrouped_lanes(_queue queues) RETURNS TABLE (level int, name text) LANGUAGE sql STABLE AS $$
    WITH RECURSIVE names (name, end_of_gap) AS (
        -- A gap begins at each frequent name, and at the empty name.
        SELECT name, lead(name, 1, after_all_names()) OVER (ORDER BY name)
        FROM (SELECT '' COLLATE "C" UNION ALL SELECT jsonb_object_keys(_queue.min_by_name)) AS frequent (name)
        UNION ALL
        -- The next name in the same gap.
        SELECT next.name, end_of_gap FROM names, LATERAL (
            SELECT name FROM tasks
            WHERE queue = _queue.id AND status = 'queued' AND group_name = ''
              AND name > names.name AND name < end_of_gap
            ORDER BY name LIMIT 1) AS next
    )
    -- For each level that has any such task, the names that have one there.
    SELECT own_level, lane.name FROM generate_series(front_level(), last_level()) AS own_level, LATERAL (
        SELECT name FROM names
        WHERE name <> '' AND (SELECT true FROM ungrouped(_queue, own_level, names.name) LIMIT 1) OFFSET 0) AS lane
    WHERE (SELECT true FROM queued_at(_queue, own_level, _has_group => false) ORDER BY position LIMIT 1)
$$;

-- Sets `capacities` to an object with the capacity of each restricted name that has queued tasks.
--
-- They are read only once, although a limit can open during a claim, because time passes and a success needs no lock.
-- If a claim saw that, it could give the capacity to a low priority after it has passed a higher one.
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

-- Returns how many more tasks with a name the claim may start, or NULL for any number.
CREATE FUNCTION capacity_of_name(_claim claim, _limits limits) RETURNS bigint LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    _measured bigint := _claim.capacities ->> _limits.name;
BEGIN
    IF _measured IS NOT NULL THEN
        RETURN greatest(_measured - occurrences(_claim.counted, _limits.name), 0);
    ELSIF _claim.capacities ? _limits.name THEN
        -- It was measured, and has no limit.
        RETURN NULL;
    ELSIF _limits.name = ANY (_claim.restricted) THEN
        -- Its first task has arrived after the measurement, and waits for the next claim.
        RETURN 0;
    END IF;
    RETURN NULL;
END $$;

-- Returns true if a scan should pass over these tasks, because a request that is not applied yet may cancel or change
-- them. They then hold up no others while a large commit is being applied. Skipping many takes long, so the scan stops
-- asking after a moment, and `claim_reply` then rolls the claim back.
CREATE FUNCTION should_skip(_queue queues, _scan_began timestamptz, _ids bigint[]) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    RETURN clock() < _scan_began + interval '50 ms' AND have_pending_actions(_queue, _ids);
END $$;

-- Gives queued tasks the claim's lease, and uses a slot for each. The caller has made sure that they stay queued, and
-- has subtracted their payloads from `bytes_left`. `_ids` is NULL if there are none.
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
    -- A claim whose reply is full starts nothing more.
    _claim.slots := CASE WHEN _claim.bytes_left > 0 THEN _claim.slots - cardinality(_ids) ELSE 0 END;
END $$;

-- Starts the first `_count` tasks of some levels that have no group and no restricted name. Any number of claims do
-- this at once.
CREATE FUNCTION start_unrestricted(INOUT _claim claim, _queue queues, _last_level int, _count int,
                                   _first_level int DEFAULT front_level()) LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _ids bigint[];
    _bytes bigint;
BEGIN
    WITH locked AS (
        -- One scan covers all levels, or only one if the queue has bounds.
        SELECT id, bytes
        FROM generate_series(_first_level, _last_level, levels_per_scan(_queue)) AS from_level, LATERAL (
            SELECT id, length(payload) AS bytes FROM tasks
            WHERE queue = _queue.id AND NOT has_group
              -- Only a queued task has a level and a position.
              AND level BETWEEN from_level AND least(from_level + levels_per_scan(_queue) - 1, _last_level)
              AND position >= min_position(_queue, from_level)
              AND name <> ALL (_claim.restricted)
              AND coalesce(timer_at, 'infinity') > _now  -- it has not expired
              -- No committed transaction is about to cancel or change it.
              AND NOT (_claim.has_requests_left AND should_skip(_queue, _now, ARRAY[id]))
            ORDER BY level, position FOR NO KEY UPDATE SKIP LOCKED) AS of_levels
        -- Start nothing if a pause, a limit or a cooldown has changed since this claim read the queue.
        WHERE _queue.revision = (SELECT revision FROM queue_with_id(_queue.id))
        LIMIT _count
    ), sized AS (
        SELECT *, sum(bytes) OVER (ROWS UNBOUNDED PRECEDING) - bytes AS bytes_before FROM locked
    )
    -- The task that fills the reply is the last one.
    SELECT array_agg(id), coalesce(sum(bytes), 0) INTO _ids, _bytes FROM sized WHERE bytes_before < _claim.bytes_left;
    _claim.bytes_left := _claim.bytes_left - _bytes;
    _claim := start_tasks(_claim, _ids);
END $$;

-- Counts starts towards the rates of a name and a group, as far as they have one. Returns when the group may start the
-- next task, which is now if it has no rate, or if `_group` is empty.
CREATE FUNCTION use_rates(_queue queues, _name text, _group text, _starts bigint) RETURNS timestamptz
LANGUAGE plpgsql AS $$
DECLARE
    -- The caller's statement would not see what this function has written for an earlier group.
    _limits limits := limits_of(_queue.id, _name);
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

-- Counts started tasks towards their rates, and moves their groups to the back of their rotations. If a batch is not
-- full yet, its worker may continue it out of turn.
CREATE FUNCTION count_starts(_claim claim, _queue queues, _started candidate[]) RETURNS void
LANGUAGE plpgsql STRICT AS $$
DECLARE
    _now timestamptz := clock();
BEGIN
    WITH lanes AS (
        SELECT *, nextval('numbers') AS new_position,
               CASE WHEN may_have_rate THEN use_rates(_queue, name, group_name, starts) ELSE _now END AS next_start
        FROM (SELECT name, group_name, level, count(*) AS starts, max(position) AS last_position,
                     min(batch_capacity) - count(*) AS missing, bool_or(may_have_rate) AS may_have_rate
              -- The lanes move to the back in the order of their last starts.
              FROM unnest(_started) WITH ORDINALITY GROUP BY name, group_name, level ORDER BY max(ordinality)) AS lane
    ), own AS (
        SELECT turn.*, starts, last_position, missing, new_position, next_start
        FROM lanes, turn_of(_queue, lanes.group_name, lanes.name, lanes.level) AS turn
    ), emptied AS (
        -- A lane that is now empty leaves its rotation.
        DELETE FROM turns USING own WHERE turns.ctid = address AND own.queued <= starts
    )
    UPDATE turns
    SET queued = own.queued - starts, min_position = last_position, start_at = next_start, position = new_position,
        batch_left = missing, batch_worker = CASE WHEN missing > 0 AND next_start <= clock() THEN _claim.worker END
    FROM own WHERE turns.ctid = address AND own.queued > starts;
END $$;

-- Starts up to `_count` candidates in their order, as far as their capacities permit them together. Ends those whose
-- time to live is over.
CREATE FUNCTION start_candidates(INOUT _claim claim, _queue queues, _candidates candidate[], _count int)
LANGUAGE plpgsql AS $$
DECLARE
    -- Ending any number of tasks takes a subtransaction, which costs about as much as this many skips.
    _min_skips_for_expiry constant int := 8;
    _next candidate;
    _group text;  -- identifies the limits that its group shares
    _task record;
    _index int := 0;
    -- These four have an element for each task to start.
    _chosen candidate[];
    _ids bigint[];
    _names text[] := '{}';
    _groups text[] := '{}';
    _expired bigint[];
    _last_expired candidate;
    _has_ended_all boolean;
BEGIN
    FOR _task IN SELECT status, timer_at, length(payload) AS bytes
                 FROM unnest(_candidates) AS own LEFT JOIN task_with_id(own.id) ON true
    LOOP
        _index := _index + 1;
        _next := _candidates[_index];
        EXIT WHEN cardinality(_names) >= _count OR _claim.bytes_left <= 0 OR _claim.skips_left <= 0;
        _group := group_scope(_queue, _next.name) || ' ' || _next.group_name;
        CONTINUE WHEN _next.name = ANY (skipped_names(_claim))
            OR occurrences(_names, _next.name) >= _next.name_capacity
            OR occurrences(_groups, _group) >= _next.group_capacity;

        IF _next.group_name = '' THEN
            -- Only the holder of the queue's lock changes a queued task that has a group.
            SELECT status, timer_at, length(payload) AS bytes INTO _task FROM tasks
            WHERE id = _next.id FOR NO KEY UPDATE;
        END IF;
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
            _groups := _groups || _group;
            _claim.bytes_left := _claim.bytes_left - _task.bytes;
            IF _next.name = ANY (_claim.quota_names) THEN
                _claim.quota := _claim.quota - 1;
            END IF;
        END IF;
    END LOOP;

    IF _expired IS NOT NULL THEN
        _has_ended_all := promote_all(_queue, _expired);
        _claim.skips_left := _claim.skips_left - greatest(cardinality(_expired), _min_skips_for_expiry);
        -- Expired tasks do not use their group's turn, unless they use up the claim. Other groups would then starve.
        IF NOT _has_ended_all OR _claim.skips_left <= 0 OR clock_timestamp() > chore_deadline() THEN
            PERFORM move_to_back(_queue, _last_expired.name, _last_expired.group_name, _last_expired.level);
            _claim.skips_left := 0;
        END IF;
    END IF;
    _claim := start_tasks(_claim, _ids);
    _claim.counted := _claim.counted || _names;
    PERFORM count_starts(_claim, _queue, _chosen);
END $$;

-- Returns the first `_count` candidates of some levels that have no group. It reads the first tasks of each name that
-- may start, and merges them, so that the backlog of another name costs nothing.
CREATE FUNCTION first_of_each_name(_claim claim, _queue queues, _last_level int, _count int,
                                   _first_level int DEFAULT front_level()) RETURNS candidate[] LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
BEGIN
    RETURN ARRAY(
        SELECT (task.id, lane.name, '', lane.level, task.position,
                name_capacity, NULL, NULL,  -- no capacity of a group or a batch
                limits.rate IS NOT NULL)::candidate
        FROM ungrouped_lanes(_queue) AS lane, limits_of(_queue.id, lane.name) AS limits,
             capacity_of_name(_claim, limits) AS name_capacity, LATERAL (
            SELECT id, position FROM ungrouped(_queue, lane.level, lane.name)
            WHERE NOT (_claim.has_requests_left AND should_skip(_queue, _now, ARRAY[id]))
            LIMIT least(_count, name_capacity)) AS task
        WHERE lane.level BETWEEN _first_level AND _last_level AND lane.name <> ALL (skipped_names(_claim))
        ORDER BY lane.level, task.position LIMIT _count);
END $$;

-- Returns the next `_count` turns at a level, as candidates without an id. If the worker has begun a batch that it can
-- continue, the result is only that turn.
--
-- A turn needs a free permit of its group. Few are passed over for that, because each of those has a running task. Its
-- `group_capacity` can still be 0, because of a rate or a cooldown, and `start_round` then defers it.
CREATE FUNCTION next_turns(_claim claim, _queue queues, _level int, _count int) RETURNS candidate[]
LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _open_batch candidate[];
BEGIN
    _open_batch := ARRAY(
        SELECT (NULL, turn.name, turn.group_name, _level, turn.min_position,
                name_capacity, of_group.capacity, turn.batch_left,
                true)::candidate  -- it may have a rate
        FROM (SELECT * FROM turns_of(_queue) WHERE batch_worker = _claim.worker ORDER BY batch_worker) AS turn,
             limits_of(_queue.id, turn.name) AS limits, capacity_of_name(_claim, limits) AS name_capacity,
             group_gate(_queue, limits, turn.group_name) AS of_group
        WHERE turn.level = _level AND turn.name <> ALL (skipped_names(_claim))
          AND least(name_capacity, of_group.capacity) IS DISTINCT FROM 0
        LIMIT 1);
    IF _open_batch <> '{}' THEN
        RETURN _open_batch;
    END IF;

    -- Each task name has its own rotation. Read the first turns of each, and merge them.
    RETURN ARRAY(
        SELECT (NULL, own.name, turn.group_name, _level, turn.min_position,
                name_capacity, turn.group_capacity, limits.declared ->> 'batch_size',
                limits.rate IS NOT NULL OR turn.group_rate IS NOT NULL)::candidate
        FROM rotations(_queue) AS own, limits_of(_queue.id, own.name) AS limits,
             capacity_of_name(_claim, limits) AS name_capacity, LATERAL (
            SELECT turn.*, of_group.capacity AS group_capacity, of_group.rate AS group_rate
            FROM rotation(_queue, _level, own.name, _until => _now) AS turn,
                 gate_of_group(_queue, limits, turn.group_name) AS of_group
            WHERE of_group.has_permit
              -- No pending request concerns the lane's first tasks.
              AND NOT (_claim.has_requests_left AND should_skip(_queue, _now, ARRAY(
                  SELECT id FROM queued_in_lane(_queue.id, turn.group_name, own.name, _level, turn.min_position)
                  LIMIT _count)))
              -- It would not overtake the group's tasks with a higher priority. The claim may have passed those just
              -- before the group's limit opened.
              AND (of_group.capacity = 0
                   OR (SELECT true FROM turns_of(_queue)
                       WHERE group_name = turn.group_name AND name = own.name AND level < _level
                       LIMIT 1) IS NULL)
            LIMIT least(_count, name_capacity)) AS turn
        WHERE own.level = _level AND own.name <> ALL (skipped_names(_claim))
        ORDER BY turn.start_at, turn.position LIMIT _count);
END $$;

-- Starts up to `_count` tasks of the next groups at a level, one of each in turn. If there are more slots than groups,
-- the rotation repeats. A group whose tasks run in batches gets one whole batch instead.
CREATE FUNCTION start_round(INOUT _claim claim, _queue queues, _level int, _count int) LANGUAGE plpgsql AS $$
DECLARE
    _turns candidate[] := next_turns(_claim, _queue, _level, _count);
    _turn candidate;
    _has_batches boolean := false;
    _share int;  -- how many tasks to read of each turn that has no batch
    _candidates candidate[];
    _slots_before int := _claim.slots;
BEGIN
    IF _turns = '{}' THEN
        RETURN;
    END IF;
    FOREACH _turn IN ARRAY _turns LOOP
        _has_batches := _has_batches OR _turn.batch_capacity IS NOT NULL;
        IF _turn.group_capacity = 0 THEN
            -- Its turn has come too early for its rate or its cooldown, so defer it.
            PERFORM recheck_turns(_queue.id, _turn.group_name);
            _claim.skips_left := _claim.skips_left - 1;
        END IF;
    END LOOP;

    _share := CASE WHEN _has_batches THEN 1 ELSE ceil(_count::float / cardinality(_turns)) END;
    _candidates := ARRAY(
        SELECT (task.id, name, group_name, level, task.position,
                name_capacity, group_capacity, batch_capacity, may_have_rate)::candidate
        FROM unnest(_turns) WITH ORDINALITY AS turn, LATERAL (
            SELECT *, row_number() OVER () AS place_in_lane FROM (
                SELECT id, position FROM queued_in_lane(_queue.id, turn.group_name, turn.name, _level, turn.position)
                WHERE NOT is_set_aside(_queue, id)
                LIMIT least(coalesce(batch_capacity, _share), group_capacity, name_capacity, _count)) AS first) AS task
        -- The groups are interleaved (a1 b1 a2 b2), but batches stay together (a1 a2 b1 b2).
        ORDER BY CASE WHEN _has_batches THEN 0 ELSE place_in_lane END, turn.ordinality, place_in_lane);
    _claim := start_candidates(_claim, _queue, _candidates, _count);
    IF _claim.slots < _slots_before THEN
        RETURN;
    END IF;

    -- Nothing has started. A group whose tasks were set aside, or deleted by hand, would keep its turn forever.
    FOREACH _turn IN ARRAY _turns LOOP
        CONTINUE WHEN EXISTS (
            SELECT FROM queued_in_lane(_queue.id, _turn.group_name, _turn.name, _level, _turn.position)
            WHERE NOT is_set_aside(_queue, id));
        UPDATE turns SET start_at = clock() + interval '1 s'
        WHERE (queue, generation, group_name, name, level)
            = (_queue.id, _queue.generation, _turn.group_name, _turn.name, _level);
        IF FOUND THEN
            _claim.skips_left := _claim.skips_left - 1;
        END IF;
    END LOOP;
END $$;

-- Starts up to `_count` tasks of one *kind*: the `grouped` tasks or the `begun` work at a level, or the `other` tasks
-- up to a level. One pass may start fewer than it could, so it repeats while it makes progress.
CREATE FUNCTION start_kind(INOUT _claim claim, _queue queues, _level int, _count int, _kind text)
LANGUAGE plpgsql AS $$
DECLARE
    _from int := CASE _kind WHEN 'begun' THEN _level ELSE front_level() END;
    _slots_to_leave int := _claim.slots - _count;
    _slots_before int;
    _skips_before int;
BEGIN
    WHILE _claim.slots > _slots_to_leave AND _claim.skips_left > 0 LOOP
        _slots_before := _claim.slots;
        _skips_before := _claim.skips_left;
        _count := _claim.slots - _slots_to_leave;
        IF _kind = 'grouped' THEN
            _claim := start_round(_claim, _queue, _level, _count);
            EXIT WHEN NOT EXISTS (SELECT FROM turns_of(_queue) WHERE level = _level AND start_at < 'infinity');
        ELSIF _claim.by_name THEN
            _claim := start_candidates(_claim, _queue, first_of_each_name(_claim, _queue, _level, _count, _from),
                                       _count);
        ELSE
            -- This starts all that it can in one pass.
            _claim := start_unrestricted(_claim, _queue, _level, _count, _from);
            EXIT;
        END IF;
        EXIT WHEN _claim.slots = _slots_before AND _claim.skips_left = _skips_before;
    END LOOP;
END $$;

-- Splits `_count` slots of a priority's level between two *sides*: the first of `_kinds`, and the rest of them, which
-- split their share in the same way. One side gets its share, the other side the rest, and the first whatever is still
-- free.
CREATE FUNCTION share_slots(INOUT _claim claim, _queue queues, _level int, _count int, _kinds text[])
LANGUAGE plpgsql AS $$
DECLARE
    _own_level int := CASE _kinds[1] WHEN 'begun' THEN begun_level(_level) ELSE _level END;
    _cycle int := CASE _kinds[1] WHEN 'begun' THEN 8 ELSE 2 END;
    _turn int;
    _goes_first boolean;
    _first text[];
    _slots_before int := _claim.slots;
    _slots_to_leave int := _claim.slots - _count;
    _share int;
    _used_by_first int;
    _skips_after_first int;
BEGIN
    IF cardinality(_kinds) = 1 OR _count <= 0 THEN
        _claim := start_kind(_claim, _queue, _own_level, _count, _kinds[1]);
        RETURN;
    END IF;
    _turn := cardinality(array_positions(groups_second, _own_level)) FROM claim_states WHERE queue = _queue.id;
    _goes_first := _turn + 1 < _cycle;
    _first := CASE WHEN _goes_first THEN _kinds[:1] ELSE _kinds[2:] END;
    _share := CASE WHEN _goes_first THEN _count - (_count + _turn) / _cycle ELSE (_count + _turn) / _cycle END;
    _claim := share_slots(_claim, _queue, _level, _share, _first);
    _used_by_first := _slots_before - _claim.slots;
    IF _used_by_first > 0 THEN
        UPDATE claim_states
        SET groups_second = CASE WHEN _goes_first THEN groups_second || _own_level
                                 ELSE array_remove(groups_second, _own_level) END
        WHERE queue = _queue.id;
    END IF;

    -- The second side gets its own skips, so that many expired tasks of the first side do not delay it.
    _skips_after_first := _claim.skips_left;
    _claim.skips_left := batch_size();
    _claim := share_slots(_claim, _queue, _level, _claim.slots - _slots_to_leave,
                          CASE WHEN _goes_first THEN _kinds[2:] ELSE _kinds[:1] END);
    _claim.skips_left := least(_claim.skips_left, _skips_after_first);

    IF _used_by_first = _share THEN
        _claim := share_slots(_claim, _queue, _level, _claim.slots - _slots_to_leave, _first);
    END IF;
END $$;

-- Returns true if a task without a group is queued at some levels, apart from suspects and resumptions.
CREATE FUNCTION has_ungrouped(_queue queues, _last_level int DEFAULT last_level(),
                              _first_level int DEFAULT front_level()) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    -- One scan covers all levels, or only one if the queue has bounds.
    RETURN EXISTS (
        SELECT FROM generate_series(_first_level, _last_level, levels_per_scan(_queue)) AS from_level, LATERAL (
            SELECT FROM tasks
            WHERE queue = _queue.id AND NOT has_group
              -- Only a queued task has a level and a position.
              AND level BETWEEN from_level AND least(from_level + levels_per_scan(_queue) - 1, _last_level)
              AND position >= min_position(_queue, from_level)
            ORDER BY level, position LIMIT 1) AS first);
END $$;

-- Fills the slots of a claim, level by level. Only the priorities that have groups or begun work need their own pass.
-- The other tasks before, between and after those start together.
CREATE FUNCTION start_in_order(INOUT _claim claim, _queue queues) LANGUAGE plpgsql AS $$
DECLARE
    _level int;
    _kinds text[];
BEGIN
    _claim := measure_capacities(_claim, _queue);
    FOR _level, _kinds IN
        SELECT level, array_agg(kind ORDER BY kind = 'begun') || '{other}' FROM (
            SELECT level, 'grouped' AS kind FROM rotations(_queue)
            UNION
            SELECT own, 'begun' FROM generate_series(level_of(9), level_of(0)) AS own
            WHERE (SELECT true FROM queued_at(_queue, begun_level(own), _has_group => false)
                   ORDER BY position LIMIT 1)) AS shared
        GROUP BY level ORDER BY level
    LOOP
        IF has_ungrouped(_queue, _last_level => _level - 1) THEN
            _claim := start_kind(_claim, _queue, _level - 1, _claim.slots, 'other');
        END IF;
        EXIT WHEN _claim.slots = 0 OR _claim.skips_left <= 0;
        _claim := share_slots(_claim, _queue, _level, _claim.slots, _kinds);
    END LOOP;
    IF _claim.slots > 0 AND has_ungrouped(_queue, _last_level => level_of(0)) THEN
        _claim := start_kind(_claim, _queue, level_of(0), _claim.slots, 'other');
    END IF;
END $$;

-- Returns when the rates and cooldowns let the queued tasks of each name start. A name can have several rows. Tasks
-- that wait for a concurrency permit have none, because no time can be given for them.
CREATE FUNCTION start_times(_queue queues) RETURNS TABLE (_name text, _start_at timestamptz)
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF NOT has_ungrouped(_queue) AND NOT has_turns(_queue) THEN
        RETURN;
    END IF;
    RETURN QUERY
    -- The tasks without a group.
    SELECT own.name, gate.start_at
    FROM (SELECT DISTINCT name FROM ungrouped_lanes(_queue)) AS own,
         name_gate(_queue, limits_of(_queue.id, own.name)) AS gate
    WHERE gate.has_permit
    UNION ALL
    -- The first group with a free permit in each rotation.
    SELECT own.name, greatest(gate.start_at, turn.start_at)
    FROM rotations(_queue) AS own, limits_of(_queue.id, own.name) AS limits,
         name_gate(_queue, limits) AS gate, LATERAL (
        SELECT turn.start_at
        FROM rotation(_queue, own.level, own.name, _until => 'infinity') AS turn,
             gate_of_group(_queue, limits, turn.group_name) AS of_group
        WHERE of_group.has_permit LIMIT 1) AS turn
    WHERE gate.has_permit;
END $$;
