//! The types of `dtq::types::event`.

use super::buildable;
use super::formatting::forward_fmt;
use super::id::TaskId;
use super::named_enum::named_enum;
use super::timestamp::Timestamp;
use super::worker::WorkerId;

named_enum!(
    /// Kinds of lifecycle events.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
    #[non_exhaustive]
    pub enum EventKind {
        /// Enqueued, ready or delayed. Also written when a delayed or waiting task becomes ready.
        Queued = "TASK_QUEUED",
        /// Claimed by a worker: an attempt starts.
        Started = "TASK_STARTED",
        /// Succeeded.
        Succeeded = "TASK_SUCCEEDED",
        /// The task was postponed, for example by a retry, a snooze or a debounce.
        RetryScheduled = "TASK_RETRY_SCHEDULED",
        /// The scheduled retry became ready.
        Retried = "TASK_RETRIED",
        /// A workflow began to wait for a step, a signal or a timer.
        Suspended = "TASK_SUSPENDED",
        /// Failed permanently and kept as a dead letter.
        DeadLettered = "TASK_DEAD_LETTERED",
        /// Failed permanently.
        Failed = "TASK_FAILED",
        /// Cancelled by a caller, or by its own handler.
        Cancelled = "TASK_CANCELLED",
        /// Expired: not started within its time to live.
        Expired = "TASK_EXPIRED",
        /// A duplicate delivery, or an outcome that was reported without a valid lease, was ignored. Nothing changed.
        DuplicateAbsorbed = "TASK_DUPLICATE_ABSORBED",
        /// The attempt's worker or lease was lost, and the task was reclaimed for another attempt.
        Reclaimed = "TASK_RECLAIMED",
        /// The task returned to its queue without using an attempt, at a shutdown or after a rate limit error.
        Released = "TASK_RELEASED",
        /// Requeued manually after it had finished. Its attempts start again at 1.
        Requeued = "TASK_REQUEUED",
        /// A worker sent its first heartbeat.
        WorkerStarted = "WORKER_STARTED",
        /// A worker stopped.
        WorkerStopped = "WORKER_STOPPED",
    }

    /// Returns the name of the event, as documented for consumers.
    pub const fn as_str(self) -> &'static str;
);

impl EventKind {
    /// Every kind.
    pub const ALL: &'static [Self] = &Self::VARIANTS;

    /// Returns true when the event ends a task.
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Succeeded | Self::DeadLettered | Self::Failed | Self::Cancelled | Self::Expired)
    }

    /// Returns the letter that stores use for this kind.
    #[doc(hidden)]
    pub fn code(self) -> u8 {
        match self {
            Self::Queued => b'Q',
            Self::Started => b'B',
            Self::Succeeded => b'S',
            Self::RetryScheduled => b'R',
            Self::Retried => b'T',
            Self::Suspended => b'P',
            Self::DeadLettered => b'D',
            Self::Failed => b'F',
            Self::Cancelled => b'C',
            Self::Expired => b'X',
            Self::DuplicateAbsorbed => b'A',
            Self::Reclaimed => b'L',
            Self::Released => b'V',
            Self::Requeued => b'U',
            Self::WorkerStarted => b'W',
            Self::WorkerStopped => b'Z',
        }
    }

    /// Returns the kind for a stored letter.
    #[doc(hidden)]
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.code() == code)
    }

    /// Returns the kind for a stored name, such as `retry_scheduled`.
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.as_str().trim_start_matches("TASK_").eq_ignore_ascii_case(name))
    }
}

forward_fmt!(Display for EventKind => self.as_str());

buildable!(
    /// One event. `task` and `attempt` are set for task events, `worker` for worker events.
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct Event {
        /// The kind.
        pub kind: EventKind,
        /// When it happened, by the store's clock. On Redis, the times of a queue's events never decrease: after the
        /// clock was set back, they stand still until it has caught up.
        pub at: Timestamp,
        /// The task.
        pub task: Option<TaskId>,
        /// The attempt.
        pub attempt: u32,
        /// The worker.
        pub worker: Option<WorkerId>,
    }
);

/// A position in a store's event log. The text is opaque and valid only for the store that returned it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EventCursor(String);

impl EventCursor {
    /// The text of [`EventCursor::end`].
    #[doc(hidden)]
    pub const END: &str = "$";

    /// Returns the position before the oldest event that is still kept.
    pub fn start() -> Self {
        Self::default()
    }

    /// Returns the position after the latest event. The store resolves it at the first read.
    pub fn end() -> Self {
        Self(Self::END.into())
    }

    /// Creates a cursor from its text.
    pub fn from_text(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the cursor as text, which can be stored.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the same position, but a queue that is later added to the query is read from its start. On Redis, a
    /// cursor derived from [`EventCursor::end`] would otherwise skip that queue's earlier events.
    #[doc(hidden)]
    pub fn with_new_queues(&self) -> Self {
        // A Redis cursor looks like `$;default=1796025140123-4`. The `$` makes queues without a position start at their
        // end.
        Self::from_text(self.0.strip_prefix("$;").unwrap_or(&self.0))
    }
}

buildable!(
    /// Events in order, and the position of the next page.
    #[derive(Debug, Clone, Default)]
    #[non_exhaustive]
    pub struct EventPage {
        /// The events after the given cursor.
        pub events: Vec<Event>,
        /// The position after the last event.
        pub next: EventCursor,
    }
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_its_own_code() {
        for &kind in EventKind::ALL {
            assert_eq!(EventKind::from_code(kind.code()), Some(kind));
        }
    }
}
