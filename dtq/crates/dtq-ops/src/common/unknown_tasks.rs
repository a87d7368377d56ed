//! Finds queued tasks that no live worker of their queue has.

use std::collections::BTreeMap;
use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{QueueName, QueueStats, Status, TaskSummary, Timestamp, WorkerInfo};
use dtq_runtime::client::Client;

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

/// Returns true if a task is unfinished, and needs another worker than the live ones of its queue.
pub(crate) fn lacks_worker(workers: &[WorkerInfo], task: &TaskSummary) -> bool {
    !task.status.is_terminal() && is_unknown(workers, task.id.queue(), &task.task)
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
    Ok(by_name(backlog.into_iter().filter(|task| lacks_worker(workers, task))))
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
