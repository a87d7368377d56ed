//! Progress and log lines that a running task reports.

use std::fmt;

use serde::{Serialize, Serializer};

use super::buildable;
use super::timestamp::Timestamp;
use super::workflow::StepRef;

buildable!(
    /// The progress of a task.
    #[derive(Debug, Clone, PartialEq, Eq, Serialize)]
    #[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
    #[non_exhaustive]
    pub struct Progress {
        /// The fraction of the work that is done.
        pub done: Fraction,
        /// A message of the task, truncated to [`Progress::MAX_MESSAGE`] bytes.
        pub message: String,
        /// The attempt that reported it.
        pub attempt: u32,
        /// When the store received it.
        pub at: Timestamp,
    }
);

impl Progress {
    /// The maximum length of a message in bytes.
    pub const MAX_MESSAGE: usize = 256;
}

/// A fraction from 0 to 1, stored in millionths.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Fraction(u32);

impl Fraction {
    const WHOLE: u32 = 1_000_000;

    /// Converts a number from 0.0 to 1.0. Other numbers are clamped, and NaN becomes 0.0.
    pub fn new(fraction: f64) -> Self {
        // The cast converts NaN to 0.
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "bounded in this line")]
        Self((fraction.clamp(0.0, 1.0) * f64::from(Self::WHOLE)).round() as u32)
    }

    /// Returns the fraction as a number from 0.0 to 1.0.
    pub fn as_f64(self) -> f64 {
        f64::from(self.0) / f64::from(Self::WHOLE)
    }

    /// Creates a fraction from millionths; values above one million are clamped.
    #[doc(hidden)]
    pub fn from_millionths(millionths: u32) -> Self {
        Self(millionths.min(Self::WHOLE))
    }

    /// Returns the stored form.
    #[doc(hidden)]
    pub fn millionths(self) -> u32 {
        self.0
    }
}

/// Formats the fraction in percent, with one decimal.
impl fmt::Display for Fraction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1}%", self.as_f64() * 100.0)
    }
}

/// Serializes the fraction as a number from 0.0 to 1.0.
impl Serialize for Fraction {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_f64(self.as_f64())
    }
}

buildable!(
    /// One line of a task's log.
    #[derive(Debug, Clone, PartialEq, Eq, Serialize)]
    #[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
    #[non_exhaustive]
    pub struct LogLine {
        /// When the store received it. Lines that were sent together have the same time.
        pub at: Timestamp,
        /// The inline step that wrote it, in the log of a workflow.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub step: Option<StepRef>,
        /// The attempt of the task or of the inline step that wrote it.
        pub attempt: u32,
        /// The text, truncated to 4 KiB.
        pub text: String,
        /// True for the first line since the function was called. The function can be called again without using an
        /// attempt, such as after a snooze or a deployment. A workflow repeats no lines, so it has only one first line.
        ///
        /// Each inline step has its own first lines. If its attempt ends without a result, an empty first line follows.
        /// So a page stays right if it discards the earlier lines of a [`step`](Self::step) at each first line.
        pub is_first: bool,
        /// The cursor from which a watcher continues after this line. It increases with each line.
        pub position: u64,
    }
);

impl LogLine {
    /// The maximum length of a line in bytes.
    pub const MAX_TEXT: usize = 4096;
    /// Stores keep at least this many bytes at the end of each log. A line counts as its length plus 32 bytes.
    pub const KEPT_BYTES: u64 = 256 << 10;
    /// The maximum number of lines in a [`Record`](super::Record), which has the latest ones.
    pub const IN_RECORD: usize = 100;

    /// Returns how much a line advances the position.
    #[doc(hidden)]
    pub const fn size_of(text: &str) -> u64 {
        text.len() as u64 + 32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fraction_is_bounded_and_survives() {
        for (given, kept) in [(0.4, 0.4), (-1.0, 0.0), (7.0, 1.0), (f64::NAN, 0.0), (f64::INFINITY, 1.0)] {
            assert_eq!(Fraction::new(given).as_f64().to_bits(), f64::to_bits(kept), "{given}");
        }
        assert_eq!(Fraction::new(0.123).to_string(), "12.3%");
    }
}
