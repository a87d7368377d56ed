-- Counts and events, without a row that every transaction writes.
--
-- A transition only inserts into `changes`. Now and then, one transaction moves the committed changes to `totals` and
-- `event_batches`. Events get their numbers there, so a cursor misses none, although transactions commit in any order.
-- Nothing depends on transaction ids, which a restore would change.

-- Records an event or a change of the prunable bytes, without a transition.
CREATE FUNCTION record_change(_task tasks, _event text, _prunable_bytes bigint DEFAULT NULL) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO changes (queue, at, event, prunable_bytes, subjects, attempts)
    VALUES (_task.queue, clock(), _event, _prunable_bytes, ARRAY[_task.public_id], ARRAY[_task.attempt]);
END $$;

-- Returns the fields of `QueueStats` after some changes, and `prunable_bytes`.
CREATE FUNCTION add_counts(_counts jsonb, _changes changes[]) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (
        WITH kinds AS (
            SELECT was, became, sum(cardinality(subjects)) AS tasks, sum(prunable_bytes) AS bytes
            FROM unnest(_changes) GROUP BY was, became
        ), amounts (name, amount) AS (
            SELECT key, value::numeric FROM jsonb_each(_counts)
            UNION ALL
            -- `dead_lettered` and `retries` are cumulative. `dead_letters` and `retrying` are current numbers.
            SELECT effect.* FROM kinds, LATERAL (VALUES
                (CASE was WHEN 'dead_lettered' THEN 'dead_letters' ELSE was::text END, -tasks),
                (became::text, tasks),
                (CASE became WHEN 'dead_lettered' THEN 'dead_letters' WHEN 'retrying' THEN 'retries' END, tasks),
                ('prunable_bytes', coalesce(bytes, 0))) AS effect
        )
        SELECT coalesce(jsonb_object_agg(name, total), '{}')
        FROM (SELECT name, sum(amount) AS total FROM amounts WHERE name IS NOT NULL GROUP BY name) AS sums);
END $$;

CREATE FUNCTION pending_changes(_queue queues) RETURNS SETOF changes LANGUAGE sql STABLE AS $$
    SELECT * FROM changes WHERE queue = _queue.id AND number >= _queue.min_change
$$;

-- Returns the counts of a queue. They are exact in the caller's snapshot.
CREATE FUNCTION counts_of(_queue queues) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN add_counts((SELECT counts FROM totals WHERE queue = _queue.id),
                      ARRAY(SELECT own FROM pending_changes(_queue) AS own));
END $$;

CREATE FUNCTION depth_of(_queue queues) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN coalesce(sum(value::bigint), 0) FROM jsonb_each(counts_of(_queue))
    WHERE key IN ('delayed', 'retrying', 'waiting', 'queued');
END $$;

-- Moves a batch of changes to `totals` and `event_batches`, and trims the event log. Returns false if changes may be
-- left. Queue 0 is the log of worker events.
CREATE FUNCTION sum_up_changes(_queue int, _events_to_keep bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _max_changes constant int := 4096;
    -- The log is trimmed by whole batches, so a batch is only about an eighth of a small log.
    _batch_events constant bigint := least(1024, _events_to_keep / 8 + 1);
    _first bigint := coalesce((SELECT min_change FROM queue_with_id(_queue)), 0);
    _changes changes[];
    _events bigint;
BEGIN
    IF NOT EXISTS (SELECT FROM changes WHERE queue = _queue AND number >= _first) THEN
        RETURN true;
    END IF;
    INSERT INTO totals VALUES (_queue) ON CONFLICT DO NOTHING;
    SELECT events INTO _events FROM totals WHERE queue = _queue FOR UPDATE;
    -- The total is behind the log if its row was deleted, or restored from a backup.
    _events := greatest(_events,
                        (SELECT last_event FROM event_batches WHERE queue = _queue ORDER BY last_event DESC LIMIT 1));

    WITH moved AS (
        DELETE FROM changes
        WHERE ctid = ANY (ARRAY(SELECT ctid FROM changes
                                WHERE queue = _queue AND number >= _first ORDER BY number LIMIT _max_changes))
        RETURNING number, event, cardinality(subjects) AS size, changes AS change
    ), numbered AS (
        SELECT *, _events + sum(size) OVER (ORDER BY number) AS last_event FROM moved WHERE event IS NOT NULL
    ), stored AS (
        INSERT INTO event_batches (queue, first_event, last_event, changes)
        SELECT _queue, min(last_event - size + 1), max(last_event), array_agg(change ORDER BY number)
        FROM numbered GROUP BY last_event / _batch_events
        RETURNING last_event
    )
    SELECT ARRAY(SELECT change FROM moved), coalesce(max(last_event), _events) INTO _changes, _events FROM stored;

    UPDATE totals SET events = _events, counts = add_counts(counts, _changes) WHERE queue = _queue;
    DELETE FROM event_batches WHERE queue = _queue AND last_event <= _events - greatest(_events_to_keep, 1);
    PERFORM unlock_early();
    RETURN cardinality(_changes) < _max_changes;
END $$;

CREATE FUNCTION events_after(_queue int, _position bigint, _limit bigint) RETURNS json LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN coalesce(json_agg(page), '[]') FROM (
        SELECT event.*
        FROM (SELECT * FROM event_batches WHERE queue = _queue AND last_event > _position
              ORDER BY last_event) AS batch, LATERAL (
            SELECT batch.first_event - 1 + row_number() OVER () AS position, change.number, to_millis(change.at) AS at,
                   change.event AS kind, task.*
            FROM unnest(batch.changes) AS change,
                 unnest(change.subjects, change.attempts) AS task (subject, attempt)) AS event
        WHERE position > _position
        LIMIT _limit) AS page;
END $$;

-- `after` has a position for each log, or is missing for the end of all.
CREATE FUNCTION read_events(_request jsonb, _events_to_keep bigint) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _log int;
    _position bigint;
    _logs json[] := '{}';
BEGIN
    FOR _log IN SELECT id FROM queues WHERE name = ANY (texts(_request -> 'queues')) UNION SELECT 0 ORDER BY 1 LOOP
        PERFORM sum_up_changes(_log, _events_to_keep);
        _position := coalesce((SELECT events FROM totals WHERE queue = _log), 0);
        IF _request ? 'after' THEN
            -- A position is beyond the end if a failover has lost events.
            _position := least(_position, coalesce((_request -> 'after' -> _log::text)::bigint, 0));
        END IF;
        _logs := _logs || json_build_object(
            'id', _log, 'position', _position, 'events', events_after(_log, _position, (_request -> 'limit')::bigint),
            'oldest', (SELECT first_event FROM event_batches WHERE queue = _log ORDER BY last_event LIMIT 1));
    END LOOP;
    RETURN to_json(_logs);
END $$;
