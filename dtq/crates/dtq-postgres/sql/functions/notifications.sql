-- Tells idle workers of new work. Its *kind* is `tasks`, `resumptions` or `cancellations`. src/notifications.rs is the
-- other side.
--
-- A transaction with a NOTIFY holds a lock of the whole server until its commit is on disk, and wakes every listener.
-- So at most one transaction of a store notifies at a time, and a busy store falls *silent* for half a second, during
-- which its workers poll. A sequence for each kind has the end of the silence, or else the time of the last message.
-- Unlike a row, it takes no lock, can be written at any isolation level, and is visible before the commit.

-- Notes that a worker may find more to do after this transaction, now or at a new time. 0 stands for a queue that is
-- new.
CREATE FUNCTION note_work(_queue int, _kind text DEFAULT 'tasks') RETURNS text
RETURN add_item('dtq.work', concat(_kind, ' ', coalesce(_queue, 0)));

-- Undoes `note_work`.
CREATE FUNCTION forget_work(_queue int, _kind text) RETURNS text
RETURN set_config('dtq.work',
                  array_to_string(array_remove(items_of('dtq.work'), concat(_kind, ' ', _queue)), ','), true);

CREATE FUNCTION silence_ms() RETURNS int IMMUTABLE RETURN 500;

-- Nothing waits for this lock. Any role could take it, but idle workers would then only fall back to their polls.
CREATE FUNCTION may_notify() RETURNS boolean RETURN pg_try_advisory_xact_lock(to_regclass('silence_of_tasks')::int, 0);

-- Returns true if it has sent a message. The store is busy if this comes within 50 ms of the last message or silence.
CREATE FUNCTION announce(_kind text, _queue int) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _sequence pg_catalog.regclass := 'silence_of_' || _kind;
    _last bigint := pg_sequence_last_value(_sequence);
    _now bigint := to_millis(clock_timestamp());
BEGIN
    -- A time that is further ahead means that the clock was set back.
    IF _last - _now BETWEEN 1 AND silence_ms() THEN
        RETURN false;
    ELSIF (_now - _last BETWEEN 0 AND 50) IS NOT TRUE THEN
        PERFORM setval(_sequence, _now);
        IF may_notify() THEN
            PERFORM pg_notify('dtq.' || current_schema,
                              json_build_object('kind', _kind, 'queue', (read_queue(_queue)).name)::text);
            RETURN true;
        END IF;
    END IF;
    -- Listeners read the silences after each message, so the message of another transaction serves as well.
    PERFORM setval(_sequence, _now + silence_ms());
    PERFORM pg_notify('dtq.' || current_schema, json_build_object('kind', _kind)::text) WHERE may_notify();
    RETURN FOUND;
END $$;

-- Announces what this transaction has noted. Returns it too, because a process wakes its own workers even during a
-- silence.
CREATE FUNCTION announce_work(_own queues, OUT _messages json[]) LANGUAGE plpgsql AS $$
DECLARE
    _note pg_catalog.text;
    _queue int;
BEGIN
    FOREACH _note IN ARRAY items_of('dtq.work') LOOP
        _queue := split_part(_note, ' ', 2);
        IF announce(split_part(_note, ' ', 1), _queue) THEN
            PERFORM unlock_early();
        END IF;
        _messages := _messages || json_build_object(
            'kind', split_part(_note, ' ', 1),
            'queue', CASE WHEN _queue <> _own.id THEN (read_queue(_queue)).name ELSE _own.name END);
    END LOOP;
END $$;

-- Returns how many milliseconds are left of each current silence.
CREATE FUNCTION silences() RETURNS text LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    RETURN coalesce(json_object_agg(kind, time_left), '{}')
    FROM unnest('{tasks,resumptions,cancellations}'::text[]) AS kind,
         int8mi(pg_sequence_last_value('silence_of_' || kind), to_millis(clock_timestamp())) AS time_left
    WHERE time_left BETWEEN 1 AND silence_ms();
END $$;
