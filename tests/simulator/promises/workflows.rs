//! A replay takes the branches that the workflow took before, and gives each step its own result.

use std::collections::BTreeMap;

use dtq::types::ErrorKind;

use super::{Promise, Violation};
use crate::ledger::{Ledger, StepResult};
use crate::program::Run;
use crate::scenario::Version;

pub(super) fn check(run: &Run, ledger: &Ledger) -> Vec<Violation> {
    [results(ledger), decisions(run, ledger), blocked(run, ledger)].concat()
}

fn results(ledger: &Ledger) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (label, result) in &ledger.results {
        let StepResult::Value(value) = result else { continue };
        let call = &ledger.calls[label];
        let performer = value.parse().ok().and_then(|id| ledger.tasks.get(&id)?.label.as_ref()).unwrap_or(value);
        // Calls with equal arguments are interchangeable, whether they share a task or not.
        let is_equal = ledger.calls.get(performer).is_some_and(|other| {
            other.function.id == call.function.id && other.key == call.key && !call.has_own_arguments
        });
        if performer != label && !is_equal && !call.is_ambiguous && ledger.started_versions.len() == 1 {
            violations.push(Violation::new(
                Promise::ResultsBelongToTheirCall,
                format!("{label} got the result of {performer}"),
            ));
        }
    }
    violations
}

fn decisions(run: &Run, ledger: &Ledger) -> Vec<Violation> {
    let mut violations = Vec::new();
    if ledger.started_versions.len() > 1 && !run.scenario.is_safe_change() {
        return violations;
    }
    let mut branches = BTreeMap::new();
    let mut receivers = BTreeMap::new();
    for (id, task) in &ledger.tasks {
        let Some(workflow) = ledger.call_of(id).and_then(|call| call.origin.workflow()) else { continue };
        // A requeue reopens decisions.
        for (command, branch) in task.decisions.iter().filter(|_| !ledger.tasks[workflow].was_requeued()) {
            if *branches.entry((workflow, command)).or_insert(branch) != branch {
                violations.push(Violation::new(
                    Promise::DecisionsAreFinal,
                    format!("{workflow} decided {command} in two ways"),
                ));
            }
            if branch.starts_with("signal") && *receivers.entry((workflow, branch)).or_insert(command) != command {
                violations
                    .push(Violation::new(Promise::DecisionsAreFinal, format!("{workflow} received {branch} twice")));
            }
        }
    }
    violations
}

fn blocked(run: &Run, ledger: &Ledger) -> Vec<Violation> {
    // Old code may be blocked by the history of new code.
    let can_replay_all =
        |version| ledger.started_versions.len() == 1 || version == Version::V2 && run.scenario.is_safe_change();
    let blocked =
        ledger.mismatches.iter().filter(|found| found.kind == ErrorKind::Blocked && can_replay_all(found.version));
    blocked
        .map(|found| Violation::new(Promise::SafeCodeIsNeverBlocked, format!("{}: {}", found.task, found.message)))
        .collect()
}
