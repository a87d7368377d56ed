//! Finds queued tasks that no live worker of their queue has.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{QueueName, QueueStats, Status, TaskId, TaskSummary, Timestamp, WorkerInfo};
use dtq_runtime::client::Client;
use dtq_runtime::registry::definition::{Definition, aliases_of};

use super::overview::read_each;
use crate::text::phrases::count;
use crate::text::times::span;

/// Unfinished tasks with the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UnknownTasks {
    pub(crate) task: String,
    pub(crate) count: usize,
    /// How many of them are steps of workflows.
    pub(crate) steps: usize,
    /// When the oldest of them was enqueued.
    oldest: Timestamp,
}

impl UnknownTasks {
    /// Returns how long ago the oldest task was enqueued.
    pub(crate) fn age(&self, now: Timestamp) -> Duration {
        now.since(self.oldest)
    }

    /// Formats the tasks as `resize (3 tasks, oldest 2h)`.
    pub(crate) fn line(&self, now: Timestamp) -> String {
        format!("{} ({}, oldest {})", self.task, count(self.count as u64, "task"), span(self.age(now)))
    }
}

/// Returns true when live workers read the queue and none of them has a task with this name.
fn is_unknown(workers: &[WorkerInfo], queue: &QueueName, task: &str) -> bool {
    let mut readers = workers.iter().filter(|worker| worker.queues.contains(queue)).peekable();
    readers.peek().is_some() && readers.all(|worker| !worker.may_have_task(task))
}

/// Like [`without_worker`], but returns no tasks if the store fails. A listing is useful without this detail.
pub(crate) async fn without_worker_if_available(
    client: &Client,
    workers: &[WorkerInfo],
    tasks: &[TaskSummary],
) -> HashSet<TaskId> {
    without_worker(client, workers, tasks).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "task definitions could not be read; tasks that lack a worker are not marked");
        HashSet::new()
    })
}

/// Returns the unfinished tasks that need another worker than the live ones of their queue.
async fn without_worker(
    client: &Client,
    workers: &[WorkerInfo],
    tasks: &[TaskSummary],
) -> Result<HashSet<TaskId>, StoreError> {
    let mut unknown: Vec<_> =
        tasks.iter().filter(|task| !task.status.is_terminal() && has_no_known_name(workers, task, None)).collect();
    let names: BTreeSet<_> = unknown.iter().map(|task| task.task.as_str()).collect();
    let names = Vec::from_iter(names);
    let store = client.store().as_ref();
    let definitions = read_each(&names, |name| Definition::stored_if_readable(store, name)).await;
    for (name, stored) in names.iter().zip(definitions) {
        let stored = stored?;
        unknown.retain(|task| task.task != *name || has_no_known_name(workers, task, stored.as_ref()));
    }
    Ok(unknown.into_iter().map(|task| task.id.clone()).collect())
}

/// After a rollback, workers run a renamed task under one of its aliases.
fn has_no_known_name(workers: &[WorkerInfo], task: &TaskSummary, stored: Option<&Definition>) -> bool {
    aliases_of(task, stored).iter().chain([&task.task]).all(|name| is_unknown(workers, task.id.queue(), name))
}

/// Returns the unknown tasks among the next `limit` tasks of a queue, by name.
pub(crate) async fn find(
    client: &Client,
    queue: &QueueName,
    stats: &QueueStats,
    workers: &[WorkerInfo],
    limit: usize,
) -> Result<Vec<UnknownTasks>, StoreError> {
    // Skips the listing when no worker reads the queue, or when one does not report its task names.
    // No task has an empty name, so `is_unknown` is false for it only in those two cases.
    if stats.unfinished() == stats.running || !is_unknown(workers, queue, "") {
        return Ok(Vec::new());
    }
    // The backlog includes queued tasks. Naming their status first lists them first, before others fill the sample.
    let backlog = client.queue(queue).tasks().status(Status::Queued).backlog().list(limit).await?;
    let unknown = without_worker(client, workers, &backlog).await?;
    Ok(by_name(backlog.into_iter().filter(|task| unknown.contains(&task.id))))
}

fn by_name(tasks: impl Iterator<Item = TaskSummary>) -> Vec<UnknownTasks> {
    let mut names = BTreeMap::new();
    for TaskSummary { task, enqueued_at, is_step, .. } in tasks {
        let tasks = names.entry(task.clone()).or_insert(UnknownTasks { task, count: 0, steps: 0, oldest: enqueued_at });
        tasks.count += 1;
        if is_step {
            tasks.steps += 1;
        }
        tasks.oldest = tasks.oldest.min(enqueued_at);
    }
    names.into_values().collect()
}
