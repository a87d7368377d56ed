//! The period that a run of a schedule stands for.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::metadata::Metadata;
use super::timestamp::Timestamp;

/// The time between two runs of a schedule: from `start`, up to but not including `end`.
///
/// A scheduled function with a parameter of this type gets every period: whole, once, and oldest first. The periods
/// join, and each is one interval of the schedule. Only after its times have changed, one *bridging* period leads from
/// the last old time to the first new one.
///
/// It is an ordinary argument, so you can pass it to steps, or enqueue the task yourself. Its JSON is
/// `{"start": "2027-03-01T00:00:00Z", "end": "2027-03-02T00:00:00Z"}`, and its text is an ISO 8601 interval.
///
/// # Overlaps and failures
/// Unless the schedule allows overlaps, its runs wait for each other in the ordered group `schedule:NAME`. A run that
/// snoozes or waits for a retry lets the later ones go first, and so does a dead letter, except with
/// [`MissedRunPolicy::All`](super::MissedRunPolicy::All). A workflow counts as running from its start to its end. A
/// regular run waits for at most one run of a backfill. With overlaps, a backfill has the next lower priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Period {
    /// The end of the period before it.
    pub start: Timestamp,
    /// The time for which the run was scheduled, however late it starts.
    pub end: Timestamp,
}

type Arguments = BTreeMap<String, Box<RawValue>>;

impl Period {
    /// A placeholder for the call that you give to a schedule. Each run replaces it with its own period.
    pub const EACH: Self = Self::new(Timestamp::from_millis(0), Timestamp::from_millis(0));

    /// Creates a period.
    pub const fn new(start: Timestamp, end: Timestamp) -> Self {
        Self { start, end }
    }

    /// Returns its length.
    pub fn duration(self) -> Duration {
        self.end.since(self.start)
    }

    /// Returns the period in an argument of a payload.
    #[doc(hidden)]
    pub fn in_payload(payload: &[u8], argument: &str) -> Option<Self> {
        serde_json::from_str(serde_json::from_slice::<Arguments>(payload).ok()?.get(argument)?.get()).ok()
    }

    /// Returns a payload with this period as an argument. One that is no JSON object stays as it is.
    #[doc(hidden)]
    pub fn insert_into(self, payload: &Bytes, argument: &str) -> Bytes {
        let insert = || {
            let mut arguments: Arguments = serde_json::from_slice(payload)?;
            arguments.insert(argument.to_owned(), to_raw_value(&self)?);
            serde_json::to_vec(&arguments)
        };
        insert().map_or_else(|_| payload.clone(), Bytes::from)
    }

    /// Returns the period of a run that 6c1a6c4b has stored, which is in its metadata.
    #[doc(hidden)]
    pub fn in_metadata(metadata: &Metadata) -> Option<Self> {
        let (start, end) = metadata.get(Metadata::PERIOD)?.split_once('/')?;
        Some(Self { start: Timestamp::parse(start)?, end: Timestamp::parse(end)? })
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.start, self.end)
    }
}
