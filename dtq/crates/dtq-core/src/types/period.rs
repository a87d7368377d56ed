//! The period that a run of a schedule stands for.

use std::fmt;
use std::time::Duration;

use super::metadata::Metadata;
use super::timestamp::Timestamp;

/// The time that a run of a schedule stands for: from `start`, up to but not including `end`.
///
/// It begins where the period of the last successful run ended, so it also covers the runs that were missed, were
/// skipped or have failed. The first period begins at the scheduled time before the first run.
///
/// `Context::period` and `Flow::period` return it. The steps of a run, and the tasks that it enqueues, inherit it as
/// the metadata `dtq.period`.
///
/// Its text is an ISO 8601 interval, such as `2027-03-01T00:00:00.000Z/2027-03-02T00:00:00.000Z`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Period {
    /// The end of the period before it.
    pub start: Timestamp,
    /// The time for which the run was scheduled, however late it starts.
    pub end: Timestamp,
}

impl Period {
    /// Creates a period.
    pub const fn new(start: Timestamp, end: Timestamp) -> Self {
        Self { start, end }
    }

    /// Returns the period in the metadata of a task, if it has one.
    pub fn of(metadata: &Metadata) -> Option<Self> {
        let (start, end) = metadata.get(Metadata::PERIOD)?.split_once('/')?;
        Some(Self { start: Timestamp::parse(start)?, end: Timestamp::parse(end)? })
    }

    /// Returns its length.
    pub fn duration(self) -> Duration {
        self.end.since(self.start)
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.start, self.end)
    }
}
