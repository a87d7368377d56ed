//! Counts the attempts of a worker in memory, for its metrics and for the time series in the store.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::{join_boxed, lock};
use dtq_core::store::{LostAttempt, Measurement, Store, Suspension, SuspensionKind, Transition};
use dtq_core::types::{AttemptCounts, Delivery, QueueName, Status};
use tokio_util::sync::CancellationToken;

/// How often a worker sends its counts.
const INTERVAL: Duration = Duration::from_secs(10);

/// Counts by queue and task name.
pub type ByTask = BTreeMap<QueueName, BTreeMap<String, AttemptCounts>>;

/// The attempts of a worker.
#[derive(Debug, Default)]
pub struct AttemptMetrics(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    unsent: ByTask,
    sent: ByTask,
}

impl AttemptMetrics {
    fn change(&self, queue: &QueueName, task: &str, change: impl FnOnce(&mut AttemptCounts)) {
        let unsent = &mut lock(&self.0).unsent;
        // `entry` needs owned keys, so it is used only for a name's first attempt in each `INTERVAL`.
        match unsent.get_mut(queue).and_then(|tasks| tasks.get_mut(task)) {
            Some(counts) => change(counts),
            None => change(unsent.entry(queue.clone()).or_default().entry(task.to_owned()).or_default()),
        }
    }

    /// Records how long a task function ran, and how long its task waited. A batch counts once, with its first task.
    pub(crate) fn ran(&self, delivery: &Delivery, task: &str, time: Duration) {
        self.change(delivery.lease.task_id.queue(), task, |counts| {
            counts.waits.record(delivery.claimed_at.since(delivery.ready_at));
            counts.durations.record(time);
        });
    }

    /// Counts the end of an attempt. Does nothing for a task that returns to its queue, such as when its worker stops.
    pub(crate) fn ended(&self, delivery: &Delivery, task: &str, transition: &Transition) {
        let count: fn(&mut AttemptCounts) = match transition {
            Transition::Succeeded { .. } => |counts| counts.succeeded += 1,
            Transition::Retry { .. }
            | Transition::Suspend(Suspension { kind: SuspensionKind::Backoff(Some(_)), .. }) => {
                |counts| counts.retried += 1
            }
            Transition::Release | Transition::Suspend(Suspension { kind: SuspensionKind::Yield { .. }, .. }) => return,
            Transition::Failed { .. } => |counts| counts.failed += 1,
            Transition::Snooze { .. }
            | Transition::Postpone { .. }
            | Transition::Suspend(_)
            | Transition::Cancelled { .. }
            | Transition::Dropped { .. }
            | Transition::RateLimited { .. } => |counts| counts.other += 1,
        };
        self.change(delivery.lease.task_id.queue(), task, count);
    }

    /// Counts an attempt of another worker that a claim found lost.
    pub(crate) fn lost(&self, attempt: &LostAttempt) {
        self.change(attempt.task.queue(), &attempt.name, |counts| match attempt.status {
            Status::Failed | Status::DeadLettered => counts.failed += 1,
            Status::Queued => counts.retried += 1,
            _ => counts.other += 1,
        });
    }

    /// Returns the counts since the worker started.
    pub fn all(&self) -> ByTask {
        let state = lock(&self.0);
        let mut all = state.sent.clone();
        add(&mut all, &state.unsent);
        all
    }

    /// Sends new counts at each [`INTERVAL`], and once more when the worker leaves. A failed call is not repeated,
    /// because the store may have applied it.
    pub(crate) async fn keep_sending(&self, store: &dyn Store, leaving: &CancellationToken) {
        loop {
            let is_last = leaving.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_none();
            let calls = self.take_unsent().into_iter().map(|(queue, tasks)| async move {
                if let Err(error) = store.add_to_series(&queue, Measurement::Counts(tasks)).await {
                    tracing::debug!(%queue, %error, "attempt counts could not be stored");
                }
            });
            join_boxed(calls).await;
            if is_last {
                return;
            }
        }
    }

    fn take_unsent(&self) -> ByTask {
        let mut state = lock(&self.0);
        let unsent = std::mem::take(&mut state.unsent);
        add(&mut state.sent, &unsent);
        unsent
    }
}

fn add(sum: &mut ByTask, more: &ByTask) {
    for (queue, tasks) in more {
        let sum = sum.entry(queue.clone()).or_default();
        for (task, counts) in tasks {
            sum.entry(task.clone()).or_default().add(counts);
        }
    }
}
