//! Enqueues tasks for remote callers, who may repeat a request and may not trust each other.
//!
//! A task without an idempotency key gets one from the token of its request, so a repeated request creates no second
//! task. Every submitted task therefore has an idempotency key, and the [`Namespace`] of that key identifies its
//! submitter.

use std::time::Duration;

use dtq_core::types::{Idempotency, NewTask, TaskId, WorkerInfo};
use dtq_runtime::admin::enqueue_by_name::unknown_task_hint;
use dtq_runtime::client::{Client, EnqueueError, Handle};
use dtq_runtime::registry::definition::Definition;
use serde_json::Value;

use crate::common::keys::{Namespace, TOKEN_PREFIX};
use crate::views::EnqueuedView;

/// How long a token is remembered after the end of its task.
const TOKEN_RETENTION: Duration = Duration::from_secs(300);

/// A task that is valid, and has an idempotency key.
pub(crate) struct Submission {
    task: NewTask,
    /// True if the idempotency key is made from the token.
    uses_token: bool,
    has_definition: bool,
}

/// Why one of the submitted tasks was not enqueued.
pub(crate) enum SubmitError {
    /// The `earlier` task has the same key and another payload. `field` is `token` or `idempotency_key`.
    KeyReused {
        field: &'static str,
        earlier: TaskId,
    },
    Enqueue(EnqueueError),
}

type StoreReply = Result<Handle<Value>, EnqueueError>;

impl Submission {
    /// Checks a task. Without a namespace, it shares its keys with the tasks that programs enqueue.
    pub(crate) fn new(
        client: &Client,
        definition: &Definition,
        mut task: NewTask,
        token: &str,
        namespace: Option<&Namespace>,
    ) -> Result<Self, EnqueueError> {
        client.complete_metadata(std::slice::from_mut(&mut task));
        let uses_token = task.idempotency.is_none();
        if uses_token {
            task = task.idempotent(Idempotency::new(format!("{TOKEN_PREFIX}{token}")).keep(TOKEN_RETENTION));
        }
        client.limits().check(&task)?;
        if let Some(namespace) = namespace {
            namespace.add_to_keys(&mut task);
        }
        Ok(Self { task, uses_token, has_definition: !definition.is_unknown })
    }

    fn outcome(&self, reply: StoreReply, workers: &[WorkerInfo]) -> Result<EnqueuedView, SubmitError> {
        let reused = |earlier| {
            let field = if self.uses_token { "token" } else { "idempotency_key" };
            Err(SubmitError::KeyReused { field, earlier })
        };
        let task = &self.task.task;
        let mut view = match reply {
            Ok(handle) => EnqueuedView::new(task, &handle),
            Err(EnqueueError::InProgress { id, .. }) if self.uses_token => EnqueuedView::existing(task, id),
            Err(EnqueueError::OtherArguments { id, .. }) => return reused(id),
            Err(EnqueueError::NotSucceeded { id, other_arguments: true, .. }) => return reused(id),
            // A repeated request gets the same task, however it has ended.
            Err(EnqueueError::NotSucceeded { id, status, .. }) => {
                let mut view = EnqueuedView::existing(task, id);
                view.warnings.push(format!("The task has ended as {status}. To run it again, requeue it."));
                view
            }
            Err(error) => return Err(SubmitError::Enqueue(error)),
        };
        if !self.has_definition {
            let hint = unknown_task_hint(workers, task).unwrap_or_default();
            view.warnings
                .push(format!("{task} has no stored definition, so it uses default options and no keys.{hint}"));
        }
        Ok(view)
    }
}

/// The store failed during [`submit`].
pub(crate) struct StoreFailure {
    pub(crate) error: EnqueueError,
    pub(crate) may_be_stored: bool,
}

/// Enqueues tasks, and returns the result of each. Returns an error if the store fails.
pub(crate) async fn submit(
    client: &Client,
    submissions: &[Submission],
) -> Result<Vec<Result<EnqueuedView, SubmitError>>, StoreFailure> {
    let store_error = |cause| EnqueueError::store(submissions.len(), cause);
    let before_enqueue = |cause| StoreFailure { error: store_error(cause), may_be_stored: false };
    let in_enqueue = |error: EnqueueError| StoreFailure { may_be_stored: error.may_be_stored(), error };

    let mut workers = Vec::new();
    if submissions.iter().any(|submission| !submission.has_definition) {
        workers = client.workers_if_available().await.map_err(before_enqueue)?;
    }

    let tasks = submissions.iter().map(|submission| submission.task.clone()).collect();
    let replies = client.enqueue_checked(tasks).await.map_err(in_enqueue)?;
    Ok(submissions.iter().zip(replies).map(|(submission, reply)| submission.outcome(reply, &workers)).collect())
}
