//! The SQL of the outbox and the inbox, for each supported database.
//!
//! The application inserts rows into the outbox, and a relay sends them to the store. A row is in one of three states:
//!
//! | state | `due_at` | `error` |
//! |---|---|---|
//! | new | `-infinity` on Postgres, 0 on SQLite | null |
//! | accepted by the store | when a relay sends it again | null |
//! | failing | its next retry | the reason |
//!
//! The `token` column is the row's random id.
//!
//! `postgres.sql` and `sqlite.sql` define the tables. `outbox/table.rs` in `dtq-runtime` runs the statements.

/// The kind of the application's database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Dialect {
    /// PostgreSQL 13 or later.
    Postgres,
    /// SQLite 3.38 or later.
    Sqlite,
}

impl Dialect {
    /// Returns the statements that create the `dtq_outbox`, `dtq_outbox_owner` and `dtq_inbox` tables unless they
    /// exist. Put them in a migration of the application.
    pub const fn schema(self) -> &'static str {
        match self {
            Self::Postgres => include_str!("postgres.sql"),
            Self::Sqlite => include_str!("sqlite.sql"),
        }
    }

    /// Returns the SQL statements for the outbox tables.
    #[doc(hidden)]
    pub fn statements(self) -> &'static Statements {
        match self {
            Self::Postgres => &POSTGRES,
            Self::Sqlite => &SQLITE,
        }
    }
}

/// Each statement has one parameter, a JSON text, and returns at most one text column. So a driver needs to know no
/// other types. A statement that needs no input still mentions the parameter. Durations are in seconds.
pub struct Statements {
    /// Takes a list of `[queue, task, payload, options]`, and inserts these rows in order.
    pub insert: &'static str,
    /// Takes `{queues: [name], row_size, batch_size}`. Returns the first due rows that are not locked, except for these
    /// queues, until there are [`BATCH`](super::BATCH) or they have `batch_size` bytes.
    ///
    /// Each is `[token, seq, age, error, queue, task, payload, options]`. A row above `row_size` bytes lacks the last
    /// three. The age is capped at 1e10 seconds, in case `created_at` is absurd.
    ///
    /// The result is hexadecimal, because some databases accept text that is not UTF-8, and a driver would reject the
    /// whole batch for it.
    pub read_due: &'static str,
    /// Takes any value. Returns the owner as `[store, location]`, if there is one.
    pub read_owner: &'static str,
    /// Takes `[store, location]`, and makes that store the owner unless there is one.
    pub insert_owner: &'static str,
    /// Takes `{token: [delay, error]}`. Sets the error of these rows, makes them due after the delay, and returns their
    /// ids.
    pub postpone: &'static str,
    /// Takes a list of row ids. Deletes these rows, and returns their ids.
    pub delete: &'static str,
    /// Takes any value. Returns `[new rows, age of the oldest one, failing rows, error of the newest failing row]`, in
    /// hexadecimal like [`Statements::read_due`].
    pub count: &'static str,
    /// Takes any value. Returns rows if statements are waiting for a lock on the outbox or the inbox. Needs no lock
    /// itself.
    pub find_lock_waits: &'static str,
    /// Takes any value. Returns a row if row-level security applies to the relay's statements on the outbox.
    pub find_row_security: &'static str,
    /// Takes `[keys, retention]`, and inserts and returns the keys that are not in the inbox.
    pub insert_key: &'static str,
    /// Takes a number. Deletes at most that many expired keys, and returns a row for each.
    pub delete_expired_keys: &'static str,
}

// Relays skip locked rows, so that they neither wait for each other nor deadlock. A subquery around the parameter
// parses it only once. With `<> ALL` instead of `jsonb_exists`, the planner may choose a full scan.
//
// These statements run with the application's search path, where another role may be able to create functions and
// operators. One that fits the arguments better than the built-in one would win (CVE-2018-1058). So each call has exact
// types, or is qualified.
const POSTGRES: Statements = Statements {
    insert: "INSERT INTO dtq_outbox (queue, task, payload, options)
        SELECT r->>0, r->>1, r->>2, r->>3 FROM json_array_elements($1::text::json) WITH ORDINALITY AS a (r, n)
        ORDER BY n",
    // `due` selects the candidates, and `sized` marks those within `row_size`. The running total `bytes_before` then
    // ends the batch. An oversized row adds nothing to that total (`size * fits`), because its content is not returned.
    //
    // Rows that a transaction is changing cannot be postponed, so they would fill every batch unless they were skipped.
    // The lock is shared, so that one relay does not overtake another. Locking writes WAL, so the statement turns off
    // `synchronous_commit`.
    //
    // The application writes these columns, so `left` bounds those that `size` does not count. A valid queue name is
    // never cut. A `SQL_ASCII` database may contain invalid UTF-8, which a conversion to `UTF8` would reject, so its
    // bytes stay unchanged.
    read_due: "WITH due AS (
            SELECT *, least(greatest(extract(epoch FROM now()) - extract(epoch FROM created_at), 0), 1e10) AS age,
                octet_length(task)::bigint + octet_length(payload) + octet_length(options) AS size
            FROM dtq_outbox
            WHERE due_at <= now() AND NOT jsonb_exists((SELECT $1::text::jsonb -> text 'queues'), left(queue, 100))
                AND (SELECT pg_catalog.set_config('synchronous_commit', 'off', true)) IS NOT NULL
            ORDER BY due_at, seq LIMIT 128 FOR SHARE SKIP LOCKED
        ), sized AS (
            SELECT *, size::numeric <= (SELECT ($1::text::jsonb ->> text 'row_size')::numeric) AS fits FROM due
        )
        SELECT encode(pg_catalog.convert_to(
            CASE WHEN fits
                THEN pg_catalog.json_build_array(token, seq, age, left(error, 10000), left(queue, 100),
                                                 task, payload, options)
                ELSE pg_catalog.json_build_array(token, seq, age, left(error, 10000), left(queue, 100)) END::text,
            CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END), 'hex')
        FROM (SELECT *, sum(size * fits::int) OVER (ORDER BY due_at, seq) - (size * fits::int)::numeric AS bytes_before
            FROM sized) AS batch
        WHERE bytes_before < (SELECT ($1::text::jsonb ->> text 'batch_size')::numeric)
        ORDER BY due_at, seq",
    read_owner: "SELECT pg_catalog.json_build_array(store, location)::text FROM dtq_outbox_owner
                 WHERE $1::text IS NOT NULL",
    insert_owner: "INSERT INTO dtq_outbox_owner VALUES (1, $1::text::json ->> 0, $1::text::json ->> 1)
        ON CONFLICT DO NOTHING RETURNING store",
    postpone: "UPDATE dtq_outbox
        SET due_at = now() + ((SELECT $1::text::jsonb) -> token::text ->> 0)::float8 * interval '1 second',
            error = (SELECT $1::text::jsonb) -> token::text ->> 1
        WHERE token = ANY (ARRAY(SELECT token FROM dtq_outbox
            WHERE token = ANY (ARRAY(SELECT jsonb_object_keys($1::text::jsonb)::uuid)) FOR UPDATE SKIP LOCKED))
        RETURNING token::text",
    delete: "DELETE FROM dtq_outbox
        WHERE token = ANY (ARRAY(SELECT token FROM dtq_outbox
            WHERE token = ANY (ARRAY(SELECT jsonb_array_elements_text($1::text::jsonb)::uuid)) FOR UPDATE SKIP LOCKED))
        RETURNING token::text",
    count: "SELECT encode(pg_catalog.convert_to(
            pg_catalog.json_build_array(pending,
                least(greatest(extract(epoch FROM now()) - extract(epoch FROM oldest), 0), 1e10), failing,
                CASE WHEN failing > 0 THEN (SELECT left(error, 10000) FROM dtq_outbox WHERE seq = newest LIMIT 1) END
            )::text,
            CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END), 'hex')
        FROM (SELECT count(*) FILTER (WHERE due_at = '-infinity') AS pending,
                min(created_at) FILTER (WHERE due_at = '-infinity') AS oldest,
                pg_catalog.count(error) AS failing, max(seq) FILTER (WHERE error IS NOT NULL) AS newest
            FROM dtq_outbox) AS counts
        WHERE $1::text IS NOT NULL",
    find_lock_waits: "SELECT $1::text FROM pg_locks
        WHERE NOT granted AND relation IN (to_regclass('dtq_outbox')::oid, to_regclass('dtq_inbox')::oid) LIMIT 1",
    find_row_security: "SELECT $1::text WHERE row_security_active('dtq_outbox')",
    insert_key: "INSERT INTO dtq_inbox (key, expires_at)
        SELECT json_array_elements_text($1::text::json -> 0),
            now() + ($1::text::json ->> 1)::float8 * interval '1 second'
        ON CONFLICT DO NOTHING RETURNING key",
    delete_expired_keys: "DELETE FROM dtq_inbox
        WHERE key = ANY (ARRAY(SELECT key FROM dtq_inbox WHERE expires_at <= now()
            ORDER BY expires_at LIMIT $1::text::int FOR UPDATE SKIP LOCKED))
        RETURNING ''::text",
};

/// Joins the parts of a statement with the current time in seconds between them. `unixepoch('subsec')` would need
/// SQLite 3.42, so this converts the Julian day: 2440587.5 is the Unix epoch, and a day has 86400 seconds.
macro_rules! with_now {
    ($first:literal $(NOW $rest:literal)+) => {
        concat!($first $(, " ((julianday('now') - 2440587.5) * 86400) ", $rest)+)
    };
}

// On SQLite, a statement waits for a lock only up to the busy timeout.
const SQLITE: Statements = Statements {
    insert: "INSERT INTO dtq_outbox (queue, task, payload, options)
        SELECT value ->> 0, value ->> 1, value ->> 2, value ->> 3 FROM json_each(?1) ORDER BY key",
    // See the Postgres statement.
    read_due: with_now!(
        "WITH due AS (
            SELECT seq, due_at, length(CAST(task || payload || options AS BLOB)) AS size
            FROM dtq_outbox WHERE due_at <=" NOW "AND queue NOT IN (SELECT value FROM json_each(?1, '$.queues'))
            ORDER BY due_at, seq LIMIT 128
        ), sized AS (
            SELECT *, size <= ?1 ->> 'row_size' AS fits FROM due
        ), batch AS (
            SELECT seq, fits, sum(size * fits) OVER (ORDER BY due_at, seq) - size * fits AS bytes_before FROM sized
        )
        SELECT hex(CASE WHEN fits THEN json_array(token, seq, age, error, substr(queue, 1, 100), task, payload, options)
            ELSE json_array(token, seq, age, error, substr(queue, 1, 100)) END)
        FROM batch CROSS JOIN (SELECT *, min(max(" NOW "- created_at, 0), 1e10) AS age FROM dtq_outbox) USING (seq)
        WHERE bytes_before < ?1 ->> 'batch_size'
        ORDER BY due_at, seq"
    ),
    read_owner: "SELECT json_array(store, location) FROM dtq_outbox_owner WHERE ?1 IS NOT NULL",
    insert_owner: "INSERT INTO dtq_outbox_owner VALUES (1, ?1 ->> 0, ?1 ->> 1) ON CONFLICT DO NOTHING RETURNING store",
    postpone: with_now!(
        "UPDATE dtq_outbox SET due_at =" NOW "+ (value ->> 0), error = value ->> 1
        FROM json_each(?1) WHERE token = key RETURNING token"
    ),
    delete: "DELETE FROM dtq_outbox WHERE token IN (SELECT value FROM json_each(?1)) RETURNING token",
    count: with_now!(
        "SELECT hex(json_array(pending, min(max(coalesce(" NOW "- oldest, 0), 0), 1e10),
            failing, (SELECT error FROM dtq_outbox WHERE seq = newest)))
        FROM (SELECT count(*) FILTER (WHERE due_at = 0) AS pending, min(created_at) FILTER (WHERE due_at = 0) AS oldest,
                count(error) AS failing, max(seq) FILTER (WHERE error IS NOT NULL) AS newest
            FROM dtq_outbox)
        WHERE ?1 IS NOT NULL"
    ),
    find_lock_waits: "SELECT ?1 WHERE false",
    find_row_security: "SELECT ?1 WHERE false",
    // Without `WHERE true`, SQLite would parse `ON CONFLICT` as the start of a join condition.
    insert_key: with_now!(
        "INSERT INTO dtq_inbox (key, expires_at) SELECT value," NOW "+ (?1 ->> 1) FROM json_each(?1, '$[0]') WHERE true
        ON CONFLICT DO NOTHING RETURNING key"
    ),
    delete_expired_keys: with_now!(
        "DELETE FROM dtq_inbox
        WHERE key IN (SELECT key FROM dtq_inbox WHERE expires_at <=" NOW "ORDER BY expires_at LIMIT CAST(?1 AS INTEGER))
        RETURNING ''"
    ),
};

// The limit in `read_due`. With a parameter in its place, Postgres would plan for a tenth of the table.
const _: () = assert!(super::BATCH == 128);
