//! What the workflows of failed steps have done about them.

use dtq_core::store::StoreError;
use dtq_core::types::{Record, Status, StepKind, TaskSummary};
use dtq_runtime::client::Client;
use dtq_runtime::workflow::HistoryEventState;

use super::error::CommonError;
use super::sample::examples;

/// Finds out whether the tasks with an error are cleanups, and otherwise whether their workflows have handled it.
pub(super) async fn inspect(
    client: &Client,
    error: &mut CommonError,
    tasks: &[&TaskSummary],
) -> Result<(), StoreError> {
    let Some(example) = client.get(&error.example).await? else { return Ok(()) };
    error.is_cleanup = example.step_kind == Some(StepKind::Cleanup);
    if error.is_cleanup && example.status == Status::Failed {
        // A saga reports a failed cleanup only when its other steps have ended. A requeue of the saga repeats it.
        let is_waiting = |saga: &Record| {
            !saga.status.is_terminal() && saga.requeued.is_none_or(|requeue| Some(requeue.at) < error.last_failure_at)
        };
        error.unfinished_saga = workflow_of(client, Some(example)).await?.filter(is_waiting).map(|saga| saga.id);
    } else if !error.is_cleanup && error.failed_steps > 0 {
        for step in examples(tasks) {
            let Some(workflow) = workflow_of(client, client.get(&step.id).await?).await? else { continue };
            // A saga that could not clean up has an error of its own.
            error.is_handled = !matches!(workflow.status, Status::Failed | Status::DeadLettered)
                || workflow.last_failure().is_some_and(|failure| failure.kind.ends_saga());
            if !error.is_handled {
                break;
            }
        }
    }
    Ok(())
}

/// Returns true if a workflow has only passed on the error of a step, which any version would have done.
pub(super) async fn is_passed_on(client: &Client, error: &CommonError) -> bool {
    if !error.has_workflows || error.unfinished > 0 {
        return false;
    }
    // The history may be damaged, which must not hide the error.
    let history = client.history_showing(&error.example, &|_| Vec::new()).await.unwrap_or_default();
    history.steps().any(|step| step.state == HistoryEventState::Failed)
}

async fn workflow_of(client: &Client, step: Option<Record>) -> Result<Option<Record>, StoreError> {
    match step.and_then(|step| step.parent) {
        Some(workflow) => client.get(&workflow).await,
        None => Ok(None),
    }
}
