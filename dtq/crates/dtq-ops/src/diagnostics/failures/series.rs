//! What the time series of a task name adds to a sample of its failures: how many of its attempts succeeded meanwhile.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{AttemptCounts, QueueName, SeriesSpan, TaskSummary, Timestamp};
use dtq_runtime::client::Client;

use super::sample::{MIN_FAILURES, names_of};
use crate::text::phrases::percent;

/// How far back failures are examined.
pub(super) const RECENT: SeriesSpan = SeriesSpan::EightHours;

/// The length of an interval.
pub(super) const INTERVAL: Duration = RECENT.interval();

/// The share of failed attempts at which a task is broken, in percent.
const BROKEN_PERCENT: u64 = 20;

/// The attempts of some task names, by the start of their interval. Intervals without a success or a failure are left
/// out.
pub(super) struct TaskSeries(Vec<(Timestamp, AttemptCounts)>);

impl TaskSeries {
    /// Adds up the series of the most frequent names among these tasks, until they cover `MIN_FAILURES` of the tasks.
    pub(super) async fn read(client: &Client, queue: &QueueName, tasks: &[&TaskSummary]) -> Result<Self, StoreError> {
        let mut sums = BTreeMap::<_, AttemptCounts>::new();
        let mut covered = 0;
        for name in names_of(tasks) {
            for point in client.queue(queue).task_series(&name, RECENT).await? {
                sums.entry(point.at).or_default().add(&point.counts);
            }
            covered += tasks.iter().filter(|task| task.task == name).count() as u64;
            if covered >= MIN_FAILURES {
                break;
            }
        }
        Ok(Self(sums.into_iter().filter(|(_, counts)| counts.succeeded + counts.failures() > 0).collect()))
    }

    /// Returns the latest time during which the task was broken.
    pub(super) fn last_outage(&self) -> Option<Range<Timestamp>> {
        let mut outages = self.0.rsplit(|(_, counts)| !is_broken(counts));
        // With little traffic, a few failures can reach that share by chance, so the first four do not count.
        let outage = outages.find(|points| {
            let counts: AttemptCounts = points.iter().map(|(_, counts)| counts).sum();
            let excess = counts.failures().saturating_sub(MIN_FAILURES - 1);
            percent(excess, counts.succeeded + counts.failures()) >= BROKEN_PERCENT
        })?;
        Some(outage.first()?.0..outage.last()?.0.plus(INTERVAL))
    }

    /// Returns true if this many failures are a large share beside the successes of that time.
    pub(super) fn is_broken_by(&self, failures: u64, time: &Range<Timestamp>) -> bool {
        let succeeded: u64 =
            self.0.iter().filter(|(at, _)| time.contains(at)).map(|(_, counts)| counts.succeeded).sum();
        percent(failures, succeeded + failures) >= BROKEN_PERCENT
    }

    /// Returns the start of the latest interval in which tasks succeeded, and their number.
    pub(super) fn last_successes(&self) -> Option<(Timestamp, u64)> {
        self.0.iter().map(|(at, counts)| (*at, counts.succeeded)).rfind(|(_, succeeded)| *succeeded > 0)
    }

    /// Returns true if the task worked for a whole interval within this time.
    pub(super) fn has_worked(&self, time: Range<Timestamp>) -> bool {
        let is_within = |at: Timestamp| at >= time.start && at.plus(INTERVAL) <= time.end;
        self.0.iter().any(|(at, counts)| is_within(*at) && !is_broken(counts))
    }
}

/// Returns true if a large share of the attempts failed. Suspensions do not count, because even a workflow that fails
/// has many.
pub(in crate::diagnostics) fn is_broken(counts: &AttemptCounts) -> bool {
    percent(counts.failures(), counts.succeeded + counts.failures()) >= BROKEN_PERCENT
}
