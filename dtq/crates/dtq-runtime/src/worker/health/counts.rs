//! Counts the attempts of a worker in memory, for its metrics and for the time series in the store.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::{ids, join_boxed, lock};
use dtq_core::store::{LostAttempt, Measurement, Store, Suspension, SuspensionKind, Transition};
use dtq_core::types::{AttemptCounts, Delivery, ErrorKind, Failure, QueueName, Status};
use tokio_util::sync::CancellationToken;

use crate::admin::outcomes::{CountedFailure, LONG_RATE_LIMIT, OutcomeReport};

/// How often a worker sends its counts.
const INTERVAL: Duration = Duration::from_secs(10);

/// Counts by queue and task name.
pub type ByTask = BTreeMap<QueueName, BTreeMap<String, AttemptCounts>>;

/// The attempts of a worker.
#[derive(Debug)]
pub struct AttemptMetrics {
    version_hash: String,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    unsent: ByTask,
    sent: ByTask,
    /// The unsent failures. The successes are added from `unsent`, which saves each of them a lookup.
    outcomes: BTreeMap<QueueName, OutcomeReport>,
}

impl AttemptMetrics {
    pub(crate) fn new(version: &str) -> Self {
        Self { version_hash: ids::version_hash(version), state: Mutex::default() }
    }

    /// Changes the counts of a task name, and counts a failure on the version with that hash.
    fn change(
        &self,
        queue: &QueueName,
        task: &str,
        failure: Option<(&str, &Failure)>,
        change: impl FnOnce(&mut AttemptCounts),
    ) {
        let failure = failure.map(|(version_hash, failure)| CountedFailure::new(task, version_hash, failure));
        let State { unsent, outcomes, .. } = &mut *lock(&self.state);
        // `entry` needs owned keys, so it is used only for a name's first attempt in each `INTERVAL`.
        match unsent.get_mut(queue).and_then(|tasks| tasks.get_mut(task)) {
            Some(counts) => change(counts),
            None => change(unsent.entry(queue.clone()).or_default().entry(task.to_owned()).or_default()),
        }
        if let Some(failure) = failure {
            outcomes.entry(queue.clone()).or_default().add_failure(failure);
        }
    }

    /// Records how long a task function ran, and how long its task waited. A batch counts once, with its first task.
    pub(crate) fn ran(&self, delivery: &Delivery, task: &str, time: Duration) {
        self.change(delivery.lease.task_id.queue(), task, None, |counts| {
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
        let is_expected = match transition {
            Transition::RateLimited { delay, .. } => *delay < LONG_RATE_LIMIT,
            other => matches!(other, Transition::Postpone { .. }),
        };
        let failure = transition.failure().filter(|_| !is_expected).map(|failure| (&*self.version_hash, failure));
        self.change(delivery.lease.task_id.queue(), task, failure, count);
    }

    /// Counts an attempt of another worker that a claim found lost.
    pub(crate) fn lost(&self, attempt: &LostAttempt) {
        let version_hash = attempt.worker.as_ref().map_or("", ids::version_hash_of);
        let failure = Failure::new(ErrorKind::WorkerLost, "");
        self.change(attempt.task.queue(), &attempt.name, Some((version_hash, &failure)), |counts| {
            match attempt.status {
                Status::Failed | Status::DeadLettered => counts.failed += 1,
                Status::Queued => counts.retried += 1,
                _ => counts.other += 1,
            }
        });
    }

    /// Returns the counts since the worker started.
    pub fn all(&self) -> ByTask {
        let state = lock(&self.state);
        let mut all = state.sent.clone();
        add(&mut all, &state.unsent);
        all
    }

    /// Sends new counts at each [`INTERVAL`], and once more when the worker leaves. A failed call is not repeated,
    /// because the store may have applied it.
    pub(crate) async fn keep_sending(&self, store: &dyn Store, leaving: &CancellationToken) {
        loop {
            let is_last = leaving.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_none();
            let calls = self.take_unsent().into_iter().map(|(queue, tasks, outcomes)| async move {
                let counts = store.add_to_series(&queue, Measurement::Counts(tasks));
                if let (Err(error), _) | (_, Err(error)) = tokio::join!(counts, outcomes.send(store, &queue)) {
                    tracing::debug!(%queue, %error, "attempt counts could not be stored");
                }
            });
            join_boxed(calls).await;
            if is_last {
                return;
            }
        }
    }

    fn take_unsent(&self) -> Vec<(QueueName, BTreeMap<String, AttemptCounts>, OutcomeReport)> {
        let mut state = lock(&self.state);
        let unsent = std::mem::take(&mut state.unsent);
        add(&mut state.sent, &unsent);
        let with_outcomes = |(queue, tasks): (QueueName, BTreeMap<String, AttemptCounts>)| {
            let mut outcomes = state.outcomes.remove(&queue).unwrap_or_default();
            for (task, counts) in &tasks {
                outcomes.add_successes(task, &self.version_hash, counts.succeeded);
            }
            (queue, tasks, outcomes)
        };
        unsent.into_iter().map(with_outcomes).collect()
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
