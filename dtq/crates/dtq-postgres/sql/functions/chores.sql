-- A *chore* is work that a call does for others, with the lock of its queue. No single item can stop that queue.
--
-- Chores get a small part of the call's time, and the next call continues them. If one fails or outlasts the call, its
-- items are tried one by one. An item that fails alone is *set aside*: all scans skip it, `probe` reports it, and a
-- later cleanup brings it back.

-- The items are the ids of tasks, or the numbers of requests. The cleanup has the item 0.
CREATE TYPE chore AS (kind text, items bigint[]);

CREATE FUNCTION is_set_aside(_queue queues, _item bigint) RETURNS boolean IMMUTABLE
RETURN (_item = ANY (_queue.set_aside)) IS TRUE;

-- Returns when a call stops doing chores: by default, about 120 ms after it began. The wait for the lock counts, so the
-- calls that line up for it do not each add this time.
CREATE FUNCTION chore_deadline() RETURNS timestamptz RETURN statement_timestamp() + time_limit() / 32;

-- Returns a separate chore for each item.
CREATE FUNCTION chore_for_each(_kind text, _items bigint[]) RETURNS chore[] LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN ARRAY(SELECT (_kind, ARRAY[item])::chore FROM unnest(_items) AS item);
END $$;

-- Returns false if a part of the chore is left.
CREATE FUNCTION do_chore(_queue queues, _chore chore, _deadline timestamptz, _events_to_keep bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    CASE _chore.kind
        WHEN 'enqueue' THEN RETURN apply_calls(_queue, _chore.items, _deadline);
        WHEN 'cancel', 'change', 'signal', 'complete' THEN RETURN apply_request(_queue.id, _chore.items[1], _deadline);
        WHEN 'promote' THEN RETURN promote_due(_chore.items, _deadline);
        WHEN 'reclaim' THEN PERFORM reclaim_if_lost(_chore.items[1]);
        WHEN 'delete' THEN PERFORM delete_records(_queue.id, _chore.items);
        WHEN 'clean up' THEN RETURN clean_up_tables(_queue, _events_to_keep);
    END CASE;
    RETURN true;
END $$;

-- Names the items of a chore for a person, by the task, the group or the key of the first one.
CREATE FUNCTION describe_items(_items bigint[]) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN concat(coalesce('task ' || coalesce(request.task, task.public_id), request.body #>> '{audit,target}',
                           'the tasks with ' || coalesce(request.group_name, request.unique_key), 'its tables'),
                  CASE WHEN cardinality(_items) > 1 THEN format(' and %s more', cardinality(_items) - 1) END)
    FROM (SELECT _items[1] AS item) AS first
    LEFT JOIN requests AS request ON request.number = item LEFT JOIN task_with_id(item) AS task ON true;
END $$;

-- Does chores in their order: at least one, unless the call is overdue. Returns false if any are left.
CREATE FUNCTION do_chores(_queue queues, _chores chore[], _events_to_keep bigint DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    -- A call that has spent its time waiting still gets a moment, or a crowded queue would hardly get anything done.
    _deadline timestamptz := greatest(chore_deadline(), clock_timestamp() + time_limit() / 256);
    _chore chore;
    _began timestamptz;  -- of the current chore; NULL before the first
    _failed_before bigint[];
    _waited_for_lock boolean;
    _timed_out boolean;
    _error text;
    _failures bigint;
BEGIN
    IF _chores = '{}' THEN
        RETURN true;
    ELSIF is_overdue() THEN
        RETURN false;
    END IF;
    IF _queue.set_aside IS NOT NULL THEN
        -- Split each chore with an item that has failed lately, to find out which one is at fault.
        _failed_before := ARRAY(SELECT DISTINCT unnest(items) FROM failed_chores WHERE queue = _queue.id);
        _chores := ARRAY(
            SELECT unnest(CASE WHEN own.items && _failed_before THEN chore_for_each(kind, items) ELSE ARRAY[own] END)
            FROM unnest(_chores) AS own);
    END IF;

    -- A deferred foreign key would fail at the commit, where nothing can catch its error.
    SET CONSTRAINTS ALL IMMEDIATE;
    -- One block for all, because many subtransactions slow the whole server down.
    BEGIN
        FOREACH _chore IN ARRAY _chores LOOP
            IF _began IS NOT NULL AND clock_timestamp() > _deadline THEN
                RETURN false;
            END IF;
            _began := clock_timestamp();
            IF NOT do_chore(_queue, _chore, _deadline, _events_to_keep) THEN
                RETURN false;
            END IF;
        END LOOP;
        RETURN true;
    -- Other errors, such as a full disk, are not the fault of an item. A client cancels a call that times out.
    EXCEPTION WHEN data_exception OR integrity_constraint_violation OR cardinality_violation OR case_not_found
                   OR program_limit_exceeded OR plpgsql_error OR internal_error
                   OR query_canceled OR lock_not_available
    THEN
        -- All chores of this block are rolled back now, and `_chore` is the one that has failed.
        _waited_for_lock := SQLSTATE = '55P03';
        _timed_out := _waited_for_lock OR SQLSTATE = '57014';
        -- A timeout is not its fault either if it had little time, or if a whole table is locked.
        IF _timed_out AND (_began IS NULL OR clock_timestamp() - _began <= time_limit() / 2) THEN
            RAISE;
        ELSIF _waited_for_lock THEN
            IF EXISTS (SELECT FROM table_locks('{ShareLock,ShareRowExclusiveLock,ExclusiveLock,AccessExclusiveLock}',
                                               'write to')) THEN
                RAISE;
            END IF;
        END IF;

        _error := CASE WHEN _waited_for_lock THEN 'another transaction has locked it'
                       WHEN _timed_out THEN 'it took too long'
                       ELSE SQLERRM END;
        RAISE WARNING 'dtq sets work of queue % aside, which `doctor` shows: it could not % %: %',
            _queue.name, _chore.kind, describe_items(_chore.items), _error USING ERRCODE = 'DQ003';
        -- The pause doubles with each failure of the last hour.
        SELECT count(*) INTO _failures FROM failed_chores WHERE queue = _queue.id AND items = _chore.items;
        INSERT INTO failed_chores (queue, kind, items, error, retry_at)
        VALUES (_queue.id, _chore.kind, _chore.items, _error, clock() + interval '10 s' * 2 ^ least(_failures, 7));
        PERFORM update_set_aside(_queue.id);
        RETURN false;
    END;
END $$;

-- Updates `queues.set_aside` from `failed_chores`, and returns the queue. That column saves each scan a join. It has
-- the items that have failed alone and are not due for a retry yet. It is NULL unless a chore has failed within the
-- last hour.
CREATE FUNCTION update_set_aside(_id int, OUT _queue queues) LANGUAGE plpgsql AS $$
DECLARE
    _items bigint[];
BEGIN
    DELETE FROM failed_chores WHERE queue = _id AND NOT is_within('1 hour', retry_at);
    IF EXISTS (SELECT FROM failed_chores WHERE queue = _id) THEN
        _items := ARRAY(SELECT items[1] FROM failed_chores
                        WHERE queue = _id AND cardinality(items) = 1 AND retry_at > clock() ORDER BY number);
    END IF;
    UPDATE queues SET set_aside = _items WHERE id = _id AND set_aside IS DISTINCT FROM _items;
    IF FOUND THEN
        -- The bounds may have passed an item that returns.
        PERFORM drop_bounds(_id), note_work(_id), note_work(_id, 'resumptions');
    END IF;
    _queue := read_queue(_id);
END $$;

-- The client logs this message. The server does not, because nothing is wrong with the database.
CREATE FUNCTION warn(_message text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE INFO USING MESSAGE = _message, ERRCODE = 'DQ003';
END $$;
