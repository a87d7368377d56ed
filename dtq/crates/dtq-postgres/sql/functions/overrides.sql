-- `AdminStore::change_queue`.
--
-- A *patch* is an object with new limits. `null` lifts a limit, and "declared" removes the override.

CREATE FUNCTION apply_patch(_overrides jsonb, _patch jsonb) RETURNS jsonb STABLE
RETURN (SELECT coalesce(jsonb_object_agg(key, value), '{}') FROM jsonb_each(coalesce(_overrides, '{}') || coalesce(_patch, '{}'))
        WHERE value <> '"declared"');

-- Ends the cooldowns of a batch of groups, and returns their number.
CREATE FUNCTION end_group_cooldowns(_queue queues) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _groups text[] := ARRAY(SELECT group_name FROM group_states WHERE queue = _queue.id AND cooldown_until > _now
                            ORDER BY cooldown_until LIMIT batch_size());
    _group text;
BEGIN
    FOREACH _group IN ARRAY _groups LOOP
        UPDATE group_states SET cooldown_until = NULL WHERE queue = _queue.id AND group_name = _group;
        PERFORM recheck_turns(_queue.id, _group), note_work(_queue.id);
    END LOOP;
    RETURN cardinality(_groups);
END $$;

CREATE FUNCTION change_group(_queue int, _request jsonb, _pause jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _group text := _request ->> 'group';
    _none constant group_overrides := (_queue, _group, NULL, '{}', '{}')::group_overrides;
    _old group_overrides;
    _new group_overrides;
    _had_cooldown boolean := false;
BEGIN
    DELETE FROM group_overrides WHERE queue = _queue AND group_name = _group RETURNING * INTO _old;
    IF NOT FOUND THEN
        _old := _none;
    END IF;
    _new := _old;
    _new.concurrency := apply_patch(_old.concurrency, _request -> 'concurrency');
    _new.rates := apply_patch(_old.rates, _request -> 'rates');
    IF _request -> 'paused' = 'true' THEN
        _new.pause := coalesce(_old.pause, _pause);
    ELSIF _request -> 'paused' = 'false' THEN
        _new.pause := NULL;
        UPDATE group_states SET cooldown_until = NULL WHERE queue = _queue AND group_name = _group AND cooldown_until > clock();
        _had_cooldown := FOUND;
    END IF;

    INSERT INTO group_overrides SELECT _new.* WHERE _new IS DISTINCT FROM _none;
    PERFORM recheck_turns(_queue, _group);
    RETURN _had_cooldown OR _new IS DISTINCT FROM _old;
END $$;

CREATE FUNCTION change_limits(_queue queues, _request jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    -- Lifting a limit that the queue does not have must not override one that is declared later.
    _patch jsonb := (SELECT jsonb_object_agg(key, CASE WHEN value = 'null' AND NOT _queue.declared ? key THEN '"declared"' ELSE value END)
                     FROM jsonb_each(_request -> 'queue'));
    _has_changed boolean;
    _name text;
BEGIN
    UPDATE queues SET overrides = apply_patch(overrides, _patch) WHERE id = _queue.id AND overrides <> apply_patch(overrides, _patch);
    _has_changed := FOUND;
    FOR _name, _patch IN
        SELECT key, jsonb_build_object('concurrency', value) FROM jsonb_each(_request -> 'concurrency')
        UNION ALL
        SELECT key, jsonb_build_object('rate', value) FROM jsonb_each(_request -> 'rates')
    LOOP
        INSERT INTO limits (queue, name) VALUES (_queue.id, _name) ON CONFLICT DO NOTHING;
        UPDATE limits SET overrides = apply_patch(overrides, _patch)
        WHERE queue = _queue.id AND name = _name AND overrides <> apply_patch(overrides, _patch);
        _has_changed := _has_changed OR FOUND;
    END LOOP;
    RETURN _has_changed;
END $$;

CREATE FUNCTION change_queue(_queue queues, _request jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _pause jsonb := ((_request -> 'audit') - '{action,target}'::text[]) || jsonb_build_object('since', to_millis(clock()));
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
        _has_changed := end_group_cooldowns(_queue) > 0 OR FOUND OR _queue.pause IS NOT NULL;
    ELSE
        _has_changed := change_limits(_queue, _request);
    END IF;

    IF _has_changed THEN
        PERFORM rules_changed(_queue.id), write_audit(_queue.id, _request -> 'audit', _tasks => 0);
    END IF;
    RETURN _has_changed;
END $$;
