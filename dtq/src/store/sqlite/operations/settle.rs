//! `settle`: records how attempts ended.

use super::suspects;
use super::transitions::TaskEnd;
use crate::store::sqlite::engine::transaction::{Step, Txn};
use crate::store::sqlite::errors::Outcome;
use crate::store::sqlite::lease_token::Token;
use crate::store::sqlite::task_format::{Head, StoredReports, millis, transition_code};
use crate::store::{SettleOutcome, Settlement, Transition};
use crate::types::{ErrorKind, EventKind, Failure, Lease, Status, Timestamp};

/// Settles attempts in any number of queues.
pub(super) fn run(txn: &mut Txn<'_>, settlements: &[Settlement]) -> Outcome<Vec<SettleOutcome>> {
    settlements.iter().map(|settlement| settle(txn, settlement)).collect()
}

fn settle(txn: &mut Txn<'_>, settlement: &Settlement) -> Outcome<SettleOutcome> {
    let lease = &settlement.delivery.lease;
    let Some(mut step) = txn.step(lease.task_id.queue())? else {
        return Ok(SettleOutcome::Stale);
    };
    let Some((head, token)) = find(&step, lease)? else {
        return absorb(&mut step, lease);
    };
    if head.held_by(lease, &token) {
        return apply(&mut step, &head, settlement).map(SettleOutcome::Applied);
    }
    if head.token == token.grant && head.settled == transition_code(&settlement.transition) {
        // A repeated call: the reply to the first one was lost.
        return Ok(SettleOutcome::Applied(head.status));
    }
    absorb(&mut step, lease)
}

/// Returns the task and the parsed token of a lease, unless the task's retention is over.
pub(super) fn find(step: &Step<'_>, lease: &Lease) -> Outcome<Option<(Head, Token)>> {
    let Ok(token) = lease.token.parse::<Token>() else {
        return Ok(None);
    };
    Ok(step.known(&lease.task_id)?.filter(|head| head.seq == token.row).map(|head| (head, token)))
}

/// Writes the event of a stale settlement. Writes no event if the task is deleted, because this settlement may have
/// been the one that ended it.
fn absorb(step: &mut Step<'_>, lease: &Lease) -> Outcome<SettleOutcome> {
    if let Some(head) = step.known(&lease.task_id)? {
        step.queue.event(EventKind::DuplicateAbsorbed, lease.attempt, head.id());
    }
    Ok(SettleOutcome::Stale)
}

fn apply(step: &mut Step<'_>, head: &Head, settlement: &Settlement) -> Outcome<Status> {
    let Settlement { delivery, transition } = settlement;
    let settled = transition_code(transition);
    if let Some(ending) = ending(head, transition, settled, step.has_called(head)?) {
        step.finish(head, &ending)?;
        return Ok(ending.status);
    }
    match transition {
        Transition::Retry { delay, failure } => {
            step.add_attempt(head, head.started_at, failure)?;
            delay_task(step, head, Status::Retrying, *delay, settled)
        }
        Transition::Snooze { delay } => delay_task(step, head, Status::Delayed, *delay, settled),
        Transition::RateLimited { delay, failure } => {
            step.add_attempt(head, head.started_at, failure)?;
            step.note(head.seq, StoredReports::REFUSED)?;
            step.hold(head, *delay)?;
            step.reopen_first(head, head.attempt, settled)?;
            step.queue.event(EventKind::Released, head.attempt, head.id());
            Ok(Status::Queued)
        }
        Transition::Suspend(suspension) => step.suspend(head, suspension, settled),
        _ => {
            if head.noted.is_suspect() {
                suspects::add(step, head, head.attempt, settled, delivery.ready_at)?;
            } else {
                step.make_ready(head, head.attempt, settled, delivery.ready_at)?;
            }
            step.queue.event(EventKind::Released, head.attempt, head.id());
            Ok(Status::Queued)
        }
    }
}

/// Returns how the transition ends the task, or `None` if the task will run again.
fn ending<'a>(head: &Head, transition: &'a Transition, settled: i64, is_workflow: bool) -> Option<TaskEnd<'a>> {
    let cancelled = |reason: &str| {
        let failure = Some(Failure::new(ErrorKind::Cancelled, reason));
        TaskEnd { status: Status::Cancelled, failure, result: None, settled }
    };
    match transition {
        // A cancellation was requested and the attempt did not succeed. Another attempt would ignore the request, unless it
        // is one of a workflow, which cancels its steps first.
        _ if !matches!(transition, Transition::Succeeded { .. })
            && head.cancel_reason.is_some()
            && (!is_workflow || matches!(transition, Transition::Cancelled { .. })) =>
        {
            head.cancel_reason.as_deref().map(cancelled)
        }
        Transition::Succeeded { result } => {
            Some(TaskEnd { status: Status::Succeeded, failure: None, result: result.as_deref(), settled })
        }
        Transition::Failed { failure } => Some(TaskEnd::failed(&head.policy, failure.clone(), settled)),
        Transition::Cancelled { reason } => Some(cancelled(reason)),
        Transition::Retry { .. }
        | Transition::Snooze { .. }
        | Transition::RateLimited { .. }
        | Transition::Suspend(_)
        | Transition::Release => None,
    }
}

fn delay_task(
    step: &mut Step<'_>,
    head: &Head,
    status: Status,
    delay: std::time::Duration,
    settled: i64,
) -> Outcome<Status> {
    let due = Timestamp::from_millis(step.now.as_millis().saturating_add(millis(delay)));
    step.delay(head, status, due, settled)?;
    step.record_delay(head.seq, Some(delay))?;
    step.queue.event(EventKind::RetryScheduled, head.attempt, head.id());
    Ok(status)
}
