//! `cancellations`: running tasks whose cancellation was requested.

use dtq_core::store::{CancellationQuery, Cancellations, Result};
use dtq_core::types::QueueName;
use rusqlite::params;

use super::wait::Deadline;
use crate::SqliteStore;
use crate::engine::reader::View;
use crate::engine::transaction::QueueTxn;
use crate::errors::{JobError, JobResult};
use crate::task_format::{Head, LocalId};

/// The maximum number of tasks in one reply.
const PAGE: usize = 1000;

/// Records a requested cancellation. The row is deleted when the attempt ends.
pub(super) fn add(txn: &mut QueueTxn<'_>, head: &Head) -> JobResult<()> {
    txn.prepare("INSERT OR IGNORE INTO cancellations (task) VALUES (?1)")?.execute([head.seq])?;
    txn.changes.cancellations = true;
    Ok(())
}

impl SqliteStore {
    pub(super) async fn await_cancellations(&self, query: CancellationQuery) -> Result<Cancellations> {
        let waiters = &self.inner.waiters;
        let _watcher = self.watch();
        let deadline = Deadline::after(query.wait);
        loop {
            let mut notified = std::pin::pin!(waiters.cancellations.notified());
            // Enabled before the query, so that a later commit wakes this call.
            notified.as_mut().enable();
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
    let after: i64 = match &query.after {
        None => 0,
        Some(place) => {
            place.parse().map_err(|_| JobError::Data(format!("{place:?} is not a position in the cancellation log")))?
        }
    };

    let sql = "SELECT s.seq, q.name, t.seq, t.priority, t.enqueued_at
               FROM cancellations s JOIN tasks t ON t.seq = s.task JOIN queues q ON q.id = t.queue
               WHERE s.seq > ?1 ORDER BY s.seq LIMIT ?2";
    let mut statement = view.conn.prepare_cached(sql)?;
    let read = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get(1)?, LocalId::read(row, 2)?));
    let rows = statement.query_map(params![after, i64::try_from(PAGE).unwrap_or(i64::MAX)], read)?;
    let rows = rows.collect::<rusqlite::Result<Vec<(i64, String, LocalId)>>>()?;

    let last = rows.last().map_or(after, |(seq, ..)| *seq);
    let of_queue = |(_, name, id): &(i64, String, LocalId)| {
        let queue: Option<&QueueName> = query.queues.iter().find(|queue| queue.as_str() == name);
        Some(id.in_queue(queue?))
    };
    let tasks = rows.iter().filter_map(of_queue).collect();
    Ok(Cancellations { tasks, incomplete: false, next: Some(last.to_string()) })
}
