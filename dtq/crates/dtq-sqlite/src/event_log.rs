//! The storage format of events, and the trimming of the event log.
//!
//! Each queue has its own log.
//!
//! A batch of task events is a sequence of 18-byte entries: the letter of the event kind, the task's priority, and the
//! attempt (4 bytes, little endian). The time and the number of the task's id follow (6 bytes each). A worker event is
//! the letter and the worker's id.
//!
//! This takes a third of the size of a text format and needs no escaping.

use std::ops::Range;

use dtq_core::build;
use dtq_core::types::{Event, EventKind, Priority, QueueName, Timestamp, WorkerId};
use rusqlite::params;

use crate::database::connection::Connection;
use crate::errors::{JobError, JobResult};
use crate::task_format::LocalId;

/// The id of the log with the worker events. The other logs have the ids of their queues.
pub(crate) const WORKERS: i64 = 0;

/// The size of a task event in bytes.
pub(crate) const ENTRY: usize = 18;
/// The log is trimmed each time it has grown by this many events.
const TRIM_EVERY: i64 = 256;
/// The most rows that one trim deletes. Many are left to delete after the size of the log was lowered.
const MAX_TRIMMED: i64 = 64 * TRIM_EVERY;

/// Appends a task event to a batch.
pub(crate) fn encode(batch: &mut Vec<u8>, kind: EventKind, attempt: u32, id: LocalId) {
    batch.extend_from_slice(&[kind.code(), id.priority.level()]);
    batch.extend_from_slice(&attempt.to_le_bytes());
    batch.extend_from_slice(&id.enqueued_at.as_millis().to_le_bytes()[..6]);
    batch.extend_from_slice(&id.seq.to_le_bytes()[..6]);
}

/// Returns the batch of one worker event.
pub(crate) fn encode_worker(kind: EventKind, worker: &str) -> Vec<u8> {
    let mut batch = vec![kind.code()];
    batch.extend_from_slice(worker.as_bytes());
    batch
}

/// Appends a batch to a log. `numbers` goes from the log's event count before the batch to the count after it.
pub(crate) fn append(
    conn: &Connection,
    now: Timestamp,
    log: i64,
    batch: &[u8],
    numbers: Range<i64>,
    keep: u64,
) -> JobResult<()> {
    let sql = "INSERT INTO events (queue, upto, at, batch) VALUES (?1, ?2, ?3, ?4)";
    conn.execute(sql, params![log, numbers.end, now.as_millis(), batch])?;
    if numbers.end / TRIM_EVERY != numbers.start / TRIM_EVERY {
        trim(conn, log, numbers.end, keep)?;
    }
    Ok(())
}

/// Returns the number of the newest event, or 0 if the log is empty.
pub(crate) fn newest(conn: &Connection, log: i64) -> JobResult<i64> {
    let sql = "SELECT upto FROM events WHERE queue = ?1 ORDER BY upto DESC LIMIT 1";
    Ok(conn.query_optional(sql, [log], |row| row.get(0))?.unwrap_or(0))
}

/// Deletes events older than the latest `keep`. The newest row is always kept.
fn trim(conn: &Connection, log: i64, newest: i64, keep: u64) -> JobResult<()> {
    let keep = i64::try_from(keep.max(1)).unwrap_or(i64::MAX);
    let sql = "DELETE FROM events WHERE seq IN
               (SELECT seq FROM events WHERE queue = ?1 AND upto <= ?2 ORDER BY upto LIMIT ?3)";
    if newest > keep { conn.execute(sql, [log, newest - keep, MAX_TRIMMED]) } else { Ok(()) }
}

/// Decodes a batch of task events.
pub(crate) fn decode(batch: &[u8], at: Timestamp, queue: &QueueName, events: &mut Vec<Event>) -> JobResult<()> {
    let (entries, rest) = batch.as_chunks::<ENTRY>();
    if !rest.is_empty() {
        return Err(JobError::Data(format!("an event batch of {} bytes", batch.len())));
    }
    for entry in entries {
        let priority = Priority::new(entry[1]).map_err(|error| JobError::Data(error.to_string()))?;
        let enqueued_at = Timestamp::from_millis(number(&entry[6..12]));
        let id = LocalId { seq: number(&entry[12..]), priority, enqueued_at };
        let attempt = u32::try_from(number(&entry[2..6])).unwrap_or(u32::MAX);
        let kind = kind_of(entry[0])?;
        events.push(build!(Event { kind, at, task: Some(id.in_queue(queue)), attempt, worker: None }));
    }
    Ok(())
}

/// Decodes a little-endian number.
fn number(bytes: &[u8]) -> i64 {
    bytes.iter().rev().fold(0, |number, &byte| (number << 8) | i64::from(byte))
}

/// Decodes a worker event.
pub(crate) fn decode_worker(batch: &[u8], at: Timestamp) -> JobResult<Event> {
    let Some((&code, worker)) = batch.split_first() else {
        return Err(JobError::Data("an empty event".into()));
    };
    let worker = WorkerId::named(String::from_utf8_lossy(worker));
    Ok(build!(Event { kind: kind_of(code)?, at, task: None, attempt: 0, worker: Some(worker) }))
}

fn kind_of(code: u8) -> JobResult<EventKind> {
    EventKind::from_code(code).ok_or_else(|| JobError::Data(format!("an event of the unknown kind {code}")))
}
