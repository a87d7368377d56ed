//! Turns the store's replies to an enqueue call into handles and errors.

use std::collections::HashSet;
use std::sync::Arc;

use dtq_core::store::{EnqueueOutcome, QueueFull, Refusal, StoreError};
use dtq_core::types::{NewTask, TaskId};

use super::errors::EnqueueError;
use super::{Client, Handle};

/// The name and the key of a task, for error messages.
#[derive(Clone, Default)]
pub(super) struct Named {
    task: String,
    key: String,
}

/// Returns an empty list when no task has a key, so that none can be refused for its key.
pub(super) fn names_of(tasks: &[NewTask]) -> Vec<Named> {
    let named = |task: &NewTask| {
        let idempotency_key = task.idempotency.as_ref().map(|idempotency| &idempotency.key);
        let key = idempotency_key.or(task.unique.as_ref().map(|unique| &unique.key));
        Named { task: task.task.clone(), key: key.cloned().unwrap_or_default() }
    };
    if tasks.iter().any(NewTask::has_keys) { tasks.iter().map(named).collect() } else { Vec::new() }
}

/// Returns a handle or an error for each reply, in order.
pub(super) fn into_results(
    client: &Client,
    replies: Vec<EnqueueOutcome>,
    names: &[Named],
) -> Vec<Result<Handle<serde_json::Value>, EnqueueError>> {
    // Only a refusal needs the ids of the stored tasks.
    let refused = replies.iter().any(|reply| matches!(reply, EnqueueOutcome::Refused(_)));
    let stored: Arc<[TaskId]> = if refused { replies.iter().filter_map(stored).collect() } else { Arc::default() };
    let known: HashSet<&TaskId> = stored.iter().collect();
    let results = replies.into_iter().enumerate().map(|(index, reply)| match reply {
        EnqueueOutcome::New(id) => Ok(Handle::created(client.clone(), id)),
        EnqueueOutcome::Existing { id, other_arguments } => Ok(Handle::existing(client.clone(), id, other_arguments)),
        // Two tasks of one call with the same idempotency key are one task, not an error.
        EnqueueOutcome::Refused(Refusal::InProgress { id, other_arguments }) if known.contains(&id) => {
            Ok(Handle::existing(client.clone(), id, other_arguments))
        }
        EnqueueOutcome::Refused(refusal) => {
            let named = names.get(index).cloned().unwrap_or_default();
            Err(error(client, refusal, named, &stored))
        }
    });
    results.collect()
}

fn stored(reply: &EnqueueOutcome) -> Option<TaskId> {
    match reply {
        EnqueueOutcome::New(id) | EnqueueOutcome::Existing { id, .. } => Some(id.clone()),
        EnqueueOutcome::Refused(_) => None,
    }
}

fn error(client: &Client, refusal: Refusal, named: Named, stored: &Arc<[TaskId]>) -> EnqueueError {
    let Named { task, key } = named;
    match refusal {
        Refusal::InProgress { id, .. } => EnqueueError::InProgress { task, key, id },
        Refusal::Full(QueueFull { queue, depth, limit }) => {
            EnqueueError::QueueFull { queue, depth, limit, enqueued: stored.clone() }
        }
        Refusal::WouldOvertake => {
            let store = client.store().location().address.clone();
            let detail = "an earlier call with this key or group has failed, and is set aside".to_owned();
            let cause = StoreError::refused("enqueue", store, detail, "; `doctor` shows how to retry or discard it");
            let cause = if stored.is_empty() { cause } else { cause.after_partial_success() };
            EnqueueError::Store { tasks: stored.len() + 1, cause }
        }
    }
}
