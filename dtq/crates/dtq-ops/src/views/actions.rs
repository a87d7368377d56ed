//! The results of manual actions on tasks.

use dtq_core::store::OutcomeName;
use dtq_core::types::{Record, TaskId};
use dtq_runtime::admin::bulk::Action;
use dtq_runtime::admin::{ActionOutcome, BulkReport};
use serde::Serialize;

/// The result of an action on one task.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Action))]
pub(crate) struct ActionView {
    /// The id of the task.
    pub id: TaskId,
    /// What happened.
    pub outcome: OutcomeName,
    /// A description of the outcome.
    pub message: String,
}

impl ActionView {
    pub(crate) fn new(id: &TaskId, action: Action, outcome: &ActionOutcome) -> Self {
        Self { id: id.clone(), outcome: outcome.into(), message: action.describe(outcome) }
    }
}

/// Returns what an operator should know before a task runs again, if its failure has enqueued an `on_failure` task.
pub(crate) fn on_failure_note(task: &Record) -> Option<String> {
    let name = &task.on_failure.as_ref().filter(|_| task.status.has_failed())?.task;
    Some(format!("its failure has enqueued the `on_failure` task `{name}`, which a requeue does not undo"))
}

/// The result of a bulk action.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = BulkReport))]
pub(crate) struct BulkReportView {
    /// The number of tasks to which the action was applied.
    done: u64,
    /// The number of running tasks and workflows whose cancellation was requested.
    requested: u64,
    /// The number of tasks that only force cancels: workflows after their pivot, compensations, final steps and started
    /// pivots.
    need_force: u64,
    /// The number of tasks that the action no longer applied to, usually because their status had changed.
    skipped: u64,
    /// The number of workflow steps that were not requeued. Requeue their workflows instead, which rerun the steps they
    /// need.
    skipped_steps: u64,
    /// How many of the requeued tasks had already enqueued their `on_failure` task.
    after_on_failure: u64,
    /// The number of tasks that were not requeued, because their unique key has a later call.
    superseded: u64,
    /// How many of those were dead letters that are now discarded.
    discarded: u64,
    /// The tasks that were not requeued because another task owns one of their keys.
    key_conflicts: Vec<KeyConflictView>,
    /// The tasks that were not requeued because they need force or could not continue, and those that
    /// cannot have the options of a change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    refused: Vec<ActionView>,
}

/// A task that was not requeued because another task owns one of its keys.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = KeyConflict))]
struct KeyConflictView {
    /// The task that was not requeued.
    id: TaskId,
    /// The task that owns the key.
    owner: TaskId,
}

impl From<BulkReport> for BulkReportView {
    fn from(report: BulkReport) -> Self {
        let conflicts = report.key_conflicts.into_iter().map(|task| KeyConflictView { id: task.id, owner: task.owner });
        // A change can be refused too, but the message of a refusal does not depend on the action.
        let refused = report.refused.iter().map(|task| ActionView::new(&task.id, Action::Requeue, &task.outcome));
        Self {
            done: report.done,
            requested: report.requested,
            need_force: report.need_force,
            skipped: report.skipped,
            skipped_steps: report.skipped_steps,
            after_on_failure: report.after_on_failure,
            superseded: report.superseded,
            discarded: report.discarded,
            key_conflicts: conflicts.collect(),
            refused: refused.collect(),
        }
    }
}
