//! `cancellations`: running tasks whose cancellation was requested.

use dtq_core::store::{CancellationQuery, Cancellations, Result};
use rusqlite::params;

use super::positions::{queue_ids, read_positions};
use super::wait::Deadline;
use crate::SqliteStore;
use crate::database::row::Row;
use crate::errors::JobResult;
use crate::task_format::{Head, LocalId, sql_int};
use crate::transaction::{QueueTxn, View};

/// The maximum number of tasks from each queue in one reply.
const PAGE: usize = 1000;

/// Records a requested cancellation. The row is deleted when the task ends.
pub(super) fn add(txn: &mut QueueTxn<'_>, head: &Head) -> JobResult<()> {
    let sequence = txn.queue.next_sequence();
    let sql = "INSERT INTO cancellations (task, queue, sequence) VALUES (?1, ?2, ?3) ON CONFLICT DO NOTHING";
    txn.conn.execute(sql, [head.seq, txn.queue.id, sequence])?;
    txn.changes.cancellations = true;
    Ok(())
}

impl SqliteStore {
    pub(super) async fn await_cancellations(&self, query: CancellationQuery) -> Result<Cancellations> {
        let waiters = &self.shared.waiters;
        let _watcher = self.shared.waiters.watch();
        let deadline = Deadline::after(query.wait);
        loop {
            let mut notified = std::pin::pin!(waiters.cancellations.notified());
            // Enabled before the query, so that a later commit wakes this call.
            notified.as_mut().enable();
            self.database.watch_other_processes();
            let asked = query.clone();
            let cancellations = self.read("cancellations", move |view| cancellations(view, &asked)).await?;
            if !cancellations.tasks.is_empty() || deadline.passed() {
                return Ok(cancellations);
            }
            deadline.wait_for(notified, None).await;
        }
    }
}

fn cancellations(view: &View<'_>, query: &CancellationQuery) -> JobResult<Cancellations> {
    let mut positions = read_positions(query.after.as_deref().unwrap_or_default())?;
    let sql = "SELECT sequence, seq, priority, enqueued_at FROM cancellations JOIN tasks ON seq = task
               WHERE cancellations.queue = ?1 AND sequence > ?2 ORDER BY sequence LIMIT ?3";
    let read = |row: &Row<'_>| Ok((row.get(0)?, LocalId::read(row, 1)?));

    let mut tasks = Vec::new();
    for (id, name) in queue_ids(view.conn, &query.queues)? {
        for (sequence, task) in view.conn.query_all(sql, params![id, positions.get(id), sql_int(PAGE)], read)? {
            positions.set(id, sequence);
            tasks.push(task.in_queue(name));
        }
    }
    Ok(Cancellations { tasks, incomplete: false, next: Some(positions.to_string()) })
}
