//! A cursor in the logs of several queues. Each has its own position, because their transactions may commit in any
//! order.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use super::{Result, StoreError};

/// The number of the last entry that was read, by the id of the log. The text `1.250_2.17` means entry 250 of
/// log 1, and entry 17 of log 2.
#[derive(Default, Serialize)]
pub struct Positions(BTreeMap<i64, i64>);

impl Positions {
    /// Parses a cursor. An empty one is before all entries.
    pub fn read(text: &str) -> Result<Self> {
        let position = |part: &str| {
            let (log, number) = part.split_once('.')?;
            Some((log.parse::<i64>().ok()?, number.parse::<i64>().ok()?))
        };
        let positions: Option<_> = text.split_terminator('_').map(position).collect();
        positions.map(Self).ok_or_else(|| StoreError::InvalidCursor(text.to_owned()))
    }

    /// Returns 0 for a log that has not been read.
    pub fn get(&self, log: i64) -> i64 {
        self.0.get(&log).copied().unwrap_or(0)
    }

    /// Notes that a log has been read up to an entry.
    pub fn set(&mut self, log: i64, number: i64) {
        self.0.insert(log, number);
    }
}

impl fmt::Display for Positions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<_> = self.0.iter().map(|(log, number)| format!("{log}.{number}")).collect();
        f.write_str(&parts.join("_"))
    }
}
