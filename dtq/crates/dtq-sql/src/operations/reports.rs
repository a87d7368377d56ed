//! `report`: stores progress, log lines and checkpoints of running attempts.

use bytes::Bytes;
use dtq_core::store::Report;
use dtq_core::types::{Fraction, LogLine, NonExhaustive, Progress, Timestamp};
use rusqlite::{OptionalExtension, params};

use crate::engine::reader::View;
use crate::engine::transaction::{QueueTxn, Txn};
use crate::errors::JobResult;
use crate::task_format::{Head, TaskFlags, text_at};

/// The reported data in the record of a task.
#[derive(Default)]
pub(super) struct Reports {
    pub(super) progress: Option<Progress>,
    pub(super) log: Vec<LogLine>,
    pub(super) checkpoint: Option<Bytes>,
}

/// Stores the reports of attempts in any number of queues.
pub(super) fn run(txn: &mut Txn<'_>, reports: &[Report]) -> JobResult<Vec<bool>> {
    reports.iter().map(|report| keep(txn, report)).collect()
}

fn keep(txn: &mut Txn<'_>, report: &Report) -> JobResult<bool> {
    let lease = &report.lease;
    let Some(queue_txn) = txn.queue(lease.task_id.queue())? else { return Ok(false) };
    let Some((head, token)) = queue_txn.find_lease(lease)?.filter(|(head, token)| head.held_by(lease, token)) else {
        return Ok(false);
    };

    let flags = head.flags.with(report);
    if flags != head.flags {
        let sql = "UPDATE tasks SET flags = ?2 WHERE seq = ?1";
        queue_txn.prepare(sql)?.execute([head.seq, flags.0])?;
        queue_txn.prepare("INSERT OR IGNORE INTO reports (task) VALUES (?1)")?.execute([head.seq])?;
    }
    if let Some((done, message)) = &report.progress {
        let sql = "UPDATE reports SET done = ?2, message = ?3, attempt = ?4, at = ?5 WHERE task = ?1";
        let at = queue_txn.now.as_millis();
        queue_txn.prepare(sql)?.execute(params![head.seq, done.millionths(), message, head.attempt, at])?;
    }
    if let Some(checkpoint) = &report.checkpoint {
        let sql = "UPDATE reports SET checkpoint = ?2 WHERE task = ?1";
        queue_txn.prepare(sql)?.execute(params![head.seq, &checkpoint[..]])?;
    }
    if !report.lines.is_empty() {
        write_lines(&queue_txn, &head, token.grant, report)?;
    }
    Ok(true)
}

fn write_lines(txn: &QueueTxn<'_>, head: &Head, grant: i64, report: &Report) -> JobResult<()> {
    let known = "SELECT lines FROM reports WHERE task = ?1 AND lines_of = ?2";
    let known: Option<i64> = txn.prepare(known)?.query_row([head.seq, grant], |row| row.get(0)).optional()?;
    let first = i64::try_from(report.first_line).unwrap_or(i64::MAX);
    // The number of lines that an earlier copy of this call wrote.
    let written = usize::try_from(known.unwrap_or(0).saturating_sub(first)).unwrap_or(0);

    let last = "SELECT coalesce(max(n), 0) FROM log WHERE task = ?1";
    let mut n: i64 = txn.prepare(last)?.query_row([head.seq], |row| row.get(0))?;
    let mut insert = txn.prepare("INSERT INTO log (task, n, at, attempt, text) VALUES (?1, ?2, ?3, ?4, ?5)")?;
    for text in report.lines.iter().skip(written) {
        n += 1;
        insert.execute(params![head.seq, n, txn.now.as_millis(), head.attempt, text])?;
    }

    let kept = i64::try_from(LogLine::MAX_KEPT).unwrap_or(i64::MAX);
    if n > kept {
        txn.prepare("DELETE FROM log WHERE task = ?1 AND n <= ?2")?.execute([head.seq, n - kept])?;
    }

    let end = first.saturating_add(i64::try_from(report.lines.len()).unwrap_or(i64::MAX)).max(known.unwrap_or(0));
    let sql = "UPDATE reports SET lines_of = ?2, lines = ?3 WHERE task = ?1";
    txn.prepare(sql)?.execute([head.seq, grant, end])?;
    Ok(())
}

impl QueueTxn<'_> {
    /// Deletes the reported data of a task.
    pub(super) fn delete_reports(&self, seq: i64, flags: TaskFlags) -> JobResult<()> {
        if flags.has_reports() {
            self.prepare("DELETE FROM reports WHERE task = ?1")?.execute([seq])?;
        }
        if flags.has_log() {
            self.prepare("DELETE FROM log WHERE task = ?1")?.execute([seq])?;
        }
        if flags.is_workflow() {
            for sql in [
                "DELETE FROM workflows WHERE task = ?1",
                "DELETE FROM history WHERE task = ?1",
                "DELETE FROM steps WHERE workflow = ?1",
            ] {
                self.prepare(sql)?.execute([seq])?;
            }
        }
        if flags.is_step() {
            self.prepare("DELETE FROM parents WHERE task = ?1")?.execute([seq])?;
        }
        Ok(())
    }
}

/// Returns the reported data of a task.
pub(super) fn of_task(view: &View<'_>, head: &Head) -> JobResult<Reports> {
    let mut reports = Reports::default();
    if head.flags.has_reports() {
        let sql = "SELECT done, message, attempt, at, checkpoint FROM reports WHERE task = ?1";
        let read = |row: &rusqlite::Row<'_>| {
            let progress = match row.get::<_, Option<u32>>(0)? {
                None => None,
                Some(done) => Some(Progress {
                    done: Fraction::from_millionths(done),
                    message: text_at(row, 1)?,
                    attempt: row.get(2)?,
                    at: Timestamp::from_millis(row.get(3)?),
                    _non_exhaustive: NonExhaustive,
                }),
            };
            Ok((progress, row.get_ref(4)?.as_blob_or_null()?.map(Bytes::copy_from_slice)))
        };
        let found = view.conn.prepare_cached(sql)?.query_row([head.seq], read).optional()?;
        (reports.progress, reports.checkpoint) = found.unwrap_or_default();
    }
    if head.flags.has_log() {
        let sql = "SELECT at, attempt, text FROM log WHERE task = ?1 ORDER BY n";
        let read = |row: &rusqlite::Row<'_>| {
            Ok(LogLine {
                at: Timestamp::from_millis(row.get(0)?),
                attempt: row.get(1)?,
                text: text_at(row, 2)?,
                _non_exhaustive: NonExhaustive,
            })
        };
        let mut lines = view.conn.prepare_cached(sql)?;
        reports.log = lines.query_map([head.seq], read)?.collect::<rusqlite::Result<_>>()?;
    }
    Ok(reports)
}
