-- A call for one task costs little more than its fixed price, so src/sharing.rs sends simultaneous ones together.

-- Applies calls of `advance`, `begin_once`, `end_once` and `signal` that concern one queue, and returns their replies.
-- With `locks`, all of them need the lock of the queue, and otherwise none does.
--
-- A reply is NULL if the call has changed nothing, and the client must send it alone: the time is up, its reply has an
-- attachment, it may miss a signal, or one of its rows is locked. Waiting for such a row without the queue's lock could
-- deadlock, see queues.sql.
CREATE FUNCTION apply_batch(_queue queues, _request jsonb, _attachments bytea[]) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _locks boolean := _request -> 'locks';
    _deadline timestamptz;
    _own record;
    _first int := 1;
    _attached bytea[];
    _once reply;
    _reply json;
    _replies json[];
BEGIN
    IF _locks THEN
        _queue := lock_queue(_queue.id);
    END IF;
    _deadline := clock_timestamp() + time_limit() / 16;
    FOR _own IN
        SELECT *, _locks OR (
            -- These are the rows that `advance` locks.
            (request -> 'writes' <> '0'
             OR (SELECT true FROM tasks WHERE id = id_of(request ->> 'id') FOR NO KEY UPDATE SKIP LOCKED))
            AND ((SELECT true FROM workflows WHERE task = id_of(request ->> 'id') FOR NO KEY UPDATE SKIP LOCKED)
                 OR (SELECT true FROM workflows WHERE task = id_of(request ->> 'id')) IS NULL)) AS has_locks
        FROM jsonb_to_recordset(_request -> 'items') AS own (operation text, request jsonb, attachments int)
    LOOP
        _attached := _attachments[_first:_first + _own.attachments - 1];
        _first := _first + _own.attachments;
        _reply := NULL;
        IF _own.has_locks AND clock_timestamp() < _deadline THEN
            CASE _own.operation
                WHEN 'advance' THEN _reply := to_json(advance(_queue, _own.request, _attached));
                WHEN 'signal' THEN _reply := send_signal(_queue, _own.request, _attached[1]);
                WHEN 'end_once' THEN _reply := to_json(end_once(_queue, _own.request, _attached[1]));
                WHEN 'begin_once' THEN
                    _once := begin_once(_queue, _own.request);
                    _reply := CASE WHEN _once.attachments IS NULL THEN _once.body END;
            END CASE;
        END IF;
        _replies := _replies || _reply;
    END LOOP;
    RETURN to_json(_replies);
END $$;
