//! How the steps of a workflow ended.

use serde::Serialize;

use crate::types::TaskId;

/// The state of a workflow step, as [`Client::steps`](crate::Client::steps) returns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
pub struct StepSummary {
    /// The name of the step, or of its task.
    pub name: String,
    /// The number of its tasks: 1, or more for [`Flow::run_many`](crate::Flow::run_many).
    pub tasks: u32,
    /// How many of them have ended.
    pub ended: u32,
    /// How many of these have not succeeded.
    pub failed: u32,
    /// The error of the first of them.
    pub error: Option<StepError>,
}

/// Why a step of a workflow has no result: it failed permanently, expired, or was cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, thiserror::Error)]
#[non_exhaustive]
#[error("step `{task}` {status}{}{message}", if message.is_empty() { "" } else { ": " })]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
pub struct StepError {
    /// The name of the task.
    pub task: String,
    /// The id of the task. Its record has all attempts.
    pub id: TaskId,
    /// The status of the task: `failed`, `cancelled` or `expired`.
    pub status: String,
    /// The message of its last error.
    pub message: String,
}

/// How a step ended: its result as JSON, or its error.
pub(super) type StepEnd = Result<String, StepError>;
