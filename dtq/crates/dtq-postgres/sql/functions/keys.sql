-- Idempotency keys and unique keys. merging.sql has the rules of those that merge calls.

CREATE FUNCTION keys_named(_queue int, _key text, _name text) RETURNS SETOF keys LANGUAGE sql STABLE AS $$
    SELECT * FROM keys WHERE queue = _queue AND key = _key AND name = _name
$$;

-- Returns the task that owns a key. Only a key with a period and a latest call outlast their task's record.
CREATE FUNCTION owner_of(_queue int, _kinds key_kind[], _key text, _name text,
                         _except text DEFAULT '', _now timestamptz DEFAULT clock())
RETURNS text LANGUAGE plpgsql STRICT AS $$
BEGIN
    RETURN owner FROM keys_named(_queue, _key, _name)
    WHERE kind = ANY (_kinds) AND owner <> _except AND coalesce(expires_at, 'infinity') > _now
      AND (kind IN ('unique_for_period', 'latest_call') OR (SELECT true FROM find_task(owner, _now)))
    LIMIT 1;
END $$;

-- The period of a call in a transaction begins at its commit.
CREATE FUNCTION period_start(_task bigint) RETURNS timestamptz LANGUAGE plpgsql AS $$
BEGIN
    RETURN time_of((SELECT committed_at FROM requests WHERE number = _task));
END $$;

-- Gives new or requeued tasks their keys, which are all different.
CREATE FUNCTION take_keys(_ids bigint[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO keys (queue, owner, name, kind, key, expires_at)
    SELECT queue, public_id, name, own.*
    FROM tasks, LATERAL (VALUES
        ('idempotency', idempotency_key, NULL),
        (CASE WHEN unique_period_ms IS NULL THEN 'unique' ELSE 'unique_for_period'::key_kind END,
         CASE WHEN ordering IS DISTINCT FROM 'merge' THEN unique_key END,
         CASE WHEN unique_period_ms IS NOT NULL THEN period_start(id) + millis(unique_period_ms) END)
    ) AS own (kind, key, expires_at)
    WHERE id = ANY (_ids) AND key IS NOT NULL
    ON CONFLICT (queue, key, name, kind) DO UPDATE SET owner = excluded.owner, expires_at = excluded.expires_at;
END $$;

-- Keeps the latest call for a key until a time, and while the key has unfinished tasks.
CREATE FUNCTION keep_latest_call(_queue int, _key text, _name text, _until timestamptz) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    UPDATE keys
    SET keep_until = greatest(keep_until, _until),
        expires_at = CASE WHEN (SELECT task FROM members_of(queue, key, name, _merges => true)
                                ORDER BY position LIMIT 1) IS NULL
                          THEN greatest(keep_until, _until) END
    WHERE queue = _queue AND key = _key AND name = _name AND kind = 'latest_call';
END $$;

-- Starts the retention of the idempotency keys of finished tasks, and releases their unique keys. A dead letter
-- owns its idempotency key until its record is deleted.
CREATE FUNCTION release_keys(_tasks tasks[]) RETURNS void LANGUAGE plpgsql STRICT AS $$
DECLARE
    _task tasks;
    _heir tasks;
BEGIN
    FOREACH _task IN ARRAY _tasks LOOP
        IF _task.idempotency_key IS NOT NULL THEN
            UPDATE keys
            SET expires_at = least(_task.delete_at, CASE WHEN _task.status <> 'dead_lettered'
                                                         THEN _task.finished_at + millis(_task.key_retention_ms) END)
            WHERE queue = _task.queue AND key = _task.idempotency_key
              AND kind = 'idempotency' AND owner = _task.public_id;
        END IF;
        IF _task.ordering = 'merge' THEN
            PERFORM keep_latest_call(_task.queue, _task.unique_key, _task.name,
                                     coalesce(nullif(_task.delete_at, 'infinity'), dead_letter_expiry(_task)));
        ELSIF _task.unique_key IS NOT NULL AND (_task.unique_period_ms IS NULL OR _task.status <> 'succeeded') THEN
            DELETE FROM keys
            WHERE queue = _task.queue AND key = _task.unique_key AND kind <> 'idempotency' AND owner = _task.public_id;
        END IF;
        IF _task.workflow_started THEN
            -- A task that has taken its key over waits for this moment, see `is_first`.
            _heir := lock_task(id_of(owner_of(_task.queue, '{unique}', _task.unique_key, _task.name)));
            PERFORM save(ARRAY[as_ready_if_first(_heir)]) WHERE is_follower(_heir);
        END IF;
    END LOOP;
END $$;

-- Returns false if the task did not own its key.
CREATE FUNCTION release_idempotency_key(_task tasks) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM keys
    WHERE queue = _task.queue AND key = _task.idempotency_key AND kind = 'idempotency' AND owner = _task.public_id;
    RETURN FOUND;
END $$;

-- Returns another task that owns a key of this finished one. A started workflow cannot wait for its turn, so it also
-- conflicts with the first task of its ordered group.
CREATE FUNCTION key_conflict(_task tasks) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN coalesce(
        (SELECT public_id FROM tasks
         WHERE _task.workflow_started AND _task.ordering <> 'merge' AND id <> _task.id
           AND id = (SELECT first_in_order(_task.queue, _task.group_name, _task.order_name, _merges => false))),
        owner_of(_task.queue, '{idempotency}', _task.idempotency_key, _task.name, _except => _task.public_id),
        CASE _task.ordering
            WHEN 'merge' THEN (
                SELECT public_id FROM tasks
                WHERE id = (SELECT last_in_order(_task.queue, 'merge', _task.unique_key, _task.name)))
            ELSE owner_of(_task.queue, '{unique,unique_for_period}', _task.unique_key, _task.name,
                          _except => _task.public_id) END);
END $$;

CREATE FUNCTION find_by_key(_queue int, _key text) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
    _now timestamptz := clock();
BEGIN
    RETURN coalesce(json_agg(matches), '[]') FROM (
        (SELECT member.name, public_id AS id, true AS is_unique FROM order_members AS member JOIN tasks ON id = task
         WHERE member.queue = _queue AND merges AND key = _key ORDER BY member.position DESC)
        UNION ALL
        SELECT name, owner, kind <> 'idempotency' FROM keys
        WHERE queue = _queue AND key = _key AND kind <> 'latest_call' AND coalesce(expires_at, 'infinity') > _now
          AND (SELECT true FROM find_task(owner, _now))) AS matches;
END $$;
