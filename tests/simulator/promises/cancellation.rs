//! Cancelling one thing never fails another.

use dtq::types::TaskId;
use dtq::types::event::EventKind;

use super::sagas::{CLEANUPS_LEFT, may_have_timed_out};
use super::{Promise, Violation};
use crate::ledger::{CallEntry, Ledger, Origin, Reply, Role, StepResult};
use crate::program::Run;

pub(super) fn check(_: &Run, ledger: &Ledger) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut report = |promise, detail| violations.push(Violation { promise, detail });
    let is_deliberate = |id: &TaskId| {
        ledger.tasks.get(id).is_some_and(|task| task.is_cancelled_on_purpose)
            || drops_itself(ledger, id)
            || was_requeued_to_undo(ledger, id)
    };

    for (id, task) in ledger.tasks.iter().filter(|(id, _)| !is_deliberate(id) && !is_superseded(ledger, id)) {
        let Some(cancelled) = task.first(EventKind::Cancelled) else { continue };
        if ledger.call_of(id).is_some_and(|call| !matches!(call.origin, Origin::Step(_))) {
            report(Promise::CancellationsHaveACause, format!("nobody cancelled {id}"));
        }
        // A step with a compensation belongs to its workflow, even if another caller has a handle to it.
        if ledger.call_of(id).is_some_and(|call| call.role == Role::Undoable) {
            continue;
        }
        for (label, call) in &ledger.calls {
            let has_joined = matches!(&call.reply, Some((_, Reply::Joined(joined))) if joined == id);
            if has_joined && call.began < cancelled.seen && !may_have_joined_too_late(ledger, label, id) {
                report(Promise::SharedTasksOutliveOneCaller, format!("{id} was cancelled, although {label} needs it"));
            }
        }
    }

    for (id, task) in &ledger.tasks {
        let end = task.forced.and_then(|forced| task.ends().find(|end| end.seen > forced));
        if let Some(end) = end.filter(|end| end.kind != EventKind::Cancelled) {
            report(Promise::ForcedCancellationsEndTheirTask, format!("{id} ended with {:?}", end.kind));
        }
    }

    for (label, result) in &ledger.results {
        let StepResult::Cancelled(id, cites_deadline) = result else { continue };
        let call = &ledger.calls[label];
        // After a requeue, a workflow may learn of steps that were cancelled with it.
        if !is_deliberate(id) && !ledger.may_repeat(call) {
            let is_own = ledger.tasks.get(id).is_some_and(|task| task.label.as_ref() == Some(label));
            // A worker has stopped it after the deadline. `tasks --check` gives its error to the function.
            let cancelled = ledger.tasks.get(id).and_then(|task| task.first(EventKind::Cancelled));
            if is_own
                && *cites_deadline
                && call
                    .origin
                    .workflow()
                    .zip(cancelled)
                    .is_some_and(|(workflow, end)| may_have_timed_out(ledger, workflow, end.at))
            {
                continue;
            }
            let is_shared = !is_own && (call.function.has_key() || call.is_ambiguous);
            if is_shared && may_have_joined_too_late(ledger, label, id) {
                continue;
            }
            let promise =
                if is_shared { Promise::SharedTasksOutliveOneCaller } else { Promise::CancellationsHaveACause };
            report(promise, format!("the step {label} failed, because {id} was cancelled"));
        }
    }
    violations
}

/// Returns true if a workflow has compensated, and a call may have joined it after its owner dropped it. The ledger
/// rarely knows when a step has joined, because a step gets no reply.
fn may_have_joined_too_late(ledger: &Ledger, label: &str, id: &TaskId) -> bool {
    let needed_until = ledger.tasks.get(id).map_or(0, |task| task.needed_until);
    has_compensated(ledger, id) && ledger.stored_by(label).is_none_or(|at| at > needed_until)
}

/// Returns true if a workflow or one of its descendants has enqueued a compensation. It must then not start again for a
/// caller that joined it during its cancellation: see [`Promise::CompensatedWorkflowsNeverResume`].
fn has_compensated(ledger: &Ledger, id: &TaskId) -> bool {
    ledger.tasks.keys().any(|task| {
        let Some(call) = ledger.call_of(task) else { return false };
        let is_its_step = matches!(&call.origin, Origin::Step(workflow) if workflow == id);
        is_its_step && (call.role.is_compensation() || has_compensated(ledger, task))
    })
}

/// Returns true if a workflow was requeued to skip or to continue its compensations. It then ends as cancelled.
fn was_requeued_to_undo(ledger: &Ledger, id: &TaskId) -> bool {
    let is_compensation = |call: &CallEntry| call.origin.workflow() == Some(id) && call.role.is_compensation();
    !ledger.tasks[id].skips.is_empty()
        || ledger.calls.values().any(is_compensation)
            && ledger.tasks[id].was_requeued()
            && ledger.tasks[id].reports.iter().any(|(_, report)| report.starts_with(CLEANUPS_LEFT))
}

/// Returns true if a task may have run with arguments that make it drop itself, or is a workflow that has outlasted its
/// timeout. Another call may have replaced its own.
pub(super) fn drops_itself(ledger: &Ledger, id: &TaskId) -> bool {
    let Some(call) = ledger.call_of(id) else { return ledger.calls.values().any(|call| call.has_dropped_itself) };
    let may_be_merged = |other: &&CallEntry| {
        other.function.id == call.function.id
            && other.key == call.key
            && (other.function.merges_calls() || other.is_ambiguous)
    };
    let times = || ledger.tasks[id].events.iter().map(|event| event.at);
    let age = times().max().zip(times().min()).map(|(last, first)| last.since(first));
    let drops = |call: &CallEntry| call.has_dropped_itself || call.timeout.is_some() && call.timeout <= age;
    drops(call) || ledger.calls.values().filter(may_be_merged).any(drops)
}

/// Returns true if a task that had started was cancelled in favour of another call with its unique key.
pub(super) fn is_superseded(ledger: &Ledger, id: &TaskId) -> bool {
    let task = &ledger.tasks[id];
    let (Some(own), Some(cancelled)) = (ledger.call_of(id), task.first(EventKind::Cancelled)) else { return false };
    let calls = ledger.calls.values().filter(|call| {
        (call.function.id, call.key) == (own.function.id, own.key)
            && (call.function.merges_calls() || call.is_ambiguous)
            && call.began < cancelled.seen
    });
    let has_other_cause = task.is_cancelled_on_purpose || drops_itself(ledger, id);
    let has_successor = ledger.tasks.iter().any(|(other_id, other)| {
        other_id != id
            && ledger.call_of(other_id).is_none_or(|call| call.function.id == own.function.id)
            && other.first(EventKind::Queued).is_some_and(|queued| queued.seen <= cancelled.seen)
            && other.ends().any(|end| end.seen >= cancelled.seen)
    });
    has_successor
        && !has_other_cause
        && task.first(EventKind::Started).is_some()
        && (calls.count() > 1 || ledger.may_repeat(own))
}
