PRAGMA auto_vacuum = 0;
PRAGMA journal_mode = wal;
PRAGMA user_version = 0;
PRAGMA application_id = 0;
BEGIN;
CREATE TABLE dtq_outbox (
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
CREATE INDEX dtq_outbox_due ON dtq_outbox (due_at, seq);
CREATE TABLE dtq_outbox_owner (
    id       INTEGER PRIMARY KEY CHECK (id = 1),
    store    TEXT NOT NULL,
    location TEXT NOT NULL
) STRICT;
CREATE TABLE dtq_inbox (
    key        TEXT NOT NULL PRIMARY KEY,
    expires_at REAL NOT NULL
) STRICT, WITHOUT ROWID;
CREATE INDEX dtq_inbox_expiry ON dtq_inbox (expires_at);
INSERT INTO dtq_outbox VALUES (1, '6d01c205eb9c1ad72fd4dfaec8786aa1', 1767226200.0550032, 1767226261.127986, NULL, 'default', 'work', '{"resolved":{"priority":5,"policy":{"max_attempts":30,"max_crashes":5,"timeout_ms":null,"retention_ms":3600000,"ttl_ms":null,"dead_letter":true,"workflow":false}}}', '{"name":"relayed","act":"Succeeds"}');
INSERT INTO dtq_outbox VALUES (2, '2dcde65ab4d66d99f2b4880e8222c950', 1767228600.0219896, 0.0, NULL, 'default', 'work', '{"resolved":{"priority":5,"policy":{"max_attempts":30,"max_crashes":5,"timeout_ms":null,"retention_ms":3600000,"ttl_ms":null,"dead_letter":true,"workflow":false}}}', '{"name":"in the outbox","act":"Succeeds"}');
INSERT INTO dtq_outbox_owner VALUES (1, '66f28278a7aa443cabaf60329296d174', 'redis://***@127.0.0.1:17035 with the prefix dtq on example');
COMMIT;
