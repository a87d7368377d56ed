//! What the time series of a task name adds to a sample of its failures: how many of its attempts succeeded meanwhile.

use std::ops::Range;
use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{QueueName, SeriesPoint, SeriesSpan, Timestamp};
use dtq_runtime::client::Client;

use super::sample::MIN_FAILURES;
use crate::text::phrases::percent;

/// How far back failures are examined.
pub(super) const RECENT: SeriesSpan = SeriesSpan::EightHours;

/// The share of failed attempts at which a task is broken, in percent.
const BROKEN_PERCENT: u64 = 20;

/// The intervals in which a task name had attempts, oldest first.
pub(super) struct TaskSeries(Vec<SeriesPoint>);

impl TaskSeries {
    pub(super) async fn read(client: &Client, queue: &QueueName, task: &str) -> Result<Self, StoreError> {
        let mut points = client.queue(queue).task_series(task, RECENT).await?;
        points.retain(|point| point.counts.attempts() > 0);
        Ok(Self(points))
    }

    /// Returns the length of an interval.
    pub(super) fn interval() -> Duration {
        RECENT.interval()
    }

    /// Returns the latest time during which the task was broken.
    pub(super) fn last_outage(&self) -> Option<Range<Timestamp>> {
        let failures = |points: &[SeriesPoint]| points.iter().map(|point| point.counts.failures()).sum::<u64>();
        let outage = self.0.rsplit(|point| !is_broken(point)).find(|points| failures(points) >= MIN_FAILURES)?;
        Some(outage.first()?.at..outage.last()?.at.plus(Self::interval()))
    }

    /// Returns true if the task worked for a whole interval within this time.
    pub(super) fn has_worked(&self, time: Range<Timestamp>) -> bool {
        let is_within = |point: &&SeriesPoint| point.at >= time.start && point.at.plus(Self::interval()) <= time.end;
        self.0.iter().filter(is_within).any(|point| point.counts.succeeded > 0 && !is_broken(point))
    }
}

fn is_broken(point: &SeriesPoint) -> bool {
    percent(point.counts.failures(), point.counts.attempts()) >= BROKEN_PERCENT
}
