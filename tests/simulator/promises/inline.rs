//! Inline steps keep their results, and start only while their workflow needs them.

use dtq::types::event::EventKind;

use super::workflows::has_same_paths;
use super::{Promise, Violation};
use crate::ledger::{InlineStep, Ledger, Tick};
use crate::program::Run;
use crate::scenario::{Action, Command};

pub(super) fn check(run: &Run, ledger: &Ledger) -> Vec<Violation> {
    let mut violations = Vec::new();
    let has_steady_clock = !run.scenario.script.iter().any(|action| matches!(action, Action::SetClockBack(_)));
    for (label, step) in &ledger.inline_steps {
        if step.used_runs.len() > 1 && has_same_paths(run, ledger) && !ledger.may_repeat_successes(&step.workflow) {
            let detail = format!("later steps have used the results of {label} from {:?}", step.used_runs);
            violations.push(Violation::new(Promise::UsedResultsAreDurable, detail));
        }

        let workflow = &ledger.tasks[&step.workflow];
        if workflow.was_requeued() || workflow.was_restarted {
            continue;
        }
        // A worker can freeze between the record of a start and the call of the function.
        for &start in step.runs.iter().filter(|&&start| ledger.first_freeze.is_none_or(|freeze| start < freeze)) {
            if workflow.ends().any(|end| end.seen < start) {
                violations.push(Violation::new(Promise::StepsEndWithTheirWorkflow, format!("{label} ran too late")));
            }
            if has_steady_clock && is_past_deadline(ledger, step, start) == Some(true) {
                violations.push(Violation::new(Promise::DeadlinesHold, format!("{label} started after the timeout")));
            }
        }
    }
    violations
}

/// Returns true if an event from after the workflow's deadline was read before a step started. Returns `None` if the
/// deadline is unknown.
fn is_past_deadline(ledger: &Ledger, step: &InlineStep, start: Tick) -> Option<bool> {
    let call = ledger.call_of(&step.workflow)?;
    let has_pivot = call.function.commands().iter().any(|command| matches!(command, Command::Pivot(_)));
    if has_pivot || call.is_ambiguous || call.has_timeout_by_version || call.function.merges_calls() {
        return None;
    }
    // The timeout has begun when the workflow is first suspended.
    let deadline = ledger.tasks[&step.workflow].first(EventKind::Suspended)?.at.plus(call.timeout?);
    Some(ledger.tasks.values().flat_map(|task| &task.events).any(|event| event.seen < start && event.at > deadline))
}
