//! `report` and `read_reports`: the progress, log lines and checkpoints of attempts.

use bytes::Bytes;
use dtq_core::store::{BATCH_BYTES, LogChunk, Report, ReportQuery, Reported, StoredProgress};
use dtq_core::types::{LogLine, Progress, QueueName};
use rusqlite::params;

use crate::database::row::Row;
use crate::errors::JobResult;
use crate::task_format::{Head, LocalId, TaskFlags, head, sql_int};
use crate::transaction::{QueueTxn, Txn, View};

/// The reported data in the record of a task.
#[derive(Default)]
pub(super) struct Reports {
    pub(super) progress: Option<Progress>,
    pub(super) log: Vec<LogLine>,
    pub(super) checkpoint: Option<Bytes>,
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
    if let Some(chunk) = report.chunk() {
        append_chunk(&queue_txn, &head, token.grant, report.written(), &chunk)?;
    }
    Ok(true)
}

fn append_chunk(txn: &QueueTxn<'_>, head: &Head, grant: i64, written: u64, chunk: &str) -> JobResult<()> {
    // A repeated report matches no row.
    let sql =
        "UPDATE reports SET log_end = log_end + ?3 - iif(log_grant IS ?2, written, 0), log_grant = ?2, written = ?3
               WHERE task = ?1 AND (log_grant IS NOT ?2 OR written < ?3) RETURNING log_end";
    let end = txn.conn.query_optional(sql, [head.seq, grant, sql_int(written)], |row| row.get::<i64>(0))?;
    let Some(end) = end else { return Ok(()) };

    let sql = "INSERT INTO log (task, position, at, attempt, content) VALUES (?1, ?2, ?3, ?4, ?5)";
    txn.conn.execute(sql, params![head.seq, end, txn.now.as_millis(), head.attempt, chunk])?;
    let sql = "DELETE FROM log WHERE task = ?1 AND position <= ?2";
    txn.conn.execute(sql, [head.seq, end - sql_int(LogLine::KEPT_BYTES)])
}

impl QueueTxn<'_> {
    /// Returns the approximate size of a task's progress, checkpoint, log and history. A row takes about 30 bytes.
    pub(super) fn size_of_details(&self, head: &Head) -> JobResult<u64> {
        if !head.flags.has_reports() && !head.flags.is_workflow() {
            return Ok(0);
        }
        // `octet_length` of a column does not read its content.
        let sql = "SELECT coalesce(sum(bytes + 30), 0) FROM (
                       SELECT octet_length(content) AS bytes FROM log WHERE task = ?1
                       UNION ALL SELECT octet_length(entry) FROM history WHERE task = ?1
                       UNION ALL SELECT octet_length(message) FROM reports WHERE task = ?1
                       UNION ALL SELECT octet_length(checkpoint) FROM reports WHERE task = ?1)";
        self.conn.query_one(sql, [head.seq], |row| row.get(0))
    }

    /// Deletes the reported data of a task, and the rows that it has as a workflow or a step.
    pub(super) fn delete_reports(&self, seq: i64, flags: TaskFlags) -> JobResult<()> {
        if flags.has_reports() {
            self.conn.execute("DELETE FROM reports WHERE task = ?1", [seq])?;
        }
        if flags.has_log() {
            self.conn.execute("DELETE FROM log WHERE task = ?1", [seq])?;
        }
        if flags.is_workflow() {
            self.conn.execute("DELETE FROM workflows WHERE task = ?1", [seq])?;
            self.conn.execute("DELETE FROM history WHERE task = ?1", [seq])?;
            let sql = "DELETE FROM steps WHERE workflow = ?1 RETURNING task, dropped";
            let steps: Vec<(i64, bool)> = self.conn.query_all(sql, [seq], |row| Ok((row.get(0)?, row.get(1)?)))?;
            // A step that the workflow has never cancelled keeps its task, so no other workflow may cancel that either.
            for (task, _) in steps.into_iter().filter(|(_, is_dropped)| !is_dropped) {
                let sql = "UPDATE tasks SET flags = flags & ~?2 WHERE seq = ?1";
                self.conn.execute(sql, [task, TaskFlags::ONLY_FOR_STEPS.bits()])?;
            }
        }
        if flags.is_step() {
            self.conn.execute("DELETE FROM parents WHERE task = ?1", [seq])?;
        }
        Ok(())
    }
}

/// Returns the reported data in the record of a task.
pub(super) fn of_task(view: &View<'_>, head: &Head) -> JobResult<Reports> {
    let mut reports = Reports::default();
    if head.flags.has_reports() {
        let sql = "SELECT done, message, attempt, at, checkpoint FROM reports WHERE task = ?1";
        let found = view.conn.query_optional(sql, [head.seq], |row| Ok((read_progress(row)?, row.get(4)?)))?;
        (reports.progress, reports.checkpoint) = found.unwrap_or_default();
    }
    if head.flags.has_log() {
        reports.log = LogChunk::latest_lines(latest_chunks(view, head, 0, LogLine::IN_RECORD)?);
    }
    Ok(reports)
}

/// Answers the queries of watchers until the reply is large.
pub(super) fn read(view: &View<'_>, queue: &QueueName, queries: &[ReportQuery]) -> JobResult<Vec<Reported>> {
    let mut replies = Vec::new();
    let mut bytes = 0;
    for ReportQuery { id, after } in queries {
        let sql = concat!(
            "SELECT ",
            head!(),
            " FROM tasks WHERE seq = ?1 AND (SELECT name FROM queues WHERE id = queue) = ?2"
        );
        let local = LocalId::of(id);
        let found = view.conn.query_optional(sql, params![local.seq, queue.as_str()], Head::read)?;
        let mut reply = Reported::default();
        if let Some(head) = found.filter(|head| head.id() == local && !head.is_past_retention(view.now)) {
            let sql = "SELECT done, message, attempt, at FROM reports WHERE task = ?1";
            reply.progress = view.conn.query_optional(sql, [head.seq], read_progress)?.flatten();
            let chunks = latest_chunks(view, &head, *after, usize::MAX)?;
            bytes += chunks.iter().map(|chunk| chunk.content.len()).sum::<usize>();
            reply.log = LogChunk::lines(chunks);
        }
        replies.push(reply);
        if bytes >= BATCH_BYTES {
            break;
        }
    }
    Ok(replies)
}

/// Reads the columns `done, message, attempt, at`.
fn read_progress(row: &Row<'_>) -> JobResult<Option<Progress>> {
    let Some(millionths) = row.get(0)? else { return Ok(None) };
    Ok(Some(StoredProgress { millionths, message: row.get(1)?, attempt: row.get(2)?, at: row.get(3)? }.into_progress()))
}

/// Returns the latest `count` chunks of a log that end after a position, oldest first.
fn latest_chunks(view: &View<'_>, head: &Head, after: u64, count: usize) -> JobResult<Vec<LogChunk>> {
    let sql = "SELECT position, at, attempt, content FROM log WHERE task = ?1 AND position > ?2
               ORDER BY position DESC LIMIT ?3";
    let read = |row: &Row<'_>| {
        Ok(LogChunk { position: row.get(0)?, at: row.get(1)?, attempt: row.get(2)?, content: row.get(3)? })
    };
    let mut chunks = view.conn.query_all(sql, [head.seq, sql_int(after), sql_int(count)], read)?;
    chunks.reverse();
    Ok(chunks)
}
