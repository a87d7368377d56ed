//! `settle`: records how attempts ended.

use super::suspects;
use super::transitions::TaskEnd;
use crate::store::sqlite::engine::transaction::{Step, Txn};
use crate::store::sqlite::errors::Outcome;
use crate::store::sqlite::lease_token::Token;
use crate::store::sqlite::task_format::{Head, StoredReports, millis, verdict_code};
use crate::store::{Settled, Settlement, Verdict};
use crate::types::{ErrorKind, EventKind, Failure, Lease, Status, Timestamp};

/// Settles attempts in any number of queues.
pub(super) fn run(txn: &mut Txn<'_>, settlements: &[Settlement]) -> Outcome<Vec<Settled>> {
    settlements.iter().map(|settlement| settle(txn, settlement)).collect()
}

fn settle(txn: &mut Txn<'_>, settlement: &Settlement) -> Outcome<Settled> {
    let lease = &settlement.delivery.lease;
    let Some(mut step) = txn.step(lease.task_id.queue())? else {
        return Ok(Settled::Stale);
    };
    let Some((head, token)) = find(&step, lease)? else {
        return absorb(&mut step, lease);
    };
    if head.held_by(lease, &token) {
        return apply(&mut step, &head, settlement).map(Settled::Applied);
    }
    if head.token == token.grant && head.settled == verdict_code(&settlement.verdict) {
        // A repeated call: the reply to the first one was lost.
        return Ok(Settled::Applied(head.status));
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
fn absorb(step: &mut Step<'_>, lease: &Lease) -> Outcome<Settled> {
    if let Some(head) = step.known(&lease.task_id)? {
        step.queue.event(EventKind::DuplicateAbsorbed, lease.attempt, head.id());
    }
    Ok(Settled::Stale)
}

fn apply(step: &mut Step<'_>, head: &Head, settlement: &Settlement) -> Outcome<Status> {
    let Settlement { delivery, verdict } = settlement;
    let settled = verdict_code(verdict);
    if let Some(ending) = ending(head, verdict, settled, step.has_called(head)?) {
        step.finish(head, &ending)?;
        return Ok(ending.status);
    }
    match verdict {
        Verdict::Retry { delay, failure } => {
            step.add_attempt(head, head.started_at, failure)?;
            delay_task(step, head, Status::Retrying, *delay, settled)
        }
        Verdict::Snooze { delay } => delay_task(step, head, Status::Delayed, *delay, settled),
        Verdict::RateLimited { delay, failure } => {
            step.add_attempt(head, head.started_at, failure)?;
            step.note(head.seq, StoredReports::REFUSED)?;
            step.hold(head, *delay)?;
            step.reopen_first(head, head.attempt, settled)?;
            step.queue.event(EventKind::Released, head.attempt, head.id());
            Ok(Status::Queued)
        }
        Verdict::Suspend(suspension) => step.suspend(head, suspension, settled),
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

/// Returns how the verdict ends the task, or `None` if the task will run again.
fn ending<'a>(head: &Head, verdict: &'a Verdict, settled: i64, is_workflow: bool) -> Option<TaskEnd<'a>> {
    let cancelled = |reason: &str| {
        let failure = Some(Failure::new(ErrorKind::Cancelled, reason));
        TaskEnd { status: Status::Cancelled, failure, result: None, settled }
    };
    match verdict {
        // A cancellation was requested and the attempt did not succeed. Another attempt would ignore the request, unless it
        // is one of a workflow, which cancels its steps first.
        _ if !matches!(verdict, Verdict::Succeeded { .. })
            && head.cancel_reason.is_some()
            && (!is_workflow || matches!(verdict, Verdict::Cancelled { .. })) =>
        {
            head.cancel_reason.as_deref().map(cancelled)
        }
        Verdict::Succeeded { result } => {
            Some(TaskEnd { status: Status::Succeeded, failure: None, result: result.as_deref(), settled })
        }
        Verdict::Failed { failure } => Some(TaskEnd::failed(&head.policy, failure.clone(), settled)),
        Verdict::Cancelled { reason } => Some(cancelled(reason)),
        Verdict::Retry { .. }
        | Verdict::Snooze { .. }
        | Verdict::RateLimited { .. }
        | Verdict::Suspend(_)
        | Verdict::Release => None,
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
