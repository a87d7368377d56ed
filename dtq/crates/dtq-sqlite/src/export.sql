-- One query for each table of the Postgres store, under its name. export.rs explains the labels of the columns, and
-- defines the parameters. Workers, relays and manifests are left out, because all programs have stopped.
--
-- export.rs wraps each query in a `count(*)`, so no comment may stand between a query's semicolon and the next name.
-- schema.sql explains the encodings, such as -1 for a lifted limit and `tat` in microseconds. basics.sql of
-- dtq-postgres has the levels.

-- name: identity
SELECT id FROM identity;

-- name: queues
-- `0 +` converts a declared limit, which is stored as text, to a number.
SELECT id, queues.name, 1 AS revision,
       iif(paused_at IS NULL, NULL,
           json_object('since', paused_at, 'actor', paused_by, 'reason', paused_reason)) AS "pause:json",
       0 + depths.declared AS "declared.max_depth",
       iif(depths.overridden, coalesce(max_depth, -1), NULL) AS "overrides.max_depth",
       0 + permits.declared AS "declared.concurrency",
       iif(permits.overridden, coalesce(concurrency, -1), NULL) AS "overrides.concurrency",
       rates.declared AS "declared.rate:rate",
       iif(rates.overridden, coalesce(rate, '-1'), NULL) AS "overrides.rate:rate",
       nullif(CAST(group_limits AS INTEGER), 0) AS "declared.group_concurrency",
       nullif(substr(group_limits, instr(group_limits, ' ') + 1), '0 0 0') AS "declared.group_rate:rate"
FROM queues
LEFT JOIN queue_limits AS depths ON (depths.queue, depths.name) = (id, 'max_depth')
LEFT JOIN queue_limits AS permits ON (permits.queue, permits.name) = (id, 'concurrency')
LEFT JOIN queue_limits AS rates ON (rates.queue, rates.name) = (id, 'rate');

-- name: claim_states
SELECT queue, tat / 1000 AS rate_used_to, rate_used_at, rate_interval FROM queue_states;

-- name: cleanups
SELECT queue, written_at AS cleaned_at FROM queue_states;

-- name: totals
-- The import counts the current tasks itself. Events keep their numbers, so that cursors stay valid.
-- Postgres numbers the imported events itself, continuing from `events`. That is therefore the number before the oldest
-- event that is still stored. Queue 0 is the log of workers, which has one event in each row.
SELECT logs.queue,
       coalesce((SELECT upto - iif(queue = 0, 1, length(batch) / :EVENT_SIZE) FROM events
                 WHERE queue = logs.queue ORDER BY upto), 0) AS events,
       succeeded AS "counts.succeeded", failed AS "counts.failed", dead_lettered AS "counts.dead_lettered",
       cancelled AS "counts.cancelled", expired AS "counts.expired", retries AS "counts.retries"
FROM (SELECT id AS queue FROM queues UNION SELECT 0) AS logs LEFT JOIN queue_states USING (queue);

-- name: tasks
-- Postgres has a column for each meaning of `key` and for most bits of `flags`. task_format.rs explains both.
-- `ttl_end` is `Head::expires_at`, and is NULL for a task that has no time to live.
WITH derived AS (
    SELECT *, status IN (:delayed, :retrying, :waiting) AS has_due_time,
           status NOT IN (:delayed, :retrying, :waiting, :queued, :running) AS has_finished,
           flags & (:KNOWN_AS_WORKFLOW | :STARTED) <> 0 AS is_workflow, (key & ~:PARKED) >> :SEQUENCE_BITS AS rank,
           iif(flags & :STARTED, NULL,
               coalesce(ttl_from, enqueued_at) + min(ttl_ms, :NEVER)) AS ttl_end,
           substr(payload, 1, 8) = CAST('"pruned:' AS BLOB) AS is_pruned
    FROM tasks
), own_keys AS NOT MATERIALIZED (
    -- The keys with which a task was enqueued. The idempotency key of a call that was merged into it is not part of its
    -- record. That key must still detect duplicates, so the `keys` query exports it.
    SELECT task, kind, until, time_ms, substr(key, instr(key, '/') + 1) AS bare_key
    FROM keys WHERE until <> :MERGED
)
SELECT seq AS id, queue,
       (SELECT name FROM queues WHERE id = queue) || ':' || priority || '-' || enqueued_at || '-' || seq AS public_id,
       status AS "status:status", name, attempt, coalesce(new_priority, priority) AS priority,
       enqueued_at, started_at AS waiting_since,
       ttl_end AS expires_at,
       -- If a task expires before it is due, `key` is its expiry, so the due time is computed from its delay. Without a
       -- delay, the due time is unknown and becomes NEVER. `timer_at` is the earlier of the two; a reclaimed task does
       -- not expire.
       CASE WHEN has_due_time AND key = ttl_end THEN coalesce(started_at + min(wait_ms, :NEVER), :NEVER)
            WHEN has_due_time THEN key END AS due_at,
       CASE WHEN has_due_time THEN key WHEN status = :queued AND NOT flags & :RECLAIMED THEN ttl_end END AS timer_at,
       has_due_time AND wait_ms IS NULL AS due_is_absolute,
       -- The place of a queued task. Only SQLite's numbers begin at FIRST_SEQUENCE. Levels 0 to 10 are the same as the
       -- ranks.
       iif(status = :queued, key % :BEGUN - :FIRST_SEQUENCE, NULL) AS position,
       CASE WHEN status <> :queued THEN NULL WHEN flags & :SUSPECT THEN -1
            WHEN key >= :RESUMED THEN -2 WHEN key >= :CANCELLED THEN -3 WHEN key & :BEGUN THEN rank + 10
            ELSE rank END AS level,
       -- The lease of a running task. `wait_ms` has its length only after the first renewal.
       iif(status = :running, token - :FIRST_SEQUENCE, NULL) AS lease, iif(status = :running, key, NULL) AS lease_until,
       iif(status = :running, coalesce(wait_ms, key - started_at), NULL) AS lease_ms,
       iif(worker = :NO_WORKER, NULL, started_at) AS started_at,
       (SELECT id FROM workers WHERE workers.seq = worker) AS worker,
       iif(has_finished, finished_at, NULL) AS finished_at, iif(has_finished, key, NULL) AS delete_at, discarded_at,
       (SELECT since FROM failing WHERE task = derived.seq) AS failing_since,
       nullif(requeued_at, 0) AS requeued_at, iif(requeues > 0, earlier, NULL) AS earlier_attempts, requeues, crashes,
       -- A workflow has neither limit. SQLite ignores the stored values when it reads the row, see `read_policy`.
       iif(is_workflow, NULL, max_attempts) AS max_attempts, timeout_ms,
       max_crashes, retention_ms, ttl_ms, dead_letter, is_workflow AS workflow, schedule, cancel_reason,
       grp IS NOT NULL AS has_group, coalesce(grp, '') AS group_name,
       flags & :CHECKPOINT <> 0 AS has_checkpoint,
       flags & :RECLAIMED <> 0 AS is_reclaimed, flags & :SUSPECT <> 0 AS is_suspect,
       flags & :STARTED <> 0 AS workflow_started, flags & :RESUMING <> 0 AS is_resumption,
       flags & :STEP <> 0 AS is_step, flags & :SHARED <> 0 AS is_shared, is_pruned,
       CASE WHEN flags & :MERGES THEN 'merge' WHEN flags & :HOLDS_GROUP THEN 'hold'
            WHEN flags & :ORDERED THEN 'release' END AS ordering,
       (SELECT bare_key FROM own_keys WHERE task = derived.seq AND kind = :IDEMPOTENCY) AS idempotency_key,
       (SELECT time_ms FROM own_keys WHERE task = derived.seq AND kind = :IDEMPOTENCY) AS key_retention_ms,
       -- A unique key that merges calls is stored in `group_order` instead of `keys`.
       iif(flags & :MERGES, (SELECT grp FROM group_order WHERE task = derived.seq),
           (SELECT bare_key FROM own_keys WHERE task = derived.seq AND kind <> :IDEMPOTENCY)) AS unique_key,
       (SELECT time_ms FROM own_keys WHERE task = derived.seq AND until = :UNTIL_PERIOD_ENDS) AS unique_period_ms,
       meta AS "metadata:json",
       -- Postgres stores the handler with the fields of a call, which needs `name` and `workflow`.
       iif(json_valid(on_failure),
           json_insert(on_failure, '$.name', on_failure ->> 'task', '$.workflow', json('false')),
           NULL) AS "on_failure:json",
       (SELECT nullif(json_group_array(json_object(
            'number', number, 'kind', kind, 'message', message, 'started_at', started_at, 'ended_at', ended_at,
            'worker', worker, 'superseded_by', superseded_by)), '[]')
        FROM attempts WHERE task = derived.seq) AS "failures:json",
       dead_place, submitter, flags & :KEEPS_RECORD <> 0 AS keeps_record,
       (SELECT name FROM group_order WHERE task = derived.seq AND is_key = 0) AS order_name,
       (SELECT place - :FIRST_SEQUENCE FROM group_order WHERE task = derived.seq) AS order_position,
       payload, payload_hash,
       payload AS "has_secrets:secrets", result
FROM derived;

-- name: reports
-- `log_lease` and `log_written` only detect a repeated report. No lease has the number 0, so the next report starts a
-- new count.
SELECT task, checkpoint, 0 AS log_lease, 0 AS log_written, log_end,
       iif(done IS NULL, NULL,
           json_object('millionths', done, 'message', message, 'attempt', attempt, 'at', at)) AS "progress:json"
FROM reports;

-- name: log_chunks
SELECT task, position, at, attempt, content FROM log;

-- name: keys
SELECT queue,
       CASE WHEN kind = :IDEMPOTENCY THEN 'idempotency'
            WHEN until = :UNTIL_PERIOD_ENDS THEN 'unique_for_period'
            ELSE 'unique' END AS kind,
       substr(key, 1, instr(key, '/') - 1) AS name, substr(key, instr(key, '/') + 1) AS key,
       iif(expires_at < :NEVER, expires_at, NULL) AS expires_at,
       (SELECT name FROM queues WHERE id = queue) || ':' || priority || '-' || enqueued_at || '-' || task AS owner
FROM keys WHERE is_owner;

-- name: keys
SELECT queue, 'latest_call' AS kind, name, grp AS key, task AS owner,
       iif(is_open, NULL, expires_at) AS expires_at, expires_at AS keep_until
FROM latest_calls;

-- name: order_members
SELECT task, queue, position - :FIRST_SEQUENCE AS position, held_until,
       is_key AS merges, name, grp AS key
FROM group_order WHERE position IS NOT NULL;

-- name: workflows
SELECT task, workflows.queue, writes, wakes, signals, handled AS handled_signals,
       unreadable AS has_unreadable_signals, timer AS resume_at, awaited_signals AS "awaited_signals:json",
       flags & :COMMITTED <> 0 AS has_committed, flags & :FORCED <> 0 AS is_forced, closed AS is_closed,
       flags & :INTERRUPTED <> 0 AS is_interrupted, iif(flags & :SUSPENDED, coalesce(waits, ''), NULL) AS waits_for
FROM workflows JOIN tasks ON seq = task;

-- name: history
SELECT task, n + 1 AS position, at, entry FROM history;

-- name: steps
SELECT task, seq AS position, workflow,
       (SELECT queue FROM tasks WHERE tasks.seq = workflow) AS workflow_queue, number, part,
       shared AS is_shared, pivot AS is_pivot, dropped AS has_dropped
FROM steps;

-- name: parents
SELECT task, parents.queue, workflow, number, check_at, flags & :INHERITS_PROTECTION <> 0 AS inherits_protection,
       flags & :ONLY_FOR_STEPS <> 0 AS is_only_for_steps, flags & :DROPPED <> 0 AS is_dropped,
       deadline, first_claimed AS first_claimed_at,
       CASE WHEN flags & :UNDOABLE THEN 'undoable' WHEN flags & :PIVOT THEN 'pivot'
            WHEN flags & :CLEANUP THEN 'cleanup' ELSE 'run' END AS kind
FROM parents JOIN tasks ON seq = task;

-- name: limits
-- `groups` is '<concurrency> <starts> <seconds> <burst>', where zeros mean no limit. The cast reads its first number.
SELECT queue, name, tat / 1000 AS rate_used_to, rate_used_at, rate_interval,
       cooldown_until, cooldown_ms AS cooldown_length,
       declared AS "declared.concurrency", declared_rate AS "declared.rate:rate", batch_size AS "declared.batch_size",
       iif(groups IS NULL, NULL, 'true') AS "declared.has_groups:json",
       nullif(CAST(groups AS INTEGER), 0) AS "declared.group_concurrency",
       nullif(substr(groups, instr(groups, ' ') + 1), '0 0 0') AS "declared.group_rate:rate",
       setting AS "overrides.concurrency", rate AS "overrides.rate:rate"
FROM limits;

-- name: group_states
SELECT queue, grp AS group_name, scope, tat / 1000 AS rate_used_to,
       rate_used_at, rate_interval, cooldown_until, cooldown_ms AS cooldown_length
FROM group_rates FULL JOIN group_cooldowns USING (queue, grp, scope);

-- name: group_overrides
SELECT queue, grp AS group_name, json -> 'paused' AS "pause:json",
       json -> 'concurrency' AS "concurrency:json", json -> 'rate' AS "rates:json"
FROM group_overrides;

-- name: schedules
SELECT queue, name, spec, payload, revision, paused, since,
       planned_at, next_at, check_at, last_at, last_task, enqueued, skipped, progress, edits, recent_tasks,
       iif(in_code, declared_until, NULL) AS declared_until, undeclared_at IS NOT NULL AS is_suspended
FROM schedules;

-- name: once
-- A row without a result only reserves the key for a running attempt. All workers have stopped, so the next attempt
-- must begin that work again anyway. The zeros replace the attempt that did the work, which no later attempt needs to
-- know.
SELECT queue, key, 0 AS task, 0 AS lease, 0 AS run, result, expires_at, step FROM once WHERE result IS NOT NULL;

-- name: receipts
SELECT queue, token, at, expires_at, hash FROM receipts;

-- name: audit
SELECT queue, row_number() OVER (PARTITION BY queue ORDER BY seq) AS number, at, tasks, action, target, actor, reason
FROM audit;

-- name: versions
SELECT seq AS number, name, since FROM versions;

-- name: definitions
-- The zeros are the epoch, so the declaration of any worker replaces an imported definition.
SELECT name, json AS definition, 0 AS stamp, 0 AS declared_at FROM definitions;

-- name: series
SELECT queue, span, task, at, expires_at, numbers AS "numbers:json" FROM series;

-- name: sessions
SELECT owner, hash, expires_at FROM sessions;
