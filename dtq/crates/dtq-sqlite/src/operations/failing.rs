//! Since when tasks have been failing. See [`QueueStatus::failing_since`](dtq_core::store::QueueStatus::failing_since).

use dtq_core::types::{QueueName, Timestamp};

use crate::errors::JobResult;
use crate::task_format::{Head, TaskFlags};
use crate::transaction::{QueueTxn, View};

impl QueueTxn<'_> {
    /// Called when an attempt has failed. `next` makes the next attempt: the same task, or its successor.
    pub(super) fn mark_failing(&self, failed: &Head, next: &Head) -> JobResult<()> {
        let sql = "INSERT INTO failing (task, queue, since)
                   VALUES (?1, ?2, min(coalesce((SELECT since FROM failing WHERE task = ?3), ?4), ?4))
                   ON CONFLICT (task) DO UPDATE SET since = excluded.since WHERE failing.since > excluded.since";
        self.conn.execute(sql, [next.seq, self.queue.id, failed.seq, self.now.as_millis()])?;
        if next.flags.is_failing() { Ok(()) } else { self.set_flags(next.seq, TaskFlags::FAILING) }
    }

    pub(super) fn unmark_failing(&self, head: &Head) -> JobResult<()> {
        if !head.flags.is_failing() {
            return Ok(());
        }
        self.conn.execute("DELETE FROM failing WHERE task = ?1", [head.seq])?;
        self.clear_flags(head.seq, TaskFlags::FAILING)
    }
}

/// Returns since when the longest-failing task of a queue has been failing.
pub(super) fn since(view: &View<'_>, queue: &QueueName) -> JobResult<Option<Timestamp>> {
    let sql = "SELECT min(since) FROM failing WHERE queue = (SELECT id FROM queues WHERE name = ?1)";
    let since: Option<i64> = view.conn.query_one(sql, [queue.as_str()], |row| row.get(0))?;
    Ok(since.map(Timestamp::from_millis))
}
