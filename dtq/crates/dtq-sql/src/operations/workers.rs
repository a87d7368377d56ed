//! `heartbeat`, `deregister_worker`, `workers`: the registered workers.

use std::time::Duration;

use dtq_core::store::Heartbeat;
use dtq_core::types::{EventKind, NonExhaustive, ProgramVersion, QueueName, Timestamp, WorkerId, WorkerInfo};
use rusqlite::{Connection, OptionalExtension, Row, params};

use crate::engine::reader::View;
use crate::engine::transaction::Txn;
use crate::errors::{JobError, JobResult};
use crate::task_format::{millis, queue_name};

/// How long the row of a worker that is gone is kept. It is longer than any lease, so all its tasks were reclaimed
/// before.
const WORKER_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Stores a heartbeat and returns its time. Sets the worker's start if no earlier heartbeat is current.
pub(super) fn heartbeat(txn: &mut Txn<'_>, heartbeat: &Heartbeat) -> JobResult<Timestamp> {
    let Heartbeat { worker, ttl, info, .. } = heartbeat;
    let now = txn.now.as_millis();
    delete_old(txn.conn, now)?;
    let seq = extend_timeout(txn.conn, txn.now, worker, *ttl)?;
    let Some(worker) = info else { return Ok(txn.now) };

    let known = "SELECT started_at FROM workers WHERE seq = ?1 AND expires_at > ?2";
    let known = txn.conn.prepare_cached(known)?.query_row([seq, now], |row| row.get::<_, Option<i64>>(0)).optional()?;
    let started_at = known.flatten();
    if started_at.is_none() && !worker.version.is_empty() {
        record_version(txn, seq, &worker.version)?;
    }
    let queues = worker.queues.iter().map(QueueName::as_str).collect::<Vec<_>>().join(",");
    let expires_at = now.saturating_add(millis(*ttl));
    let sql = "UPDATE workers SET queues = ?2, concurrency = ?3, running = ?4, started_at = ?5, seen_at = ?6,
               expires_at = ?7, tasks = ?8, hanging = ?9, version = ?10, longest = ?11, stalled = ?12
               WHERE seq = ?1";
    let since = started_at.unwrap_or(now);
    let tasks = worker.tasks.join(",");
    let WorkerInfo { concurrency, running, hanging, version, stalled, .. } = worker;
    let longest = serde_json::json!(worker.longest_running).to_string();
    let params =
        params![seq, queues, concurrency, running, since, now, expires_at, tasks, hanging, version, longest, stalled];
    txn.conn.prepare_cached(sql)?.execute(params)?;
    if started_at.is_none() {
        txn.worker_event(EventKind::WorkerStarted, worker.id.as_str())?;
    }
    Ok(txn.now)
}

/// Records the start of a worker's version, unless it is the latest one, or this worker or a live one has reported it.
fn record_version(txn: &Txn<'_>, worker: i64, version: &str) -> JobResult<()> {
    let sql = "INSERT INTO versions (name, since) SELECT ?1, ?2
               WHERE ?1 IS NOT (SELECT name FROM versions ORDER BY seq DESC LIMIT 1)
               AND NOT EXISTS (SELECT 1 FROM workers WHERE version = ?1 AND (expires_at > ?2 OR seq = ?3))";
    txn.conn.prepare_cached(sql)?.execute(params![version, txn.now.as_millis(), worker])?;
    let sql = "DELETE FROM versions WHERE seq <= (SELECT max(seq) FROM versions) - ?1";
    txn.conn.prepare_cached(sql)?.execute([i64::try_from(ProgramVersion::MAX_KEPT).unwrap_or(i64::MAX)])?;
    Ok(())
}

/// Returns the starts of versions, oldest first.
pub(super) fn versions(view: &View<'_>) -> JobResult<Vec<ProgramVersion>> {
    let mut statement = view.conn.prepare_cached("SELECT name, since FROM versions ORDER BY seq")?;
    let read = |row: &Row<'_>| {
        Ok(ProgramVersion {
            name: row.get(0)?,
            since: Timestamp::from_millis(row.get(1)?),
            _non_exhaustive: NonExhaustive,
        })
    };
    Ok(statement.query_map((), read)?.collect::<rusqlite::Result<_>>()?)
}

fn delete_old(conn: &Connection, now: i64) -> JobResult<()> {
    let sql = "DELETE FROM workers WHERE timeout_at <= ?1 AND named_until <= ?2";
    conn.prepare_cached(sql)?.execute([now.saturating_sub(millis(WORKER_RETENTION)), now])?;
    Ok(())
}

/// Keeps the row of a worker as long as a record refers to it.
pub(super) fn keep_until(conn: &Connection, now: Timestamp, worker: i64, until: i64) -> JobResult<()> {
    // The usual retentions end before the row is deleted anyway.
    if until > now.plus(WORKER_RETENTION / 2).as_millis() {
        let sql = "UPDATE workers SET named_until = ?2 WHERE seq = ?1 AND named_until < ?2";
        conn.prepare_cached(sql)?.execute([worker, until])?;
    }
    Ok(())
}

/// Returns the id of the worker in a row, unless the row was deleted.
pub(super) fn id_of(conn: &Connection, worker: i64) -> JobResult<Option<WorkerId>> {
    let mut statement = conn.prepare_cached("SELECT id FROM workers WHERE seq = ?1")?;
    Ok(statement.query_row([worker], |row| row.get::<_, String>(0)).optional()?.map(WorkerId::named))
}

/// Extends the heartbeat timeout of a worker and returns its row number.
pub(super) fn extend_timeout(
    conn: &Connection,
    now: Timestamp,
    worker: &WorkerId,
    heartbeat_timeout: Duration,
) -> JobResult<i64> {
    let timeout_at = now.as_millis().saturating_add(millis(heartbeat_timeout));
    let find = "SELECT seq, timeout_at FROM workers WHERE id = ?1";
    let read = |row: &Row<'_>| Ok((row.get::<_, i64>(0)?, row.get::<_, i64>(1)?));
    let found = conn.prepare_cached(find)?.query_row([worker.as_str()], read).optional()?;
    match found {
        // Skips the write if the timeout would hardly change. Busy workers claim a thousand times a second.
        Some((seq, until)) if until >= timeout_at.saturating_sub(millis(heartbeat_timeout / 16)) => Ok(seq),
        Some((seq, _)) => {
            let sql = "UPDATE workers SET timeout_at = ?2, timeout_ms = ?3 WHERE seq = ?1";
            conn.prepare_cached(sql)?.execute([seq, timeout_at, millis(heartbeat_timeout)])?;
            Ok(seq)
        }
        None => {
            let sql =
                "INSERT INTO workers (id, queues, concurrency, running, seen_at, expires_at, timeout_at, timeout_ms)
                       VALUES (?1, '', 0, 0, 0, 0, ?2, ?3)";
            Ok(conn.prepare_cached(sql)?.insert(params![worker.as_str(), timeout_at, millis(heartbeat_timeout)])?)
        }
    }
}

/// Removes a heartbeat. The row is kept, because the worker may still own tasks until its heartbeat timeout.
pub(super) fn deregister_worker(txn: &mut Txn<'_>, worker: &WorkerId) -> JobResult<()> {
    let now = txn.now.as_millis();
    let sql = "UPDATE workers SET started_at = NULL, expires_at = 0
               WHERE id = ?1 AND started_at IS NOT NULL AND expires_at > ?2";
    let lived = txn.conn.prepare_cached(sql)?.execute(params![worker.as_str(), now])? > 0;
    if lived { txn.worker_event(EventKind::WorkerStopped, worker.as_str()) } else { Ok(()) }
}

/// Returns the workers with a current heartbeat, sorted by start time. After the clock was set back, a heartbeat may be
/// in the future. It counts only if it is less than its timeout ahead.
pub(super) fn workers(view: &View<'_>) -> JobResult<Vec<WorkerInfo>> {
    let sql = "SELECT id, queues, concurrency, running, started_at, seen_at, tasks, hanging, version, longest, stalled
               FROM workers WHERE started_at IS NOT NULL AND expires_at > ?1 AND seen_at - ?1 < expires_at - seen_at
               ORDER BY started_at, id";
    let mut read = view.conn.prepare_cached(sql)?;
    let mut rows = read.query([view.now.as_millis()])?;
    let mut workers = Vec::new();
    while let Some(row) = rows.next()? {
        workers.push(info(row)?);
    }
    Ok(workers)
}

fn info(row: &Row<'_>) -> JobResult<WorkerInfo> {
    let queues: String = row.get(1)?;
    let tasks: String = row.get(6)?;
    Ok(WorkerInfo {
        id: WorkerId::named(row.get::<_, String>(0)?),
        queues: queues.split(',').filter(|name| !name.is_empty()).map(queue_name).collect::<JobResult<_>>()?,
        tasks: tasks.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect(),
        concurrency: row.get(2)?,
        running: row.get(3)?,
        hanging: row.get(7)?,
        stalled: row.get(10)?,
        version: row.get(8)?,
        longest_running: serde_json::from_str(&row.get::<_, String>(9)?)
            .map_err(|error| JobError::Data(format!("a heartbeat cannot be read: {error}")))?,
        started_at: Timestamp::from_millis(row.get(4)?),
        last_heartbeat_at: Timestamp::from_millis(row.get(5)?),
        _non_exhaustive: NonExhaustive,
    })
}
