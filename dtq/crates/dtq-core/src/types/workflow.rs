//! The place of a task in a workflow.

use serde::{Deserialize, Serialize};

use super::id::TaskId;
use super::timestamp::Timestamp;

/// The step of a workflow that a task performs. When the task ends, the workflow learns of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkflowStep {
    /// The workflow.
    pub workflow: TaskId,
    /// The number of the step. A workflow never uses a number twice, so a reopened step has a new one.
    pub number: u32,
    /// The position of the task, from 0, if the step has many tasks.
    pub part: Option<u32>,
    /// The task that performed the step before a requeue reopened it. If that task has been requeued by hand, the step
    /// waits for it. If it is a failed workflow, it is requeued with its own arguments. Otherwise the step gets a new
    /// task.
    pub previous: Option<TaskId>,
    /// The first number that the workflow used after its latest requeue. Its failed tasks with a lower number give up
    /// their keys to this one. For an undoable step and a cleanup, so do those that have succeeded.
    pub first_after_requeue: u32,
    /// For a cleanup: when it was declared. A task that had ended before then gives up its idempotency key, because it
    /// cannot have undone anything that happened later.
    pub declared_at: Option<Timestamp>,
    /// What the workflow wants from the task.
    pub kind: StepKind,
    /// True if the workflow is a cleanup or a pivot, or part of one. An operator then needs force to cancel this task,
    /// too.
    pub inherits_protection: bool,
}

/// What a workflow wants from the task of a [`WorkflowStep`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StepKind {
    /// The workflow waits for the result.
    Run,
    /// The workflow waits for the result, and may undo the step.
    /// Such a step neither shares the owner of its key nor is shared, because its
    /// compensation would undo the work of another caller.
    Undoable,
    /// The success of the task is the point of no return. Once the task has started, only force
    /// cancels it.
    Pivot,
    /// A compensation or a final step. Only force cancels it.
    Cleanup,
    /// The workflow does not wait for the task.
    /// The history gets the end of this step only if another task has its idempotency key and other arguments.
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
        }
    }
}
