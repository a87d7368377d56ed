//! A [kept step](KeptStep) is a finished task whose record outlives its retention, because a requeue of its workflow
//! may need it. Workers check these steps periodically. Their rows in `parents` have the time of their next check.

use dtq_core::store::{BATCH, KeptStep};
use dtq_core::types::{QueueName, Status, Timestamp};
use rusqlite::params;

use crate::database::row::Row;
use crate::errors::JobResult;
use crate::task_format::{Head, LocalId, sql_int};
use crate::transaction::{QueueTxn, Txn};

/// Returns the steps whose check is due, and schedules their next one.
pub(super) fn due(txn: &mut Txn<'_>, queue: &QueueName) -> JobResult<Vec<KeptStep>> {
    let Some(txn) = txn.queue(queue)? else { return Ok(Vec::new()) };
    let sql = "SELECT seq, priority, enqueued_at, finished_at, workflow, number FROM parents JOIN tasks ON seq = task
               WHERE parents.queue = ?1 AND check_at <= ?2 ORDER BY check_at LIMIT ?3";
    let read = |row: &Row<'_>| {
        Ok((LocalId::read(row, 0)?, Timestamp::from_millis(row.get(3)?), row.get::<String>(4)?, row.get(5)?))
    };
    let rows = txn.conn.query_all(sql, [txn.queue.id, txn.now.as_millis(), sql_int(BATCH)], read)?;

    let mut steps = Vec::new();
    for (id, finished_at, workflow, number) in rows {
        let pause = txn.now.since(finished_at).clamp(KeptStep::MIN_PAUSE, KeptStep::MAX_PAUSE);
        txn.check_step_at(id.seq, Some(txn.now.plus(pause)))?;
        // If its parent is damaged, the step is kept for the full 30 days.
        if let Ok(workflow) = workflow.parse() {
            steps.push(KeptStep { id: id.in_queue(queue), finished_at, workflow, number });
        }
    }
    Ok(steps)
}

/// Deletes steps, unless they have been requeued since they were returned.
pub(super) fn delete(txn: &mut Txn<'_>, queue: &QueueName, steps: &[KeptStep]) -> JobResult<()> {
    let Some(mut txn) = txn.queue(queue)? else { return Ok(()) };
    let sql = "SELECT 1 FROM parents JOIN tasks ON seq = task
               WHERE task = ?1 AND check_at IS NOT NULL AND finished_at = ?2";
    for step in steps {
        let is_kept = txn.conn.exists(sql, [LocalId::of(&step.id).seq, step.finished_at.as_millis()])?;
        if is_kept && let Some(head) = txn.find_task(&step.id)? {
            txn.delete(&head)?;
        }
    }
    Ok(())
}

/// Returns true if a task that ends with this status becomes a kept step. A dead letter is kept anyway.
pub(super) fn is_kept(head: &Head, status: Status) -> bool {
    if !head.flags.is_step() {
        return false;
    }
    if status == Status::Succeeded { head.was_requeued() } else { head.flags.is_started_workflow() }
}

impl QueueTxn<'_> {
    /// Sets the time of the next check of a kept step. `None`: the step is no longer kept.
    pub(super) fn check_step_at(&self, seq: i64, time: Option<Timestamp>) -> JobResult<()> {
        let sql = "UPDATE parents SET check_at = ?2 WHERE task = ?1";
        self.conn.execute(sql, params![seq, time.map(Timestamp::as_millis)])
    }
}
