//! `report`: stores progress, log lines and checkpoints of running attempts.

use bytes::Bytes;
use dtq_core::build;
use dtq_core::store::Report;
use dtq_core::types::{Fraction, LogLine, Progress, Timestamp};
use rusqlite::params;

use crate::database::connection::Connection;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::task_format::{Head, TaskFlags};
use crate::transaction::{QueueTxn, Txn, View};

/// The reported data in the record of a task.
#[derive(Default)]
pub(super) struct Reports {
    pub(super) progress: Option<Progress>,
    pub(super) log: Vec<LogLine>,
    pub(super) checkpoint: Option<Bytes>,
}

/// How far the log of a task is written.
#[derive(Default)]
struct LogState {
    /// The number of the last line.
    last: i64,
    /// The grant that wrote it, and how many lines that grant wrote.
    writer: Option<(i64, i64)>,
}

impl LogState {
    fn read(conn: &Connection, task: i64) -> JobResult<Self> {
        let sql = "SELECT (SELECT coalesce(max(n), 0) FROM log WHERE task = ?1), lines_of, lines FROM reports WHERE task = ?1";
        let read = |row: &Row<'_>| Ok(Self { last: row.get(0)?, writer: Option::zip(row.get(1)?, row.get(2)?) });
        Ok(conn.query_optional(sql, [task], read)?.unwrap_or_default())
    }
}

/// Stores the reports of attempts in any number of queues.
pub(super) fn run(txn: &mut Txn<'_>, reports: &[Report]) -> JobResult<Vec<bool>> {
    reports.iter().map(|report| store(txn, report)).collect()
}

/// Returns false if the lease is not current.
fn store(txn: &mut Txn<'_>, report: &Report) -> JobResult<bool> {
    let lease = &report.lease;
    let Some(queue_txn) = txn.queue(lease.task_id.queue())? else { return Ok(false) };
    let Some((head, token)) = queue_txn.find_current_lease(lease)? else {
        return Ok(false);
    };

    let flags = head.flags.with(report);
    if flags != head.flags {
        let sql = "UPDATE tasks SET flags = ?2 WHERE seq = ?1";
        queue_txn.conn.execute(sql, [head.seq, flags.bits()])?;
        queue_txn.conn.execute("INSERT INTO reports (task) VALUES (?1) ON CONFLICT DO NOTHING", [head.seq])?;
    }
    if let Some((done, message)) = &report.progress {
        let sql = "UPDATE reports SET done = ?2, message = ?3, attempt = ?4, at = ?5 WHERE task = ?1";
        let at = queue_txn.now.as_millis();
        queue_txn.conn.execute(sql, params![head.seq, done.millionths(), message, head.attempt, at])?;
    }
    if let Some(checkpoint) = &report.checkpoint {
        let sql = "UPDATE reports SET checkpoint = ?2 WHERE task = ?1";
        queue_txn.conn.execute(sql, params![head.seq, &checkpoint[..]])?;
    }
    if !report.lines.is_empty() {
        write_lines(&queue_txn, &head, token.grant, report)?;
    }
    Ok(true)
}

fn write_lines(txn: &QueueTxn<'_>, head: &Head, grant: i64, report: &Report) -> JobResult<()> {
    let log = LogState::read(txn.conn, head.seq)?;
    let known = log.writer.filter(|(writer, _)| *writer == grant).map(|(_, lines)| lines);
    let first = i64::try_from(report.first_line).unwrap_or(i64::MAX);
    // The number of lines that an earlier copy of this call wrote.
    let written = usize::try_from(known.unwrap_or(0).saturating_sub(first)).unwrap_or(0);

    let mut n = log.last;
    let insert = "INSERT INTO log (task, n, at, attempt, text) VALUES (?1, ?2, ?3, ?4, ?5)";
    for text in report.lines.iter().skip(written) {
        n += 1;
        txn.conn.execute(insert, params![head.seq, n, txn.now.as_millis(), head.attempt, text])?;
    }

    let kept = i64::try_from(LogLine::MAX_KEPT).unwrap_or(i64::MAX);
    if n > kept {
        txn.conn.execute("DELETE FROM log WHERE task = ?1 AND n <= ?2", [head.seq, n - kept])?;
    }

    let end = first.saturating_add(i64::try_from(report.lines.len()).unwrap_or(i64::MAX)).max(known.unwrap_or(0));
    let sql = "UPDATE reports SET lines_of = ?2, lines = ?3 WHERE task = ?1";
    txn.conn.execute(sql, [head.seq, grant, end])
}

impl QueueTxn<'_> {
    /// Deletes the reported data of a task, and the rows that it has as a workflow or a step.
    pub(super) fn delete_reports(&self, seq: i64, flags: TaskFlags) -> JobResult<()> {
        if flags.has_reports() {
            self.conn.execute("DELETE FROM reports WHERE task = ?1", [seq])?;
        }
        if flags.has_log() {
            self.conn.execute("DELETE FROM log WHERE task = ?1", [seq])?;
        }
        if flags.is_workflow() {
            for sql in [
                "DELETE FROM workflows WHERE task = ?1",
                "DELETE FROM history WHERE task = ?1",
                "DELETE FROM steps WHERE workflow = ?1",
            ] {
                self.conn.execute(sql, [seq])?;
            }
        }
        if flags.is_step() {
            self.conn.execute("DELETE FROM parents WHERE task = ?1", [seq])?;
        }
        Ok(())
    }
}

/// Returns the reported data of a task.
pub(super) fn of_task(view: &View<'_>, head: &Head) -> JobResult<Reports> {
    let mut reports = Reports::default();
    if head.flags.has_reports() {
        let sql = "SELECT done, message, attempt, at, checkpoint FROM reports WHERE task = ?1";
        let read = |row: &Row<'_>| {
            let progress = match row.get::<Option<u32>>(0)? {
                None => None,
                Some(done) => Some(build!(Progress {
                    done: Fraction::from_millionths(done),
                    message: row.get(1)?,
                    attempt: row.get(2)?,
                    at: Timestamp::from_millis(row.get(3)?),
                })),
            };
            Ok((progress, row.get(4)?))
        };
        let found = view.conn.query_optional(sql, [head.seq], read)?;
        (reports.progress, reports.checkpoint) = found.unwrap_or_default();
    }
    if head.flags.has_log() {
        let sql = "SELECT at, attempt, text FROM log WHERE task = ?1 ORDER BY n";
        let read = |row: &Row<'_>| {
            Ok(build!(LogLine { at: Timestamp::from_millis(row.get(0)?), attempt: row.get(1)?, text: row.get(2)? }))
        };
        reports.log = view.conn.query_all(sql, [head.seq], read)?;
    }
    Ok(reports)
}
