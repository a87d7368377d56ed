//! Views of listed, enqueued and cancelled tasks.

use dtq_core::store::ActionOutcome;
use dtq_core::types::{Failure, Metadata, Priority, QueueName, Status, TaskId, TaskSummary, Timestamp};
use dtq_runtime::client::Handle;
use serde::Serialize;

/// A task in a listing.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Task))]
pub(crate) struct TaskView {
    id: TaskId,
    task: String,
    queue: QueueName,
    status: Status,
    attempt: u32,
    /// `null` if the attempts are unlimited, as for a workflow.
    max_attempts: Option<u32>,
    priority: Priority,
    /// String key-value pairs, such as a request id.
    #[cfg_attr(feature = "web", schema(value_type = std::collections::BTreeMap<String, String>))]
    meta: Metadata,
    /// `null` for the `read` role.
    idempotency_key: Option<String>,
    /// `null` for the `read` role.
    unique_key: Option<String>,
    /// The group, if the task has one.
    group: Option<String>,
    enqueued_at: Timestamp,
    due_at: Option<Timestamp>,
    /// What the task is waiting for: the steps and signals of a workflow, or the earlier tasks of an ordered group.
    waits_for: Option<String>,
    finished_at: Option<Timestamp>,
    cancel_requested: bool,
    requeues: u32,
    /// True if no live worker has the task function.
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
            max_attempts: task.policy.max_attempts,
            priority: task.priority,
            meta: task.metadata.clone(),
            idempotency_key: task.idempotency_key.clone(),
            unique_key: task.unique_key.clone(),
            group: task.group.clone(),
            enqueued_at: task.enqueued_at,
            due_at: task.due_at,
            waits_for: task.waits_for.clone(),
            finished_at: task.finished_at,
            cancel_requested: task.cancel_requested,
            requeues: task.requeues,
            unknown,
            error: task.last_failure.clone(),
        }
    }
}

/// A task that an enqueue call has stored, or has found by its key.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Enqueued))]
pub(crate) struct EnqueuedView {
    pub(crate) id: TaskId,
    task: String,
    queue: QueueName,
    /// False if the task already existed.
    pub(crate) created: bool,
    /// True if the existing task has different arguments from the call.
    payload_differs: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

impl EnqueuedView {
    pub(crate) fn new<T>(task: &str, handle: &Handle<T>) -> Self {
        Self {
            created: !handle.is_duplicate(),
            payload_differs: handle.payload_differs(),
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
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Cancellation))]
pub(crate) struct CancellationView {
    id: TaskId,
    /// `cancelled`, `requested`, `already_finished` or `not_found`. Only force cancels a workflow after its pivot
    /// (`too_late`), and a compensation, a final step or a started pivot (`protected`).
    outcome: &'static str,
    /// The status of a task that was already finished.
    status: Option<Status>,
}

impl CancellationView {
    pub(crate) fn new(id: &TaskId, outcome: &ActionOutcome) -> Self {
        let (outcome, status) = match outcome {
            ActionOutcome::Done => ("cancelled", None),
            ActionOutcome::Requested => ("requested", None),
            ActionOutcome::TooLate => ("too_late", None),
            ActionOutcome::Protected => ("protected", None),
            ActionOutcome::InvalidStatus(status) => ("already_finished", Some(*status)),
            _ => ("not_found", None),
        };
        Self { id: id.clone(), outcome, status }
    }
}
