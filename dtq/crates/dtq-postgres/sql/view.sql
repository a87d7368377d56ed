-- The stable view `task_records`, see docs/reference/sql.md. The application's own views may depend on it, so an
-- upgrade keeps it and its function, and may only add columns.

-- Like `stored_secrets::redact`. Returns NULL for what `jsonb` cannot represent, such as U+0000, so that one task
-- cannot fail a query.
CREATE OR REPLACE FUNCTION redacted_json(_stored bytea) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE STRICT SET search_path FROM CURRENT AS $$
DECLARE
    _field constant pg_catalog.text := '"[$]secret":"[^"]*"';
BEGIN
    RETURN regexp_replace(regexp_replace(convert_from(_stored, 'UTF8'), '[{]' || _field || '[}]', '"[redacted]"', 'g'),
                          '(?<=[{,])' || _field, '"$secret":"[redacted]"', 'g')::jsonb;
EXCEPTION WHEN data_exception OR statement_too_complex THEN
    RETURN NULL;
END $$;
GRANT EXECUTE ON FUNCTION redacted_json TO PUBLIC;

-- One row for each id that a caller may have: of a task, of a request that is not applied yet, or of a call that was
-- merged into another task. Of the requests, it shows only enqueues and completions, because nothing can refuse those.
--
-- The parts of the union have equal types and neither joins nor conditions, because only then do joins and limits reach
-- their indexes.
CREATE OR REPLACE VIEW task_records AS
SELECT own.id, own.number, split_part(own.id, ':', 1) AS queue, own.name AS task, own.status,
       redacted_json(coalesce(other.payload, own.payload)) AS arguments,
       redacted_json(coalesce(own.result, other.result)) AS result,
       own.group_name, own.idempotency_key, own.unique_key,
       coalesce(other.metadata, own.metadata, '{}') AS metadata,
       coalesce(other.priority, own.priority) AS priority,
       coalesce(other.attempt, own.attempt) AS attempt,
       coalesce(other.max_attempts, own.max_attempts) AS max_attempts,
       (report.progress -> 'millionths')::float8 / 1000000 AS progress,
       report.progress ->> 'message' AS progress_message,
       coalesce(other.failures[cardinality(other.failures)], own.failure) ->> 'message' AS last_error,
       coalesce(own.finished_at, other.finished_at) IS NULL AND (
           coalesce(own.cancel_reason, other.cancel_reason) IS NOT NULL
           -- The first condition is evaluated only once, and is usually false.
           OR EXISTS (SELECT FROM requests WHERE ARRAY[kind] <@ '{cancel,change}') AND EXISTS (
               SELECT FROM (
                   SELECT * FROM requests WHERE task = coalesce(other.public_id, own.id)
                   UNION ALL SELECT * FROM requests WHERE group_name = coalesce(other.group_name, own.group_name)
                   UNION ALL
                   SELECT * FROM requests WHERE idempotency_key = coalesce(other.idempotency_key, own.idempotency_key)
                   UNION ALL
                   SELECT * FROM requests WHERE unique_key = coalesce(other.unique_key, own.unique_key)) AS request
               WHERE kind = 'cancel' AND queue = split_part(own.id, ':', 1)
                 AND (coalesce(other.name, own.name) = ANY (names)) IS NOT FALSE
                 -- The requests of the reader's own transaction have no position yet, and an array sorts NULL last.
                 AND ARRAY[position, number] > own.place)) AS cancel_requested,
       nullif(other.public_id, own.id) AS merged_into,
       coalesce(other.enqueued_at, own.enqueued_at) AS enqueued_at,
       nullif(coalesce(other.due_at, own.due_at), 'infinity') AS due_at,
       coalesce(other.started_at, own.started_at) AS started_at,
       coalesce(own.finished_at, other.finished_at) AS finished_at
FROM (
    SELECT public_id AS id, id AS number, nullif(name, '') AS name,
           status_name(status) AS status, nullif(group_name, '') AS group_name,
           idempotency_key, unique_key, payload, result, metadata::jsonb,
           priority::int, attempt::bigint, max_attempts::bigint,
           failures[cardinality(failures)] AS failure, cancel_reason, enqueued_at, due_at, started_at, finished_at,
           ARRAY[id] AS place, NULL::bigint AS other_task, CASE WHEN has_report THEN id END AS reporter,
           lease, coalesce(delete_at > statement_timestamp(), true) AS is_shown
    FROM tasks
    UNION ALL
    SELECT task, coalesce(completed, number), (body ->> 'name') COLLATE "C",
           CASE WHEN kind = 'complete' THEN 'succeeded'
                WHEN due_at > statement_timestamp() THEN 'delayed' ELSE 'queued' END,
           group_name, idempotency_key, unique_key, payload,
           CASE kind WHEN 'complete' THEN payload END, body -> 'metadata',
           (body -> 'priority')::int, 1::bigint, (body -> 'max_attempts')::bigint,
           NULL::jsonb, NULL::text, called_at, due_at, NULL::timestamptz,
           CASE kind WHEN 'complete' THEN coalesce(committed_at, called_at) END,
           ARRAY[position, number], completed, completed,
           NULL::bigint, kind = 'enqueue' OR lease = (SELECT lease FROM tasks WHERE id = completed)
    FROM (SELECT *, CASE kind WHEN 'complete' THEN split_part(task, '-', -1)::bigint END AS completed,
                 coalesce(to_timestamp((body -> 'due_at_ms')::float8 / 1000),
                          called_at + (body -> 'delay_ms')::float8 * interval '1 ms') AS due_at
          FROM requests) AS request
    UNION ALL
    SELECT public_id, split_part(public_id, '-', -1)::bigint,
           NULL::text COLLATE "C", (SELECT status_name(status) FROM tasks WHERE id = owner),
           NULL::text COLLATE "C", NULL::text COLLATE "C", NULL::text COLLATE "C",
           NULL::bytea, NULL::bytea, NULL::jsonb, NULL::int, NULL::bigint,
           NULL::bigint, NULL::jsonb, NULL::text, NULL::timestamptz,
           NULL::timestamptz, NULL::timestamptz, NULL::timestamptz,
           ARRAY[owner], owner, owner, NULL::bigint,
           (SELECT coalesce(delete_at > statement_timestamp(), true) FROM tasks WHERE id = owner)
    FROM merged_calls
) AS own
-- The keys of these joins are NULL for most rows, which then read nothing here.
LEFT JOIN tasks AS other ON other.id = own.other_task
LEFT JOIN reports AS report ON report.task = own.reporter
-- The planner expects nearly all rows to pass `IS NOT NULL`. If it expected few, it would sort them instead of stopping
-- at a limit.
WHERE nullif(own.is_shown, false) IS NOT NULL
  AND NOT EXISTS (SELECT FROM requests WHERE (task, lease) = (own.id, own.lease));
