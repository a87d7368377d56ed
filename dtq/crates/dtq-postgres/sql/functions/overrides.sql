-- `AdminStore::change_queue`.

-- A change without a `task` is for the whole queue or group. Its `value` of -1 lifts the limit, and NULL removes the
-- override.
CREATE TYPE limit_change AS (field text, task text, value jsonb);

CREATE FUNCTION with_override(_overrides jsonb, _key text, _value jsonb) RETURNS jsonb STABLE
RETURN CASE WHEN _value IS NULL THEN _overrides - _key ELSE _overrides || jsonb_build_object(_key, _value) END;

-- Ends the cooldowns of a batch of groups, and returns their number.
CREATE FUNCTION end_group_cooldowns(_queue queues) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _groups text[] := ARRAY(SELECT group_name FROM group_states WHERE queue = _queue.id AND cooldown_until > _now
                            ORDER BY cooldown_until LIMIT batch_size());
BEGIN
    UPDATE group_states SET cooldown_until = NULL WHERE queue = _queue.id AND group_name = ANY (_groups);
    PERFORM recheck_turns(_queue.id, own), note_work(_queue.id) FROM unnest(_groups) AS own;
    RETURN cardinality(_groups);
END $$;

CREATE FUNCTION change_group(_queue int, _request jsonb, _pause jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _group text := _request ->> 'group';
    _none constant group_overrides := (_queue, _group, NULL, '{}', '{}')::group_overrides;
    _old group_overrides;
    _new group_overrides;
    _change limit_change;
    _had_cooldown boolean := false;
BEGIN
    DELETE FROM group_overrides WHERE queue = _queue AND group_name = _group RETURNING * INTO _old;
    IF NOT FOUND THEN
        _old := _none;
    END IF;
    _new := _old;
    FOR _change IN SELECT * FROM jsonb_populate_recordset(NULL::limit_change, _request -> 'changes') LOOP
        IF _change.field = 'concurrency' THEN
            _new.concurrency := with_override(_new.concurrency, coalesce(_change.task, ''), _change.value);
        ELSIF _change.field = 'rate' THEN
            _new.rates := with_override(_new.rates, coalesce(_change.task, ''), _change.value);
        END IF;
    END LOOP;
    IF _request -> 'paused' = 'true' THEN
        _new.pause := coalesce(_old.pause, _pause);
    ELSIF _request -> 'paused' = 'false' THEN
        _new.pause := NULL;
        UPDATE group_states SET cooldown_until = NULL
        WHERE queue = _queue AND group_name = _group AND cooldown_until > clock();
        _had_cooldown := FOUND;
    END IF;

    INSERT INTO group_overrides SELECT _new.* WHERE _new IS DISTINCT FROM _none;
    PERFORM recheck_turns(_queue, _group);
    RETURN _had_cooldown OR _new IS DISTINCT FROM _old;
END $$;

-- Returns true if the limit was different.
CREATE FUNCTION change_limit(_queue queues, _change limit_change) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF _change.task IS NOT NULL THEN
        INSERT INTO limits (queue, name) VALUES (_queue.id, _change.task) ON CONFLICT DO NOTHING;
        UPDATE limits SET overrides = with_override(overrides, _change.field, _change.value)
        WHERE queue = _queue.id AND name = _change.task AND overrides -> _change.field IS DISTINCT FROM _change.value;
        RETURN FOUND;
    END IF;
    -- Lifting a limit that the queue does not have must not override one that is declared later.
    IF _change.value = '-1' AND NOT _queue.declared ? _change.field THEN
        _change.value := NULL;
    END IF;
    UPDATE queues SET overrides = with_override(overrides, _change.field, _change.value)
    WHERE id = _queue.id AND overrides -> _change.field IS DISTINCT FROM _change.value;
    RETURN FOUND;
END $$;

-- With `has_more`, the client calls `end_group_cooldowns` for the remaining groups.
CREATE FUNCTION change_queue(_queue queues, _request jsonb) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _pause jsonb := ((_request -> 'audit') - '{action,target}'::text[])
        || jsonb_build_object('since', to_millis(clock()));
    _ended_cooldowns int;
    _has_changed boolean;
BEGIN
    IF _request ? 'group' THEN
        _has_changed := change_group(_queue.id, _request, _pause);
    ELSIF _request -> 'paused' = 'true' THEN
        UPDATE queues SET pause = _pause WHERE id = _queue.id AND pause IS NULL;
        _has_changed := FOUND;
    ELSIF _request -> 'paused' = 'false' THEN
        UPDATE queues SET pause = NULL WHERE id = _queue.id;
        PERFORM note_work(_queue.id, 'resumptions');
        UPDATE limits SET cooldown_until = NULL WHERE queue = _queue.id AND cooldown_until > clock();
        _ended_cooldowns := end_group_cooldowns(_queue);
        _has_changed := _ended_cooldowns > 0 OR FOUND OR _queue.pause IS NOT NULL;
    ELSE
        _has_changed := bool_or(change_limit(_queue, own))
        FROM jsonb_populate_recordset(NULL::limit_change, _request -> 'changes') AS own;
    END IF;

    IF _has_changed THEN
        PERFORM rules_changed(_queue.id), write_audit(_queue.id, _request -> 'audit', _tasks => 0);
    END IF;
    RETURN json_build_object('has_changed', _has_changed, 'has_more', _ended_cooldowns = batch_size());
END $$;
