//! Every call has one visible fate.

use dtq::types::event::EventKind;

use super::cancellation::is_superseded;
use super::{Promise, Violation};
use crate::ledger::{CallEntry, Event, Ledger, Reply, TaskEntry};
use crate::program::Run;
use crate::scenario::{Function, Mode, TaskOption, find};

pub(super) fn check(run: &Run, ledger: &Ledger) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut report = |promise, detail| violations.push(Violation { promise, detail });

    let is_anonymous = |task: &&TaskEntry| task.label.is_none() && task.unsuccessful_ends().next().is_some();
    let anonymous = ledger.tasks.values().filter(is_anonymous);
    // A task without retention can end before anybody has seen it. Each of them accounts for one call, and for its
    // duplicates.
    let unseen = anonymous.clone().filter(|task| task.name.is_none()).count();
    let mut unaccounted = unseen;

    for (label, call) in &ledger.calls {
        let tasks: Vec<_> = ledger.tasks_of(label).map(|(id, _)| id).collect();
        if tasks.len() > 1 + ledger.repetitions(call) {
            report(Promise::CallsCreateOneTask, format!("{label} created {tasks:?}"));
        }
        match &call.reply {
            Some((_, Reply::Refused)) if !tasks.is_empty() || !call.runs.is_empty() => {
                report(Promise::RefusedCallsDoNotRun, format!("{label} was refused"));
            }
            None | Some((_, Reply::Refused)) => {}
            Some(_) if has_fate(run, ledger, label, call) => {}
            Some(_) if unseen > 0 && call.function.has_key() => {}
            Some(_) if unaccounted > 0 && tasks.is_empty() => unaccounted -= 1,
            Some(_) => report(Promise::CallsHaveAFate, format!("{label} vanished")),
        }
    }

    for (id, task) in &ledger.tasks {
        let last = task.events.iter().rfind(|event| event.kind != EventKind::DuplicateAbsorbed);
        if !last.is_some_and(Event::is_end) {
            report(Promise::TasksEnd, format!("the last event of {id} is {last:?}"));
        }

        if let Some(call) = ledger.call_of(id)
            && has_crashed_too_often(run, call, task)
        {
            report(Promise::LimitsHold, format!("{id} survived too many crashes"));
        }

        let successes = task.ends().filter(|end| end.kind == EventKind::Succeeded).count();
        if let Some(commits) = task.completions
            && (commits > successes || commits < successes && !task.has_run_without_transaction)
        {
            report(Promise::CompletionsCommitOnce, format!("{id} has {commits} commits and {successes} successes"));
        }

        let failures =
            task.events.iter().filter(|event| event.is_failure() || event.kind == EventKind::Expired).count();
        let handles_failures = ledger.call_of(id).is_some_and(|call| {
            run.versions_of(call.function.id).all(|function| function.options.contains(&TaskOption::OnFailure))
        });
        // An `on_failure` task has no label, so one that was cancelled is anonymous.
        let at_least =
            if handles_failures && !task.is_refusal { failures.saturating_sub(anonymous.clone().count()) } else { 0 };
        if !(at_least..=failures).contains(&task.failure_handlers.len()) {
            report(
                Promise::FailuresAreHandledOnce,
                format!("{id} failed {failures} times: {:?}", task.failure_handlers),
            );
        }
    }
    violations
}

/// Returns true if an accepted call ran, ended for a recorded reason, or was merged into a task that did.
fn has_fate(run: &Run, ledger: &Ledger, label: &str, call: &CallEntry) -> bool {
    if !call.runs.is_empty() || ledger.tasks_of(label).any(|(_, task)| task.unsuccessful_ends().next().is_some()) {
        return true;
    }
    if !run.versions_of(call.function.id).any(Function::has_key) {
        return false;
    }

    let has_same_key = |other: &CallEntry| other.function.id == call.function.id && other.key == call.key;
    let mut others = ledger.calls.iter().filter(|(_, other)| has_same_key(other));
    let tasks = ledger.tasks.iter().filter(|(id, _)| ledger.call_of(id).is_some_and(has_same_key));
    let conclusive = tasks.clone().filter(|(id, _)| !is_superseded(ledger, id));
    let mut later_ends = conclusive.flat_map(|(_, task)| task.ends()).filter(|end| end.seen > call.began);
    let has_period =
        run.versions_of(call.function.id).any(|function| matches!(function.unique(), Some(Mode::Period(_))));
    match call.function.unique() {
        // These keys outlive their task. The owner may have got its period from the other version.
        _ if call.function.has_idempotency_key() || call.is_ambiguous => tasks.count() > 0,
        Some(Mode::Finished | Mode::Period(_)) if has_period => tasks.count() > 0,
        Some(Mode::Finished | Mode::Period(_)) | None => later_ends.next().is_some(),
        // The owner must run after the call, and not with older arguments.
        Some(Mode::Latest) => {
            let is_older = |other: &str| ledger.precedes(other, call) && !ledger.may_repeat(&ledger.calls[other]);
            later_ends.any(|end| end.kind != EventKind::Succeeded)
                || others.any(|(label, other)| other.runs.iter().any(|&at| at > call.began) && !is_older(label))
        }
    }
}

fn has_crashed_too_often(run: &Run, call: &CallEntry, task: &TaskEntry) -> bool {
    let lives = task.events.split(|event| event.kind == EventKind::Requeued);
    let survived =
        lives.map(|life| life.iter().filter(|event| event.kind == EventKind::Reclaimed).count()).max().unwrap_or(0);
    run.versions_of(call.function.id).all(|function| {
        find!(function.options, TaskOption::MaxCrashes(limit) => limit).is_some_and(|limit| survived >= limit as usize)
    })
}
