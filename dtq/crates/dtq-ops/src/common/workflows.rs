//! How the front ends describe workflows, and which workflows count as blocked.

use dtq_core::store::StoreError;
use dtq_core::types::{ErrorKind, QueueName, QueueStats, Status, TaskSummary};
use dtq_runtime::client::Client;
use dtq_runtime::workflow::attempt::QUICK_RETRIES;
use dtq_runtime::workflow::{HistoryEvent, HistoryEventState};

use crate::text::phrases::{count, number};

/// The workflows among the next retries of a queue.
#[derive(Debug, Default)]
pub(crate) struct RetryingWorkflows {
    /// Those that are still blocked after their quick retries. During a deployment, these retries reach a suitable worker.
    pub(crate) blocked: Vec<TaskSummary>,
    /// Those whose attempt has failed for another reason, such as a lost worker.
    pub(crate) failing: Vec<TaskSummary>,
    /// True if the queue has retries that were not read.
    pub(crate) is_partial: bool,
}

impl RetryingWorkflows {
    /// Reads up to `limit` retries.
    pub(crate) async fn read(
        client: &Client,
        queue: &QueueName,
        stats: &QueueStats,
        limit: usize,
    ) -> Result<Self, StoreError> {
        // Redis lists retries among all waiting workflows, and would read on to fill a larger page.
        let limit = usize::try_from(stats.retrying).map_or(limit, |retrying| retrying.min(limit));
        if limit == 0 {
            return Ok(Self::default());
        }

        let tasks = client.queue(queue).tasks().status(Status::Retrying).page(None, limit).await?.tasks;
        let mut found = Self { is_partial: stats.retrying > limit as u64, ..Self::default() };
        for task in tasks {
            // A declared workflow can be blocked before the store knows that it is a workflow.
            let is_blocked = task.last_failure.as_ref().is_some_and(|failure| failure.kind == ErrorKind::Blocked);
            if is_blocked && task.attempt > QUICK_RETRIES {
                found.blocked.push(task);
            } else if !is_blocked && task.is_workflow {
                found.failing.push(task);
            }
        }
        Ok(found)
    }
}

/// Describes the tasks of a step with many, such as `40 of 50 tasks ended, 2 unsuccessful`.
pub(crate) fn task_counts(event: &HistoryEvent) -> Option<String> {
    if !event.kind.is_step() || event.tasks == 1 {
        return None;
    }
    let mut text = count(event.tasks.into(), "task");
    if event.ended < event.tasks && event.state != HistoryEventState::Pending {
        text = format!("{} of {text} ended", number(event.ended.into()));
    }
    if event.failed > 0 {
        text += &format!(", {} unsuccessful", number(event.failed.into()));
    }
    Some(text)
}
