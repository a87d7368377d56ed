//! The types of `dtq::types::metrics`.

use std::str::FromStr;
use std::time::Duration;

use super::buildable;
pub use super::counts::{AttemptCounts, Histogram};
use super::timestamp::Timestamp;

/// The state of a queue at one time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueSample {
    /// The number of queued tasks.
    pub queued: u64,
    /// The number of running tasks.
    pub running: u64,
    /// How long the oldest ready task has been ready.
    pub oldest: Duration,
    /// Tasks that have expired since the queue was created.
    pub expired: u64,
}

buildable!(
    /// One interval of a time series.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct SeriesPoint {
        /// The start of the interval.
        pub at: Timestamp,
        /// The attempts that workers reported in the interval. They report every 10 s.
        pub counts: AttemptCounts,
        /// The maximum of each number in the samples of the interval. Workers and `dtq serve` sample a queue once a
        /// minute while it has unfinished tasks.
        pub sample: Option<QueueSample>,
    }
);

/// The time that a series covers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum SeriesSpan {
    /// One hour, in intervals of 1 min.
    #[default]
    Hour,
    /// Eight hours, in intervals of 5 min.
    EightHours,
    /// One day, in intervals of 20 min.
    Day,
    /// Seven days, in intervals of 2 h.
    Week,
}

impl SeriesSpan {
    /// All spans, the shortest first.
    pub const ALL: &'static [Self] = &[Self::Hour, Self::EightHours, Self::Day, Self::Week];

    /// Returns `1h`, `8h`, `1d` or `7d`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Hour => "1h",
            Self::EightHours => "8h",
            Self::Day => "1d",
            Self::Week => "7d",
        }
    }

    /// Returns the time that one point covers.
    pub const fn interval(self) -> Duration {
        let minutes = match self {
            Self::Hour => 1,
            Self::EightHours => 5,
            Self::Day => 20,
            Self::Week => 120,
        };
        Duration::from_secs(minutes * 60)
    }

    /// Returns the number of points.
    pub const fn points(self) -> usize {
        match self {
            Self::Hour => 60,
            Self::EightHours => 96,
            Self::Day => 72,
            Self::Week => 84,
        }
    }

    /// Returns the time that all points cover.
    pub const fn length(self) -> Duration {
        self.resolution().length()
    }

    /// Returns the stored span that covers this one for a single task name. Stores keep fewer series for a name than
    /// for a queue.
    #[doc(hidden)]
    pub fn of_tasks(self) -> Self {
        match self {
            Self::Hour | Self::EightHours => Self::EightHours,
            Self::Day | Self::Week => Self::Week,
        }
    }

    #[doc(hidden)]
    pub const fn resolution(self) -> Resolution {
        Resolution { name: self.as_str(), interval: self.interval(), points: self.points() }
    }

    #[doc(hidden)]
    pub fn interval_start(self, now: Timestamp, back: usize) -> Timestamp {
        self.resolution().interval_start(now, back)
    }
}

/// The intervals of a stored series.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct Resolution {
    /// The series with one name have the same resolution, and the same meaning.
    pub name: &'static str,
    pub interval: Duration,
    pub points: usize,
}

impl Resolution {
    /// The series of [`Measurement::Outcomes`](crate::store::Measurement::Outcomes), the finest first. The latest
    /// attempts need short intervals, so that the start of an outage is not mixed with the successes before it.
    pub const OF_OUTCOMES: [Self; 3] = [
        Self { name: "outcomes-30m", interval: Duration::from_secs(10), points: 180 },
        Self { name: "outcomes-12h", interval: Duration::from_mins(5), points: 144 },
        Self { name: "outcomes-7d", interval: Duration::from_hours(2), points: 84 },
    ];

    /// Returns the time that all points cover.
    pub const fn length(self) -> Duration {
        self.interval.saturating_mul(self.points as u32)
    }

    /// Returns the start of the interval that is `back` intervals before the current one.
    pub fn interval_start(self, now: Timestamp, back: usize) -> Timestamp {
        let interval = self.interval.as_millis() as i64;
        Timestamp::from_millis((now.as_millis().div_euclid(interval) - back as i64) * interval)
    }
}

impl FromStr for SeriesSpan {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let span = Self::ALL.iter().copied().find(|span| span.as_str().eq_ignore_ascii_case(text));
        span.ok_or_else(|| format!("{text:?} is not a valid time span: write 1h, 8h, 1d or 7d"))
    }
}
