-- Recovers from changes that dtq did not make.

-- Moves the sequence `numbers` past the stored ids and `_known`, because logical replication copies rows but not
-- sequences. Positions and leases can be higher than the last id, so this leaves a wide gap.
CREATE FUNCTION catch_up_numbers(_known bigint DEFAULT NULL) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _last_id bigint := greatest(_known, coalesce(
        (SELECT id FROM tasks ORDER BY id DESC LIMIT 1),
        greatest((SELECT max(number) FROM changes), (SELECT max(number) FROM versions))));
BEGIN
    IF _last_id >= (SELECT last_value + is_called::int FROM numbers) THEN
        PERFORM lock_named('numbers');
        PERFORM setval('numbers', _last_id + 1000000000) FROM numbers WHERE _last_id >= last_value + is_called::int;
    END IF;
END $$;

-- Reads the queue of a call. Only its name is set if it does not exist yet. A recent cleanup shows that the sequence is
-- not behind, so a busy queue skips `catch_up_numbers`.
CREATE FUNCTION open_queue(_name text, _reads_requests boolean, OUT _queue queues, OUT _cleaned_at timestamptz)
LANGUAGE plpgsql AS $$
DECLARE
    _cleaned_number bigint;
BEGIN
    SELECT * INTO _queue FROM queue_with_name(_name);
    SELECT cleaned_at, cleaned_number INTO _cleaned_at, _cleaned_number FROM last_cleanup(_queue.id);
    _queue.name := _name;
    IF (is_within('5 s', _cleaned_at) AND _cleaned_number <= pg_sequence_last_value('numbers')) IS NOT TRUE THEN
        PERFORM catch_up_numbers(greatest(_cleaned_number, (_queue.mark).number, (
            SELECT number FROM requests
            WHERE _reads_requests AND number >= (SELECT last_value FROM numbers) ORDER BY number DESC LIMIT 1)));
    END IF;
END $$;

-- Returns the actual counts of a queue minus the stored ones. Every transition changes both alike, so this needs no
-- lock.
CREATE FUNCTION count_errors(_queue int) RETURNS TABLE (name text, error numeric) LANGUAGE sql STABLE AS $$
    WITH actual AS (
        SELECT count(*) FILTER (WHERE status = 'delayed') AS delayed,
               count(*) FILTER (WHERE status = 'retrying') AS retrying,
               count(*) FILTER (WHERE status = 'waiting') AS waiting,
               count(*) FILTER (WHERE status = 'queued') AS queued,
               count(*) FILTER (WHERE status = 'running') AS running,
               coalesce(sum(prunable_bytes), 0) AS prunable_bytes,
               count(*) FILTER (WHERE status = 'dead_lettered' AND discarded_at IS NULL) AS dead_letters
        FROM tasks WHERE queue = _queue
    )
    SELECT key, value::numeric - coalesce((counted -> key)::numeric, 0) FROM actual, jsonb_each(to_jsonb(actual)),
           (SELECT counts_of(queues) FROM queues WHERE id = _queue OFFSET 0) AS own (counted)
$$;

CREATE FUNCTION is_missing(_task bigint) RETURNS boolean STABLE RETURN NOT EXISTS (SELECT FROM tasks WHERE id = _task);

-- Builds the counts and the turns of a queue from its tasks, and deletes what belongs to missing tasks.
CREATE FUNCTION rebuild(_queue int) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM add_queue_rows(_queue), drop_bounds(_queue);
    DELETE FROM turns WHERE queue = _queue;
    PERFORM join_turns(_queue, ARRAY(SELECT (name, group_name, level, position)::lane FROM tasks
                                     WHERE queue = _queue AND has_group AND level >= front_level()
                                       AND position IS NOT NULL ORDER BY position));
    PERFORM leave_order(ARRAY(SELECT task FROM order_members WHERE queue = _queue AND is_missing(task)));
    DELETE FROM keys WHERE queue = _queue AND expires_at IS NULL AND is_missing(id_of(owner));
    PERFORM FROM totals WHERE queue = _queue FOR UPDATE;
    UPDATE totals
    SET counts = counts || (SELECT jsonb_object_agg(name, coalesce((counts -> name)::numeric, 0) + error)
                            FROM count_errors(_queue))
    WHERE queue = _queue;
END $$;

CREATE FUNCTION needs_rebuild(_queue int) RETURNS boolean STABLE
RETURN EXISTS (SELECT FROM count_errors(_queue) WHERE error <> 0)
    OR NOT EXISTS (SELECT FROM claim_states JOIN cleanups USING (queue) JOIN totals USING (queue) WHERE queue = _queue)
    OR EXISTS (SELECT FROM (
           SELECT name, group_name, level, -queued FROM turns_of(read_queue(_queue))
           UNION ALL
           SELECT name, group_name, level, 1 FROM tasks
           WHERE queue = _queue AND has_group AND level >= front_level() AND position IS NOT NULL
       ) AS lanes (name, group_name, level, tasks) GROUP BY name, group_name, level HAVING sum(tasks) <> 0);

-- Restores the deleted row of a queue. If an enqueue has since created a queue with that name, the tasks move there.
CREATE FUNCTION restore_queue(_id int, _name text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _other int := (SELECT id FROM queues WHERE name = _name FOR NO KEY UPDATE);
BEGIN
    IF _other IS NULL THEN
        INSERT INTO queues (id, name) VALUES (_id, _name);
        RETURN;
    END IF;
    UPDATE tasks SET queue = _other WHERE queue = _id;
    UPDATE order_members SET queue = _other WHERE queue = _id;
    UPDATE workflows SET queue = _other WHERE queue = _id;
    UPDATE parents SET queue = _other WHERE queue = _id;
    UPDATE steps SET workflow_queue = _other WHERE workflow_queue = _id;
    UPDATE keys AS own SET queue = _other
    WHERE queue = _id AND NOT EXISTS (SELECT FROM keys_named(_other, own.key, own.name));
END $$;

-- Returns true if anything was wrong. Only then does it take locks.
CREATE FUNCTION repair() RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    _queues int[];
    _step steps;
BEGIN
    -- The id of a task begins with the name of its queue.
    PERFORM restore_queue(queue, substring(min(public_id), '^(.*):')) FROM tasks
    WHERE queue NOT IN (SELECT id FROM queues) GROUP BY queue;
    _queues := ARRAY(SELECT id FROM queues WHERE needs_rebuild(id) OR has_rows_below_bounds(queues) ORDER BY id);
    IF _queues = '{}' THEN
        RETURN false;
    END IF;

    PERFORM catch_up_numbers(max((mark).number)) FROM queues;
    PERFORM FROM queues ORDER BY id FOR NO KEY UPDATE;
    PERFORM rebuild(own) FROM unnest(_queues) AS own;
    PERFORM delete_details(ARRAY(
        SELECT task FROM (SELECT task FROM reports UNION SELECT task FROM workflows
                          UNION SELECT task FROM parents UNION SELECT owner FROM merged_calls) AS known
        WHERE is_missing(task)));
    FOR _step IN DELETE FROM steps WHERE is_missing(task) RETURNING * LOOP
        PERFORM record_ends(
            ARRAY[(_step, NULL, 'failed', 'in_doubt', '"its task was deleted from the database"')::step_end]);
    END LOOP;
    RETURN true;
END $$;

CREATE FUNCTION repair_after_truncation() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    PERFORM repair();
    RETURN NULL;
END $$;

IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = to_regclass('tasks') AND tgname = 'repair_after_truncation') THEN
    CREATE TRIGGER repair_after_truncation AFTER TRUNCATE ON tasks EXECUTE FUNCTION repair_after_truncation();
END IF;
