//! The promises that hold in every state, and that a listing of all tasks shows.

use dtq::types::event::EventKind;
use dtq::types::{Status, TaskSummary};
use dtq_core::store::UNREAD_SIGNAL;

use super::repetitions::check_dead_letters;
use super::sagas::may_have_committed;
use super::{Promise, Violation};
use crate::ledger::{CallEntry, Event, Ledger, Origin, Role, Tick};
use crate::program::{Run, SECRET};
use crate::scenario::Mode;

/// Checks a listing of all tasks.
pub(crate) fn check_listing(run: &Run, listing: &[TaskSummary]) {
    let mut ledger = run.ledger();
    let unfinished = listing.iter().filter(|task| !task.status.is_terminal());
    let tasks: Vec<_> = unfinished.filter_map(|task| Some((task, ledger.call_of(&task.id)?))).collect();

    let mut violations =
        [keys(run, &ledger, &tasks), steps(&ledger, &tasks), check_dead_letters(&ledger, listing)].concat();
    for task in listing.iter().filter(|task| format!("{task:?}").contains(SECRET)) {
        violations.push(Violation::new(Promise::SecretsStayHidden, format!("{task:?}")));
    }
    for task in listing.iter().filter(|task| task.policy.max_attempts.is_some_and(|limit| task.attempt > limit)) {
        violations.push(Violation::new(Promise::LimitsHold, format!("{} is in attempt {}", task.id, task.attempt)));
    }
    for task in listing.iter().filter(|task| task.waits_for.is_some() && task.status != Status::Waiting) {
        violations
            .push(Violation::new(Promise::ListingsAreConsistent, format!("{} is {}, but waits", task.id, task.status)));
    }
    ledger.violations.extend(violations);
    for letter in listing.iter().filter(|task| task.task == UNREAD_SIGNAL) {
        let signal: serde_json::Value = serde_json::from_str(&letter.payload_preview).unwrap();
        ledger.kept_signals.extend(serde_json::from_value::<Tick>(signal["value"].clone()));
    }
}

/// An unfinished task, and the call that created it.
type Unfinished<'a> = (&'a TaskSummary, &'a CallEntry);

fn keys(run: &Run, ledger: &Ledger, tasks: &[Unfinished<'_>]) -> Vec<Violation> {
    let key_in = |mode, (task, call): Unfinished<'_>| {
        let has_mode =
            run.versions_of(call.function.id).all(|function| function.unique().is_none_or(|own| own == mode));
        task.unique_key.clone().filter(|_| has_mode)
    };
    // A transaction's workflow may follow one that is ending, but does not start before that has ended.
    let may_follow = |(task, call): Unfinished<'_>| {
        let is_unstarted = matches!(task.status, Status::Waiting | Status::Delayed) && task.waits_for.is_none();
        call.origin == Origin::Transaction && call.function.is_workflow() && is_unstarted
    };
    let owned_unique_key =
        |task: Unfinished<'_>| key_in(Mode::Finished, task).filter(|_| !task.0.cancel_requested && !may_follow(task));
    let running_key = |task: Unfinished<'_>| {
        key_in(Mode::Latest, task).filter(|_| matches!(task.0.status, Status::Running | Status::Queued))
    };

    let owned_idempotency_key = |(task, _): Unfinished<'_>| task.idempotency_key.clone();
    let awaited_key = |task: Unfinished<'_>| {
        key_in(Mode::Latest, task).filter(|_| task.0.status != Status::Running && !task.1.function.is_workflow())
    };

    let mut violations = Vec::new();
    for (index, &one) in tasks.iter().enumerate() {
        for &other in tasks[..index].iter().filter(|other| have_same_scope(one, **other)) {
            let share = |key: &dyn Fn(Unfinished<'_>) -> Option<String>| key(one).is_some() && key(one) == key(other);
            let promise = if share(&owned_idempotency_key) || share(&owned_unique_key) || share(&running_key) {
                Promise::KeysHaveOneOwner
            } else if share(&awaited_key) && !continues_first(ledger, one.0, other.0) {
                Promise::OneTaskWaitsForEachKey
            } else {
                continue;
            };
            violations.push(Violation::new(promise, format!("{} and {} have the same key", one.0.id, other.0.id)));
        }
    }
    violations
}

/// Returns true if the earlier task has saved a checkpoint with the arguments that the later one was created with.
fn continues_first(ledger: &Ledger, one: &TaskSummary, other: &TaskSummary) -> bool {
    let (earlier, later) = if one.enqueued_at < other.enqueued_at { (one, other) } else { (other, one) };
    let Some(checkpointed_call) = &ledger.tasks[&earlier.id].checkpointed_call else { return false };
    ledger.tasks[&later.id].label.as_ref() == Some(checkpointed_call)
}

/// Returns true if two tasks are in one queue, and have the same name.
fn have_same_scope(one: Unfinished<'_>, other: Unfinished<'_>) -> bool {
    one.0.id.queue() == other.0.id.queue() && one.0.task == other.0.task
}

fn steps(ledger: &Ledger, tasks: &[Unfinished<'_>]) -> Vec<Violation> {
    let is_left_behind = |(task, call): &&Unfinished<'_>| {
        let Origin::Step(workflow) = &call.origin else { return false };
        let workflow_has_ended = ledger.tasks[workflow].events.last().is_some_and(Event::is_end);
        let has_same_key = |other: &&CallEntry| other.function.id == call.function.id && other.key == call.key;
        let has_key = task.idempotency_key.is_some() || task.unique_key.is_some();
        let may_be_shared =
            has_key && ledger.calls.values().filter(has_same_key).any(|other| other.origin != call.origin);
        // Only force stops these, and a success does not wait for them.
        let has_succeeded = ledger.tasks[workflow].events.last().is_some_and(|end| end.kind == EventKind::Succeeded);
        let is_started_pivot = call.role == Role::Pivot && ledger.tasks[&task.id].first(EventKind::Started).is_some();
        if has_succeeded && (is_started_pivot || may_have_committed(ledger, &task.id)) {
            return false;
        }
        workflow_has_ended && !may_be_shared && !task.cancel_requested && !ledger.tasks[&task.id].was_requeued()
    };
    let report = |(task, _): &Unfinished<'_>| {
        Violation::new(Promise::StepsEndWithTheirWorkflow, format!("{} is {}", task.id, task.status))
    };
    tasks.iter().filter(is_left_behind).map(report).collect()
}
