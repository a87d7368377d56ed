//! The results of manual actions on tasks.

use serde::Serialize;

use crate::admin::bulk::Action;
use crate::admin::{ActionOutcome, BulkReport};
use crate::types::TaskId;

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

/// What an action did to one task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum OutcomeName {
    Done,
    Requested,
    InvalidStatus,
    Discarded,
    Changed,
    KeyConflict,
    HasSteps,
    Pruned,
    Damaged,
    NotFound,
}

impl ActionView {
    pub(crate) fn new(id: &TaskId, action: Action, outcome: &ActionOutcome) -> Self {
        let name = match outcome {
            ActionOutcome::Done => OutcomeName::Done,
            ActionOutcome::Requested => OutcomeName::Requested,
            ActionOutcome::InvalidStatus(_) => OutcomeName::InvalidStatus,
            ActionOutcome::Discarded => OutcomeName::Discarded,
            ActionOutcome::Changed => OutcomeName::Changed,
            ActionOutcome::KeyConflict(_) => OutcomeName::KeyConflict,
            ActionOutcome::HasSteps => OutcomeName::HasSteps,
            ActionOutcome::Pruned => OutcomeName::Pruned,
            ActionOutcome::Damaged => OutcomeName::Damaged,
            ActionOutcome::NotFound => OutcomeName::NotFound,
        };
        Self { id: id.clone(), outcome: name, message: action.describe(outcome) }
    }
}

/// The result of a bulk action.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = BulkReport))]
pub(crate) struct BulkReportView {
    /// The number of tasks to which the action was applied.
    done: u64,
    /// The number of running tasks and workflows whose cancellation was requested.
    requested: u64,
    /// The number of tasks that the action no longer applied to, usually because their status had changed.
    skipped: u64,
    /// The number of workflow steps that were not requeued. Requeue their workflows instead, which rerun the steps they
    /// need.
    skipped_steps: u64,
    /// The tasks that were not requeued because another task holds their unique key.
    key_conflicts: Vec<KeyConflictView>,
}

/// A task that was not requeued because another task holds its unique key.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = KeyConflict))]
struct KeyConflictView {
    /// The task that was not requeued.
    id: TaskId,
    /// The task that holds the key.
    holder: TaskId,
}

impl From<BulkReport> for BulkReportView {
    fn from(BulkReport { done, requested, skipped, skipped_steps, key_conflicts }: BulkReport) -> Self {
        let conflicts = key_conflicts.into_iter().map(|task| KeyConflictView { id: task.id, holder: task.holder });
        Self { done, requested, skipped, skipped_steps, key_conflicts: conflicts.collect() }
    }
}
