-- The tables of the SQLite store. All instants are milliseconds since the Unix epoch, by the store's clock.
--
-- A change needs a script in `migrations/`. That adds columns at the end, so no statement may depend on their order.
--
-- Columns that change during the life of a task keep their stored width: codes begin at 2, numbers start where SQLite
-- needs six bytes, and instants are never NULL. A claim or a settle then overwrites the row in place and splits no
-- page.

CREATE TABLE queues (
    id            INTEGER PRIMARY KEY,
    name          TEXT    NOT NULL UNIQUE,
    paused_at     INTEGER,                    -- NULL while it is not paused
    paused_by     TEXT    NOT NULL DEFAULT '',
    paused_reason TEXT    NOT NULL DEFAULT '',
    max_depth     INTEGER,                    -- NULL: no limit
    concurrency   INTEGER,                    -- NULL: no limit
    rate          TEXT,                       -- how often tasks may start: starts, seconds and burst; NULL: no limit
    group_limits  TEXT                        -- like `limits.groups`, but shared by all task names; NULL: none
) STRICT;

-- One row for each queue, which most transactions update.
CREATE TABLE queue_states (
    queue         INTEGER PRIMARY KEY, -- queues.id
    sequence      INTEGER NOT NULL, -- the last number assigned, for the order of ready tasks and for grants
    last_dead     INTEGER NOT NULL DEFAULT 0, -- the `dead_place` of the newest dead letter
    events        INTEGER NOT NULL DEFAULT 0, -- the number of the newest event
    written_at    INTEGER NOT NULL DEFAULT 0, -- the time of a recent write, see clock_changes.rs
    restart_after INTEGER,                    -- while claims restart its delays: the last tasks.seq that is done
    delayed       INTEGER NOT NULL DEFAULT 0, -- the first five are current counts, the others totals
    queued        INTEGER NOT NULL DEFAULT 0,
    running       INTEGER NOT NULL DEFAULT 0,
    retrying      INTEGER NOT NULL DEFAULT 0,
    waiting       INTEGER NOT NULL DEFAULT 0,
    succeeded     INTEGER NOT NULL DEFAULT 0,
    failed        INTEGER NOT NULL DEFAULT 0,
    dead_lettered INTEGER NOT NULL DEFAULT 0,
    cancelled     INTEGER NOT NULL DEFAULT 0,
    expired       INTEGER NOT NULL DEFAULT 0,
    retries       INTEGER NOT NULL DEFAULT 0,
    resuming      INTEGER NOT NULL DEFAULT 0, -- how many of the running tasks are resumptions
    tat           INTEGER NOT NULL DEFAULT 0, -- the theoretical arrival time of the rate (GCRA), in microseconds
    rate_used_at  INTEGER NOT NULL DEFAULT 0, -- the last start that counted towards the rate
    rate_interval INTEGER NOT NULL DEFAULT 0, -- the microseconds between two starts under the rate of that time
    by_name       INTEGER NOT NULL DEFAULT 0, -- 1: a task name has a limit or parked tasks
    groups_first  INTEGER NOT NULL DEFAULT 1023, -- a bit for each priority whose groups go first in the next claim,
                                                 -- then three for the cycle of its begun work: selection.rs
    schedules_at  INTEGER,                    -- the earliest check_at of its schedules
    retained_bytes INTEGER NOT NULL DEFAULT 0, -- the size of the records that may be pruned
    prune_from    INTEGER NOT NULL DEFAULT 0, -- none of these records has a lower key
    dead_letters  INTEGER NOT NULL DEFAULT 0, -- the current number, without discarded ones
    suspects_from INTEGER NOT NULL DEFAULT 0, -- the key at which the search for a suspect continues, see suspects.rs
    retained      INTEGER NOT NULL DEFAULT 0  -- only for the trigger below
) STRICT;
-- Programs of formats 15 and 16 check the version only when they open the file. They set this column whenever they
-- change the status of a task, and later programs never do.
CREATE TRIGGER refuse_old_programs BEFORE UPDATE OF retained ON queue_states BEGIN
    SELECT RAISE(ABORT, 'a newer version of dtq has upgraded the file; upgrade this program');
END;

-- Where the limits in `queues` come from.
CREATE TABLE queue_limits (
    queue      INTEGER NOT NULL, -- queues.id
    name       TEXT    NOT NULL, -- the column: max_depth, concurrency or rate
    declared   TEXT,             -- by workers; NULL: none
    overridden INTEGER NOT NULL, -- 1: the column has the limit of an operator instead
    PRIMARY KEY (queue, name)
) STRICT, WITHOUT ROWID;

-- The id of a task is its queue, priority, enqueued_at and seq.
CREATE TABLE tasks (
    seq           INTEGER PRIMARY KEY AUTOINCREMENT, -- never reused
    queue         INTEGER NOT NULL, -- queues.id
    status        INTEGER NOT NULL, -- codes: task_format.rs
    key           INTEGER NOT NULL, -- the order within the status: the order of start (queued), or the instant at which
                                    -- the status ends by itself: due (delayed, retrying, waiting), end of the lease
                                    -- (running), end of retention (finished). task_format.rs has the details.
    token         INTEGER NOT NULL, -- the number of the latest grant
    settled       INTEGER NOT NULL, -- the transition that ended that grant, to recognize a repeated settlement
    attempt       INTEGER NOT NULL,
    priority      INTEGER NOT NULL,
    started_at    INTEGER NOT NULL, -- of the latest attempt; of a task in the backlog, when it got its status
    finished_at   INTEGER NOT NULL, -- once the status is terminal
    enqueued_at   INTEGER NOT NULL,
    max_attempts  INTEGER,          -- NULL if there is no limit
    timeout_ms    INTEGER,
    retention_ms  INTEGER NOT NULL,
    dead_letter   INTEGER NOT NULL,
    ttl_ms        INTEGER,
    cancel_reason TEXT,             -- of a running task with a requested cancellation
    name          TEXT    NOT NULL,
    payload       BLOB    NOT NULL,
    result        BLOB,
    worker        INTEGER NOT NULL DEFAULT 2147483648, -- of the latest grant: workers.seq,
                                                       -- or the number before the first one
    keyed         INTEGER NOT NULL DEFAULT 0, -- whether it has a key
    grp           TEXT,             -- its group
    flags         INTEGER NOT NULL DEFAULT 0, -- bits: which rows it has in other tables, and whether it is suspended:
                                              -- task_format.rs
    meta          TEXT,             -- its metadata: a JSON object of strings
    on_failure    TEXT,             -- JSON: `FailureHandler` in types/on_failure.rs
    wait_ms       INTEGER,          -- the length of the wait that ends at `key`, for clock_changes.rs: the delay of a
                                    -- delayed or retrying task (NULL if it waits for an instant), or the lease of a
                                    -- running one (NULL until it is renewed)
    ttl_from      INTEGER,          -- when the time to live began, if at a merged call or at the insert into an outbox
    max_crashes   INTEGER NOT NULL,
    crashes       INTEGER NOT NULL DEFAULT 0, -- how many attempts were lost with their worker
    new_priority  INTEGER,          -- replaces the priority in its id, after a merged call or a change
    schedule      TEXT,             -- the schedule whose later runs go before its retries
    deadline      INTEGER,          -- of the step that created it
    first_claimed INTEGER,          -- see `StepDeadline::first_claimed_at`
    prunable      INTEGER NOT NULL DEFAULT -256, -- the bytes that pruning frees; negative if it is not prunable. The
                                                 -- default is as wide as most sizes, so that the row keeps its width.
    -- Manual actions after it had finished:
    requeues      INTEGER NOT NULL DEFAULT 0, -- number of requeues
    earlier       INTEGER NOT NULL DEFAULT 0, -- attempts before the latest requeue
    requeued_at   INTEGER NOT NULL DEFAULT 0, -- time of the latest requeue
    discarded_at  INTEGER,                    -- of a discarded dead letter
    dead_place    INTEGER,          -- orders the dead letters: when it has been one for 30 days, made unique
    payload_hash  INTEGER,          -- of the call of a task with a key, see `PayloadHashes`
    submitter     TEXT
) STRICT;
-- Serves ready tasks, delayed tasks, leases and retention. Like every index, it ends with the row number.
CREATE INDEX tasks_by_status ON tasks (queue, status, key);
-- The ready tasks that can expire, by the end of their time to live: see expiry.rs. A partial index needs literals:
-- status 3 is `queued`, and 640 is the flags RECLAIMED and STARTED.
CREATE INDEX tasks_by_expiry ON tasks (queue, (coalesce(ttl_from, enqueued_at) + ttl_ms), seq)
    WHERE ttl_ms < 99999999999999 AND status = 3 AND flags & 640 = 0;
-- The tasks that can overtake other due tasks, see claim.rs. Status 2 is `delayed`, and 5 is `retrying`.
CREATE INDEX tasks_urgent ON tasks (queue, coalesce(new_priority, priority), key)
    WHERE status IN (2, 5) AND coalesce(new_priority, priority) > 0;
-- The list of dead letters, whose status is 8.
CREATE INDEX tasks_dead ON tasks (queue, dead_place) WHERE status = 8;
-- For search.rs. The expressions keep other statements from using them.
CREATE INDEX tasks_of_name ON tasks (name || '');
CREATE INDEX tasks_of_group ON tasks (grp || '', name || '') WHERE grp IS NOT NULL;

-- Failed attempts, the latest of each task.
CREATE TABLE attempts (
    task       INTEGER NOT NULL, -- tasks.seq
    n          INTEGER NOT NULL, -- 1, 2, ... in the order of writing
    number     INTEGER NOT NULL, -- the attempt's number
    started_at INTEGER NOT NULL,
    ended_at   INTEGER NOT NULL,
    kind       TEXT    NOT NULL,
    message    TEXT    NOT NULL,
    worker     TEXT,             -- workers.id; NULL if the task was not running
    superseded_by TEXT,          -- with the kind 'superseded': the id of the task that ran instead
    PRIMARY KEY (task, n)
) STRICT, WITHOUT ROWID;
CREATE INDEX attempts_of_unfinished_sagas ON attempts (task) WHERE kind = 'cleanup';

-- Unfinished tasks that are failing: see failing.rs.
CREATE TABLE failing (
    task  INTEGER PRIMARY KEY, -- tasks.seq
    queue INTEGER NOT NULL,    -- queues.id
    since INTEGER NOT NULL     -- the time of its first failure
) STRICT;
CREATE INDEX failing_by_time ON failing (queue, since);

-- Idempotency and unique keys of tasks. They are deleted with the task, except a unique key whose period has not ended.
CREATE TABLE keys (
    seq         INTEGER PRIMARY KEY,
    queue       INTEGER NOT NULL, -- queues.id
    kind        INTEGER NOT NULL, -- idempotency or unique; codes: task_keys.rs
    key         TEXT    NOT NULL, -- '<task name>/<key>'
    is_owner    INTEGER NOT NULL, -- 1: the task owns the key; at most one row of each key
    task        INTEGER NOT NULL, -- tasks.seq
    orphaned    INTEGER NOT NULL DEFAULT 0, -- 1: the task is deleted
    priority    INTEGER NOT NULL, -- the task's
    enqueued_at INTEGER NOT NULL, -- the task's
    until       INTEGER NOT NULL, -- how long the task owns it; codes: task_keys.rs
    time_ms     INTEGER NOT NULL, -- retention of the key, or its period
    expires_at  INTEGER NOT NULL  -- when the key becomes free; the last possible instant if it does not expire
) STRICT;
CREATE UNIQUE INDEX keys_owned ON keys (queue, kind, key) WHERE is_owner = 1;
CREATE INDEX keys_by_text ON keys (substr(key, instr(key, '/') + 1));
CREATE INDEX keys_of_task ON keys (task);
CREATE INDEX keys_orphaned ON keys (queue, expires_at) WHERE orphaned = 1;

-- The positions of tasks in ordered groups. A task keeps its row until it is deleted.
-- The tasks with a unique key that merges calls are such a group, too.
CREATE TABLE group_order (
    task       INTEGER PRIMARY KEY, -- tasks.seq
    name       TEXT    NOT NULL, -- of the order, or of the task if `grp` is a unique key
    grp        TEXT    NOT NULL,
    queue      INTEGER NOT NULL, -- queues.id
    position   INTEGER,          -- see queue_states.sequence; NULL once the task has left the group, and 0 if it has
                                 -- begun before an earlier one was requeued
    held_until INTEGER,          -- of a dead letter that holds the group: its place among the dead letters
    is_key     INTEGER NOT NULL DEFAULT 0, -- 1: `grp` is a unique key
    place      INTEGER           -- the position to which a requeue returns it; NULL for the end
) STRICT, WITHOUT ROWID;
CREATE INDEX group_order_by_position ON group_order (queue, is_key, name, grp, position) WHERE position IS NOT NULL;
CREATE INDEX group_order_by_key ON group_order (grp) WHERE is_key = 1;
CREATE INDEX group_order_held ON group_order (queue, held_until) WHERE held_until IS NOT NULL;

-- The latest call for a unique key that merges calls, so that a requeue cannot run outdated arguments.
-- A row lasts at least as long as the records of the finished tasks with the key.
CREATE TABLE latest_calls (
    queue      INTEGER NOT NULL, -- these three as in `group_order`
    name       TEXT    NOT NULL,
    grp        TEXT    NOT NULL,
    task       TEXT    NOT NULL, -- the id of its task
    is_open    INTEGER NOT NULL DEFAULT 1, -- 1: the key has unfinished tasks, so the row does not expire
    expires_at INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (queue, name, grp)
) STRICT, WITHOUT ROWID;
CREATE INDEX latest_calls_by_expiry ON latest_calls (queue, expires_at) WHERE is_open = 0;

-- The reported data of each task.
CREATE TABLE reports (
    task       INTEGER PRIMARY KEY, -- tasks.seq
    done       INTEGER,             -- progress in millionths; NULL: none
    message    TEXT,
    attempt    INTEGER,             -- the attempt that reported the progress
    at         INTEGER,             -- when it was reported
    checkpoint BLOB,
    log_grant  INTEGER,             -- the grant that last wrote to the log
    written    INTEGER,             -- the number of bytes that it wrote
    log_end    INTEGER NOT NULL DEFAULT 0 -- the position after the last line
) STRICT;

-- The log of each task, with a row for each report that had lines. See `LogChunk` in dtq-core.
CREATE TABLE log (
    task     INTEGER NOT NULL, -- tasks.seq
    position INTEGER NOT NULL,
    at       INTEGER NOT NULL,
    attempt  INTEGER NOT NULL,
    content  TEXT    NOT NULL,
    PRIMARY KEY (task, position)
) STRICT, WITHOUT ROWID;

-- Workflows that have started or have got a signal. `History` in store/workflows.rs describes the counters.
CREATE TABLE workflows (
    task       INTEGER PRIMARY KEY, -- tasks.seq
    queue      INTEGER NOT NULL,    -- queues.id
    writes     INTEGER NOT NULL DEFAULT 0,
    wakes      INTEGER NOT NULL DEFAULT 0,
    signals    INTEGER NOT NULL DEFAULT 0,
    handled    INTEGER NOT NULL DEFAULT 0, -- how many signals were read
    unreadable INTEGER NOT NULL DEFAULT 0, -- 1: it has signals that a worker could not read
    closed     INTEGER NOT NULL DEFAULT 0, -- 1: it refuses signals
    waits      TEXT,                       -- while it is suspended: what it waits for
    timer      INTEGER,                    -- its due time, if it has started and has one. It is 0 if the workflow is
                                           -- due and its cancellation was requested, because a pause does not stop it.
    awaited_signals TEXT NOT NULL DEFAULT '[]' -- JSON, see `AdvanceRequest::awaited_signals`
) STRICT;
CREATE INDEX workflows_by_timer ON workflows (queue, timer, task) WHERE timer IS NOT NULL;
CREATE INDEX workflows_with_unreadable ON workflows (queue) WHERE unreadable = 1;

-- The history of each workflow. Entries can be large, and a search in a WITHOUT ROWID table would read each one that it
-- passes.
CREATE TABLE history (
    task  INTEGER NOT NULL, -- tasks.seq
    n     INTEGER NOT NULL, -- the position, from 0
    at    INTEGER NOT NULL,
    nonce INTEGER NOT NULL, -- tells it from other entries that had this position, before a replacement
    entry TEXT    NOT NULL, -- JSON: `HistoryEntry` in store/workflows.rs
    PRIMARY KEY (task, n)
) STRICT;

-- The unfinished tasks of steps.
CREATE TABLE steps (
    seq      INTEGER PRIMARY KEY,
    workflow INTEGER NOT NULL, -- tasks.seq
    number   INTEGER NOT NULL CHECK (number BETWEEN 0 AND 0xffffffff),
    part     INTEGER CHECK (part BETWEEN 0 AND 0xffffffff), -- the position of one of many tasks
    task     INTEGER NOT NULL, -- tasks.seq
    shared   INTEGER NOT NULL, -- 1: the step did not create the task, but waits for it
    pivot    INTEGER NOT NULL, -- 1: its success commits the workflow
    dropped  INTEGER NOT NULL DEFAULT 0 -- 1: the step has dropped the task, and waits for its cancellation
) STRICT;
CREATE INDEX steps_of_workflow ON steps (workflow, number);
CREATE INDEX steps_of_task ON steps (task, seq);

-- The step that created a task. The row is deleted with the task.
CREATE TABLE parents (
    task     INTEGER PRIMARY KEY, -- tasks.seq
    queue    INTEGER NOT NULL,    -- queues.id of the task
    workflow TEXT    NOT NULL,    -- its id
    number   INTEGER NOT NULL,
    check_at INTEGER              -- of a kept step: see kept_steps.rs
) STRICT;
CREATE INDEX parents_by_check ON parents (queue, check_at) WHERE check_at IS NOT NULL;

-- Running tasks whose cancellation was requested, in the order of the requests.
CREATE TABLE cancellations (
    task     INTEGER PRIMARY KEY, -- tasks.seq
    queue    INTEGER NOT NULL,    -- queues.id
    sequence INTEGER NOT NULL     -- see queue_states.sequence
) STRICT;
CREATE INDEX cancellations_in_order ON cancellations (queue, sequence);

-- Work that is done at most once per key.
CREATE TABLE once (
    seq        INTEGER PRIMARY KEY,
    queue      INTEGER NOT NULL, -- queues.id
    key        TEXT    NOT NULL,
    owner      TEXT    NOT NULL, -- the attempt that began it: '<tasks.seq>.<number of the grant>.<number of the run>'
    result     BLOB,             -- NULL while it is in progress
    expires_at INTEGER NOT NULL,
    step       TEXT              -- the id of the step that has stored the result, or of the workflow of an inline step
) STRICT;
CREATE INDEX once_by_step ON once (step) WHERE step IS NOT NULL;
CREATE UNIQUE INDEX once_by_key ON once (queue, key);
CREATE INDEX once_by_expiry ON once (queue, expires_at);

-- The rows of outboxes and the signals that were applied.
CREATE TABLE receipts (
    token      TEXT    NOT NULL PRIMARY KEY,
    queue      INTEGER NOT NULL, -- queues.id: the queue whose sweeps delete it
    at         INTEGER NOT NULL,
    expires_at INTEGER NOT NULL,
    hash       INTEGER           -- of the value of a signal with a key
) STRICT, WITHOUT ROWID;
CREATE INDEX receipts_by_expiry ON receipts (queue, expires_at);

-- At most one row: the id by which outboxes know this store.
CREATE TABLE identity (
    id TEXT NOT NULL PRIMARY KEY
) STRICT;

-- The latest report of each relay.
CREATE TABLE relays (
    id     TEXT    NOT NULL PRIMARY KEY,
    at     INTEGER NOT NULL,
    ttl_ms INTEGER NOT NULL,
    info   TEXT    NOT NULL -- JSON: `RelayInfo` in types/outbox.rs
) STRICT;

-- Limits by task name. A row stays as long as tasks of its name are parked.
CREATE TABLE limits (
    queue          INTEGER NOT NULL, -- queues.id
    name           TEXT    NOT NULL,
    declared       INTEGER,          -- the concurrency limit that workers declare; NULL: none
    setting        INTEGER,          -- an operator's override; -1: no limit; NULL: the declared limit applies
    declared_rate  TEXT,             -- the same for the rate: starts, seconds and burst
    rate           TEXT,             -- the same; '-1': no limit
    tat            INTEGER NOT NULL DEFAULT 0, -- as in `queue_states`
    rate_used_at   INTEGER NOT NULL DEFAULT 0, -- as in `queue_states`
    rate_interval  INTEGER NOT NULL DEFAULT 0, -- as in `queue_states`
    groups         TEXT,             -- of each group, by workers:
                                     -- concurrency (0: no limit) and rate (three zeros: none)
    batch_size     INTEGER,          -- see `DeclaredLimits` in store/manifest.rs
    priorities     INTEGER NOT NULL DEFAULT 0, -- a bit for each priority at which it may have groups with parked tasks
    rescore_after  TEXT,             -- while claims compute `round_robin.next_start` again: the last group that is done
    cooldown_until INTEGER NOT NULL DEFAULT 0, -- until when no task starts, because a service refused a call
    cooldown_ms    INTEGER NOT NULL DEFAULT 0, -- the length of that cooldown
    PRIMARY KEY (queue, name)
) STRICT, WITHOUT ROWID;

-- Ready tasks that have a group or a limit, or that a worker has skipped.
-- Their key in `tasks` has a bit set that sorts them after all ready tasks.
CREATE TABLE parked (
    queue INTEGER NOT NULL, -- queues.id
    lane  TEXT    NOT NULL, -- the name, or the name, a space and the group
    place INTEGER NOT NULL, -- the key without that bit
    task  INTEGER NOT NULL, -- tasks.seq
    PRIMARY KEY (queue, lane, place)
) STRICT, WITHOUT ROWID;

-- The rotations of groups. A row exists while the group has parked tasks with that priority.
CREATE TABLE round_robin (
    queue       INTEGER NOT NULL, -- queues.id
    name        TEXT    NOT NULL,
    grp         TEXT    NOT NULL,
    priority    INTEGER NOT NULL,
    parked      INTEGER NOT NULL, -- the number of these tasks
    next_start  INTEGER NOT NULL, -- from when the next one may start; the last possible instant if the group is paused
    sequence    INTEGER NOT NULL, -- the number of its latest start, or of its first task; see queue_states.sequence
    turn_worker TEXT,             -- workers.id of a worker that has only a part of its batch
    turn_left   INTEGER NOT NULL DEFAULT 0, -- how many tasks it lacks
    PRIMARY KEY (queue, name, grp, priority)
) STRICT, WITHOUT ROWID;
CREATE INDEX round_robin_order ON round_robin (queue, name, priority, next_start, sequence);
CREATE INDEX round_robin_by_size ON round_robin (queue, name, parked, grp);
CREATE INDEX round_robin_open ON round_robin (queue, name, priority, turn_worker, next_start)
    WHERE turn_worker IS NOT NULL;

-- The groups whose recent starts still count towards their rate.
CREATE TABLE group_rates (
    queue         INTEGER NOT NULL, -- queues.id
    scope         TEXT    NOT NULL, -- the task name, or '' if the queue has group limits
    grp           TEXT    NOT NULL,
    tat           INTEGER NOT NULL, -- these three: as in `queue_states`
    rate_used_at  INTEGER NOT NULL,
    rate_interval INTEGER NOT NULL,
    PRIMARY KEY (queue, scope, grp)
) STRICT, WITHOUT ROWID;
CREATE INDEX group_rates_by_tat ON group_rates (queue, tat);

-- The groups that start no task for a while, because a service refused a call.
CREATE TABLE group_cooldowns (
    queue          INTEGER NOT NULL, -- queues.id
    grp            TEXT    NOT NULL,
    scope          TEXT    NOT NULL, -- as in `group_rates`
    cooldown_until INTEGER NOT NULL,
    cooldown_ms    INTEGER NOT NULL, -- the length of the cooldown
    PRIMARY KEY (queue, grp, scope)
) STRICT, WITHOUT ROWID;
CREATE INDEX group_cooldowns_by_end ON group_cooldowns (queue, cooldown_until);

-- What operators have set for single groups.
CREATE TABLE group_overrides (
    queue     INTEGER NOT NULL, -- queues.id
    grp       TEXT    NOT NULL,
    json      TEXT    NOT NULL, -- format: override_text.rs
    paused_at INTEGER,          -- NULL while it is not paused
    PRIMARY KEY (queue, grp)
) STRICT, WITHOUT ROWID;
CREATE INDEX group_overrides_paused ON group_overrides (queue, paused_at) WHERE paused_at IS NOT NULL;

-- Schedules, with their origin and their next run.
CREATE TABLE schedules (
    seq            INTEGER PRIMARY KEY,
    queue          INTEGER NOT NULL, -- queues.id
    name           TEXT    NOT NULL,
    spec           TEXT    NOT NULL, -- the definition: schedule_text.rs
    payload        BLOB    NOT NULL,
    in_code        INTEGER NOT NULL, -- 1: declared by workers, 0: made by a client
    revision       INTEGER NOT NULL,
    paused         INTEGER NOT NULL,
    undeclared_at  INTEGER,          -- when no worker declared it any more
    declared_until INTEGER NOT NULL,
    since          INTEGER NOT NULL,
    planned_at     INTEGER NOT NULL, -- when its times were last derived from the clock
    next_at        INTEGER,          -- the next run; NULL until it is computed
    check_at       INTEGER,          -- when a worker checks it next; NULL while it is paused
    last_at        INTEGER,          -- the latest run that enqueued a task
    last_task      TEXT,             -- the id of its latest task, apart from backfills
    enqueued       INTEGER NOT NULL,
    skipped        INTEGER NOT NULL,
    progress       TEXT,             -- which periods have a task: schedule/periods.rs in dtq-core
    edits          TEXT,             -- the times that it was given since then: `Schedule::edits`
    recent_tasks   TEXT              -- the ids of its latest tasks, separated by spaces
) STRICT;
CREATE UNIQUE INDEX schedules_by_name ON schedules (queue, name);
CREATE INDEX schedules_by_check ON schedules (queue, check_at, name) WHERE check_at IS NOT NULL;

-- A row contains the events that one transaction wrote for a queue, or one worker event. The newest row of each log is
-- always kept.
CREATE TABLE events (
    seq   INTEGER PRIMARY KEY, -- the order in which several logs are merged
    queue INTEGER NOT NULL, -- queues.id, or 0 for worker events
    upto  INTEGER NOT NULL, -- the number of its last event in that log
    at    INTEGER NOT NULL,
    batch BLOB    NOT NULL  -- format: event_log.rs
) STRICT;
CREATE INDEX events_in_order ON events (queue, upto);

-- Manual actions, the latest of each queue.
CREATE TABLE audit (
    seq    INTEGER PRIMARY KEY AUTOINCREMENT, -- never reused: the position of a page
    queue  INTEGER NOT NULL, -- queues.id
    at     INTEGER NOT NULL,
    action TEXT    NOT NULL,
    target TEXT    NOT NULL,
    tasks  INTEGER NOT NULL, -- the number of tasks that changed
    actor  TEXT    NOT NULL,
    reason TEXT    NOT NULL
) STRICT;
CREATE INDEX audit_by_queue ON audit (queue, seq);

-- Workers with a heartbeat or a claim within the last day, and those that the record of a succeeded task names.
CREATE TABLE workers (
    seq         INTEGER PRIMARY KEY AUTOINCREMENT, -- never reused
    id          TEXT    NOT NULL UNIQUE,
    queues      TEXT    NOT NULL, -- names, separated by commas
    concurrency INTEGER NOT NULL,
    running     INTEGER NOT NULL,
    started_at  INTEGER,          -- NULL: no heartbeat yet, or the worker has stopped
    seen_at     INTEGER NOT NULL, -- its latest heartbeat
    expires_at  INTEGER NOT NULL, -- when that heartbeat expires
    active_at   INTEGER NOT NULL, -- a recent heartbeat or claim
    tasks       TEXT    NOT NULL DEFAULT '', -- the names of the tasks that it knows, separated by commas
    threads     INTEGER NOT NULL DEFAULT 0,
    busy_threads INTEGER NOT NULL DEFAULT 0,
    hanging     INTEGER NOT NULL DEFAULT 0,  -- slots held by functions that still run after their attempt ended
    stalled     TEXT,                        -- what it fails to do; NULL if it is not stalled
    version     TEXT    NOT NULL DEFAULT '', -- of its program
    manifest    TEXT    NOT NULL DEFAULT '', -- its hash
    longest     TEXT    NOT NULL DEFAULT '[]', -- its longest running tasks, as JSON
    named_until INTEGER NOT NULL DEFAULT 0   -- the latest end of a long retention among the tasks that it finished
) STRICT;
-- The numbers of workers begin where they keep their stored width.
INSERT INTO sqlite_sequence (name, seq) VALUES ('workers', 2147483648);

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
    at         INTEGER NOT NULL, -- the start of the interval
    expires_at INTEGER NOT NULL, -- when the interval leaves its span
    numbers    TEXT    NOT NULL, -- format: point_text.rs
    PRIMARY KEY (queue, span, task, at)
) STRICT, WITHOUT ROWID;
CREATE INDEX series_by_expiry ON series (expires_at);

-- One row: the start of the latest minute in which a process sampled the queues.
CREATE TABLE sampled (at INTEGER NOT NULL PRIMARY KEY) STRICT;
INSERT INTO sampled VALUES (-1);

-- The manifests that the store has recently asked a worker for.
CREATE TABLE manifests (
    hash         TEXT    NOT NULL PRIMARY KEY,
    requested_at INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

-- The current declarations. They decide between workers whose manifests differ.
CREATE TABLE declarations (
    subject     TEXT    NOT NULL PRIMARY KEY, -- `definition` or `schedule`, and a name
    value       TEXT    NOT NULL,             -- only compared
    stamp       INTEGER NOT NULL,             -- of the newest worker that has declared it
    declared_at INTEGER NOT NULL
) STRICT;
CREATE INDEX declarations_by_time ON declarations (declared_at);

-- The limits in the current manifests. The strictest of them are in `queues` and `limits`.
CREATE TABLE declared_limits (
    queue       TEXT    NOT NULL, -- the name
    manifest    TEXT    NOT NULL, -- its hash
    json        TEXT    NOT NULL, -- format: limit_format.rs
    declared_at INTEGER NOT NULL,
    PRIMARY KEY (queue, manifest)
) STRICT;

-- The definitions of tasks that workers have stored, for programs that enqueue tasks by name.
CREATE TABLE definitions (
    name TEXT NOT NULL PRIMARY KEY, -- the name of the task, or an alias
    json TEXT NOT NULL
) STRICT;

-- The login sessions of the dashboard. Each login deletes the expired ones.
CREATE TABLE sessions (
    owner TEXT NOT NULL, -- identifies the API key
    hash TEXT NOT NULL, -- of the session's token
    expires_at INTEGER NOT NULL,
    PRIMARY KEY (owner, hash)
) STRICT, WITHOUT ROWID;
