-- Tells idle workers of new work.
--
-- A NOTIFY wakes every listening backend, and the whole server commits such transactions one at a time. So only a quiet queue announces each
-- change. A busy one asks its workers to poll for half a second, and is silent meanwhile. It sends the number of workers, so that
-- together they poll at the same rate however many they are. src/notifications.rs is the other side.

-- Notes that a claim may find more work after this transaction, now or at a new time. `_claims` is a `ClaimKind`.
CREATE FUNCTION note_work(_queue int, _claims text DEFAULT 'tasks') RETURNS text RETURN add_queue_to('dtq.work_for_' || _claims, _queue);

-- Undoes all calls of `note_work` for one kind of claim.
CREATE FUNCTION forget_work(_claims text) RETURNS text RETURN set_config('dtq.work_for_' || _claims, '', true);

CREATE FUNCTION notify(_message json) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_notify('dtq.' || current_schema, _message::text), unlock_early();
END $$;

-- Notifies the workers, unless they are polling. The queue is busy if this comes within 50 ms of its last message or silence.
CREATE FUNCTION announce_work(_queue queues, _claims text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _silence constant interval := '500 ms';  -- see `SILENCE` in src/notifications.rs
    _quiet_until pg_catalog.timestamptz := (SELECT quiet_until FROM notifications WHERE queue = _queue.id AND claims = _claims);
    _now pg_catalog.timestamptz := clock_timestamp();
    _is_busy boolean := _now BETWEEN _quiet_until AND _quiet_until + interval '50 ms';
BEGIN
    -- A time much further ahead is ignored, because the clock was set back.
    IF _quiet_until BETWEEN _now AND _now + 2 * _silence THEN
        RETURN;
    END IF;
    -- With an older snapshot, the update could abort the application's transaction.
    IF current_setting('transaction_isolation') = 'read committed' THEN
        UPDATE notifications SET quiet_until = CASE WHEN _is_busy THEN _now + _silence ELSE _now END
        WHERE ctid = (SELECT ctid FROM notifications WHERE queue = _queue.id AND claims = _claims FOR UPDATE SKIP LOCKED);
    END IF;

    IF _is_busy THEN
        PERFORM notify(json_build_object('kind', 'busy', 'queue', _queue.name, 'claims', _claims, 'workers', count(*)))
        FROM members WHERE _queue.name = ANY (queues) AND expires_at > _now;
    ELSE
        PERFORM notify(json_build_object('kind', 'work', 'queue', _queue.name, 'claims', _claims));
    END IF;
END $$;

-- Announces what this transaction has noted. Returns it too, because the caller's process wakes its own workers even if a queue is silent.
CREATE FUNCTION announce_noted_work(_own queues, OUT _topics json[]) LANGUAGE plpgsql AS $$
DECLARE
    _claims text;
    _id int;
    _queue queues := _own;
BEGIN
    FOREACH _claims IN ARRAY '{tasks,resumptions}'::text[] LOOP
        FOREACH _id IN ARRAY queues_in('dtq.work_for_' || _claims) LOOP
            IF _id IS DISTINCT FROM _queue.id THEN
                SELECT * INTO _queue FROM queues WHERE id = _id;
                CONTINUE WHEN NOT FOUND;
            END IF;
            PERFORM announce_work(_queue, _claims);
            _topics := _topics || json_build_object('queue', _queue.name, 'claims', _claims);
        END LOOP;
    END LOOP;
END $$;
