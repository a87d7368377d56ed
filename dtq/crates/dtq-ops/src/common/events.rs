//! Follows the event log, also of queues that are created meanwhile.

use std::time::Duration;

use dtq_core::build;
use dtq_core::store::{EventQuery, StoreError};
use dtq_core::types::{Event, EventCursor, QueueName};
use dtq_runtime::client::Client;

use crate::common::queues::queues_or_all;

/// Reads one page of events after the other.
pub(crate) struct EventReader {
    client: Client,
    /// The query of the next page.
    query: EventQuery,
    follows_all_queues: bool,
}

impl EventReader {
    /// Creates a reader of pages with up to `limit` events. Without `queues`, it reads all queues.
    pub(crate) async fn new(
        client: &Client,
        queues: &[QueueName],
        after: EventCursor,
        limit: usize,
    ) -> Result<Self, StoreError> {
        let query =
            build!(EventQuery { queues: queues_or_all(client, queues).await?, after, limit, wait: Duration::ZERO });
        Ok(Self { client: client.clone(), query, follows_all_queues: queues.is_empty() })
    }

    /// Returns the next page. If there are no new events, it waits for one up to `wait`.
    pub(crate) async fn next_page(&mut self, wait: Duration) -> Result<Vec<Event>, StoreError> {
        let mut page = self.client.events(build!(EventQuery { wait, ..self.query.clone() })).await?;
        while self.follows_all_queues {
            let queues = self.client.queues().await?;
            if queues == self.query.queues {
                break;
            }
            // The page may have passed the first events of a new queue.
            self.query.queues = queues;
            page = self.client.events(self.query.clone()).await?;
        }
        self.query.after = page.next.with_new_queues();
        Ok(page.events)
    }

    /// Returns the position of the next page.
    #[cfg(feature = "web")]
    pub(crate) fn cursor(&self) -> &EventCursor {
        &self.query.after
    }

    /// Returns true if the store may have dropped events between an earlier position and the current one.
    #[cfg(feature = "web")]
    pub(crate) async fn has_gap_since(&self, after: EventCursor) -> Result<bool, StoreError> {
        if after == self.query.after {
            return Ok(false);
        }
        self.client.store().has_event_gap(&build!(EventQuery { after, ..self.query.clone() })).await
    }
}
