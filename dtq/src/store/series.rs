//! Requests for time series.

use std::collections::BTreeMap;

use crate::types::{AttemptCounts, QueueName, QueueSample, SeriesPoint, SeriesSpan, Timestamp};

/// Numbers to add to the series of a queue.
#[derive(Debug, Clone)]
pub enum Measurement {
    /// Attempts by task name.
    Counts(BTreeMap<String, AttemptCounts>),
    /// The state of the queue.
    Sample(QueueSample),
}

/// A query for the latest points of series.
#[derive(Debug, Clone)]
pub struct SeriesQuery {
    /// The queue.
    pub queue: QueueName,
    /// The series to read.
    pub of: SeriesOf,
    /// The span. Task names only have [`SeriesSpan::EightHours`] and [`SeriesSpan::Week`].
    pub span: SeriesSpan,
    /// The number of steps, including the current one; 1 to [`SeriesSpan::points`].
    pub steps: usize,
}

impl SeriesQuery {
    /// Returns the start of the first step.
    pub(crate) fn start(&self, now: Timestamp) -> Timestamp {
        self.span.step_start(now, self.steps.saturating_sub(1))
    }
}

/// A selection of the series of a queue.
#[derive(Debug, Clone)]
pub enum SeriesOf {
    /// The series of the whole queue.
    Queue,
    /// The series of one task name.
    Task(String),
    /// The series of each task name.
    EachTask,
}

/// The reply to a [`SeriesQuery`].
#[derive(Debug, Clone)]
pub struct StoredPoints {
    /// The points that have data, in any order, each with its task name. The name is empty for the whole queue.
    pub points: Vec<(String, SeriesPoint)>,
    /// The store's time.
    pub now: Timestamp,
}
