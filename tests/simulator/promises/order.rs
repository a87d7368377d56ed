//! Ordered work runs in the order of the calls.

use dtq::types::event::EventKind;

use super::{Promise, Violation};
use crate::ledger::{CallEntry, Ledger, Origin, TaskEntry};
use crate::program::Run;

/// A task of an ordered group.
struct Member<'a> {
    label: &'a str,
    call: &'a CallEntry,
    task: &'a TaskEntry,
}

pub(super) fn check(run: &Run, ledger: &Ledger) -> Vec<Violation> {
    let mut members = Vec::new();
    for (label, call) in &ledger.calls {
        // The other version may replace the arguments of a task, and with them its group.
        let keeps_group = !run.versions_of(call.function.id).any(|function| function.merges_calls());
        let may_repeat = call.origin.workflow().is_some_and(|workflow| ledger.tasks[workflow].was_requeued());
        if call.function.ordered().is_some() && keeps_group && !may_repeat && !call.is_ambiguous {
            members.extend(ledger.tasks_of(label).map(|(_, task)| Member { label, call, task }));
        }
    }

    let mut violations = Vec::new();
    for earlier in &members {
        for later in
            members.iter().filter(|later| is_same_group(earlier.call, later.call) && is_before(ledger, earlier, later))
        {
            let (Some(end), Some(start)) = (earlier.task.ends().next(), later.task.first(EventKind::Started)) else {
                continue;
            };
            let is_same_workflow =
                earlier.call.origin.workflow().is_some_and(|one| later.call.origin.workflow() == Some(one));
            let holds = earlier.call.function.ordered() == Some(true) && end.kind == EventKind::DeadLettered;

            let promise = match (start.number < end.number, is_same_workflow) {
                (true, true) => Promise::WorkflowCallsRunInOrder,
                (true, false) => Promise::OrderedWorkRunsInOrder,
                (false, _) if holds && earlier.task.operations.iter().all(|&at| at > start.seen) => {
                    Promise::DeadLettersHoldTheirGroup
                }
                (false, _) => continue,
            };
            violations.push(Violation::new(promise, format!("{} did not wait for {}", later.label, earlier.label)));
        }
    }
    violations
}

fn is_same_group(one: &CallEntry, other: &CallEntry) -> bool {
    one.queue == other.queue && one.group == other.group && one.names.iter().any(|name| other.names.contains(name))
}

/// Returns true if the callers know that one call was made before the other.
fn is_before(ledger: &Ledger, one: &Member<'_>, other: &Member<'_>) -> bool {
    let is_same_caller = match (&one.call.origin, &other.call.origin) {
        (Origin::Outbox, Origin::Outbox) => {
            return (one.call.began, one.call.index) < (other.call.began, other.call.index);
        }
        (one, other) => one.workflow().is_some() && one.workflow() == other.workflow(),
    };
    if one.call.began == other.call.began {
        one.call.index < other.call.index
    } else if let (true, Some(one), Some(other)) = (is_same_caller, one.task.position, other.task.position) {
        one < other
    } else {
        ledger.stored_by(one.label).is_some_and(|stored| stored < other.call.began)
    }
}
