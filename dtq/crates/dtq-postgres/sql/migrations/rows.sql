-- Fills in the columns of format 3. This is part of install.sql, and no step of its own, because only the new functions
-- can use the result.
IF _installed < 3 THEN
    -- Format 2 lists dead letters by `delete_at`, to which it adds 2^46 ms if they do not expire. In format 1, all do.
    UPDATE tasks
    SET dead_place = delete_at - CASE WHEN delete_at > '4000-01-01' THEN (1::bigint << 46) ELSE 0 END * interval '1 ms',
        delete_at = CASE
            WHEN discarded_at IS NULL
                 AND (EXISTS (SELECT FROM order_members WHERE task = tasks.id AND held_until IS NOT NULL)
                      OR workflow_started AND failures[cardinality(failures)] ->> 'kind' IN ('cleanup', 'unknown_task'))
            THEN 'infinity'
            ELSE greatest(delete_at, finished_at + least(retention_ms, 99999999999999) * interval '1 ms') END
    WHERE queue = ANY (ARRAY(SELECT id FROM queues)) AND status = 'dead_lettered' AND delete_at IS NOT NULL;
    UPDATE keys SET expires_at = delete_at FROM tasks
    WHERE dead_place IS NOT NULL AND (keys.queue, key, keys.name) = (tasks.queue, idempotency_key, tasks.name)
      AND kind = 'idempotency' AND owner = public_id;
    UPDATE tasks SET submitter = split_part(idempotency_key, ':', 2) WHERE idempotency_key LIKE 'dtq-submitter:%';

    -- Format 2 has an order for each task name. `default_order` has the rule for its new name.
    UPDATE tasks
    SET order_position = (SELECT position FROM order_members WHERE task = tasks.id),
        order_name = coalesce((SELECT translate(definition::json ->> 'group', '{}', '') FROM definitions
                               WHERE definitions.name = tasks.name), name)
    WHERE ordering <> 'merge';
    UPDATE order_members SET name = order_name FROM tasks WHERE id = task AND NOT merges AND order_name IS NOT NULL;
    UPDATE requests
    SET body = body || jsonb_build_object('order_name', translate(definition::json ->> 'group', '{}', ''))
    FROM definitions WHERE kind = 'enqueue' AND body ->> 'ordering' <> 'merge' AND name = body ->> 'name';

    -- Format 2 has the awaited signals only in a sentence, such as `charge, signal approved, signal stop`.
    UPDATE workflows
    SET awaited_signals = to_jsonb(ARRAY(SELECT substr(part, length('signal ') + 1)
                                         FROM string_to_table(waits_for, ', ') AS part WHERE part LIKE 'signal %'))
    WHERE waits_for LIKE '%signal %';
END IF;
