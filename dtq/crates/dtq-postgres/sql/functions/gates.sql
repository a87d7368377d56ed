-- Evaluates limits. A *gate* is what the concurrency limit, the rate limit and the cooldown of one queue, task name or group together
-- permit at this moment.
--
-- Permits are counted, not stored. Only the holder of the queue's lock starts a limited task, and a concurrent settlement can only
-- lower a count.
--
-- Rates use the generic cell rate algorithm (ITU-T Recommendation I.371), like `Rate` in dtq-core. `rate_used_to` is its theoretical
-- arrival time: when the next task would start if all starts were evenly spaced. `rate_used_at` is the time of the last start, or the
-- end of a cooldown if that is later.

CREATE TYPE gate AS (
    capacity     bigint,       -- how many tasks may start now; NULL for any number
    has_permit   boolean,      -- the concurrency limit allows another task
    start_at     timestamptz,  -- from when the rate and the cooldown permit a start; 'infinity' with a concurrency limit of 0
    is_stopped   boolean,      -- by a cooldown, a pause or a concurrency limit of 0
    running      bigint,       -- NULL without a concurrency limit
    rate         jsonb,
    rate_used_to timestamptz
);

CREATE FUNCTION micros_per_start(_rate jsonb) RETURNS bigint IMMUTABLE
RETURN int8larger((_rate -> 'seconds')::bigint * 1000000 / (_rate -> 'starts')::bigint, 1);

-- Returns how long a number of starts take at the even rate. Saturates after about 3,000 years.
CREATE FUNCTION time_of_starts(_rate jsonb, _count bigint) RETURNS interval IMMUTABLE
RETURN float8smaller(micros_per_start(_rate)::float8 * _count, 1e17) * interval '1 us';

CREATE FUNCTION time_of_burst(_rate jsonb) RETURNS interval IMMUTABLE RETURN time_of_starts(_rate, (_rate -> 'burst')::bigint - 1);

CREATE FUNCTION gate_of(_concurrency bigint, _running bigint, _rate jsonb, _rate_used_to timestamptz, _rate_used_at timestamptz,
                        _cooldown_until timestamptz, OUT _gate gate) LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _burst_time interval;
    _full_burst interval;
BEGIN
    _gate.running := _running;
    _gate.capacity := int8larger(_concurrency - _running, 0);
    _gate.has_permit := _gate.capacity IS DISTINCT FROM 0;
    _gate.start_at := CASE _concurrency WHEN 0 THEN 'infinity' ELSE greatest(_now, _cooldown_until) END;
    _gate.is_stopped := _gate.start_at > _now;

    IF _rate IS NOT NULL THEN
        _burst_time := time_of_burst(_rate);
        _gate.rate := _rate;
        _full_burst := _burst_time + time_of_starts(_rate, 1);
        -- The starts under a slower rate count as one full burst at most, so that a raised rate applies at once.
        IF _rate_used_to > _rate_used_at + _full_burst THEN
            _rate_used_to := _rate_used_at + _full_burst;
        END IF;
        -- Ignore a time that is still too far ahead: the clock was set back, or a cooldown was ended early.
        _gate.rate_used_to := CASE WHEN _rate_used_to BETWEEN _now AND _now + _full_burst THEN _rate_used_to ELSE _now END;
        -- Adding 999 microseconds rounds up to a whole millisecond.
        _gate.start_at := greatest(_gate.start_at, date_bin('1 ms', _gate.rate_used_to - _burst_time + interval '999 us', 'epoch'));
        _gate.capacity := least(_gate.capacity, floor(extract(epoch FROM _now + _burst_time - _gate.rate_used_to) * 1e6 / micros_per_start(_rate)) + 1);
    END IF;
    IF _gate.start_at > _now THEN
        _gate.capacity := 0;
    END IF;
END $$;

CREATE FUNCTION running_tasks(_queue queues) RETURNS SETOF tasks LANGUAGE sql STABLE AS $$
    SELECT * FROM tasks WHERE queue = _queue.id AND lease_until >= _queue.min_time
$$;

CREATE FUNCTION queue_gate(_queue queues) RETURNS gate LANGUAGE plpgsql AS $$
DECLARE
    _running bigint;
    _rate_used_to timestamptz;
    _rate_used_at timestamptz;
BEGIN
    IF _queue.concurrency IS NOT NULL THEN
        SELECT count(*) INTO _running FROM running_tasks(_queue) WHERE NOT is_resumption;
    END IF;
    IF _queue.rate IS NOT NULL THEN
        SELECT rate_used_to, rate_used_at INTO _rate_used_to, _rate_used_at FROM claim_states WHERE queue = _queue.id;
    END IF;
    RETURN gate_of(_queue.concurrency, _running, _queue.rate, _rate_used_to, _rate_used_at, NULL);
END $$;

-- Returns the limits of a task name, or empty limits if it has no row.
CREATE FUNCTION limits_of(_queue int, _name text, OUT _limits limits) LANGUAGE plpgsql STABLE AS $$
BEGIN
    SELECT * INTO _limits FROM limits WHERE queue = _queue AND name = _name;
    IF NOT FOUND THEN
        _limits.queue := _queue;
        _limits.name := _name;
        _limits.names := ARRAY[_name];
    END IF;
    _limits.counted_as := coalesce(_limits.counted_as, _name);
END $$;

CREATE FUNCTION name_gate(_queue queues, _limits limits) RETURNS gate LANGUAGE plpgsql AS $$
DECLARE
    _running bigint;
BEGIN
    IF _limits.concurrency IS NOT NULL THEN
        SELECT count(*) INTO _running FROM unnest(_limits.names) AS own, LATERAL (
            SELECT FROM running_tasks(_queue) WHERE name = own AND NOT is_resumption OFFSET 0) AS running;
    END IF;
    RETURN gate_of(_limits.concurrency, _running, _limits.rate, _limits.rate_used_to, _limits.rate_used_at, _limits.cooldown_until);
END $$;

-- Returns the override for the first of a task's names that has one, or else the override for all tasks, whose name is empty.
CREATE FUNCTION override_for(_overrides jsonb, _names text[]) RETURNS jsonb IMMUTABLE
RETURN (SELECT _overrides -> name FROM unnest(_names || ''::text) AS name WHERE _overrides ? name LIMIT 1);

CREATE FUNCTION group_gate(_queue queues, _limits limits, _group text) RETURNS gate LANGUAGE plpgsql AS $$
DECLARE
    _concurrency bigint := _limits.declared ->> 'group_concurrency';
    _rate jsonb := _limits.declared -> 'group_rate';
    _own group_overrides;
    _state record;
    _running bigint;
BEGIN
    SELECT * INTO _own FROM group_overrides WHERE queue = _limits.queue AND group_name = _group;
    IF _own.pause IS NOT NULL THEN
        _concurrency := 0;
    ELSIF FOUND THEN
        -- An override replaces the declared limit, and a JSON `null` lifts it.
        _concurrency := nullif(coalesce(override_for(_own.concurrency, _limits.names), to_jsonb(_concurrency)), 'null');
        -- An operator's limit counts whole batches.
        _concurrency := _concurrency * coalesce((_limits.declared ->> 'batch_size')::bigint, 1);
        _rate := nullif(coalesce(override_for(_own.rates, _limits.names), _rate), 'null');
    END IF;

    IF _concurrency IS NOT NULL THEN
        SELECT count(*) INTO _running FROM tasks
        WHERE queue = _limits.queue AND status = 'running' AND has_group AND NOT is_resumption AND group_name = _group AND name = ANY (_limits.names)
          AND coalesce(lease_until, 'infinity') >= _queue.min_time;
    END IF;
    SELECT max(rate_used_to) AS rate_used_to, max(rate_used_at) AS rate_used_at, max(cooldown_until) AS cooldown_until INTO _state
    FROM group_states WHERE queue = _limits.queue AND group_name = _group AND name = ANY (_limits.names);
    RETURN gate_of(_concurrency, _running, _rate, _state.rate_used_to, _state.rate_used_at, _state.cooldown_until);
END $$;

-- Starts and cooldowns are written under all names of a task, so that they outlast the removal of an alias.
CREATE FUNCTION set_group_state(_limits limits, _group text, _rate_used_to timestamptz, _cooldown_until timestamptz) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO group_states AS old (queue, group_name, name, rate_used_to, rate_used_at, cooldown_until, cooldown_length)
    SELECT _limits.queue, _group, unnest(_limits.names), _rate_used_to, greatest(clock(), _cooldown_until),
           _cooldown_until, _cooldown_until - clock()
    ON CONFLICT (queue, group_name, name) DO UPDATE
    SET rate_used_to = coalesce(_rate_used_to, old.rate_used_to),
        rate_used_at = CASE WHEN _rate_used_to IS NULL THEN old.rate_used_at ELSE excluded.rate_used_at END,
        cooldown_until = greatest(_cooldown_until, old.cooldown_until),
        cooldown_length = greatest(_cooldown_until, old.cooldown_until) - clock();
END $$;

-- Lets no task of the same group start for a while, or none with the same name if the task has no group.
CREATE FUNCTION start_cooldown(_task tasks, _until timestamptz) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _limits limits := limits_of(_task.queue, _task.name);
    _gate gate;
BEGIN
    IF _task.group_name = '' THEN
        INSERT INTO limits AS old (queue, name, names, cooldown_until, cooldown_length)
        SELECT _task.queue, unnest(_limits.names), _limits.names, _until, _until - clock()
        ON CONFLICT (queue, name) DO UPDATE SET cooldown_until = _until, cooldown_length = excluded.cooldown_length
        WHERE (old.cooldown_until < _until) IS NOT FALSE;
        PERFORM rules_changed(_task.queue);
    ELSIF NOT EXISTS (SELECT FROM group_states WHERE queue = _task.queue AND group_name = _task.group_name
                                                 AND name = ANY (_limits.names) AND cooldown_until >= _until) THEN
        -- Use up the burst, so that the group's tasks start at the even rate after the cooldown.
        _gate := group_gate(read_queue(_task.queue), _limits, _task.group_name);
        PERFORM set_group_state(_limits, _task.group_name, greatest(_until, nullif(_gate.start_at, 'infinity')) + time_of_burst(_gate.rate), _until);
        PERFORM recheck_turns(_task.queue, _task.group_name);
    END IF;
END $$;
