//! The place of a task in a workflow.

use serde::{Deserialize, Serialize};

use super::buildable;
use super::id::TaskId;
use super::timestamp::Timestamp;

/// The step of a workflow that a task performs. When the task ends, the workflow learns of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkflowStep {
    /// The workflow.
    pub workflow: TaskId,
    /// The number of the step. A workflow never uses a number twice, so a step that runs again after a requeue gets a
    /// new one.
    pub number: u32,
    /// The position of the task, from 0, if the step has many tasks.
    pub part: Option<u32>,
    /// The task that performed the step before the workflow was requeued. If that task has been requeued by hand, the
    /// step waits for it. If it is a failed workflow, it is requeued with its own arguments. Otherwise the step gets a
    /// new task.
    pub previous: Option<TaskId>,
    /// The first step number since the workflow's latest requeue. If an unsuccessful step from before the requeue still
    /// owns the idempotency key, it releases the key, so that the work runs again. For [`StepKind::Undoable`] and
    /// [`StepKind::Cleanup`], a successful one does too.
    pub first_after_requeue: u32,
    /// When the workflow declared this compensation or final step. If a task that finished earlier owns the idempotency
    /// key, it releases the key, because it cannot have undone anything that happened later.
    pub declared_at: Option<Timestamp>,
    /// What the workflow wants from the task.
    pub kind: StepKind,
    /// True if the workflow is itself a compensation, a final step or a pivot, or part of one. An operator then needs
    /// force to cancel this task, too.
    pub inherits_protection: bool,
    /// When the timeout of the workflow or of one of its ancestors ends. The store only keeps it, and a worker that
    /// claims the task later decides whether it may still start.
    pub deadline: Option<Timestamp>,
}

buildable!(
    /// Identifies a step in the updates of a workflow.
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
    #[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
    #[non_exhaustive]
    pub struct StepRef {
        /// The id of its task. An inline step has an id too, which is the same in all its attempts, but no record.
        pub id: TaskId,
        /// The name of its task.
        pub task: String,
    }
);

/// The [deadline](WorkflowStep::deadline) of a step, and the facts that decide whether it applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StepDeadline {
    /// The deadline.
    pub at: Timestamp,
    /// True if another step has waited for the task, or a client has enqueued or requeued it.
    pub has_other_callers: bool,
    /// When the task was first claimed for this step. It is `None` until the task has returned to the backlog, for
    /// example for a retry or a snooze.
    pub first_claimed_at: Option<Timestamp>,
}

/// What a workflow wants from the task of a [`WorkflowStep`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StepKind {
    /// The workflow waits for the result.
    Run,
    /// The workflow waits for the result, and may undo the step. Such a step never shares a task with another step that
    /// has the same key, because its compensation would undo the work of another caller.
    Undoable,
    /// The success of the task is the point of no return. Once the task has started, only force
    /// cancels it.
    Pivot,
    /// A compensation or a final step. Only force cancels it.
    Cleanup,
    /// The workflow does not wait for the task. It is notified only if the enqueue fails, because a task with different
    /// arguments has the idempotency key.
    Detached,
}

impl WorkflowStep {
    /// Returns a step with one task, of a workflow that was never requeued.
    pub fn new(workflow: TaskId, number: u32) -> Self {
        Self {
            workflow,
            number,
            part: None,
            previous: None,
            first_after_requeue: 0,
            declared_at: None,
            kind: StepKind::Run,
            inherits_protection: false,
            deadline: None,
        }
    }
}
