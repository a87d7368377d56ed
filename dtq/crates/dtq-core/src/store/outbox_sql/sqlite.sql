-- Tasks that transactions have committed. A relay deletes each row about a minute after the store accepted it.
-- Times are seconds since 1970.
CREATE TABLE IF NOT EXISTS dtq_outbox (
    seq        INTEGER PRIMARY KEY,
    token      TEXT NOT NULL UNIQUE DEFAULT (lower(hex(randomblob(16))))
               CHECK (length(token) = 32 AND length(CAST(token AS BLOB)) = 32 AND token NOT GLOB '*[^0-9a-f]*'),
    created_at REAL NOT NULL DEFAULT ((julianday('now') - 2440587.5) * 86400),
    due_at     REAL NOT NULL DEFAULT 0,    -- when a relay sends the row next
    error      TEXT,                       -- why the row could not be applied
    queue      TEXT NOT NULL,
    task       TEXT NOT NULL,
    options    TEXT NOT NULL DEFAULT '{}', -- JSON
    payload    TEXT NOT NULL               -- JSON
) STRICT;
CREATE INDEX IF NOT EXISTS dtq_outbox_due ON dtq_outbox (due_at, seq);

-- The store to which the outbox belongs. The first relay inserts the only row.
CREATE TABLE IF NOT EXISTS dtq_outbox_owner (
    id       INTEGER PRIMARY KEY CHECK (id = 1),
    store    TEXT NOT NULL,
    location TEXT NOT NULL
) STRICT;

-- The keys of `first_time`. A relay deletes the expired ones.
CREATE TABLE IF NOT EXISTS dtq_inbox (
    key        TEXT NOT NULL PRIMARY KEY,
    expires_at REAL NOT NULL
) STRICT, WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS dtq_inbox_expiry ON dtq_inbox (expires_at);
