//! `get`, `stats`, `queues`: read-only queries.

use std::time::Duration;

use bytes::Bytes;
use dtq_core::store::QueueStatus;
use dtq_core::types::{
    Attempt, ErrorKind, Failure, FailureHandler, NonExhaustive, QueueName, QueueStats, Record, RequeueInfo, Status,
    TaskId, Timestamp, WorkerId,
};
use rusqlite::{OptionalExtension, Row, params};

use super::reports::Reports;
use super::{failing, reports, steps, task_keys, workers, workflows};
use crate::engine::queue_row::read_counts;
use crate::engine::reader::View;
use crate::errors::JobResult;
use crate::task_format::{
    Body, HEAD_AND_BODY, Head, LocalId, SEQUENCE_MASK, count_at, head, head_and_body, optional_text_at, queue_name,
    status_code, text_at,
};

/// The columns that only the record of a task needs.
struct RecordColumns {
    finished_at: Timestamp,
    result: Option<Bytes>,
    requeues: u32,
    earlier: u32,
    discarded_at: Option<Timestamp>,
    on_failure: Option<FailureHandler>,
}

/// Returns the record of a task.
pub(super) fn get(view: &View<'_>, id: &TaskId) -> JobResult<Option<Record>> {
    let sql = concat!(
        "SELECT ",
        head_and_body!(),
        ", finished_at, result, requeues, earlier, discarded_at, on_failure FROM tasks
           WHERE seq = ?1 AND queue = (SELECT id FROM queues WHERE name = ?2)"
    );
    let read = |row: &Row<'_>| Ok((Head::read(row)?, Body::read(row)?, RecordColumns::read(row)?));
    let local = LocalId::of(id);
    let found = view.conn.prepare_cached(sql)?.query_row(params![local.seq, id.queue().as_str()], read);
    match found.optional()? {
        Some((head, body, tail)) if head.id() == local && !head.is_past_retention(view.now) => {
            let attempts = attempts(view, head.seq)?;
            let (idempotency_key, unique_key) = task_keys::of_task(view, &head)?;
            let reports = reports::of_task(view, &head)?;
            let waits_for = workflows::waits_for(view, &head)?;
            let parent = steps::parent(view.conn, &head)?.map(|(workflow, _)| workflow);
            let has_attempt = matches!(head.status, Status::Running | Status::Succeeded);
            let started_at = has_attempt.then_some(head.started_at);
            let worker = if has_attempt { workers::id_of(view.conn, head.worker)? } else { None };
            let record = record(id.clone(), head, body, tail, attempts, reports);
            Ok(Some(Record { idempotency_key, unique_key, waits_for, parent, started_at, worker, ..record }))
        }
        _ => Ok(None),
    }
}

impl RecordColumns {
    fn read(row: &Row<'_>) -> rusqlite::Result<Self> {
        let result = row.get_ref(HEAD_AND_BODY + 1)?.as_blob_or_null()?.map(Bytes::copy_from_slice);
        Ok(Self {
            finished_at: Timestamp::from_millis(row.get(HEAD_AND_BODY)?),
            result,
            requeues: count_at(row, HEAD_AND_BODY + 2)?,
            earlier: count_at(row, HEAD_AND_BODY + 3)?,
            discarded_at: row.get::<_, Option<i64>>(HEAD_AND_BODY + 4)?.map(Timestamp::from_millis),
            on_failure: optional_text_at(row, HEAD_AND_BODY + 5)?.and_then(|text| serde_json::from_str(&text).ok()),
        })
    }
}

fn record(id: TaskId, head: Head, body: Body, tail: RecordColumns, attempts: Vec<Attempt>, reports: Reports) -> Record {
    let due_at = head.due_at();
    let RecordColumns { requeues, earlier, discarded_at, .. } = tail;
    Record {
        requeued: head.was_requeued().then_some(RequeueInfo {
            times: requeues,
            attempts: earlier,
            at: head.requeued_at,
            _non_exhaustive: NonExhaustive,
        }),
        discarded_at,
        id,
        task: body.name,
        status: head.status,
        attempt: head.attempt,
        priority: head.priority,
        policy: head.policy,
        payload: body.payload,
        metadata: body.metadata,
        result: tail.result,
        enqueued_at: head.enqueued_at,
        due_at,
        waits_for: None,
        parent: None,
        is_shared: head.flags.is_shared(),
        on_failure: tail.on_failure,
        started_at: None,
        worker: None,
        finished_at: head.status.is_terminal().then_some(tail.finished_at),
        attempts,
        cancel_requested: !head.status.is_terminal() && head.cancel_reason.is_some(),
        idempotency_key: None,
        unique_key: None,
        group: body.group,
        progress: reports.progress,
        log: reports.log,
        checkpoint: reports.checkpoint,
        _non_exhaustive: NonExhaustive,
    }
}

fn attempts(view: &View<'_>, seq: i64) -> JobResult<Vec<Attempt>> {
    let sql = "SELECT number, started_at, ended_at, kind, message, worker FROM attempts WHERE task = ?1 ORDER BY n";
    let read = |row: &Row<'_>| {
        Ok(Attempt {
            number: count_at(row, 0)?,
            started_at: Timestamp::from_millis(row.get(1)?),
            ended_at: Timestamp::from_millis(row.get(2)?),
            worker: optional_text_at(row, 5)?.map(WorkerId::named),
            failure: read_failure(row, 3)?,
            _non_exhaustive: NonExhaustive,
        })
    };
    Ok(view.conn.prepare_cached(sql)?.query_map([seq], read)?.collect::<rusqlite::Result<_>>()?)
}

pub(super) fn read_failure(row: &Row<'_>, first: usize) -> rusqlite::Result<Failure> {
    Ok(Failure::new(ErrorKind::from_name(&text_at(row, first)?), text_at(row, first + 1)?))
}

/// Returns the counts of a queue. Each transition updates them, so this reads one row.
pub(super) fn stats(view: &View<'_>, queue: &QueueName) -> JobResult<QueueStats> {
    let sql =
        "SELECT delayed, queued, running, retrying, waiting, succeeded, failed, dead_lettered, cancelled, expired,
               retries, dead_letters FROM queues WHERE name = ?1";
    let counts = view.conn.prepare_cached(sql)?.query_row([queue.as_str()], |row| read_counts(row, 0)).optional()?;
    Ok(counts.unwrap_or_default())
}

pub(super) fn queue_status(view: &View<'_>, queue: &QueueName) -> JobResult<QueueStatus> {
    Ok(QueueStatus {
        stats: stats(view, queue)?,
        oldest_ready: oldest_ready(view, queue)?,
        failing_since: failing::since(view, queue)?,
        next_due: next_due(view, queue)?,
    })
}

/// Returns since when the oldest ready task is ready. Reads the first task and the first skipped task of each priority.
fn oldest_ready(view: &View<'_>, queue: &QueueName) -> JobResult<Option<Timestamp>> {
    let mut first = view.conn.prepare_cached(concat!(
        "SELECT ",
        head!(),
        " FROM tasks WHERE queue = (SELECT id FROM queues WHERE name = ?1) AND status = ?2 AND key > ?3
          ORDER BY key LIMIT 1"
    ))?;
    let mut times = Vec::new();
    let mut after = 0;
    let status = status_code(Status::Queued);
    while let Some(head) = first.query_row(params![queue.as_str(), status, after], Head::read).optional()? {
        times.push(head.started_at);
        after = head.key | SEQUENCE_MASK;
    }
    Ok(times.into_iter().min())
}

/// Returns the time until the first task or schedule is due.
fn next_due(view: &View<'_>, queue: &QueueName) -> JobResult<Option<Duration>> {
    let sql = "SELECT schedules_at, (SELECT min(key) FROM tasks WHERE queue = queues.id AND status = ?2),
               (SELECT min(key) FROM tasks WHERE queue = queues.id AND status = ?3),
               (SELECT min(key) FROM tasks WHERE queue = queues.id AND status = ?4) FROM queues WHERE name = ?1";
    let [delayed, retrying, waiting] = Status::WITH_DUE_TIME.map(status_code);
    let params = params![queue.as_str(), delayed, retrying, waiting];
    let first = |row: &Row<'_>| {
        Ok([row.get::<_, Option<i64>>(0)?, row.get(1)?, row.get(2)?, row.get(3)?].into_iter().flatten().min())
    };
    let due = view.conn.prepare_cached(sql)?.query_row(params, first).optional()?.flatten();
    Ok(due.map(|due| Timestamp::from_millis(due).since(view.now)))
}

/// Returns all queues, sorted by name.
pub(super) fn queues(view: &View<'_>) -> JobResult<Vec<QueueName>> {
    let mut names = view.conn.prepare_cached("SELECT name FROM queues ORDER BY name")?;
    let names = names.query_map((), |row| row.get(0))?.collect::<rusqlite::Result<Vec<String>>>()?;
    names.iter().map(|name| queue_name(name)).collect()
}
