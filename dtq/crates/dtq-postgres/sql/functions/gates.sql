-- Evaluates limits. A *gate* is what the concurrency limit, the rate limit and the cooldown of one queue, task name or
-- group together permit at this moment.
--
-- Permits are counted, not stored. Only the holder of the queue's lock starts a limited task, and a concurrent
-- settlement can only lower a count.
--
-- Rates use the generic cell rate algorithm (ITU-T Recommendation I.371), like `Rate` in dtq-core. `rate_used_to` is
-- its theoretical arrival time: when the next task would start if all starts were evenly spaced. `rate_used_at` is the
-- time of the last start, and `rate_interval` is the number of microseconds between two starts under the rate of that
-- time.

CREATE TYPE gate AS (
    capacity     bigint,       -- how many tasks may start now; NULL for any number
    has_permit   boolean,      -- the concurrency limit allows another task
    start_at     timestamptz,  -- from when the rate and the cooldown permit a start; 'infinity'
                               -- with a concurrency limit of 0
    is_stopped   boolean,      -- by a cooldown, a pause or a concurrency limit of 0
    running      bigint,       -- NULL without a concurrency limit
    rate         jsonb,
    rate_used_to timestamptz
);

-- Returns the time between two evenly spaced starts, at least 1. A rate is `[starts, seconds, burst]`.
CREATE FUNCTION micros_per_start(_rate jsonb) RETURNS bigint IMMUTABLE
RETURN int8larger((_rate -> 1)::bigint * 1000000 / (_rate -> 0)::bigint, 1);

CREATE FUNCTION micros_between(_from timestamptz, _to timestamptz) RETURNS numeric STABLE
RETURN (extract(epoch FROM _to) - extract(epoch FROM _from)) * 1000000;

-- Saturates after about 3,000 years.
CREATE FUNCTION interval_of_micros(_micros numeric) RETURNS interval IMMUTABLE
RETURN least(_micros, 1e17) * interval '1 us';

-- Returns `rate_used_to` after more starts.
CREATE FUNCTION rate_used_after(_gate gate, _starts bigint) RETURNS timestamptz STABLE
RETURN _gate.rate_used_to + interval_of_micros(micros_per_start(_gate.rate)::numeric * _starts);

-- Combines a concurrency limit, a rate with its state, and a cooldown. Each is NULL if there is none.
--
-- A rate is like a bucket that holds a burst of starts, and refills with time. All its amounts are the microseconds
-- that it takes to refill them.
CREATE FUNCTION gate_of(_concurrency bigint, _running bigint, _rate jsonb,
                        _rate_used_to timestamptz, _rate_used_at timestamptz, _rate_interval bigint,
                        _cooldown_until timestamptz, OUT _gate gate) LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _old_interval bigint;  -- between two starts, at the time of the last one
    _new_interval bigint;  -- the same, now
    _one_start numeric;
    _burst numeric;
    _used numeric;
    _missing numeric;
BEGIN
    _gate.running := _running;
    _gate.capacity := int8larger(_concurrency - _running, 0);
    _gate.has_permit := _gate.capacity IS DISTINCT FROM 0;
    _gate.start_at := CASE _concurrency WHEN 0 THEN 'infinity' ELSE greatest(_now, _cooldown_until) END;
    _gate.is_stopped := _gate.start_at > _now;

    IF _rate IS NOT NULL THEN
        _new_interval := micros_per_start(_rate);
        _old_interval := CASE WHEN _rate_interval > 0 THEN _rate_interval ELSE _new_interval END;
        -- After a change, the bucket refills at the faster of the two rates until the next start.
        _one_start := least(_old_interval, _new_interval);
        _burst := (_rate -> 2)::bigint * _one_start;

        -- What was used after the last start, converted from the old rate, less what has been refilled since.
        _used := least(div(micros_between(_rate_used_at, _rate_used_to) * _one_start, _old_interval), _burst)
                 - micros_between(_rate_used_at, _now);
        -- That is NULL before the first start, negative after an idle period, and too large if the clock was set back.
        _used := CASE WHEN _used BETWEEN 0 AND _burst THEN _used ELSE 0 END;

        _gate.rate := _rate;
        _gate.rate_used_to := _now + interval_of_micros(div(_used * _new_interval, _one_start));
        _gate.capacity := least(_gate.capacity, div(_burst - _used, _one_start));
        _missing := _used + _one_start - _burst;
        IF _missing > 0 THEN
            -- Rounded up to a whole millisecond, so that the turns which wait for the same start have the same time.
            _gate.start_at := greatest(_gate.start_at,
                                       date_trunc('milliseconds', _now + interval_of_micros(_missing + 999)));
        END IF;
    END IF;
    IF _gate.start_at > _now THEN
        _gate.capacity := 0;
    END IF;
END $$;

-- The running tasks of a queue. The conditions select the index `tasks_by_lease`, and skip its dead rows.
CREATE FUNCTION running_tasks(_queue queues) RETURNS SETOF tasks LANGUAGE sql STABLE AS $$
    SELECT * FROM tasks WHERE queue = _queue.id AND status_name(status) = 'running' AND lease_until >= _queue.min_time
$$;

-- The name in `limits` under which a whole queue has its cooldown: `TaskLimit::WHOLE_QUEUE`.
CREATE FUNCTION whole_queue() RETURNS text IMMUTABLE RETURN '*';

-- Returns what the queue's own limits and its cooldown permit. Here and below, resumptions use no permit.
CREATE FUNCTION queue_gate(_queue queues) RETURNS gate LANGUAGE plpgsql AS $$
DECLARE
    _running bigint;
    _state claim_states;
    _cooldown_until timestamptz;
BEGIN
    IF _queue.concurrency IS NOT NULL THEN
        SELECT count(*) INTO _running FROM running_tasks(_queue) WHERE NOT is_resumption;
    END IF;
    IF _queue.rate IS NOT NULL THEN
        SELECT * INTO _state FROM claim_states WHERE queue = _queue.id;
        _cooldown_until := (limits_of(_queue.id, whole_queue())).cooldown_until;
    END IF;
    RETURN gate_of(_queue.concurrency, _running, _queue.rate,
                   _state.rate_used_to, _state.rate_used_at, _state.rate_interval, _cooldown_until);
END $$;

-- Returns the limits of a task name, or empty limits if it has no row.
CREATE FUNCTION limits_of(_queue int, _name text, OUT _limits limits) LANGUAGE plpgsql STABLE AS $$
BEGIN
    SELECT * INTO _limits FROM limits WHERE queue = _queue AND name = _name;
    _limits.queue := _queue;
    _limits.name := _name;
END $$;

-- Returns what the limits and the cooldown of a task name permit.
CREATE FUNCTION name_gate(_queue queues, _limits limits) RETURNS gate LANGUAGE plpgsql AS $$
DECLARE
    _running bigint;
BEGIN
    IF _limits.concurrency IS NOT NULL THEN
        SELECT count(*) INTO _running FROM running_tasks(_queue) WHERE name = _limits.name AND NOT is_resumption;
    END IF;
    RETURN gate_of(_limits.concurrency, _running, _limits.rate,
                   _limits.rate_used_to, _limits.rate_used_at, _limits.rate_interval, _limits.cooldown_until);
END $$;

-- Returns the scope in which the groups of a task name are counted: the name, or '' if the queue has group limits.
CREATE FUNCTION group_scope(_queue queues, _name text) RETURNS text IMMUTABLE
RETURN CASE WHEN _queue.declared ?| '{group_concurrency,group_rate}' THEN '' ELSE _name END;

-- Returns one row with what the limits and the cooldown of a group permit for tasks with the name of `_limits`. An
-- operator's override replaces the declared limit. In a join, this becomes a few lookups for each group.
CREATE FUNCTION gate_of_group(_queue queues, _limits limits, _group text) RETURNS SETOF gate LANGUAGE sql STABLE AS $$
    SELECT gate.*
    FROM (SELECT scope, CASE scope WHEN '' THEN _queue.declared ELSE _limits.declared END AS declared
          FROM (SELECT group_scope(_queue, _limits.name) AS scope) AS own OFFSET 0) AS own
    LEFT JOIN LATERAL (
        -- The override for this scope comes first, then the one for all tasks, which has the empty name.
        SELECT CASE WHEN pause IS NOT NULL THEN '0' ELSE coalesce(concurrency -> own.scope, concurrency -> '') END,
               coalesce(rates -> own.scope, rates -> '')
        FROM group_overrides WHERE queue = _queue.id AND group_name = _group LIMIT 1
    ) AS override (concurrency, rate) ON true
    LEFT JOIN LATERAL (
        SELECT rate_used_to, rate_used_at, rate_interval, cooldown_until FROM group_states
        WHERE (queue, group_name, scope) = (_queue.id, _group, own.scope) LIMIT 1) AS state ON true,
    LATERAL (
        -- -1 lifts a limit. An operator's limit counts whole batches, and a task with batches cannot declare one.
        SELECT coalesce(override.concurrency::bigint * coalesce((declared ->> 'batch_size')::bigint, 1),
                        (declared ->> 'group_concurrency')::bigint) AS concurrency,
               nullif(coalesce(override.rate, declared -> 'group_rate'), '-1') AS rate) AS limited,
    gate_of(
        CASE WHEN limited.concurrency >= 0 THEN limited.concurrency END,
        CASE WHEN limited.concurrency >= 0 THEN (
            SELECT count(*) FROM tasks
            WHERE queue = _queue.id AND status = 'running' AND has_group AND NOT is_resumption AND group_name = _group
              AND (own.scope = '' OR name = own.scope) AND coalesce(lease_until, 'infinity') >= _queue.min_time) END,
        limited.rate, rate_used_to, rate_used_at, rate_interval, cooldown_until) AS gate
$$;

-- Returns that row as a value, for use in an expression.
CREATE FUNCTION group_gate(_queue queues, _limits limits, _group text) RETURNS gate LANGUAGE plpgsql AS $$
BEGIN
    RETURN gate FROM gate_of_group(_queue, _limits, _group) AS gate;
END $$;

-- Lets no task of the same group start for a while, or none that shares its rate if the task has no group. It never
-- shortens a cooldown.
CREATE FUNCTION start_cooldown(_task tasks, _until timestamptz) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _shares_rate boolean := (read_queue(_task.queue)).rate IS NOT NULL
                            AND (limits_of(_task.queue, _task.name)).rate IS NULL;
BEGIN
    IF NOT _task.has_group THEN
        INSERT INTO limits AS old (queue, name, cooldown_until, cooldown_length)
        VALUES (_task.queue, CASE WHEN _shares_rate THEN whole_queue() ELSE _task.name END, _until, _until - clock())
        ON CONFLICT (queue, name) DO UPDATE SET cooldown_until = _until, cooldown_length = excluded.cooldown_length
        WHERE old.cooldown_until IS NULL OR old.cooldown_until < _until;
        PERFORM rules_changed(_task.queue);
        RETURN;
    END IF;

    INSERT INTO group_states AS old (queue, group_name, scope, cooldown_until, cooldown_length)
    VALUES (_task.queue, _task.group_name, group_scope(read_queue(_task.queue), _task.name), _until, _until - clock())
    ON CONFLICT (queue, group_name, scope) DO UPDATE
    SET cooldown_until = _until, cooldown_length = excluded.cooldown_length
    WHERE old.cooldown_until IS NULL OR old.cooldown_until < _until;
    IF FOUND THEN
        PERFORM recheck_turns(_task.queue, _task.group_name);
    END IF;
END $$;
