-- `WorkerStore::declare` and `WorkerStore::withdraw`.
--
-- During a deployment, workers with different code declare different limits. The store keeps each manifest while
-- workers still declare it, and applies the strictest limits. For definitions and schedules, the newest worker wins:
-- its *stamp* is the time of its first declaration.

-- Returns limits that permit nothing that either of these forbids, like `Strictest` in dtq-core.
CREATE FUNCTION stricter(_one jsonb, _other jsonb) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE STRICT AS $$
BEGIN
    IF jsonb_typeof(_one) = 'array' THEN
        -- Of two rates, take the slower one and the smaller burst.
        RETURN (CASE WHEN (_one -> 0)::numeric * (_other -> 1)::numeric <= (_other -> 0)::numeric * (_one -> 1)::numeric
                     THEN _one ELSE _other END - 2)
               || least(_one -> 2, _other -> 2);
    ELSIF jsonb_typeof(_one) <> 'object' THEN
        RETURN least(_one, _other);
    ELSIF (_one ? 'batch_size') <> (_other ? 'batch_size') THEN
        -- A missing batch size means 1, so it is the strictest.
        RETURN stricter(_one - 'batch_size', _other - 'batch_size');
    END IF;
    RETURN coalesce(jsonb_object_agg(key, coalesce(stricter(_one -> key, _other -> key), value)), '{}')
    FROM jsonb_each(_one || _other);
END $$;

CREATE AGGREGATE strictest(jsonb) (SFUNC = stricter, STYPE = jsonb);

-- Returns the strictest limits of each name among the manifests.
CREATE FUNCTION declared_task_limits(_queue text) RETURNS TABLE (name text, declared jsonb) LANGUAGE sql STABLE AS $$
    SELECT key, strictest(value ORDER BY hash) FROM manifests, jsonb_each(task_limits) WHERE queue = _queue GROUP BY key
$$;

-- Locks a queue, applies the strictest declared limits, and returns its id. A missing queue is created only if it gets
-- a limit, or with `_creates_queue`.
CREATE FUNCTION apply_manifests(_name text, _creates_queue boolean) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    _of_queue jsonb := (SELECT strictest(queue_limits ORDER BY hash) FROM manifests WHERE queue = _name);
    _of_tasks jsonb := (SELECT jsonb_object_agg(name, declared) FROM declared_task_limits(_name));
    _queue int := (create_and_lock(queue_named(_name), _creates_queue OR _of_queue <> '{}' OR _of_tasks @? '$.*.*')).id;
    _has_changed boolean;
BEGIN
    IF _of_queue ?| '{group_concurrency,group_rate}' THEN
        -- Another version may give the queue's tasks group limits of their own. A manifest without `queue_limits` has
        -- only strays.
        _of_queue := stricter(_of_queue, coalesce(
            strictest(value - '{concurrency,rate,has_groups,batch_size}'::text[]), '{}'))
        FROM manifests, jsonb_each(task_limits) WHERE queue = _name AND queue_limits IS NOT NULL;
    END IF;
    UPDATE queues SET declared = _of_queue WHERE id = _queue AND declared <> _of_queue;
    _has_changed := FOUND;

    INSERT INTO limits (queue, name, declared)
    SELECT _queue, key, value FROM jsonb_each(_of_tasks)
    WHERE value <> coalesce((limits_of(_queue, key)).declared, '{}')
    ON CONFLICT (queue, name) DO UPDATE SET declared = excluded.declared;
    IF FOUND OR _has_changed THEN
        PERFORM rules_changed(_queue);
        -- Claims then recheck all groups, see `continue_recheck`.
        UPDATE queues SET recheck_after = '' WHERE id = _queue AND EXISTS (SELECT FROM turns_of(queues));
    END IF;
    RETURN _queue;
END $$;

-- Stores the limits and schedules of a manifest, or withdraws them.
CREATE FUNCTION declare_queue(_queue text, _request jsonb, _payloads bytea[]) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _hash text := _request ->> 'manifest';
    _declares boolean := NOT _request ? 'withdraws';
    _now timestamptz;
    _previous timestamptz;
    _id int;
    _outcomes text[] := '{}';
BEGIN
    PERFORM lock_named('manifests of ' || _queue);
    _now := clock();
    -- The clock may have been set back.
    UPDATE manifests SET declared_at = _now WHERE queue = _queue AND declared_at > _now;
    DELETE FROM manifests WHERE queue = _queue AND hash = _hash RETURNING declared_at INTO _previous;
    -- Expiry is measured at this manifest's previous declaration, so that an outage of the store does not expire the
    -- others.
    DELETE FROM manifests WHERE queue = _queue AND declared_at <= coalesce(_previous, _now) - declaration_ttl();
    INSERT INTO manifests (queue, hash, declared_at, queue_limits, task_limits)
    SELECT _queue, _hash, _now, _request #> '{limits,queue}', _request #> '{limits,tasks}' WHERE _declares;
    _id := apply_manifests(_queue, _creates_queue => _declares AND _request -> 'schedules' <> '[]');

    IF _declares THEN
        _outcomes := ARRAY(
            SELECT declare_schedule(_id, value, _payloads[(value -> 'payload')::int],
                                    from_millis((_request -> 'stamp')::bigint))
            FROM jsonb_array_elements(_request -> 'schedules'));
    ELSE
        UPDATE schedules SET stamp = NULL FROM jsonb_array_elements(_request -> 'schedules')
        WHERE (queue, name, spec) = (_id, value ->> 'name', value ->> 'spec');
    END IF;
    RETURN json_build_object('now', to_millis(clock()), 'outcomes', _outcomes);
END $$;

CREATE FUNCTION declare_definitions(_request jsonb) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _stamp timestamptz := from_millis((_request -> 'stamp')::bigint);
    _now timestamptz;
BEGIN
    PERFORM lock_named('definitions');
    _now := clock();
    IF _request ? 'withdraws' THEN
        UPDATE definitions SET declared_at = '-infinity' WHERE definition = _request -> 'definitions' ->> name;
        RETURN to_millis(_now);
    END IF;

    UPDATE definitions SET declared_at = _now WHERE declared_at > _now;
    -- Any worker may replace a definition that is no longer declared.
    UPDATE definitions SET stamp = '-infinity' WHERE declared_at <= _now - declaration_ttl() AND stamp > '-infinity';
    INSERT INTO definitions AS old (name, definition, stamp, declared_at)
    SELECT key, value, coalesce(_stamp, _now), _now FROM jsonb_each_text(_request -> 'definitions')
    ON CONFLICT (name) DO UPDATE
    SET definition = excluded.definition, stamp = greatest(old.stamp, excluded.stamp), declared_at = _now,
        others = CASE excluded.definition
            WHEN old.definition THEN old.others
            ELSE old.definition || array_remove(old.others, excluded.definition) END
    WHERE old.definition = excluded.definition OR _stamp IS NULL OR old.stamp < _stamp;
    RETURN to_millis(_now);
END $$;
