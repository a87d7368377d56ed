//! Finds the tasks that have stopped failing.

use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{AttemptCounts, SeriesSpan, Timestamp};
use dtq_runtime::client::Client;

use super::failures::{ErrorState, Failures};
use super::incident::{MIN_FAILURE_PERCENT, MIN_FAILURES};
use crate::common::overview::{Overview, QueueState, read_each};
use crate::text::phrases::{duration, percent, time_of_day};

/// Workers report their attempts at intervals, so a shorter time without failures proves nothing.
pub(super) const MIN_QUIET: Duration = Duration::from_secs(30);

/// The minutes that `Queue::task_counts` covers at most.
const MINUTES: usize = 15;

/// Returns true if the attempts of one task name have stopped failing, and one has succeeded since. Silence alone may be a backoff.
pub(super) fn has_recovered(counts: &AttemptCounts, queue: &QueueState, now: Timestamp) -> bool {
    // While failed tasks wait for a retry, the success of a new call says nothing about them.
    let awaits_retries = counts.retried > 0 && queue.failing_for.is_some();
    let success = if awaits_retries { counts.last_successful_retry } else { counts.last_success };
    counts.last_failure.is_some_and(|at| success > Some(at) && now.since(at) >= MIN_QUIET)
}

/// Returns a sentence about the last failure, after a space, or nothing if its time is unknown.
pub(super) fn last_failure(at: Option<Timestamp>, now: Timestamp) -> String {
    at.map(|at| format!(" The last failure was at {}, {} ago.", time_of_day(at), duration(now.since(at))))
        .unwrap_or_default()
}

/// Returns a sentence for each queue in which a failing task has recently recovered.
pub(crate) async fn find(client: &Client, overview: &Overview, failures: &Failures) -> Vec<String> {
    let found = read_each(&overview.queues, |queue| in_queue(client, queue, failures, overview.now())).await;
    // A queue that cannot be read has a finding.
    found.into_iter().filter_map(|recovery| recovery.ok().flatten()).collect()
}

async fn in_queue(
    client: &Client,
    state: &QueueState,
    failures: &Failures,
    now: Timestamp,
) -> Result<Option<String>, StoreError> {
    if state.minutes.iter().rev().take(MINUTES).map(|point| point.counts.failures()).sum::<u64>() < MIN_FAILURES {
        return Ok(None);
    }
    let (_, tasks) = state.task_counts(client).await?;
    let recovered =
        tasks.iter().filter(|(_, counts)| counts.failures() >= MIN_FAILURES && has_recovered(counts, state, now));
    let Some((task, counts)) = recovered.max_by_key(|(_, counts)| counts.failures()) else { return Ok(None) };

    if failures.in_queue(&state.name).any(|error| error.state == ErrorState::Failing && error.names.contains(task)) {
        return Ok(None);
    }

    // Occasional failures need no repair.
    let points = client.queue(&state.name).task_series(task, SeriesSpan::Hour).await?;
    let was_failing =
        points.iter().any(|point| percent(point.counts.failures(), point.counts.attempts()) >= MIN_FAILURE_PERCENT);
    if !was_failing {
        return Ok(None);
    }
    Ok(Some(format!(
        "The task {task} is succeeding again in {}.{}",
        state.name,
        last_failure(counts.last_failure, now)
    )))
}
