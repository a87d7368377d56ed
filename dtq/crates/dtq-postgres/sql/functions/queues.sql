-- The locks. None outlasts a call, so none is held during a round trip, and a frozen client holds none.
--
-- Transitions take the lock of their queue, so that the rules which relate tasks run one at a time. These need no such
-- lock:
--   - an enqueue without a key, a group or a depth limit
--   - a claim while no queued task has a group or a limit, steps and other tasks are not both ready, and nothing
--     is due
--   - a success without a key, an order, a step or a schedule
--   - a renewal
--   - a write of a workflow that only appends to its history; see `advance`
--
-- There is no deadlock, because a transaction waits for locks only in this order:
--   1. rows of `locks`, beginning with the one named 'numbers'
--   2. queues, by id; see `also_lock`
--   3. the tasks of those queues, and their rows in `workflows`; without the queue's lock, it either skips locked
--      tasks or locks only one
--   4. rows of `totals`, by queue
--
-- A call records its locks in `dtq.*` settings, which contracts.sql lists.

-- Lets this transaction free its locks before its commit is on disk. The entry point waits for the disk afterwards.
CREATE FUNCTION unlock_early() RETURNS text RETURN set_config('synchronous_commit', 'off', true);

CREATE FUNCTION lock_queue(_id int, OUT _queue queues) LANGUAGE plpgsql AS $$
BEGIN
    PERFORM unlock_early(), set_config('dtq.own_queue', _id::text, true);
    SELECT * INTO _queue FROM queues WHERE id BETWEEN _id AND _id ORDER BY id DESC LIMIT 1 FOR NO KEY UPDATE;
    _queue := drop_future_bounds(_queue);
END $$;

-- Call this before writing a time or a position without the lock of the queue. The lock on the table only makes the
-- call visible to `running_calls`.
CREATE FUNCTION begin_without_lock(_queue queues) RETURNS queues LANGUAGE plpgsql AS $$
BEGIN
    LOCK cleanups IN ROW SHARE MODE;
    RETURN CASE WHEN has_future_bounds(_queue) THEN lock_queue(_queue.id) ELSE _queue END;
END $$;

-- Returns the queue that `lock_queue` has locked in this transaction, or NULL.
CREATE FUNCTION own_queue() RETURNS int RETURN nullif(current_setting('dtq.own_queue', true), '')::int;

-- Locks a further queue, because a workflow and its steps may be in different ones. Waiting could deadlock, so this
-- returns false if another transaction holds the lock. The caller then skips that queue, and the entry point repeats
-- the whole call.
CREATE FUNCTION also_lock(_queue int) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF _queue = own_queue() THEN
        RETURN true;
    END IF;
    IF EXISTS (SELECT FROM queues WHERE id = _queue FOR NO KEY UPDATE SKIP LOCKED)
       OR NOT EXISTS (SELECT FROM queues WHERE id = _queue)
    THEN
        PERFORM drop_future_bounds(queues) FROM queues WHERE id = _queue;
        RETURN true;
    END IF;
    PERFORM add_item('dtq.missing_locks', _queue::text);
    RETURN false;
END $$;

-- Calls `also_lock` for each name, and creates missing queues. Two calls that create the same queues wait for each
-- other, so the names must be sorted to prevent a deadlock.
CREATE FUNCTION also_lock_all(_names jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN bool_and(also_lock((create_queue(name)).id)) IS NOT FALSE FROM jsonb_array_elements_text(_names) AS name;
END $$;

CREATE FUNCTION lock_task(_id bigint, OUT _task tasks) LANGUAGE plpgsql STRICT AS $$
BEGIN
    SELECT * INTO _task FROM tasks WHERE id = _id FOR NO KEY UPDATE;
END $$;

-- Locks tasks, and returns a row for each id, in which all fields are NULL if there is no such task. The payloads and
-- the results are left out, because they can be large. So a finished task that is saved loses its result, which only a
-- requeue may do.
CREATE FUNCTION lock_tasks(_ids bigint[]) RETURNS tasks[] LANGUAGE plpgsql AS $$
DECLARE
    _task tasks;
    _tasks tasks[] := '{}';
BEGIN
    FOR _task IN SELECT task.* FROM unnest(_ids) AS own
                 LEFT JOIN LATERAL (SELECT * FROM tasks WHERE id = own FOR NO KEY UPDATE) AS task ON true
    LOOP
        _task.payload := NULL;
        _task.result := NULL;
        _tasks := _tasks || _task;
    END LOOP;
    RETURN _tasks;
END $$;

-- Locks the task with a public id. Returns NULL if its retention is over.
CREATE FUNCTION lock_record(_public_id text) RETURNS tasks LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
BEGIN
    RETURN lock_task((SELECT id FROM find_task(_public_id, _now)));
END $$;

-- Call this after `lock_task`, before ending a lease. Returns false while the attempt commits its completion: FOR
-- UPDATE conflicts with the FOR KEY SHARE in `commit_request`. That commit can be slow, so a call with the queue's lock
-- must not wait for it.
CREATE FUNCTION try_lock_lease(_id bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM tasks WHERE id = _id FOR UPDATE SKIP LOCKED);
END $$;

CREATE FUNCTION lock_named(_name text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO locks VALUES (_name) ON CONFLICT DO NOTHING;
    PERFORM unlock_early() FROM locks WHERE name = _name FOR UPDATE;
END $$;

CREATE FUNCTION add_queue_rows(_queue int) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO claim_states VALUES (_queue) ON CONFLICT DO NOTHING;
    INSERT INTO cleanups (queue, cleaned_at) VALUES (_queue, clock()) ON CONFLICT DO NOTHING;
    INSERT INTO totals VALUES (_queue) ON CONFLICT DO NOTHING;
END $$;

-- Returns a queue, which it creates if necessary. It loops because the next ids may be taken after an import or logical
-- replication.
CREATE FUNCTION create_queue(_name text, OUT _queue queues) LANGUAGE plpgsql AS $$
BEGIN
    LOOP
        SELECT * INTO _queue FROM queues WHERE name = _name;
        EXIT WHEN FOUND;
        INSERT INTO queues (name) VALUES (_name) ON CONFLICT DO NOTHING RETURNING * INTO _queue;
        IF FOUND THEN
            PERFORM add_queue_rows(_queue.id);
        END IF;
    END LOOP;
END $$;

CREATE FUNCTION create_and_lock(_queue queues, _creates boolean DEFAULT true) RETURNS queues
RETURN lock_queue(CASE WHEN _queue.id IS NULL AND _creates THEN (create_queue(_queue.name)).id ELSE _queue.id END);

-- Call this after a pause, a limit or a cooldown has changed. A claim without the lock then starts nothing under the
-- old rules.
CREATE FUNCTION rules_changed(_queue int) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE queues SET revision = revision + 1 WHERE id = _queue;
    PERFORM note_work(_queue);
END $$;

-- `_entry` has the action, its target, the actor and the reason. Writes nothing if an argument is NULL.
CREATE FUNCTION write_audit(_queue int, _entry jsonb, _tasks bigint) RETURNS void LANGUAGE plpgsql STRICT AS $$
DECLARE
    _number bigint := coalesce((SELECT number FROM audit WHERE queue = _queue ORDER BY number DESC LIMIT 1), 0) + 1;
BEGIN
    INSERT INTO audit (queue, number, at, tasks, action, target, actor, reason)
    VALUES (_queue, _number, clock(), _tasks,
            _entry ->> 'action', _entry ->> 'target', _entry ->> 'actor', _entry ->> 'reason');
    DELETE FROM audit WHERE queue = _queue AND number = _number - max_audit_entries();
END $$;
