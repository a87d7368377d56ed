//! The errors of steps, signals and replays.

use dtq_core::store::{MAX_UNREAD_SIGNALS, StoreError};
use dtq_core::types::{DatabaseError, Status, TaskId};
use serde::Serialize;

/// Why a step of a workflow has no result: it failed permanently, expired, or was cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, thiserror::Error)]
#[non_exhaustive]
#[error("step `{task}` {}{}{message}", self.verb(), if message.is_empty() { "" } else { ": " })]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
pub struct StepError {
    /// The name of the task.
    pub task: String,
    /// The id of the task, whose record has all attempts. `None` if the task was never enqueued.
    pub id: Option<TaskId>,
    /// The status of the task: `failed`, `cancelled` or `expired`. It is `dead_lettered` if the step waited for a dead
    /// letter that owns its key.
    pub status: Status,
    /// The message of its last error, or the reason for its cancellation.
    pub message: String,
}

impl StepError {
    fn verb(&self) -> &'static str {
        match self.status {
            Status::Cancelled => "was cancelled",
            Status::Expired => "expired",
            _ => "failed",
        }
    }
}

/// The error returned when a signal cannot be sent.
///
/// With the `axum` feature, a route can return it with `?`. The response has its [status](Self::status_code).
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum SignalError {
    /// The workflow has ended, or its function has and only cleanups are left. A dead letter still accepts signals, and
    /// receives them after its requeue, unless it is a saga that was undone or could not clean up.
    #[error("the signal was not sent: workflow {id} {}", describe_end(*status))]
    #[non_exhaustive]
    Finished {
        /// The workflow.
        id: TaskId,
        /// Its status.
        status: Status,
    },
    /// The workflow never existed, or its retention is over.
    #[error("the signal was not sent: workflow {workflow} never existed, or its retention period has ended")]
    #[non_exhaustive]
    NotFound {
        /// The id of the workflow, or its name and key.
        workflow: String,
    },
    /// The task is not a workflow.
    #[error(
        "the signal was not sent: task {id} is not a workflow; only a function that takes `&Flow` receives signals"
    )]
    #[non_exhaustive]
    NotAWorkflow {
        /// The task.
        id: TaskId,
    },
    /// The workflow has accepted a signal with this name and [key](crate::SignalCall::idempotency_key), and another
    /// value.
    #[error(
        "the signal was not sent: workflow {id} has accepted one with the same key and another value; give a different \
         signal a different `idempotency_key`"
    )]
    #[non_exhaustive]
    OtherValue {
        /// The workflow.
        id: TaskId,
    },
    /// The workflow has 1,000 unread signals and has never waited for this name, or it has 2,000.
    #[error(
        "the signal was not sent: workflow {id} has {MAX_UNREAD_SIGNALS} unread signals; check that it is running and \
         that it waits for signals with these names, or run `signal drop {id} --name NAME`"
    )]
    #[non_exhaustive]
    TooManyUnread {
        /// The workflow.
        id: TaskId,
    },
    /// The name is empty or longer than 256 bytes, the key is empty or longer than 512 bytes, or the value cannot be
    /// encoded as JSON of at most 64 KiB.
    #[error("the signal {name:?} was not sent: {detail}")]
    #[non_exhaustive]
    Invalid {
        /// The name of the signal.
        name: String,
        /// What is wrong with it.
        detail: String,
    },
    /// The store failed. The signal may have been sent if [`StoreError::may_be_applied`] is true.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// [`SignalCall::in_transaction`](crate::SignalCall::in_transaction) failed in the application's database.
    #[error(transparent)]
    Database(#[from] DatabaseError),
}

fn describe_end(status: Status) -> String {
    if status.is_terminal() { format!("has ended as {status}") } else { "is ending".to_owned() }
}

impl SignalError {
    /// Creates [`SignalError::Invalid`].
    #[doc(hidden)]
    pub fn invalid(name: String, detail: String) -> Self {
        Self::Invalid { name, detail }
    }

    /// Creates [`SignalError::NotAWorkflow`].
    #[doc(hidden)]
    pub fn not_a_workflow(id: TaskId) -> Self {
        Self::NotAWorkflow { id }
    }
}

/// The error returned when a program cannot replay a workflow's history. A worker running that program would block the
/// workflow.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[error("{message}")]
pub struct ReplayError {
    /// The recorded and the actual command with their source lines, or another cause, and the remedy.
    pub message: String,
}

/// Why an execution cannot continue. Nothing of its attempt is written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Stop {
    /// Another version of the program may be able to continue, so workers retry.
    Blocked(String),
    /// The function has made an invalid call while it replayed the last activation. This blocks the workflow too,
    /// except in the requeue of an aborted one.
    InvalidCallInReplay(String),
    /// A retry cannot help, for example because the function made an invalid call. The workflow fails.
    Failed(String),
}

impl Stop {
    pub(super) fn into_message(self) -> String {
        let (Self::Blocked(message) | Self::InvalidCallInReplay(message) | Self::Failed(message)) = self;
        message
    }
}
