-- The stable view `task_records`, see docs/reference/sql.md. The application's own views may depend on it, so an upgrade keeps it
-- and its function, and a migration may only add columns.

-- Like `stored_secrets::redact`. Returns NULL for what `jsonb` cannot represent, such as U+0000, so that one task cannot fail a query.
CREATE OR REPLACE FUNCTION redacted_json(_stored bytea) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE STRICT SET search_path FROM CURRENT AS $$
DECLARE
    _field constant pg_catalog.text := '"[$]secret":"[^"]*"';
BEGIN
    RETURN regexp_replace(regexp_replace(convert_from(_stored, 'UTF8'), '[{]' || _field || '[}]', '"[redacted]"', 'g'),
                          '(?<=[{,])' || _field, '"$secret":"[redacted]"', 'g')::jsonb;
EXCEPTION WHEN data_exception OR statement_too_complex THEN
    RETURN NULL;
END $$;
GRANT EXECUTE ON FUNCTION redacted_json TO PUBLIC;

-- It includes the effects of requests that have not been applied yet. The parts of the union have equal types and neither joins nor
-- conditions, because only then can a join with the view use their indexes.
CREATE OR REPLACE VIEW task_records AS
SELECT calls.id, calls.number, split_part(calls.id, ':', 1) AS queue, calls.name AS task,
       CASE WHEN completion.task IS NOT NULL THEN 'succeeded'
            -- An unapplied cancellation will end a task in the backlog. But if `xmax` names another transaction, a claim may be starting it.
            WHEN (task.id IS NULL OR task.status < 'running' AND NOT (task.workflow_started OR task.is_step) AND task.xmax IN ('0', task.xmin))
                 AND cancellation.place IS NOT NULL
                 -- If calls share a key, only applying them shows which one the cancellation reaches.
                 AND NOT EXISTS (
                     SELECT FROM unnest(ARRAY[calls.idempotency_key, calls.unique_key]) AS key, LATERAL (
                         SELECT number FROM requests
                         WHERE kind = 'enqueue' AND (idempotency_key = key OR unique_key = key) AND ARRAY[position, number] < cancellation.place
                         UNION ALL
                         SELECT id FROM tasks WHERE idempotency_key = key OR unique_key = key AND (status <= 'running' OR unique_period_ms > 0)
                         OFFSET 0) AS rival
                     WHERE rival.number <> calls.number)
                THEN 'cancelled'
            WHEN task.id IS NOT NULL THEN task.status::text
            WHEN pending.due_at > statement_timestamp() THEN 'delayed'
            ELSE 'queued' END AS status,
       redacted_json(coalesce(task.payload, calls.payload)) AS arguments,
       redacted_json(coalesce(task.result, completion.payload)) AS result,
       calls.group_name, calls.idempotency_key, calls.unique_key,
       coalesce(task.metadata, calls.body -> 'metadata', '{}') AS metadata,
       coalesce(task.priority, (calls.body -> 'priority')::int) AS priority,
       coalesce(task.attempt, 1::bigint) AS attempt,
       coalesce(task.max_attempts, (calls.body -> 'max_attempts')::bigint) AS max_attempts,
       (report.progress -> 'millionths')::float8 / 1000000 AS progress,
       report.progress ->> 'message' AS progress_message,
       task.failures[cardinality(task.failures)] ->> 'message' AS last_error,
       coalesce(task.status <= 'running', true) AND (task.cancel_reason IS NOT NULL OR cancellation.place IS NOT NULL) AS cancel_requested,
       CASE WHEN task.id <> calls.number THEN task.public_id END AS merged_into,
       coalesce(task.enqueued_at, calls.called_at) AS enqueued_at,
       coalesce(nullif(task.due_at, 'infinity'), pending.due_at) AS due_at,
       task.started_at,
       coalesce(task.finished_at, completion.committed_at) AS finished_at
-- One row for each id that a caller may have: of a task, of a request, or of a call that was merged into another task.
FROM (
    SELECT public_id AS id, id AS number, id AS task_id, nullif(name, '') AS name, nullif(group_name, '') AS group_name, idempotency_key, unique_key,
           NULL::text AS kind, NULL::bigint AS position, NULL::timestamptz AS called_at, NULL::jsonb AS body, NULL::bytea AS payload,
           CASE WHEN delete_at <= statement_timestamp() THEN 'deleted' END AS hidden_as
    FROM tasks
    UNION ALL
    SELECT task, number, NULL::bigint, (body ->> 'name') COLLATE "C", group_name, idempotency_key, unique_key,
           kind, position, called_at, body, payload, nullif(kind, 'enqueue')
    FROM requests
    UNION ALL
    SELECT public_id, split_part(public_id, '-', -1)::bigint, owner, NULL::text COLLATE "C", NULL::text COLLATE "C", NULL::text COLLATE "C",
           NULL::text COLLATE "C", NULL::text, NULL::bigint, NULL::timestamptz, NULL::jsonb, NULL::bytea, NULL::text
    FROM merged_calls
) AS calls
LEFT JOIN tasks AS task ON task.id = calls.task_id
LEFT JOIN reports AS report ON report.task = calls.task_id
LEFT JOIN requests AS completion ON (completion.task, completion.lease) = (task.public_id, task.lease)
CROSS JOIN LATERAL (
    SELECT coalesce(to_timestamp((calls.body -> 'due_at_ms')::float8 / 1000), calls.called_at + (calls.body -> 'delay_ms')::float8 * interval '1 ms')
) AS pending (due_at)
-- The first unapplied cancellation that selects the task. Its place is [position, number], the order in which requests are applied.
CROSS JOIN LATERAL (
    SELECT (
        SELECT min(ARRAY[own.position, own.number]) FROM (
            SELECT * FROM requests WHERE kind = 'cancel' AND requests.task = coalesce(task.public_id, calls.id)
            UNION ALL SELECT * FROM requests WHERE kind = 'cancel' AND group_name = coalesce(task.group_name, calls.group_name)
            UNION ALL SELECT * FROM requests WHERE kind = 'cancel' AND idempotency_key = coalesce(task.idempotency_key, calls.idempotency_key)
            UNION ALL SELECT * FROM requests WHERE kind = 'cancel' AND unique_key = coalesce(task.unique_key, calls.unique_key)
            OFFSET 0) AS own
        WHERE own.queue = split_part(calls.id, ':', 1) AND (own.names IS NULL OR coalesce(task.name, calls.name) = ANY (own.names))
          -- The requests of the reader's own transaction have no position yet, and an array sorts NULL last.
          AND (calls.kind IS NULL OR ARRAY[own.position, own.number] > ARRAY[calls.position, calls.number]))
) AS cancellation (place)
-- A union has no statistics, so the planner expects each id to match 0.5% of it. It expects as few rows to pass `IS NULL`, which
-- offsets that, and keeps a small join from reading all tasks.
WHERE calls.hidden_as IS NULL AND coalesce(task.delete_at > statement_timestamp(), true);
