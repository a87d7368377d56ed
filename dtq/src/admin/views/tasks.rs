//! Views of listed tasks and dead letters, and of the outcomes of actions on one task.

use serde::Serialize;

use crate::client::Handle;
use crate::store::{ActionOutcome, CancelOutcome};
use crate::types::{
    DeadLetter, ErrorGroup, ErrorKind, Failure, Priority, QueueName, Status, TaskId, TaskSummary, Timestamp,
    attempt_limit,
};

/// A task in a listing.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
pub(crate) struct TaskView {
    id: TaskId,
    task: String,
    queue: QueueName,
    status: Status,
    attempt: u32,
    /// `null` for a workflow.
    max_attempts: Option<u32>,
    priority: Priority,
    enqueued_at: Timestamp,
    due_at: Option<Timestamp>,
    /// The steps and signals that a workflow waits for.
    waits_for: Option<String>,
    finished_at: Option<Timestamp>,
    cancel_requested: bool,
    requeues: u32,
    /// No live worker has the task function.
    unknown: bool,
    /// The most recent failure.
    error: Option<Failure>,
}

impl TaskView {
    pub(crate) fn new(task: &TaskSummary, unknown: bool) -> Self {
        Self {
            id: task.id.clone(),
            task: task.task.clone(),
            queue: task.id.queue().clone(),
            status: task.status,
            attempt: task.attempt,
            max_attempts: attempt_limit(task.max_attempts),
            priority: task.priority,
            enqueued_at: task.enqueued_at,
            due_at: task.due_at,
            waits_for: task.waits_for.clone(),
            finished_at: task.finished_at,
            cancel_requested: task.cancel_requested,
            requeues: task.requeues,
            unknown,
            error: task.failure.clone(),
        }
    }
}

/// A dead letter in a listing.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
pub(crate) struct DeadLetterView {
    id: TaskId,
    task: String,
    queue: QueueName,
    attempt: u32,
    at: Timestamp,
    kind: ErrorKind,
    message: String,
}

impl DeadLetterView {
    pub(crate) fn new(letter: &DeadLetter) -> Self {
        Self {
            id: letter.id.clone(),
            task: letter.task.clone(),
            queue: letter.id.queue().clone(),
            attempt: letter.attempt,
            at: letter.at,
            kind: letter.failure.kind,
            message: letter.failure.message.clone(),
        }
    }
}

/// Dead letters with the same error.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
pub(crate) struct ErrorGroupView {
    queue: QueueName,
    task: String,
    kind: ErrorKind,
    message: String,
    count: u64,
    first_at: Timestamp,
    last_at: Timestamp,
    example: TaskId,
}

impl ErrorGroupView {
    pub(crate) fn new(queue: &QueueName, group: &ErrorGroup) -> Self {
        Self {
            queue: queue.clone(),
            task: group.task.clone(),
            kind: group.kind,
            message: group.message.clone(),
            count: group.count,
            first_at: group.first_at,
            last_at: group.last_at,
            example: group.example.clone(),
        }
    }
}

/// A task that an enqueue call has stored, or has found by its key.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
pub(crate) struct EnqueuedView {
    pub(crate) id: TaskId,
    task: String,
    queue: QueueName,
    /// False if the task existed already.
    pub(crate) created: bool,
    /// True if the existing task has other arguments than the call.
    payload_differs: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

impl EnqueuedView {
    pub(crate) fn new<T>(task: &str, handle: &Handle<T>) -> Self {
        Self {
            created: !handle.is_duplicate(),
            payload_differs: handle.has_other_arguments(),
            ..Self::existing(task, handle.id().clone())
        }
    }

    pub(crate) fn existing(task: &str, id: TaskId) -> Self {
        let queue = id.queue().clone();
        Self { id, task: task.to_owned(), queue, created: false, payload_differs: false, warnings: Vec::new() }
    }
}

/// The outcome of a cancellation.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
pub(crate) struct CancellationView {
    id: TaskId,
    /// `cancelled`, `requested`, `already_finished` or `not_found`.
    outcome: &'static str,
    /// The status of a task that was already finished.
    status: Option<Status>,
}

impl CancellationView {
    pub(crate) fn new(id: &TaskId, outcome: CancelOutcome) -> Self {
        let (outcome, status) = match outcome {
            CancelOutcome::Cancelled => ("cancelled", None),
            CancelOutcome::Requested => ("requested", None),
            CancelOutcome::AlreadyFinished(status) => ("already_finished", Some(status)),
            CancelOutcome::NotFound => ("not_found", None),
        };
        Self { id: id.clone(), outcome, status }
    }
}

/// Returns the name of an outcome in JSON.
pub(crate) fn outcome(outcome: &ActionOutcome) -> &'static str {
    match outcome {
        ActionOutcome::Done => "done",
        ActionOutcome::Requested => "requested",
        ActionOutcome::Unfit(_) => "unfit",
        ActionOutcome::Discarded => "discarded",
        ActionOutcome::Changed => "changed",
        ActionOutcome::KeyHeld(_) => "key_held",
        ActionOutcome::HasSteps => "has_steps",
        ActionOutcome::Pruned => "pruned",
        ActionOutcome::NotFound => "not_found",
    }
}
