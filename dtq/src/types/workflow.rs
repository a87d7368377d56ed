//! The place of a task in a workflow.

use super::id::TaskId;

/// The step of a workflow that a task performs. When the task ends, the workflow learns of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkflowStep {
    /// The workflow.
    pub workflow: TaskId,
    /// The number of the call in the workflow, from 0. Contains the number of the requeue that repeated the task.
    pub number: u32,
    /// For one of many tasks of a call: its position, from 0, and after how many ends the workflow resumes.
    pub part: Option<(u32, u32)>,
    /// The failed task of the step that runs again after a requeue of the workflow. It gets these arguments. If its record is
    /// deleted, a new task is created.
    pub repeats: Option<TaskId>,
}
