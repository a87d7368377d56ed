//! Counts and time series.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;

use super::errors::Result;
use crate::types::{AttemptCounts, QueueName, QueueSample, QueueStats, Resolution, Timestamp};

/// The operations that record and report what happens in the queues.
#[async_trait]
pub trait TelemetryStore: Send + Sync {
    /// Returns the counts and waiting times of a queue. They are empty if the queue never had a task.
    async fn queue_status(&self, queue: &QueueName) -> Result<QueueStatus>;

    /// Adds a measurement to the current point of each span. A point is kept for the length of its span. Counts that
    /// are sent twice count twice.
    async fn add_to_series(&self, queue: &QueueName, measurement: Measurement) -> Result<()>;

    /// Returns the latest points of time series.
    async fn series(&self, query: SeriesQuery) -> Result<StoredPoints>;

    /// Returns the store's time to the first caller in each minute, which then [samples](super::sampling) the queues.
    async fn try_lock_sampling(&self) -> Result<Option<Timestamp>>;
}

/// How many tasks a queue has, and how long they wait.
#[derive(Debug, Clone, Copy)]
pub struct QueueStatus {
    /// The task counts.
    pub stats: QueueStats,
    /// When the oldest ready task became ready. The store examines the first tasks of each priority, including skipped
    /// ones.
    pub oldest_ready: Option<Timestamp>,
    /// When the task that has been failing longest first failed. A task is failing from its first retry, crash, rate
    /// limit or postponement until it finishes, snoozes or is suspended. A successor inherits this time.
    pub failing_since: Option<Timestamp>,
    /// The time until a claim has to promote a task or to process a schedule; zero if that is overdue.
    ///
    /// In a paused queue, only cancelled workflows run. There it is zero if one of them needs a worker, and otherwise
    /// `None`.
    pub next_due: Option<Duration>,
}

/// Numbers to add to the series of a queue.
#[derive(Debug, Clone)]
pub enum Measurement {
    /// Attempts by task name.
    Counts(BTreeMap<String, AttemptCounts>),
    /// The state of the queue.
    Sample(QueueSample),
    /// Numbers to sum up, by the name of their series. These have the resolutions [`Resolution::OF_OUTCOMES`].
    Outcomes(BTreeMap<String, Vec<u64>>),
}

/// A query for the latest points of series.
#[derive(Debug, Clone)]
pub struct SeriesQuery {
    /// The queue.
    pub queue: QueueName,
    /// The series to read.
    pub of: SeriesSelector,
    /// The resolution. The attempts of a task name only have those of the spans `8h` and `7d`.
    pub span: Resolution,
    /// The number of intervals, including the current one; 1 to [`Resolution::points`].
    pub intervals: usize,
}

impl SeriesQuery {
    /// Returns the start of the first interval.
    pub fn start(&self, now: Timestamp) -> Timestamp {
        self.span.interval_start(now, self.intervals.saturating_sub(1))
    }
}

/// A selection of the series of a queue.
#[derive(Debug, Clone)]
pub enum SeriesSelector {
    /// The series of the whole queue.
    Queue,
    /// The series of one task name.
    Task(String),
    /// Each series whose name begins with this text, apart from that of the whole queue.
    Prefix(String),
}

/// The reply to a [`SeriesQuery`].
#[derive(Debug, Clone)]
pub struct StoredPoints {
    /// The points that have data, in any order, each with the name of its series, which is empty for the whole queue.
    pub points: Vec<(String, Timestamp, Vec<u64>)>,
    /// The store's time.
    pub now: Timestamp,
}
