//! Reclaims running tasks whose lease has expired.

use dtq_core::store::{BATCH, LostAttempt};
use dtq_core::types::{ErrorKind, EventKind, Failure, Status};
use rusqlite::OptionalExtension;

use super::deliveries::{Deliveries, first_by_status};
use super::suspects;
use super::transitions::TaskEnd;
use crate::engine::transaction::QueueTxn;
use crate::errors::JobResult;
use crate::task_format::{Head, OPEN, TaskFlags};

/// Ends lost attempts, up to [`BATCH`]. Their tasks are ready or finished afterwards.
pub(super) fn run(txn: &mut QueueTxn<'_>, claimed: &mut Deliveries<'_>) -> JobResult<()> {
    if claimed.claim.reclaim_until.is_none_or(|until| until < txn.now) {
        return Ok(());
    }
    for (head, body) in first_by_status(txn, Status::Running, txn.now.as_millis(), BATCH)? {
        let failure = failure(txn, &head)?;
        let mut lost = LostAttempt {
            task: head.id().in_queue(&claimed.claim.queue),
            name: body.name,
            attempt: head.attempt,
            status: Status::Queued,
            reason: failure.message.clone(),
            metadata: body.metadata,
        };
        if let Some(end) = task_end(&head, &failure) {
            lost.status = txn.finish(&head, &end)?;
        } else {
            txn.add_attempt(&head, &failure)?;
            txn.queue.event(EventKind::Reclaimed, head.attempt, head.id());
            let attempt = head.attempt.saturating_add(1);
            if head.flags.was_reclaimed() || head.policy.is_last_attempt(attempt) {
                suspects::add(txn, &head, attempt, OPEN, txn.now)?;
            } else {
                if head.flags.is_started_workflow() {
                    txn.make_ready(&head, attempt, OPEN, txn.now)?;
                } else {
                    txn.make_ready_first(&head, attempt, OPEN)?;
                }
                txn.set_flags(head.seq, TaskFlags::RECLAIMED)?;
            }
        }
        claimed.lost.push(lost);
    }
    Ok(())
}

/// Returns how a lost task ends, or `None` if it may run again.
fn task_end(head: &Head, lost: &Failure) -> Option<TaskEnd<'static>> {
    if let Some(reason) = &head.cancel_reason
        && !head.flags.is_started_workflow()
    {
        return Some(TaskEnd::by_store(head, Status::Cancelled, Some(Failure::new(ErrorKind::Cancelled, reason))));
    }
    head.policy.is_last_attempt(head.attempt).then(|| TaskEnd::failed(head, lost.clone(), OPEN))
}

fn failure(txn: &QueueTxn<'_>, head: &Head) -> JobResult<Failure> {
    let sql = "SELECT id FROM workers WHERE seq = ?1";
    let worker: Option<String> = txn.prepare(sql)?.query_row([head.worker], |row| row.get(0)).optional()?;
    let worker = worker.unwrap_or_else(|| "of an unknown name".to_owned());
    Ok(Failure::new(ErrorKind::WorkerLost, format!("worker {worker} died or was paused longer than its lease")))
}
