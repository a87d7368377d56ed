-- To format 2. Building an index blocks only writes to its table, and the application's transactions write no task.
-- `IF NOT EXISTS` would take that lock even if the index exists.
IF to_regclass('tasks_urgent') IS NULL THEN
    CREATE INDEX tasks_urgent ON tasks (queue, priority, due_at, id) WHERE priority > 0 AND status < 'waiting';
END IF;
IF to_regclass('tasks_of_unfinished_sagas') IS NULL THEN
    CREATE INDEX tasks_of_unfinished_sagas ON tasks (queue, delete_at, id)
        WHERE status = 'dead_lettered' AND failures[cardinality(failures)] ->> 'kind' = 'cleanup';
END IF;
