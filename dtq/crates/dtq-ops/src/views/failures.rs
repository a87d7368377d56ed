//! The errors of retries and dead letters.

use dtq_core::types::{ErrorKind, QueueName, TaskId, Timestamp};
use serde::Serialize;

use crate::diagnostics::failures::{CommonError, ErrorState};

/// The tasks of one queue whose last attempts failed with the same error.
#[derive(Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = CommonError))]
pub(crate) struct CommonErrorView {
    queue: QueueName,
    error_kind: ErrorKind,
    /// What the error messages have in common. `null` for the tasks of one name whose messages all differ.
    error_pattern: Option<String>,
    state: ErrorState,
    /// The task names, the most frequent first.
    tasks: Vec<String>,
    /// The number of tasks.
    count: u64,
    /// How many of them will run again.
    unfinished: u64,
    /// How many of them are waiting for the end of their backoff.
    retrying: u64,
    /// How many of them are dead letters.
    dead_letters: u64,
    /// True if the queue has tasks that were not read, so that all counts are lower bounds.
    incomplete: bool,
    /// The group that all of the tasks are in.
    group: Option<String>,
    /// The versions that have had this error in the last eight hours. Empty if only one version is known.
    versions: Vec<String>,
    /// The version that probably introduced the error.
    suspected_version: Option<String>,
    /// How many of the tasks are unfinished steps, whose workflows are waiting for them.
    steps: u64,
    /// The number of tasks that must run after these, because they have the same ordered group or unique key.
    tasks_behind: u64,
    /// The time of the earliest known failure.
    first_failure_at: Option<Timestamp>,
    /// The time of the latest known failure.
    last_failure_at: Option<Timestamp>,
    /// When the last of the retries is due.
    last_due_at: Option<Timestamp>,
    /// The task that failed last.
    example: TaskId,
}

impl CommonErrorView {
    pub(crate) fn new(error: &CommonError) -> Self {
        Self {
            queue: error.queue.clone(),
            error_kind: error.kind,
            error_pattern: error.pattern.clone(),
            state: error.state,
            tasks: error.names.clone(),
            count: error.count,
            unfinished: error.unfinished,
            retrying: error.retries.count,
            dead_letters: error.dead_letters.count,
            incomplete: error.is_partial,
            group: error.group.clone(),
            versions: error.versions.clone(),
            suspected_version: error.suspected_version().map(str::to_owned),
            steps: error.steps,
            tasks_behind: error.tasks_behind,
            first_failure_at: error.first_failure_at,
            last_failure_at: error.last_failure_at,
            last_due_at: error.last_due_at,
            example: error.example.clone(),
        }
    }
}
