//! `heartbeat`, `deregister`, `fleet`: the registry of workers and relays.

use std::time::Duration;

use dtq_core::build;
use dtq_core::internal::codec::json;
use dtq_core::store::{Fleet, Heartbeat, HeartbeatReply, HeartbeatScope, Member, read_relay};
use dtq_core::types::{EventKind, ProgramVersion, QueueName, RelayInfo, Timestamp, WorkerId, WorkerInfo};
use rusqlite::params;

use super::manifest;
use crate::database::columns::update_row;
use crate::database::connection::Connection;
use crate::database::row::Row;
use crate::errors::{JobError, JobResult};
use crate::task_format::{millis, queue_name};
use crate::transaction::{QueueTxn, Txn, View};

/// How long the row of a worker that is gone is kept. A task that is reclaimed even later, as in a paused queue, only
/// lacks the worker's name in its failure.
const WORKER_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// How often the activity of a worker is recorded. Busy workers claim a thousand times a second.
const ACTIVITY_INTERVAL: Duration = Duration::from_secs(60);

pub(super) fn heartbeat(txn: &mut Txn<'_>, heartbeat: &Heartbeat) -> JobResult<HeartbeatReply> {
    if let HeartbeatScope::Registry(member, ttl) = &heartbeat.scope {
        match &**member {
            Member::Worker(worker) => register_worker(txn, worker, *ttl)?,
            Member::Relay(relay) => register_relay(txn, relay, *ttl)?,
        }
    }
    let needs_manifest = match &heartbeat.manifest {
        Some(hash) => manifest::is_needed(txn, hash)?,
        None => false,
    };
    Ok(HeartbeatReply { now: txn.now, needs_manifest })
}

fn register_relay(txn: &Txn<'_>, relay: &RelayInfo, ttl: Duration) -> JobResult<()> {
    let now = txn.now.as_millis();
    // With `abs`, this also deletes heartbeats that are far in the future because the clock was set back.
    let sql = "DELETE FROM relays WHERE id = ?1 OR abs(at - ?2) >= ttl_ms";
    txn.conn.execute(sql, params![relay.id, now])?;
    let sql = "INSERT INTO relays (id, at, ttl_ms, info) VALUES (?1, ?2, ?3, ?4)";
    txn.conn.execute(sql, params![relay.id, now, millis(ttl), json(relay)])
}

/// Stores the entry of a worker. Sets its start if no earlier heartbeat is current.
fn register_worker(txn: &mut Txn<'_>, worker: &WorkerInfo, ttl: Duration) -> JobResult<()> {
    let now = txn.now.as_millis();
    let sql = "SELECT seq, started_at FROM workers WHERE id = ?1 AND expires_at > ?2 AND started_at IS NOT NULL";
    let known = txn.conn.query_optional(sql, params![worker.id.as_str(), now], |row| Ok((row.get(0)?, row.get(1)?)))?;
    let (worker_seq, since) = match known {
        Some(known) => known,
        None => (start_worker(txn, worker)?, now),
    };

    let queues = worker.queues.iter().map(QueueName::as_str).collect::<Vec<_>>().join(",");
    let expires_at = now.saturating_add(millis(ttl));
    let tasks = worker.tasks.join(",");
    let WorkerInfo { concurrency, running, hanging, version, stalled, threads, busy_threads, .. } = worker;
    let longest = json(&worker.longest_running);
    update_row!(txn.conn, "workers", seq == worker_seq, {
        queues: queues,
        concurrency: concurrency,
        running: running,
        started_at: since,
        seen_at: now,
        expires_at: expires_at,
        tasks: tasks,
        hanging: hanging,
        version: version,
        longest: longest,
        stalled: stalled,
        threads: threads,
        busy_threads: busy_threads,
        manifest: &worker.manifest,
        active_at: now,
    })
}

/// Records the start of a worker, and returns the number of its row.
fn start_worker(txn: &mut Txn<'_>, worker: &WorkerInfo) -> JobResult<i64> {
    txn.worker_event(EventKind::WorkerStarted, worker.id.as_str())?;
    delete_old(txn.conn, txn.now.as_millis())?;
    let seq = record_activity(txn.conn, txn.now, &worker.id)?;
    if !worker.version.is_empty() {
        record_version(txn, seq, &worker.version)?;
    }
    Ok(seq)
}

/// Records that a version of the program has started. Skips the latest recorded version, and any that this worker or a
/// live one has already reported.
fn record_version(txn: &Txn<'_>, worker: i64, version: &str) -> JobResult<()> {
    let sql = "INSERT INTO versions (name, since) SELECT ?1, ?2
               WHERE ?1 IS NOT (SELECT name FROM versions ORDER BY seq DESC LIMIT 1)
               AND NOT EXISTS (SELECT 1 FROM workers WHERE version = ?1 AND (expires_at > ?2 OR seq = ?3))";
    txn.conn.execute(sql, params![version, txn.now.as_millis(), worker])?;
    let sql = "DELETE FROM versions WHERE seq <= (SELECT seq FROM versions ORDER BY seq DESC LIMIT 1 OFFSET ?1)";
    txn.conn.execute(sql, [i64::try_from(ProgramVersion::MAX_KEPT).unwrap_or(i64::MAX)])
}

/// Returns the starts of versions, oldest first.
fn versions(view: &View<'_>) -> JobResult<Vec<ProgramVersion>> {
    let read =
        |row: &Row<'_>| Ok(build!(ProgramVersion { name: row.get(0)?, since: Timestamp::from_millis(row.get(1)?) }));
    view.conn.query_all("SELECT name, since FROM versions ORDER BY seq", (), read)
}

/// Deletes the rows of inactive workers, unless a task's record still names them (`named_until`, set by
/// [`keep_until`]).
fn delete_old(conn: &Connection, now: i64) -> JobResult<()> {
    let sql = "DELETE FROM workers WHERE active_at <= ?1 AND named_until <= ?2";
    conn.execute(sql, [now.saturating_sub(millis(WORKER_RETENTION)), now])
}

/// Keeps the row of a worker as long as a record refers to it.
pub(super) fn keep_until(txn: &QueueTxn<'_>, worker: i64, until: i64) -> JobResult<()> {
    // The usual retentions end before the row is deleted anyway. Halving leaves a margin for the age of `active_at`.
    if until <= txn.now.plus(WORKER_RETENTION / 2).as_millis() {
        return Ok(());
    }
    // With a margin, so that few settlements write the row.
    let sql = "UPDATE workers SET named_until = ?3 WHERE seq = ?1 AND named_until < ?2";
    txn.conn.execute(sql, [worker, until, until.saturating_add(millis(ACTIVITY_INTERVAL))])
}

/// Returns the id of the worker in a row, unless the row was deleted.
pub(super) fn id_of(conn: &Connection, worker: i64) -> JobResult<Option<WorkerId>> {
    conn.query_optional("SELECT id FROM workers WHERE seq = ?1", [worker], |row| {
        row.get::<String>(0).map(WorkerId::named)
    })
}

/// Keeps the row of a worker for [`WORKER_RETENTION`] from now, and returns its number.
pub(super) fn record_activity(conn: &Connection, now: Timestamp, worker: &WorkerId) -> JobResult<i64> {
    if let Some(seq) = active_row(conn, now, worker)? {
        return Ok(seq);
    }
    // A new row is a placeholder. Its `started_at` is NULL, which means unregistered, until a heartbeat fills it in.
    let sql = "INSERT INTO workers (id, queues, concurrency, running, seen_at, expires_at, active_at)
               VALUES (?1, '', 0, 0, 0, 0, ?2) ON CONFLICT (id) DO UPDATE SET active_at = ?2 RETURNING seq";
    conn.query_one(sql, params![worker.as_str(), now.as_millis()], |row| row.get(0))
}

/// Returns the number of a worker's row, if its activity was recorded recently.
fn active_row(conn: &Connection, now: Timestamp, worker: &WorkerId) -> JobResult<Option<i64>> {
    let sql = "SELECT seq FROM workers WHERE id = ?1 AND active_at > ?2";
    conn.query_optional(sql, params![worker.as_str(), now.minus(ACTIVITY_INTERVAL).as_millis()], |row| row.get(0))
}

/// Removes a member from the registry. The row of a worker is kept, because tasks may refer to it.
pub(super) fn deregister(txn: &mut Txn<'_>, id: &str) -> JobResult<()> {
    txn.conn.execute("DELETE FROM relays WHERE id = ?1", [id])?;
    let sql = "UPDATE workers SET started_at = NULL, expires_at = 0
               WHERE id = ?1 AND started_at IS NOT NULL AND expires_at > ?2";
    let was_alive = txn.conn.count_changes(sql, params![id, txn.now.as_millis()])? > 0;
    if was_alive { txn.worker_event(EventKind::WorkerStopped, id) } else { Ok(()) }
}

pub(super) fn fleet(view: &View<'_>) -> JobResult<Fleet> {
    Ok(Fleet { workers: workers(view)?, relays: relays(view)?, versions: versions(view)? })
}

/// Returns the relays with a current heartbeat, like [`workers`].
fn relays(view: &View<'_>) -> JobResult<Vec<RelayInfo>> {
    let sql = "SELECT info FROM relays WHERE abs(at - ?1) < ttl_ms ORDER BY id";
    let texts: Vec<String> = view.conn.query_all(sql, [view.now.as_millis()], |row| row.get(0))?;
    Ok(texts.iter().filter_map(|text| read_relay(text)).collect())
}

/// Returns the workers with a current heartbeat, sorted by start time. After the clock was set back, a heartbeat may be
/// in the future. It counts only if it is less than its timeout ahead.
fn workers(view: &View<'_>) -> JobResult<Vec<WorkerInfo>> {
    let sql = "SELECT id, queues, concurrency, running, started_at, seen_at, tasks, hanging, version, longest, stalled,
                      threads, busy_threads, manifest
               FROM workers WHERE started_at IS NOT NULL AND expires_at > ?1 AND seen_at - ?1 < expires_at - seen_at
               ORDER BY started_at, id";
    view.conn.query_all(sql, [view.now.as_millis()], info)
}

fn info(row: &Row<'_>) -> JobResult<WorkerInfo> {
    let queues: String = row.get("queues")?;
    let tasks: String = row.get("tasks")?;
    Ok(build!(WorkerInfo {
        id: WorkerId::named(row.get::<String>("id")?),
        queues: queues.split(',').filter(|name| !name.is_empty()).map(queue_name).collect::<JobResult<_>>()?,
        tasks: tasks.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect(),
        concurrency: row.get("concurrency")?,
        running: row.get("running")?,
        threads: row.get("threads")?,
        busy_threads: row.get("busy_threads")?,
        hanging: row.get("hanging")?,
        stalled: row.get("stalled")?,
        version: row.get("version")?,
        manifest: row.get("manifest")?,
        longest_running: serde_json::from_str(&row.get::<String>("longest")?)
            .map_err(|error| JobError::Data(format!("a heartbeat cannot be read: {error}")))?,
        started_at: Timestamp::from_millis(row.get("started_at")?),
        last_heartbeat_at: Timestamp::from_millis(row.get("seen_at")?),
    }))
}
