//! The statuses of a task.

use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::formatting::forward_fmt;
use super::named_enum::named_enum;

named_enum!(
    /// The status of a task.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum Status {
        /// Not due yet: it was enqueued with a delay, or it snoozed.
        Delayed = "delayed",
        /// Ready for a worker.
        Queued = "queued",
        /// Leased to a worker.
        Running = "running",
        /// Failed, and its retry is not due yet.
        Retrying = "retrying",
        /// Either a suspended [workflow] that is waiting for a step, a signal or a timer, or a task in an
        /// ordered group or with a unique key that is waiting for earlier tasks to finish.
        ///
        /// [workflow]: https://docs.rs/dtq/latest/dtq/struct.Flow.html
        Waiting = "waiting",
        /// Succeeded.
        Succeeded = "succeeded",
        /// Failed permanently, with dead letters disabled.
        Failed = "failed",
        /// Failed permanently and kept as a dead letter.
        DeadLettered = "dead_lettered",
        /// Cancelled before it finished, by a caller or by its own handler, or superseded by a later task.
        Cancelled = "cancelled",
        /// Expired: not started within its time to live.
        Expired = "expired",
    }

    /// Returns the name used in stores, JSON and the command line.
    pub const fn as_str(self) -> &'static str;
);

impl Status {
    /// Every status, in the order in which a task can reach them.
    pub const ALL: [Self; 10] = Self::VARIANTS;

    /// The statuses of tasks that are not finished.
    pub const UNFINISHED: [Self; 5] = [Self::Running, Self::Retrying, Self::Queued, Self::Delayed, Self::Waiting];

    /// The statuses of a queue's backlog: the tasks that are neither finished nor running.
    pub const BACKLOG: [Self; 4] = [Self::Retrying, Self::Queued, Self::Delayed, Self::Waiting];

    /// Returns true when the task is finished. It then runs again only when it is requeued.
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::DeadLettered | Self::Cancelled | Self::Expired)
    }

    /// The statuses of tasks that a claim promotes to `queued` when they are due.
    pub(crate) const WITH_DUE_TIME: [Self; 3] = [Self::Delayed, Self::Retrying, Self::Waiting];

    /// Returns true if a task that ends with this status enqueues its `on_failure` task.
    #[doc(hidden)]
    pub const fn has_failed(self) -> bool {
        matches!(self, Self::Failed | Self::DeadLettered | Self::Expired)
    }

    /// Returns true if the task has ended in any way but success.
    #[doc(hidden)]
    pub fn is_unsuccessful(&self) -> bool {
        self.is_terminal() && !matches!(self, Self::Succeeded)
    }

    /// Returns true if the status is `delayed`, `retrying` or `waiting`.
    #[doc(hidden)]
    pub fn has_due_time(self) -> bool {
        Self::WITH_DUE_TIME.contains(&self)
    }
}

forward_fmt!(Display for Status => self.as_str());

/// Serializes the name of the status, such as `"dead_lettered"`.
impl Serialize for Status {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Status {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// Parses the name of a status. Dashes may stand for underscores.
impl FromStr for Status {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let known = || Self::ALL.map(Self::as_str).join(", ");
        Self::ALL
            .into_iter()
            .find(|status| status.as_str().eq_ignore_ascii_case(&text.replace('-', "_")))
            .ok_or_else(|| format!("{text:?} is not a status; the statuses are {}", known()))
    }
}
