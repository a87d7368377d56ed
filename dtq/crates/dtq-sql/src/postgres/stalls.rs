//! Finds and ends the transactions of processes that have stalled while they hold a lock.
//!
//! The server ends such a transaction by itself between two statements. It has no timeout for a statement that has arrived in part,
//! or for a reply that nobody reads from a Unix socket. In these cases, a process that waits for the lock ends the holder's session.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::url::Target;
use crate::engine::connection::Connection;
use crate::engine::needs::Lock;
use crate::engine::values::params;
use crate::errors::JobResult;
use crate::task_format::{millis, queue_name};
use dtq_postgres::PostgresOptions;

/// The sessions that hold the locks whose keys are in `?1`, with the position of each key from 1.
const HOLDERS: &str = "FROM unnest(CAST(string_to_array(?1, ' ') AS bigint[])) WITH ORDINALITY AS wanted(key, position)
    JOIN pg_locks ON key = (CAST(classid AS bigint) << 32 | CAST(objid AS bigint)) JOIN pg_stat_activity USING (pid)
    WHERE locktype = 'advisory' AND objsubid = 1 AND granted AND datname = current_database()";

/// A transaction that holds a queue's lock for this long is reported.
const LONG_HOLD: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the time after which a call no longer tries to get its locks.
pub(super) fn max_wait(options: &PostgresOptions) -> Duration {
    options.response_timeout / 10 * 8
}

/// Returns how long a call waits for a lock before it checks whether the holder has stalled.
pub(super) fn lock_timeout(options: &PostgresOptions) -> Duration {
    max_wait(options).min((options.stall_timeout / 8).saturating_mul(9))
}

/// Ends the sessions that hold one of the locks and have waited too long for their clients. The server hides the waits of other
/// users, unless this one may read all statistics.
pub(super) fn end_stalled(conn: &Connection, target: &Target, locks: &BTreeSet<Lock>) -> JobResult<()> {
    let sql = format!(
        "SELECT pid, application_name, CAST(pg_terminate_backend(pid) AS int) {HOLDERS}
         AND wait_event_type = 'Client' AND date_part('epoch', clock_timestamp() - state_change) * 1000 > ?2"
    );
    let params = params![target.lock_keys(locks), millis(target.options.stall_timeout)];
    for (pid, application) in conn.query_all(&sql, params, |row| Ok((row.get::<i64>(0)?, row.get::<String>(1)?)))? {
        tracing::warn!(pid, application, "ended a Postgres session whose client had stalled while it held a lock");
    }
    Ok(())
}

/// Describes the transactions that keep a queue locked. It watches them, because the server hides when those of other users began.
pub(super) fn long_holds(conn: &Connection, target: &Target) -> JobResult<Vec<String>> {
    let locks =
        conn.query_all("SELECT name FROM queues", (), |row| Ok(Lock::Queue(queue_name(&row.get::<String>(0)?)?)))?;
    let sql = format!(
        "SELECT position, pid, format('user %s, application %L', usename, application_name), virtualtransaction {HOLDERS}"
    );
    // The second parameter keeps the transaction from using its earlier result again.
    let sample = |after: Duration| -> JobResult<Vec<(u64, i64, String, String)>> {
        conn.query_all(&sql, params![target.lock_keys(&locks), millis(after)], |row| {
            Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?))
        })
    };

    let began = Instant::now();
    let mut holds = sample(Duration::ZERO)?;
    while !holds.is_empty() && began.elapsed() < LONG_HOLD {
        std::thread::sleep(SAMPLE_INTERVAL);
        let current = sample(began.elapsed())?;
        holds.retain(|hold| current.contains(hold));
    }
    let describe = |(position, pid, owner, _)| {
        format!(
            "process {pid} ({owner}) has held the lock of {} for more than a second; if this lasts, run \
             SELECT pg_terminate_backend({pid}), which loses no accepted task",
            locks[position as usize - 1]
        )
    };
    Ok(holds.into_iter().map(describe).collect())
}
