//! Views of the load of a queue.

use std::time::Duration;

use dtq_core::types::{Histogram, SeriesPoint, SeriesSpan, Timestamp};
use serde::Serialize;
use utoipa::ToSchema;

use super::millis;

/// A queue's attempts and size over time.
#[derive(Serialize, ToSchema)]
#[schema(as = Series)]
pub(crate) struct SeriesView {
    #[schema(value_type = SeriesSpan)]
    span: &'static str,
    /// The interval between points.
    interval_ms: u64,
    /// Oldest first. The last point is incomplete.
    points: Vec<PointView>,
}

/// The attempts that ended in one interval, and a sample of the queue's size.
#[derive(Serialize, ToSchema)]
#[schema(as = Point)]
struct PointView {
    at: Timestamp,
    succeeded: u64,
    retried: u64,
    failed: u64,
    other: u64,
    wait_p50_ms: Option<u64>,
    wait_p95_ms: Option<u64>,
    duration_p50_ms: Option<u64>,
    duration_p95_ms: Option<u64>,
    queued: Option<u64>,
    running: Option<u64>,
    oldest_queued_ms: Option<u64>,
}

impl SeriesView {
    pub(crate) fn new(span: SeriesSpan, interval: Duration, points: &[SeriesPoint]) -> Self {
        Self { span: span.as_str(), interval_ms: millis(interval), points: points.iter().map(PointView::new).collect() }
    }
}

impl PointView {
    fn new(SeriesPoint { at, counts, sample, .. }: &SeriesPoint) -> Self {
        let quantile = |times: &Histogram, share| times.quantile(share).map(millis);
        Self {
            at: *at,
            succeeded: counts.succeeded,
            retried: counts.retried,
            failed: counts.failed,
            other: counts.other,
            wait_p50_ms: quantile(&counts.waits, 0.5),
            wait_p95_ms: quantile(&counts.waits, 0.95),
            duration_p50_ms: quantile(&counts.durations, 0.5),
            duration_p95_ms: quantile(&counts.durations, 0.95),
            queued: sample.map(|sample| sample.queued),
            running: sample.map(|sample| sample.running),
            oldest_queued_ms: sample.map(|sample| millis(sample.oldest)),
        }
    }
}

/// The load of a queue, for autoscalers.
#[derive(Serialize, ToSchema)]
#[schema(as = Scale)]
pub(crate) struct ScaleView {
    /// The number of running tasks, plus the slots needed to run all ready tasks within 30 seconds.
    pub(crate) desired_slots: u64,
    pub(crate) queued: u64,
    pub(crate) running: u64,
}
