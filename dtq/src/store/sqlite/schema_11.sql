-- What version 11 adds to schema.sql, in new files and in files of version 10.

-- The current number of dead letters, without discarded ones.
ALTER TABLE queues ADD COLUMN dead_letters INTEGER NOT NULL DEFAULT 0;
UPDATE queues SET dead_letters = (SELECT count(*) FROM tasks WHERE queue = queues.id AND status = 8);

-- The trace of the caller that enqueued the task.
ALTER TABLE tasks ADD COLUMN traceparent TEXT;

-- The version of a worker's program, and its longest running tasks as JSON.
ALTER TABLE workers ADD COLUMN version TEXT NOT NULL DEFAULT '';
ALTER TABLE workers ADD COLUMN longest TEXT NOT NULL DEFAULT '[]';

-- The latest starts of versions.
CREATE TABLE versions (
    seq   INTEGER PRIMARY KEY,
    name  TEXT    NOT NULL,
    since INTEGER NOT NULL
) STRICT;

-- The points of time series.
CREATE TABLE series (
    queue      TEXT    NOT NULL, -- the name
    span       TEXT    NOT NULL,
    task       TEXT    NOT NULL, -- the name; empty for the whole queue
    at         INTEGER NOT NULL, -- the start of the step
    expires_at INTEGER NOT NULL, -- when the step leaves its span
    numbers    TEXT    NOT NULL, -- format: point_text.rs
    PRIMARY KEY (queue, span, task, at)
) STRICT, WITHOUT ROWID;
CREATE INDEX series_agenda ON series (expires_at);

-- One row: the start of the latest minute in which a process sampled the queues.
CREATE TABLE sampled (at INTEGER NOT NULL) STRICT;
INSERT INTO sampled VALUES (-1);

-- The definitions of tasks that workers have stored, for programs that enqueue tasks by name.
CREATE TABLE definitions (
    name TEXT NOT NULL PRIMARY KEY, -- the name of the task, or an alias
    json TEXT NOT NULL
) STRICT;

-- One row: the time of a recent write. A claim that finds it in the future restarts the waits: see clock_steps.rs.
CREATE TABLE clock (at INTEGER NOT NULL) STRICT;
INSERT INTO clock VALUES (0);

-- The lengths of waits, for the same purpose. `wait_ms` is the length of the wait that ends at `key`: the delay of a
-- pending or retrying task (NULL if it waits for an instant), or the lease of a running one (NULL until it is renewed).
ALTER TABLE tasks ADD COLUMN wait_ms INTEGER;
ALTER TABLE workers ADD COLUMN timeout_ms INTEGER NOT NULL DEFAULT 0;
ALTER TABLE limits ADD COLUMN held_ms INTEGER NOT NULL DEFAULT 0;
ALTER TABLE turns ADD COLUMN held_ms INTEGER NOT NULL DEFAULT 0;
