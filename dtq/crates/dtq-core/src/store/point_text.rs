//! The stored format of a point of a time series: a JSON array of numbers. Times are in microseconds.
//!
//! ```text
//!  0      1 if the point has a sample
//!  1-4    ready tasks, running tasks, wait of the oldest ready task, total of expired tasks
//!  5-8    attempts: succeeded, retried, failed, other
//!  9-25   waiting times: their sum, then the buckets
//! 26-42   durations: their sum, then the buckets
//! ```
//!
//! A point of [`Measurement::Outcomes`] has its own numbers from 5 on.
//!
//! Stores merge two points number by number. They take the maximum of the first [`MAXIMA`], and the sum of the others.

use std::time::Duration;

use super::telemetry::Measurement;
use crate::types::{AttemptCounts, Histogram, QueueSample, Resolution, SeriesPoint, SeriesSpan, Timestamp};

/// The number of leading numbers that are maxima. They belong to the sample.
pub const MAXIMA: usize = 5;

/// Numbers to merge into the current point of one series.
pub struct Addition {
    /// The task name; empty for the whole queue.
    pub task: String,
    /// The resolution of the point.
    pub span: Resolution,
    /// The amounts to add.
    pub numbers: Vec<u64>,
}

/// Returns an addition for each series that a measurement changes.
pub fn additions(measurement: &Measurement) -> Vec<Addition> {
    let mut all = Vec::new();
    let mut add = |task: &str, numbers: Vec<u64>| {
        for &span in SeriesSpan::ALL {
            // A queue has a series for every span, but a task name only for some.
            if task.is_empty() || span.of_tasks() == span {
                all.push(Addition { task: task.to_owned(), span: span.resolution(), numbers: numbers.clone() });
            }
        }
    };
    match measurement {
        Measurement::Sample(sample) => {
            add("", vec![1, sample.queued, sample.running, micros(sample.oldest), sample.expired]);
        }
        Measurement::Counts(tasks) => {
            add("", numbers(&tasks.values().sum()));
            tasks.iter().for_each(|(task, counts)| add(task, numbers(counts)));
        }
        Measurement::Outcomes(series) => {
            for (name, sums) in series {
                let numbers = [&[0; MAXIMA], &sums[..]].concat();
                all.extend(Resolution::OF_OUTCOMES.map(|span| Addition {
                    task: name.clone(),
                    span,
                    numbers: numbers.clone(),
                }));
            }
        }
    }
    all
}

fn numbers(counts: &AttemptCounts) -> Vec<u64> {
    let mut numbers = vec![0; MAXIMA];
    numbers.extend([counts.succeeded, counts.retried, counts.failed, counts.other]);
    for times in [&counts.waits, &counts.durations] {
        numbers.push(micros(times.sum));
        numbers.extend(times.buckets);
    }
    numbers
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Parses the numbers of a point.
pub fn parse(text: &str) -> Option<Vec<u64>> {
    // Lua writes large numbers with an exponent.
    Some(serde_json::from_str::<Vec<f64>>(text).ok()?.into_iter().map(|number| number as u64).collect())
}

/// Returns the point of a queue or a task name. Missing numbers are zero.
pub fn read(at: Timestamp, numbers: &[u64]) -> SeriesPoint {
    let mut numbers = numbers.iter().copied();
    // The following lines consume the numbers in their stored order.
    let mut next = || numbers.next().unwrap_or_default();
    let [sampled, queued, running, oldest, expired] = std::array::from_fn(|_| next());
    let sample = if sampled > 0 {
        Some(QueueSample { queued, running, oldest: Duration::from_micros(oldest), expired })
    } else {
        None
    };
    let [succeeded, retried, failed, other] = std::array::from_fn(|_| next());
    let mut times = || Histogram { sum: Duration::from_micros(next()), buckets: std::array::from_fn(|_| next()) };
    SeriesPoint {
        at,
        counts: AttemptCounts { succeeded, retried, failed, other, waits: times(), durations: times() },
        sample,
    }
}
