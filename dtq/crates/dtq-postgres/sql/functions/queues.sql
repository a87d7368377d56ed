-- The locks. None outlasts a call, so none is held during a round trip, and a frozen client holds none.
--
-- Three things need no more than the rows of their tasks: the enqueue and the claim of tasks without a group or a limit, a success
-- without a key or an order, and a renewal. Every other transition takes the lock of its queue, so the rules that relate tasks run
-- one at a time, as on the other stores.
--
-- There is no deadlock, because a transaction waits for locks only in this order:
--   1. one row of `locks`
--   2. one queue
--   3. the tasks of that queue; without the queue's lock, it either skips locked tasks or locks only one
--   4. rows of `totals`, by queue

-- Lets this transaction free its locks before its commit is on disk. `run` waits for the disk afterwards.
CREATE FUNCTION unlock_early() RETURNS text RETURN set_config('synchronous_commit', 'off', true);

CREATE FUNCTION lock_queue(_id int, OUT _queue queues) LANGUAGE plpgsql AS $$
BEGIN
    PERFORM unlock_early();
    SELECT * INTO _queue FROM queues WHERE id = _id FOR NO KEY UPDATE;
END $$;

CREATE FUNCTION lock_task(_id bigint, OUT _task tasks) LANGUAGE plpgsql STRICT AS $$
BEGIN
    SELECT * INTO _task FROM tasks WHERE id = _id FOR NO KEY UPDATE;
END $$;

CREATE FUNCTION lock_named(_name text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO locks VALUES (_name) ON CONFLICT DO NOTHING;
    PERFORM unlock_early() FROM locks WHERE name = _name FOR UPDATE;
END $$;

CREATE FUNCTION create_queue(_name text, OUT _queue queues) LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO queues (name) VALUES (_name) ON CONFLICT DO NOTHING RETURNING * INTO _queue;
    IF FOUND THEN
        INSERT INTO claim_states (queue, cleaned_at) VALUES (_queue.id, clock());
        INSERT INTO totals VALUES (_queue.id);
        INSERT INTO notifications VALUES (_queue.id);
    ELSE
        SELECT * INTO _queue FROM queues WHERE name = _name;
    END IF;
END $$;

-- Call this after a pause, a limit or a hold has changed. A claim without the lock then starts nothing under the old rules.
CREATE FUNCTION rules_changed(_queue int) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE queues SET revision = revision + 1 WHERE id = _queue;
    PERFORM note_work();
END $$;

-- `_entry` has the action, its target, the actor and the reason. Keeps `AuditEntry::MAX_KEPT` entries.
CREATE FUNCTION write_audit(_queue int, _entry jsonb, _tasks bigint) RETURNS void LANGUAGE plpgsql STRICT AS $$
DECLARE
    _number bigint := coalesce((SELECT number FROM audit WHERE queue = _queue ORDER BY number DESC LIMIT 1), 0) + 1;
BEGIN
    INSERT INTO audit (queue, number, at, tasks, action, target, actor, reason)
    VALUES (_queue, _number, clock(), _tasks, _entry ->> 'action', _entry ->> 'target', _entry ->> 'actor', _entry ->> 'reason');
    DELETE FROM audit WHERE queue = _queue AND number = _number - 10000;
END $$;
