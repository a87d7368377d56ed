-- What belongs to no queue: workers, relays, time series and login sessions.

CREATE FUNCTION record_worker_event(_worker text, _event text, _events_to_keep bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO changes (queue, at, event, subjects, attempts) VALUES (0, clock(), _event, ARRAY[_worker], '{0}');
    PERFORM sum_up_changes(0, _events_to_keep);
END $$;

-- Returns true to at most one caller in each `_period`.
CREATE FUNCTION take_duty(_name text, _at timestamptz, _period interval) RETURNS boolean LANGUAGE plpgsql STRICT AS $$
BEGIN
    IF (SELECT _at > taken_at - _period AND _at < taken_at + _period FROM duties WHERE name = _name) THEN
        RETURN false;
    END IF;
    INSERT INTO duties AS old VALUES (_name, _at)
    ON CONFLICT (name) DO UPDATE SET taken_at = _at
    WHERE NOT (_at > old.taken_at - _period AND _at < old.taken_at + _period);
    RETURN FOUND;
END $$;

-- Records that a version of the program has started. Skips the latest recorded version, and any that this worker or a
-- live one has already reported.
CREATE FUNCTION record_version(_worker text, _version text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO versions (name, since) SELECT _version, clock()
    WHERE _version <> '' AND _version IS DISTINCT FROM (SELECT name FROM versions ORDER BY number DESC LIMIT 1)
      AND NOT EXISTS (SELECT FROM members WHERE version = _version AND (expires_at > clock() OR id = _worker));
    DELETE FROM versions
    WHERE number <= (SELECT number FROM versions ORDER BY number DESC LIMIT 1 OFFSET max_versions());
END $$;

CREATE FUNCTION heartbeat(_request jsonb, _events_to_keep bigint) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _own members := jsonb_populate_record(NULL::members, _request -> 'member');
BEGIN
    _own.expires_at := _now + millis((_request #> '{member,ttl_ms}')::bigint);
    UPDATE members SET seen_at = _now, expires_at = _own.expires_at, queues = _own.queues, report = _own.report
    WHERE id = _own.id AND expires_at > _now;
    IF NOT FOUND AND _own.id IS NOT NULL THEN
        PERFORM lock_named('members'), record_version(_own.id, _own.version);
        DELETE FROM members WHERE id = _own.id OR expires_at < _now - interval '24 hours';
        DELETE FROM duties
        WHERE name IN (SELECT name FROM duties WHERE taken_at < _now - interval '24 hours' FOR UPDATE SKIP LOCKED);
        _own.started_at := _now;
        _own.seen_at := _now;
        INSERT INTO members SELECT _own.*;
        IF _own.is_worker THEN
            PERFORM record_worker_event(_own.id, 'worker_started', _events_to_keep);
        END IF;
    END IF;
    -- The workers with the same queues poll a silent store one after another, see src/notifications.rs.
    RETURN json_build_object(
        'now', to_millis(_now),
        'needs_manifest', take_duty('declare ' || (_request ->> 'manifest'), _now, declaration_interval()) IS TRUE,
        'peers', json_build_object('queues', _own.queues, 'count', count(*),
                                   'before', count(*) FILTER (WHERE id < _own.id)))
    FROM members WHERE queues = _own.queues AND expires_at > _now;
END $$;

CREATE FUNCTION deregister(_id text, _events_to_keep bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _is_worker boolean;
BEGIN
    UPDATE members SET expires_at = least(seen_at, clock())
    WHERE id = _id AND expires_at > clock() RETURNING is_worker INTO _is_worker;
    IF _is_worker THEN
        PERFORM record_worker_event(_id, 'worker_stopped', _events_to_keep);
    END IF;
END $$;

-- After the clock was set back, a heartbeat may be in the future. It counts only if it is less than its timeout ahead.
CREATE FUNCTION fleet() RETURNS json
RETURN json_build_object(
    'members', ARRAY(SELECT json_build_object('id', id, 'is_worker', is_worker, 'report', report,
                                              'started_at', to_millis(started_at), 'seen_at', to_millis(seen_at))
                     FROM members WHERE expires_at > clock() AND seen_at - clock() < expires_at - seen_at),
    'versions', ARRAY(SELECT json_build_object('name', name, 'since', to_millis(since)) FROM versions ORDER BY number));

-- Merges points into the stored ones. The first `maxima` numbers of a point are maxima, and the others are sums.
CREATE FUNCTION add_to_series(_queue text, _request jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
BEGIN
    INSERT INTO series AS old (queue, span, task, at, expires_at, numbers)
    SELECT _queue, span.name, task, at, at + millis(interval_ms * points), numbers
    FROM jsonb_to_recordset(_request -> 'additions') AS addition (span jsonb, task text, numbers numeric[]),
         jsonb_to_record(addition.span) AS span (name text, interval_ms bigint, points int),
         date_bin(millis(interval_ms), _now, 'epoch') AS at
    ORDER BY span.name, task
    ON CONFLICT (queue, span, task, at) DO UPDATE SET numbers = ARRAY(
        SELECT CASE WHEN ordinality <= (_request -> 'maxima')::int THEN greatest(one, other)
                    ELSE coalesce(one + other, one, other) END
        FROM unnest(old.numbers, excluded.numbers) WITH ORDINALITY AS pair (one, other));

    DELETE FROM series WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM series WHERE expires_at <= _now
        LIMIT jsonb_array_length(_request -> 'additions') + batch_size() FOR UPDATE SKIP LOCKED));
    PERFORM unlock_early();
END $$;

-- Without `task`, this returns each series whose name begins with `prefix`.
CREATE FUNCTION read_series(_queue text, _request jsonb) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
    _interval interval := millis((_request #> '{span,interval_ms}')::bigint);
BEGIN
    RETURN json_build_object('now', to_millis(_now), 'series', ARRAY(
        SELECT json_build_object('task', task, 'values', array_agg(concat(to_millis(at), ' ', to_json(numbers))))
        FROM series
        WHERE queue = _queue AND span = _request #>> '{span,name}'
          -- No prefix selects the empty name of the whole queue.
          AND task BETWEEN coalesce(_request ->> 'task', nullif(_request ->> 'prefix', ''), ' ')
                       AND coalesce(_request ->> 'task', concat(_request ->> 'prefix', after_all_names()))
          AND at BETWEEN date_bin(_interval, _now, 'epoch') - _interval * ((_request -> 'intervals')::int - 1) AND _now
        GROUP BY task));
END $$;

-- Without `ttl_ms`, this ends the session. If its owner has too many, those that expire first are deleted.
CREATE FUNCTION set_session(_request jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _owner text := _request ->> 'owner';
BEGIN
    PERFORM lock_named('sessions');
    DELETE FROM sessions WHERE expires_at <= clock() OR (owner, hash) = (_owner, _request ->> 'hash');
    IF _request ? 'ttl_ms' THEN
        DELETE FROM sessions WHERE owner = _owner AND hash IN (
            SELECT hash FROM sessions WHERE owner = _owner ORDER BY expires_at DESC OFFSET max_sessions() - 1);
        INSERT INTO sessions VALUES (_owner, _request ->> 'hash', clock() + millis((_request -> 'ttl_ms')::bigint));
    END IF;
END $$;
