//! The event log and the audit log.

use std::time::Duration;

use async_trait::async_trait;

use super::errors::Result;
use crate::types::{AuditEntry, EventCursor, EventPage, QueueName, buildable};

/// The operations that read what has happened.
#[async_trait]
pub trait LogStore: Send + Sync {
    /// Returns events after a cursor, oldest first. Waits up to `wait` for the first one. The log is bounded: old
    /// events are dropped, even if no client has read them.
    async fn events(&self, query: EventQuery) -> Result<EventPage>;

    /// Returns true if the event at the cursor was dropped from its log. Later events may then be dropped, too.
    async fn has_event_gap(&self, query: &EventQuery) -> Result<bool>;

    /// Returns the audit log of a queue, newest first. At least [`AuditEntry::MAX_KEPT`] entries are kept. Each entry
    /// is written in the transition that it describes.
    async fn audit(&self, query: AuditQuery) -> Result<Vec<AuditEntry>>;
}

buildable!(
    /// A query for a page of the event log. Pass it to [`Client::events`].
    ///
    /// [`Client::events`]: https://docs.rs/dtq/latest/dtq/struct.Client.html#method.events
    #[derive(Debug, Clone)]
    #[non_exhaustive]
    pub struct EventQuery {
        /// The queues whose task events are returned. Worker events belong to no queue and are always returned.
        pub queues: Vec<QueueName>,
        /// The cursor to continue from.
        pub after: EventCursor,
        /// The approximate maximum number of events. A store may exceed it by the remaining events of one transition.
        pub limit: usize,
        /// The maximum time to wait for the first event.
        pub wait: Duration,
    }
);

impl EventQuery {
    /// Creates a query for up to 1,000 events after a cursor. It does not wait.
    pub fn new(queues: Vec<QueueName>, after: EventCursor) -> Self {
        Self { queues, after, limit: 1_000, wait: Duration::ZERO }
    }

    /// Sets the approximate maximum number of events.
    #[must_use]
    pub fn limit(self, limit: usize) -> Self {
        Self { limit, ..self }
    }

    /// Sets the maximum time to wait for the first event.
    #[must_use]
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }
}

/// A query for a page of a queue's audit log.
#[derive(Debug, Clone)]
pub struct AuditQuery {
    /// The queue.
    pub queue: QueueName,
    /// The `position` of the last entry of the previous page.
    pub before: Option<String>,
    /// The maximum number of entries.
    pub limit: usize,
}
