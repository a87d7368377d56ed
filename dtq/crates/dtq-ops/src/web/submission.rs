//! Enqueues tasks for remote callers, who may repeat a request and may not trust each other.
//!
//! A task without an idempotency key gets one from the token of its request, so a repeated request creates no second
//! task.

use std::collections::HashSet;
use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{Idempotency, NewTask, TaskId, WorkerInfo};
use dtq_runtime::admin::enqueue_by_name::unknown_task_hint;
use dtq_runtime::client::{Client, EnqueueError, Handle};
use dtq_runtime::registry::definition::Definition;
use serde_json::Value;

use crate::common::keys::{Namespace, TOKEN_PREFIX};
use crate::common::overview::read_each;
use crate::views::EnqueuedView;

/// How long a token is remembered after the end of its task.
const TOKEN_RETENTION: Duration = Duration::from_secs(300);

/// A task that is valid, and has an idempotency key.
pub(crate) struct Submission {
    task: NewTask,
    /// True if the idempotency key is made from the token.
    uses_token: bool,
    has_definition: bool,
    /// For a submitter's task with the key of its attribute: that key, or one that it has sent, in the [`Namespace`].
    pub(crate) namespaced_key: Option<String>,
}

/// Why one of the submitted tasks was not enqueued.
pub(crate) enum SubmitError {
    /// The `earlier` task has the same key and another payload. `field` is `token` or `idempotency_key`.
    KeyReused {
        field: &'static str,
        earlier: TaskId,
    },
    /// The `earlier` task has the idempotency key and another payload, and has not succeeded.
    KeyOfFailed {
        earlier: TaskId,
        owes_cleanups: bool,
    },
    /// This unfinished task has the idempotency key.
    InProgress(TaskId),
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
        let shared_key = task.idempotency.as_ref().filter(|_| definition.has_idempotency_key());
        let namespaced_key = namespace.zip(shared_key).map(|(namespace, shared)| namespace.key(&shared.key));
        if let Some(namespace) = namespace {
            namespace.claim(&mut task, namespaced_key.is_some());
        }
        Ok(Self { task, uses_token, has_definition: !definition.is_unknown, namespaced_key })
    }

    /// Returns the task to enqueue. Up to the formats of 6c1a6c4b, stores have a submitter's task under its namespaced
    /// key, and a repeated call must still find it.
    async fn to_task(&self, client: &Client) -> Result<NewTask, StoreError> {
        let mut task = self.task.clone();
        if let Some((own, namespaced)) = task.idempotency.as_mut().zip(self.namespaced_key.as_ref())
            && client.store().find_by_key(&task.queue, namespaced).await?.idempotent.contains_key(&task.task)
        {
            own.key.clone_from(namespaced);
        }
        Ok(task)
    }

    /// `created` are the tasks that the same request has stored.
    fn outcome(
        &self,
        reply: StoreReply,
        created: &HashSet<TaskId>,
        workers: &[WorkerInfo],
    ) -> Result<EnqueuedView, SubmitError> {
        let reused = |earlier| {
            let field = if self.uses_token { "token" } else { "idempotency_key" };
            Err(SubmitError::KeyReused { field, earlier })
        };
        let task = &self.task.task;
        let mut view = match reply {
            Ok(handle) if handle.was_in_progress() && !self.uses_token && !created.contains(handle.id()) => {
                return Err(SubmitError::InProgress(handle.id().clone()));
            }
            Ok(handle) => EnqueuedView::new(task, &handle),
            Err(EnqueueError::BeingCancelled { id, .. }) if self.uses_token && self.task.unique.is_none() => {
                EnqueuedView::existing(task, id)
            }
            Err(EnqueueError::OtherArguments { id, .. }) => return reused(id),
            Err(EnqueueError::NotSucceeded { id, other_arguments: true, .. }) if self.uses_token => return reused(id),
            Err(EnqueueError::NotSucceeded { id, other_arguments: true, owes_cleanups, .. }) => {
                return Err(SubmitError::KeyOfFailed { earlier: id, owes_cleanups });
            }
            // A repeated request gets the same task, however it has ended.
            Err(EnqueueError::NotSucceeded { id, status, owes_cleanups, .. }) => {
                let mut view = EnqueuedView::existing(task, id);
                let remedy = EnqueueError::remedy_for_failed(owes_cleanups);
                view.warnings.push(format!("The task has ended as {status}; {remedy}."));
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

    let tasks = read_each(submissions, |submission| submission.to_task(client)).await;
    let tasks = tasks.into_iter().collect::<Result<_, _>>().map_err(before_enqueue)?;
    let replies = client.enqueue_checked(tasks).await.map_err(in_enqueue)?;
    let created =
        replies.iter().flatten().filter(|handle| !handle.is_duplicate()).map(|new| new.id().clone()).collect();
    Ok(submissions
        .iter()
        .zip(replies)
        .map(|(submission, reply)| submission.outcome(reply, &created, &workers))
        .collect())
}
