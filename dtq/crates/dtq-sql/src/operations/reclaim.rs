//! Reclaims running tasks whose lease has expired.

use dtq_core::store::{BATCH, LostAttempt, Transition};
use dtq_core::types::{ErrorKind, EventKind, Failure, Status};
use rusqlite::OptionalExtension;

use super::deliveries::{Deliveries, first_by_status};
use super::suspects;
use super::transitions::TaskEnd;
use crate::engine::transaction::QueueTxn;
use crate::errors::JobResult;
use crate::task_format::{Head, OPEN, TaskFlags, count_at};

/// Ends lost attempts, up to [`BATCH`]. Their tasks are ready or finished afterwards.
pub(super) fn run(txn: &mut QueueTxn<'_>, claimed: &mut Deliveries<'_>) -> JobResult<()> {
    if claimed.claim.reclaim_until.is_none_or(|until| until < txn.now) {
        return Ok(());
    }
    for (head, body) in first_by_status(txn, Status::Running, txn.now.as_millis(), BATCH)? {
        let failure = failure(txn, &head)?;
        claimed.lost.push(LostAttempt {
            task: head.id().in_queue(&claimed.claim.queue),
            name: body.name,
            attempt: head.attempt,
            found_at: txn.now,
            reason: failure.message.clone(),
            status: end_attempt(txn, &head, failure)?,
            metadata: body.metadata,
        });
    }
    Ok(())
}

/// Ends a lost attempt, and returns the new status of its task.
fn end_attempt(txn: &mut QueueTxn<'_>, head: &Head, failure: Failure) -> JobResult<Status> {
    if let Some(reason) = head.cancel_reason.as_ref().filter(|_| !head.flags.is_started_workflow()) {
        let failure = Failure::new(ErrorKind::Cancelled, reason);
        return txn.finish(head, &TaskEnd::by_store(head, Status::Cancelled, Some(failure)));
    }
    let crashes_left = count_crash(txn, head)?;
    if let Some(successor) = txn.successor(head)?.filter(|_| crashes_left > 0) {
        return txn.supersede(head, successor, &Transition::Failed { failure }, OPEN);
    }
    let left =
        head.policy.max_attempts.map_or(crashes_left, |limit| crashes_left.min(limit.saturating_sub(head.attempt)));
    if left == 0 {
        return txn.finish(head, &TaskEnd::failed(head, failure, OPEN));
    }

    txn.add_attempt(head, &failure)?;
    txn.queue.event(EventKind::Reclaimed, head.attempt, head.id());
    let attempt = head.attempt.saturating_add(1);
    if head.flags.was_reclaimed() || left == 1 {
        suspects::add(txn, head, attempt, OPEN, txn.now)?;
        return Ok(Status::Queued);
    }
    if head.flags.is_started_workflow() {
        txn.make_ready(head, attempt, OPEN, txn.now)?;
    } else {
        // It has had its turn, so it does not return to the lane of its group.
        let flags = TaskFlags(head.flags.0 & !TaskFlags::GROUPED);
        txn.make_ready_first(&Head { flags, ..head.clone() }, attempt, OPEN)?;
    }
    txn.set_flags(head.seq, TaskFlags::RECLAIMED)?;
    Ok(Status::Queued)
}

/// Counts a lost attempt. Returns how many crashes the task has left.
fn count_crash(txn: &QueueTxn<'_>, head: &Head) -> JobResult<u32> {
    let sql = "UPDATE tasks SET crashes = min(crashes, ?2) + 1 WHERE seq = ?1 RETURNING crashes";
    let policy = &head.policy;
    let crashes = txn.prepare(sql)?.query_row([head.seq, policy.max_crashes.into()], |row| count_at(row, 0))?;
    Ok(if policy.workflow { u32::MAX } else { policy.max_crashes.saturating_sub(crashes) })
}

fn failure(txn: &QueueTxn<'_>, head: &Head) -> JobResult<Failure> {
    let sql = "SELECT id FROM workers WHERE seq = ?1";
    let worker: Option<String> = txn.prepare(sql)?.query_row([head.worker], |row| row.get(0)).optional()?;
    let worker = worker.unwrap_or_else(|| "of an unknown name".to_owned());
    Ok(Failure::new(ErrorKind::WorkerLost, format!("worker {worker} died or was paused longer than its lease")))
}
