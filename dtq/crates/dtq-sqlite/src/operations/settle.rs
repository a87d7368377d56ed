//! `settle`: records how attempts ended.

use std::time::Duration;

use dtq_core::store::{SettleOutcome, Settlement, Transition};
use dtq_core::types::{ErrorKind, EventKind, Failure, Lease, Status, Timestamp};

use super::schedule_runs::{later_run, supersede_run};
use super::suspects;
use super::transitions::TaskEnd;
use crate::errors::JobResult;
use crate::task_format::{Head, TaskFlags, millis, transition_code};
use crate::transaction::{QueueTxn, Txn};

/// Settles attempts in any number of queues.
pub(super) fn run(txn: &mut Txn<'_>, settlements: &[Settlement]) -> JobResult<Vec<SettleOutcome>> {
    settlements.iter().map(|settlement| settle(txn, settlement)).collect()
}

/// Returns roughly how many bytes a settlement writes.
pub(super) fn size(Settlement { delivery, transition }: &Settlement) -> usize {
    let result_len = if let Transition::Succeeded { result: Some(result) } = transition { result.len() } else { 0 };
    delivery.payload.len() + result_len
}

fn settle(txn: &mut Txn<'_>, settlement: &Settlement) -> JobResult<SettleOutcome> {
    let lease = &settlement.delivery.lease;
    let Some(mut queue_txn) = txn.queue(lease.task_id.queue())? else {
        return Ok(SettleOutcome::Stale);
    };
    let Some((head, token)) = queue_txn.find_lease(lease)? else {
        return absorb_duplicate(&mut queue_txn, lease);
    };
    if head.has_lease(lease, &token) {
        if settlement.is_workflow_failure() && !head.policy.workflow {
            queue_txn.set_flags(head.seq, TaskFlags::KNOWN_AS_WORKFLOW)?;
        }
        let status = apply(&mut queue_txn, &head, &settlement.transition, settlement.delivery.ready_at)?;
        return Ok(SettleOutcome::Applied(status));
    }
    if head.token == token.grant && head.settled == transition_code(&settlement.transition) {
        // A repeated call: the reply to the first one was lost.
        return Ok(SettleOutcome::Applied(head.status));
    }
    absorb_duplicate(&mut queue_txn, lease)
}

/// Writes the event of a stale settlement. Writes no event if the task is deleted, because this settlement may have
/// been the one that ended it.
fn absorb_duplicate(txn: &mut QueueTxn<'_>, lease: &Lease) -> JobResult<SettleOutcome> {
    if let Some(head) = txn.find_task(&lease.task_id)? {
        txn.queue.event(EventKind::DuplicateAbsorbed, lease.attempt, head.id());
    }
    Ok(SettleOutcome::Stale)
}

/// Ends the attempt of a task that was ready since `ready_at`, and returns its new status.
pub(super) fn apply(
    txn: &mut QueueTxn<'_>,
    head: &Head,
    transition: &Transition,
    ready_at: Timestamp,
) -> JobResult<Status> {
    let settled = transition_code(transition);
    let drops = matches!(transition, Transition::Dropped { .. }) && head.cancel_reason.is_none();
    let head = if drops { &txn.drop_by_creator(head)? } else { head };
    let may_be_superseded = !matches!(
        transition,
        Transition::Succeeded { .. }
            | Transition::Cancelled { .. }
            | Transition::Dropped { .. }
            | Transition::Suspend(_)
    );
    if may_be_superseded
        && let Some(successor) = txn.successor(head)?
        && (matches!(transition, Transition::Failed { .. }) || !txn.continue_before(head, &successor)?)
    {
        if let Transition::RateLimited { delay, .. } = transition {
            txn.start_cooldown(head, *delay)?;
        }
        return txn.supersede(head, successor, transition, settled);
    }
    if let Some(end) = task_end(head, transition, settled) {
        return txn.finish(head, &end);
    }

    if let Transition::Retry { failure, .. } = transition
        && let Some(later) = later_run(txn, head)?
    {
        txn.add_attempt(head, failure)?;
        return supersede_run(txn, head, &later, settled);
    }
    if let Some(failure) = transition.failure() {
        txn.add_attempt(head, failure)?;
        txn.mark_failing(head, head)?;
    } else if matches!(transition.status(head.policy.dead_letter), Status::Delayed | Status::Waiting) {
        txn.unmark_failing(head)?;
    }
    return_to_backlog(txn, head, transition, ready_at)
}

/// Applies a transition after which the task runs again.
fn return_to_backlog(
    txn: &mut QueueTxn<'_>,
    head: &Head,
    transition: &Transition,
    ready_at: Timestamp,
) -> JobResult<Status> {
    let settled = transition_code(transition);
    if head.steps_aside() && matches!(transition, Transition::Retry { .. } | Transition::Snooze { .. }) {
        txn.leave_order(head.seq)?;
    }
    match transition {
        Transition::Retry { delay, .. } => {
            let delay = if head.flags.is_interrupted() { Duration::ZERO } else { *delay };
            delay_task(txn, head, Status::Retrying, delay, settled)
        }
        Transition::Snooze { delay } => delay_task(txn, head, Status::Delayed, *delay, settled),
        Transition::Postpone { delay, .. } => {
            txn.set_flags(head.seq, TaskFlags::HAS_FAILURES)?;
            delay_task(txn, head, Status::Delayed, *delay, settled)
        }
        Transition::RateLimited { delay, .. } => {
            txn.set_flags(head.seq, TaskFlags::HAS_FAILURES)?;
            txn.start_cooldown(head, *delay)?;
            let may_park = true;
            txn.make_ready_first(head, head.attempt, settled, ready_at, may_park)?;
            txn.queue.event(EventKind::Released, head.attempt, head.id());
            Ok(Status::Queued)
        }
        Transition::Suspend(suspension) => txn.suspend(head, suspension, settled, ready_at),
        // `Release`: the other transitions end the task.
        _ => {
            if head.flags.is_suspect() {
                suspects::add(txn, head, head.attempt, settled, ready_at)?;
            } else {
                txn.make_ready(head, head.attempt, settled, ready_at)?;
            }
            txn.queue.event(EventKind::Released, head.attempt, head.id());
            Ok(Status::Queued)
        }
    }
}

/// Returns how the transition ends the task, or `None` if the task will run again.
fn task_end<'a>(head: &Head, transition: &'a Transition, settled: i64) -> Option<TaskEnd<'a>> {
    let cancelled = |reason: &str| {
        let failure = Some(Failure::new(ErrorKind::Cancelled, reason));
        TaskEnd { status: Status::Cancelled, failure, result: None, settled }
    };
    if let Some(reason) = &head.cancel_reason {
        let ends_as_cancelled = match transition {
            Transition::Succeeded { .. } => false,
            Transition::Cancelled { .. } | Transition::Dropped { .. } => true,
            // Another attempt would ignore the request. Only a workflow decides itself when it ends.
            _ => !head.flags.is_started_workflow(),
        };
        if ends_as_cancelled {
            return Some(cancelled(reason));
        }
    }
    match transition {
        Transition::Succeeded { result } => {
            Some(TaskEnd { status: Status::Succeeded, failure: None, result: result.as_deref(), settled })
        }
        Transition::Failed { failure } => Some(TaskEnd::failed(head, failure.clone(), settled)),
        Transition::Cancelled { reason } | Transition::Dropped { reason } => Some(cancelled(reason)),
        Transition::Retry { .. }
        | Transition::Snooze { .. }
        | Transition::Postpone { .. }
        | Transition::RateLimited { .. }
        | Transition::Suspend(_)
        | Transition::Release => None,
    }
}

fn delay_task(txn: &mut QueueTxn<'_>, head: &Head, status: Status, delay: Duration, settled: i64) -> JobResult<Status> {
    let due = Timestamp::from_millis(txn.now.as_millis().saturating_add(millis(delay)));
    txn.delay(head, status, due, Some(delay), settled)?;
    txn.queue.event(EventKind::RetryScheduled, head.attempt, head.id());
    Ok(status)
}
