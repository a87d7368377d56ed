-- Tasks that transactions have committed. A relay deletes each row about a minute after the store accepted it.
CREATE TABLE IF NOT EXISTS dtq_outbox (
    token      uuid        PRIMARY KEY DEFAULT gen_random_uuid(),
    seq        bigint      GENERATED ALWAYS AS IDENTITY,
    created_at timestamptz NOT NULL DEFAULT statement_timestamp(),
    due_at     timestamptz NOT NULL DEFAULT '-infinity', -- when a relay sends the row next
    error      text,                                     -- why the row could not be applied
    queue      text        NOT NULL,
    task       text        NOT NULL,
    options    text        NOT NULL DEFAULT '{}',        -- JSON
    payload    text        NOT NULL                      -- JSON
);
CREATE INDEX IF NOT EXISTS dtq_outbox_due ON dtq_outbox (due_at, seq);

-- The store to which the outbox belongs. The first relay inserts the only row.
CREATE TABLE IF NOT EXISTS dtq_outbox_owner (
    id       integer PRIMARY KEY CHECK (id = 1),
    store    text    NOT NULL,
    location text    NOT NULL
);

-- The keys of `first_time`. A relay deletes the expired ones.
CREATE TABLE IF NOT EXISTS dtq_inbox (
    key        text        PRIMARY KEY,
    expires_at timestamptz NOT NULL
);
CREATE INDEX IF NOT EXISTS dtq_inbox_expiry ON dtq_inbox (expires_at);
