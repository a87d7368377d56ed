//! Keeps steps from starting after the deadline of their workflow.
//!
//! A workflow that reaches its deadline cancels its steps. But after an outage, or while the workflow's queue is paused,
//! a worker can claim a step first. So each step carries the earliest deadline of its workflow and its ancestors, and a
//! worker that claims it later checks here whether the cancellation would have reached it.

use dtq_core::store::{Store, StoreError};
use dtq_core::types::{Record, TaskId, Timestamp};

use super::descendants::read_journal;
use super::journal::{Journal, Number};

/// Why a step is cancelled.
pub(crate) const REASON: &str = "the timeout of its workflow has passed";

/// Why a step is cancelled at its first claim. The store counts that claim as a start, so the journal looks for this.
pub(crate) const REASON_IF_NEVER_STARTED: &str = "the timeout of its workflow passed before it could start";

/// Whether a task that was claimed after its step's deadline may run.
pub(crate) enum Decision {
    /// The deadline does not apply to the task.
    Exempt,
    /// The deadline applies. `is_first_claim` is true if the task cannot have run.
    TooLate { is_first_claim: bool },
}

/// Decides whether a deadline applies to a step, by following its parents up to the workflow that has set it.
pub(crate) async fn check(store: &dyn Store, id: &TaskId, deadline: Timestamp) -> Result<Decision, StoreError> {
    let Some(mut task) = store.get(id).await? else { return Ok(Decision::Exempt) };
    let is_first_claim = task.step_deadline.is_some_and(|step| step.first_claimed_at.is_none());
    loop {
        let Some(workflow) = task.parent.clone() else { return Ok(Decision::Exempt) };
        // A pivot that is missing here has ended, so the history, which is read afterwards, has its outcome.
        let steps = store.unfinished_steps(&workflow).await?;
        let Some(journal) = read_journal(store, &workflow).await? else { return Ok(Decision::Exempt) };
        if is_needed(&task, &journal, &steps) || has_started_pivot(store, &journal, &steps, deadline).await? {
            return Ok(Decision::Exempt);
        }

        let inherits = |workflow: &Record| workflow.step_deadline.is_some_and(|step| step.at == deadline);
        match store.get(&workflow).await?.filter(inherits) {
            Some(child) => task = child,
            // On a cluster, the clock of the workflow's queue decides.
            None if journal.now < deadline => return Ok(Decision::Exempt),
            None => return Ok(Decision::TooLate { is_first_claim }),
        }
    }
}

/// Returns true if another caller needs a step's task, or if it has started in time and a compensation needs its result.
fn is_needed(task: &Record, journal: &Journal, steps: &[(Number, TaskId)]) -> bool {
    let Some(step) = task.step_deadline else { return true };
    let needs_result = steps.iter().any(|(number, id)| *id == task.id && journal.needs_result_of(*number));
    step.has_other_callers || needs_result && has_started_before(task, step.at)
}

/// Returns true if a pivot of a workflow has succeeded, or has started in time and may still succeed.
async fn has_started_pivot(
    store: &dyn Store,
    journal: &Journal,
    steps: &[(Number, TaskId)],
    deadline: Timestamp,
) -> Result<bool, StoreError> {
    let pivots = journal.running_pivots();
    for (_, id) in steps.iter().filter(|(number, _)| pivots.contains(number)) {
        let Some(pivot) = store.get(id).await?.filter(|pivot| !pivot.status.is_unsuccessful()) else { continue };
        // The workflow must wait for a task that runs for another caller.
        if pivot.step_deadline.is_none_or(|step| step.has_other_callers) || has_started_before(&pivot, deadline) {
            return Ok(true);
        }
    }
    Ok(journal.saga.has_passed_pivot)
}

fn has_started_before(task: &Record, deadline: Timestamp) -> bool {
    let first_claimed_at = task.step_deadline.and_then(|step| step.first_claimed_at);
    first_claimed_at.or(task.started_at).is_some_and(|at| at < deadline)
}
