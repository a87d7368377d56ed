//! Finds the settings and conditions of a server that endanger tasks or slow them down.

use dtq_core::store::{StoreInfo, StoreWarning};

use super::url::Target;
use super::{shadowing, stalls};
use crate::engine::connection::Connection;
use crate::engine::transaction::View;
use crate::engine::values::params;
use crate::errors::{JobError, JobResult};

/// The settings that must not be `off`, with what happens otherwise.
const NEEDED: [(&str, &str); 4] = [
    ("fsync", "a power loss can corrupt the database"),
    ("full_page_writes", "a power loss can corrupt the database, unless its storage never writes partial pages"),
    ("synchronous_commit", "a crash of the server can lose the most recent acknowledged tasks"),
    ("autovacuum", "dtq's tables grow without limit"),
];

/// The number of transactions by which a snapshot must lag to count as old.
const OLD_SNAPSHOT: i64 = 20_000;

/// A table is bloated if it has this many dead rows, and five for each live one. A task leaves two before it finishes.
const DEAD_ROWS: i64 = 100_000;

pub(super) fn warnings(conn: &Connection, target: &Target) -> JobResult<Vec<StoreWarning>> {
    ensure_one_outbox(conn, target)?;
    let checks = || {
        [
            durability(conn),
            conn.query_all(&shadowing::query(&target.options.schema), (), |row| row.get(0)),
            unrelayed_rows(conn, target),
            connections(conn, target),
            old_snapshots(conn),
            bloat(conn, target),
            blockers(conn, target),
        ]
    };
    conn.prefetch_together(checks)?;
    let found: Vec<_> = checks().into_iter().collect::<JobResult<_>>()?;
    Ok(found.into_iter().flatten().chain(stalls::long_holds(conn, target)?).map(StoreWarning::new).collect())
}

pub(super) fn describe(view: &View<'_>, target: &Target) -> JobResult<StoreInfo> {
    let conn = view.conn;
    let names = ["fsync", "synchronous_commit", "synchronous_standby_names", "max_connections"];
    let mut settings = conn.read_each(&names, |&name| Ok((name, setting(conn, name)?)))?;
    settings.retain(|(_, value)| !value.is_empty());

    let sql = "SELECT CAST(coalesce(sum(pg_total_relation_size(oid)), 0) AS text) FROM pg_class
               WHERE relnamespace = CAST(?1 AS regnamespace) AND relkind = 'r'";
    settings.push(("size_bytes", conn.query_one(sql, [target.quoted_schema()], |row| row.get(0))?));
    settings.extend((!target.options.separate_outbox).then(|| ("outbox", target.qualify("dtq_outbox"))));
    let version = setting(conn, "server_version")?.split(' ').next().unwrap_or_default().to_owned();
    Ok(StoreInfo { product: "Postgres", version, now: view.now, settings })
}

fn setting(conn: &Connection, name: &str) -> JobResult<String> {
    conn.query_one("SELECT current_setting(?1)", [name], |row| row.get(0))
}

fn durability(conn: &Connection) -> JobResult<Vec<String>> {
    let problems = conn.read_each(&NEEDED, |(name, consequence)| {
        Ok((setting(conn, name)? == "off").then(|| format!("{name} is off: {consequence}; set it to on")))
    })?;
    Ok(problems.into_iter().flatten().collect())
}

fn connections(conn: &Connection, target: &Target) -> JobResult<Vec<String>> {
    let sql = "WITH clients AS (SELECT usename, datname FROM pg_stat_activity WHERE datname IS NOT NULL AND usename IS NOT NULL)
        SELECT what, used, most FROM (
            SELECT 'max_connections' AS what, (SELECT count(*) FROM clients) AS used,
                CAST(current_setting('max_connections') AS int) - CAST(current_setting('superuser_reserved_connections') AS int) AS most
            UNION ALL SELECT 'the connection limit of this user', (SELECT count(*) FROM clients WHERE usename = rolname), rolconnlimit
                FROM pg_roles WHERE rolname = session_user
            UNION ALL SELECT 'the connection limit of this database', (SELECT count(*) FROM clients WHERE datname = own.datname), datconnlimit
                FROM pg_database AS own WHERE datname = current_database()
        ) AS all_limits WHERE most >= 0 AND most - used < ?1";
    let needed = target.options.pool_size + 1;
    conn.query_all(sql, [needed], |row| {
        let (limit, used, most): (String, i64, i64) = (row.get(0)?, row.get(1)?, row.get(2)?);
        Ok(format!(
            "{used} of {most} connections are in use, and another worker needs up to {needed}; raise {limit}, lower \
             pool_size in the URL, or use a pooler"
        ))
    })
}

/// The age is counted in transactions, because an ordinary user cannot see when those of others began. Every snapshot is as old as
/// the oldest transaction that has written, so such a transaction gets one more, and is the one that is named.
fn old_snapshots(conn: &Connection) -> JobResult<Vec<String>> {
    let sql = "SELECT holder, lag FROM (
            SELECT format('process %s (user %s, application %L)', pid, usename, application_name) AS holder,
                greatest(age(backend_xmin), age(backend_xid) + 1) AS lag
                FROM pg_stat_activity WHERE usename IS NOT NULL AND (coalesce(datname = current_database(), true) OR backend_xid IS NOT NULL)
            UNION ALL SELECT format('the replication slot %s', slot_name), age(xmin) FROM pg_replication_slots
            UNION ALL SELECT format('the prepared transaction %L', gid), age(transaction) + 1 FROM pg_prepared_xacts
        ) AS holders WHERE lag > ?1 ORDER BY lag DESC LIMIT 1";
    conn.query_all(sql, [OLD_SNAPSHOT], |row| {
        let (holder, lag): (String, i64) = (row.get(0)?, row.get(1)?);
        Ok(format!(
            "{holder} holds a snapshot that is {lag} transactions old: vacuum cannot remove newer dead rows, so dtq's \
             tables grow and claims slow down; end its transaction, or let its replica catch up"
        ))
    })
}

fn bloat(conn: &Connection, target: &Target) -> JobResult<Vec<String>> {
    let sql = "SELECT relname, pg_stat_get_dead_tuples(oid), pg_stat_get_live_tuples(oid) FROM pg_class
               WHERE relnamespace = CAST(?1 AS regnamespace) AND relkind = 'r'
               AND pg_stat_get_dead_tuples(oid) > greatest(?2, 5 * pg_stat_get_live_tuples(oid)) ORDER BY 2 DESC LIMIT 1";
    conn.query_all(sql, params![target.quoted_schema(), DEAD_ROWS], |row| {
        let (table, dead, live): (_, i64, i64) = (target.qualify(&row.get::<String>(0)?), row.get(1)?, row.get(2)?);
        Ok(format!(
            "the table {table} has {dead} dead rows and {live} live ones; if this lasts for minutes, end old \
             transactions, check that autovacuum keeps up, and run VACUUM {table}"
        ))
    })
}

/// Finds sessions that lock a whole table against writes.
fn blockers(conn: &Connection, target: &Target) -> JobResult<Vec<String>> {
    let sql = "SELECT coalesce(pid, 0), min(CAST(relname AS text)) FROM pg_locks JOIN pg_class ON oid = relation
               WHERE relnamespace = CAST(?1 AS regnamespace) AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
               AND locktype = 'relation' AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
               GROUP BY pid";
    conn.query_all(sql, [target.quoted_schema()], |row| {
        let (process, table): (i64, _) = (row.get(0)?, target.qualify(&row.get::<String>(1)?));
        Ok(format!("process {process} locks {table}, so dtq cannot write to it; wait for its transaction, or end it"))
    })
}

/// Returns an error if the store uses its built-in outbox although it owns one of the application, as after an import. That one's
/// rows would never be relayed, and `first_time` would forget its keys.
///
/// Only the store's own record decides. Reading a relation in another schema could run its owner's code with the rights of dtq's user.
fn ensure_one_outbox(conn: &Connection, target: &Target) -> JobResult<()> {
    if !target.options.separate_outbox && conn.exists("SELECT 1 FROM identity WHERE has_postgres_outbox = 1", ())? {
        return Err(JobError::Unusable(
            "the application already has its own outbox for this store; keep `app.outbox` and add separate_outbox=true to the URL \
             of every program, or follow \"Switching to the built-in outbox\" in the book"
                .into(),
        ));
    }
    Ok(())
}

/// Finds rows in the built-in outbox for which there is no relay to report them.
fn unrelayed_rows(conn: &Connection, target: &Target) -> JobResult<Vec<String>> {
    let (table, is_separate) = (target.qualify("dtq_outbox"), target.options.separate_outbox);
    let sql = format!(
        "SELECT count(*) FROM {table} WHERE ?1 = 1 OR created_at < now() - interval '1 minute'
         AND NOT EXISTS (SELECT 1 FROM relays WHERE at + ttl_ms > date_part('epoch', now()) * 1000) HAVING count(*) > 0"
    );
    let remedy = if is_separate {
        "a program lacks separate_outbox=true: correct its URL, and move the rows to your own outbox"
    } else {
        "they are enqueued once a worker runs"
    };
    conn.query_all(&sql, [is_separate], |row| {
        Ok(format!("rows are waiting in {table} ({}); {remedy}", row.get::<i64>(0)?))
    })
}
