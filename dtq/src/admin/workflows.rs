//! How the front ends describe workflows, and which workflows count as blocked.

use crate::client::Client;
use crate::internal::phrases::{count, number};
use crate::store::StoreError;
use crate::types::{ErrorKind, QueueName, QueueStats, Status, TaskSummary, is_workflow};
use crate::workflow::attempt::QUICK_RETRIES;
use crate::workflow::{HistoryEvent, HistoryEventKind, HistoryEventState};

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
            } else if !is_blocked && is_workflow(task.max_attempts) {
                found.failing.push(task);
            }
        }
        Ok(found)
    }
}

/// Returns the word for the kind of an event.
pub(crate) const fn kind_name(kind: HistoryEventKind) -> &'static str {
    match kind {
        HistoryEventKind::Step => "step",
        HistoryEventKind::Enqueue => "enqueue",
        HistoryEventKind::Timer => "timer",
        HistoryEventKind::Signal => "signal",
        HistoryEventKind::Patch => "patch",
        HistoryEventKind::Cancellation => "cancellation",
        HistoryEventKind::Requeue => "requeue",
        HistoryEventKind::OnFailure => "on_failure",
    }
}

/// Returns the state of an event in the words of its kind, such as `fired` for a timer.
pub(crate) fn state_name(event: &HistoryEvent) -> &'static str {
    use {HistoryEventKind as Kind, HistoryEventState as State};

    match (event.kind, event.state) {
        (Kind::Step, State::Open) => "unfinished",
        (_, State::Open) => "waiting",
        (Kind::Step, State::Done) => "succeeded",
        (Kind::Timer, State::Done) => "fired",
        (Kind::Signal, State::Done) => "received",
        (Kind::Enqueue | Kind::OnFailure, State::Done) => "enqueued",
        (Kind::Enqueue, State::Failed) => "refused",
        (Kind::Patch, State::Done) => "applied",
        (Kind::Cancellation | Kind::Requeue, State::Done) => "requested",
        (_, State::Failed) if event.error.as_ref().is_some_and(|error| error.status == Status::Expired) => "expired",
        (_, State::Failed) => "failed",
        (Kind::Step | Kind::Enqueue, State::Cancelled) => "cancelled",
        (_, State::Cancelled) => "abandoned",
        (_, State::Unread) => "unread",
        (_, State::Skipped) => "skipped (unreadable)",
    }
}

/// Describes the tasks of a step with many, such as `40 of 50 tasks ended, 2 without success`.
pub(crate) fn task_counts(event: &HistoryEvent) -> Option<String> {
    if event.kind != HistoryEventKind::Step || event.tasks == 1 {
        return None;
    }
    let mut text = count(event.tasks.into(), "task");
    if event.ended < event.tasks {
        text = format!("{} of {text} ended", number(event.ended.into()));
    }
    if event.failed > 0 {
        text += &format!(", {} unsuccessful", number(event.failed.into()));
    }
    Some(text)
}
