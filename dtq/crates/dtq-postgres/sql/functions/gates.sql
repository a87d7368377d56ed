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

-- A rate is `[starts, seconds, burst]`.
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

CREATE FUNCTION gate_of(_concurrency bigint, _running bigint, _rate jsonb,
                        _rate_used_to timestamptz, _rate_used_at timestamptz, _rate_interval bigint,
                        _cooldown_until timestamptz, OUT _gate gate) LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _new_interval bigint;
    -- How many microseconds it takes to refill one start, the whole burst, and its used part.
    _interval numeric;
    _size numeric;
    _used numeric;
BEGIN
    _gate.running := _running;
    _gate.capacity := int8larger(_concurrency - _running, 0);
    _gate.has_permit := _gate.capacity IS DISTINCT FROM 0;
    _gate.start_at := CASE _concurrency WHEN 0 THEN 'infinity' ELSE greatest(_now, _cooldown_until) END;
    _gate.is_stopped := _gate.start_at > _now;

    IF _rate IS NOT NULL THEN
        -- After a change, the burst refills at the faster of the two rates between the last start and the next one.
        _new_interval := micros_per_start(_rate);
        _rate_interval := CASE WHEN _rate_interval > 0 THEN _rate_interval ELSE _new_interval END;
        _interval := least(_rate_interval, _new_interval);
        _size := (_rate -> 2)::bigint * _interval;
        _used := least(div(micros_between(_rate_used_at, _rate_used_to) * _interval, _rate_interval), _size)
                 - micros_between(_rate_used_at, _now);
        -- The result is NULL before the first start, negative after an idle period, and too large if the clock was set
        -- back.
        _used := CASE WHEN _used BETWEEN 0 AND _size THEN _used ELSE 0 END;

        _gate.rate := _rate;
        _gate.rate_used_to := _now + interval_of_micros(div(_used * _new_interval, _interval));
        _gate.capacity := least(_gate.capacity, div(_size - _used, _interval));
        IF _used + _interval > _size THEN
            -- Rounded up to a whole millisecond, so that the turns which wait for the same start have the same time.
            _gate.start_at := greatest(
                _gate.start_at,
                date_trunc('milliseconds', _now + interval_of_micros(_used + _interval - _size + 999)));
        END IF;
    END IF;
    IF _gate.start_at > _now THEN
        _gate.capacity := 0;
    END IF;
END $$;

CREATE FUNCTION running_tasks(_queue queues) RETURNS SETOF tasks LANGUAGE sql STABLE AS $$
    SELECT * FROM tasks WHERE queue = _queue.id AND status_name(status) = 'running' AND lease_until >= _queue.min_time
$$;

CREATE FUNCTION queue_gate(_queue queues) RETURNS gate LANGUAGE plpgsql AS $$
DECLARE
    _running bigint;
    _state claim_states;
BEGIN
    IF _queue.concurrency IS NOT NULL THEN
        SELECT count(*) INTO _running FROM running_tasks(_queue) WHERE NOT is_resumption;
    END IF;
    IF _queue.rate IS NOT NULL THEN
        SELECT * INTO _state FROM claim_states WHERE queue = _queue.id;
    END IF;
    RETURN gate_of(_queue.concurrency, _running, _queue.rate,
                   _state.rate_used_to, _state.rate_used_at, _state.rate_interval, NULL);
END $$;

-- Returns the limits of a task name, or empty limits if it has no row.
CREATE FUNCTION limits_of(_queue int, _name text, OUT _limits limits) LANGUAGE plpgsql STABLE AS $$
BEGIN
    SELECT * INTO _limits FROM limits WHERE queue = _queue AND name = _name;
    _limits.queue := _queue;
    _limits.name := _name;
END $$;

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

CREATE FUNCTION group_gate(_queue queues, _limits limits, _group text) RETURNS gate LANGUAGE plpgsql AS $$
DECLARE
    _scope text := group_scope(_queue, _limits.name);
    _declared jsonb := CASE _scope WHEN '' THEN _queue.declared ELSE _limits.declared END;
    _concurrency bigint := _declared ->> 'group_concurrency';
    _rate jsonb := _declared -> 'group_rate';
    _own group_overrides;
    _state group_states;
    _running bigint;
BEGIN
    SELECT * INTO _own FROM group_overrides WHERE queue = _limits.queue AND group_name = _group;
    IF _own.pause IS NOT NULL THEN
        _concurrency := 0;
    ELSIF FOUND THEN
        -- An override replaces the declared limit, and -1 lifts it. The empty name stands for all tasks.
        _concurrency := nullif(coalesce(_own.concurrency -> _scope, _own.concurrency -> '',
                                        to_jsonb(_concurrency)), '-1');
        -- An operator's limit counts whole batches. A task with batches cannot declare `group_concurrency`.
        _concurrency := _concurrency * coalesce((_declared ->> 'batch_size')::bigint, 1);
        _rate := nullif(coalesce(_own.rates -> _scope, _own.rates -> '', _rate), '-1');
    END IF;

    IF _concurrency IS NOT NULL THEN
        SELECT count(*) INTO _running FROM tasks
        WHERE queue = _limits.queue AND status = 'running' AND has_group AND NOT is_resumption AND group_name = _group
          AND _scope IN ('', name) AND coalesce(lease_until, 'infinity') >= _queue.min_time;
    END IF;
    SELECT * INTO _state FROM group_states WHERE (queue, group_name, scope) = (_limits.queue, _group, _scope);
    RETURN gate_of(_concurrency, _running, _rate,
                   _state.rate_used_to, _state.rate_used_at, _state.rate_interval, _state.cooldown_until);
END $$;

-- Lets no task of the same group start for a while, or none with the same name if the task has no group.
CREATE FUNCTION start_cooldown(_task tasks, _until timestamptz) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _scope text := CASE WHEN _task.group_name <> '' THEN group_scope(read_queue(_task.queue), _task.name) END;
BEGIN
    IF _task.group_name = '' THEN
        INSERT INTO limits AS old (queue, name, cooldown_until, cooldown_length)
        VALUES (_task.queue, _task.name, _until, _until - clock())
        ON CONFLICT (queue, name) DO UPDATE SET cooldown_until = _until, cooldown_length = excluded.cooldown_length
        WHERE (old.cooldown_until < _until) IS NOT FALSE;
        PERFORM rules_changed(_task.queue);
    ELSIF NOT EXISTS (SELECT FROM group_states WHERE queue = _task.queue AND group_name = _task.group_name
                                                 AND scope = _scope AND cooldown_until >= _until) THEN
        INSERT INTO group_states (queue, group_name, scope, cooldown_until, cooldown_length)
        VALUES (_task.queue, _task.group_name, _scope, _until, _until - clock())
        ON CONFLICT (queue, group_name, scope) DO UPDATE
        SET cooldown_until = _until, cooldown_length = excluded.cooldown_length;
        PERFORM recheck_turns(_task.queue, _task.group_name);
    END IF;
END $$;
