//! Reclaims running tasks whose lease has expired.

use dtq_core::store::{BATCH, Claim, LostAttempt, Transition};
use dtq_core::types::{ErrorKind, EventKind, Failure, Status, WorkerId};

use super::deliveries::{Deliveries, first_by_status};
use super::transitions::TaskEnd;
use super::{suspects, workers};
use crate::database::job::within_budget;
use crate::errors::JobResult;
use crate::limits::parked::Candidate;
use crate::task_format::{Head, OPEN, TaskFlags};
use crate::transaction::QueueTxn;

/// Ends a batch of lost attempts. Their tasks are ready or finished afterwards.
pub(super) fn run(txn: &mut QueueTxn<'_>, claimed: &mut Deliveries<'_>) -> JobResult<()> {
    let lost = lost_tasks(txn, claimed.claim)?;
    let found = lost.len();
    let lost = within_budget(lost, |task| task.head.size());
    claimed.more |= lost.len() < found;
    for Candidate { head, body } in lost {
        let worker = workers::id_of(txn.conn, head.worker)?;
        let failure = failure(worker.as_ref());
        claimed.lost.push(LostAttempt {
            task: head.id().in_queue(&claimed.claim.queue),
            name: body.name,
            attempt: head.attempt,
            worker,
            reason: failure.message.clone(),
            status: end_attempt(txn, &head, failure)?,
            metadata: body.metadata,
        });
    }
    Ok(())
}

/// Returns the tasks that a claim may reclaim.
fn lost_tasks(txn: &QueueTxn<'_>, claim: &Claim) -> JobResult<Vec<Candidate>> {
    if txn.queue.running() == 0 || claim.reclaim_until.is_none_or(|until| until < txn.now) {
        return Ok(Vec::new());
    }
    first_by_status(txn, Status::Running, i64::MIN..=txn.now.as_millis(), BATCH)
}

/// Ends a lost attempt, and returns the new status of its task.
fn end_attempt(txn: &mut QueueTxn<'_>, head: &Head, failure: Failure) -> JobResult<Status> {
    if let Some(reason) = &head.cancel_reason
        && !head.flags.is_started_workflow()
    {
        let failure = Failure::new(ErrorKind::Cancelled, reason);
        return txn.finish(head, &TaskEnd::by_store(head, Status::Cancelled, Some(failure)));
    }
    let head = &Head { crashes: head.crashes.saturating_add(1), ..head.clone() };
    let successor = txn.successor(head)?;
    txn.set_crashes(head.seq, head.crashes)?;
    let crashes_left =
        if head.policy.workflow { u32::MAX } else { head.policy.max_crashes.saturating_sub(head.crashes) };
    let attempts_left =
        head.policy.max_attempts.map_or(crashes_left, |limit| crashes_left.min(limit.saturating_sub(head.attempt)));
    if let Some(successor) = successor
        && crashes_left > 0
        && (attempts_left == 0 || !txn.continue_before(head, &successor)?)
    {
        return txn.supersede(head, successor, &Transition::Failed { failure }, OPEN);
    }
    if attempts_left == 0 {
        return txn.finish(head, &TaskEnd::failed(head, failure, OPEN));
    }

    txn.add_attempt(head, &failure)?;
    txn.mark_failing(head, head)?;
    txn.queue.event(EventKind::Reclaimed, head.attempt, head.id());
    let attempt = head.attempt.saturating_add(1);
    // A task becomes a suspect if it has lost two workers in a row, or has only one attempt left.
    if head.flags.was_reclaimed() || attempts_left == 1 {
        suspects::add(txn, head, attempt, OPEN, txn.now)?;
        return Ok(Status::Queued);
    }
    if head.flags.is_started_workflow() {
        txn.make_ready(head, attempt, OPEN, txn.now)?;
    } else {
        // Its group has already used a turn for it, so it does not return to the lane.
        let may_park = false;
        txn.make_ready_first(head, attempt, OPEN, txn.now, may_park)?;
    }
    txn.set_flags(head.seq, TaskFlags::RECLAIMED)?;
    Ok(Status::Queued)
}

fn failure(worker: Option<&WorkerId>) -> Failure {
    let worker = worker.map_or("of an unknown name", WorkerId::as_str);
    Failure::new(ErrorKind::WorkerLost, format!("worker {worker} died or was paused longer than its lease"))
}
