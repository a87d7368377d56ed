//! Enqueues the rows of an outbox exactly once, however often relays send them.

use std::time::Duration;

use async_trait::async_trait;

use super::errors::Result;
use super::tasks::EnqueueOutcome;
use crate::types::{NewTask, QueueName};

/// How long the store keeps a receipt that no relay has released.
pub const RECEIPT_RETENTION: Duration = Duration::from_secs(90 * 24 * 3600);

/// How long the store keeps a receipt after its release, because other relays may still be sending its row.
pub const RELEASED_RECEIPT_RETENTION: Duration = Duration::from_secs(600);

/// The operations of a relay.
#[async_trait]
pub trait OutboxStore: Send + Sync {
    /// Applies up to [`BATCH`](super::BATCH) rows of one queue in order. Replies are in the order of `rows`.
    ///
    /// The store writes a receipt for each row that it applies, in the same transition and whatever the outcome. A row
    /// that already has a receipt is skipped. Otherwise its task is stored as by
    /// [`enqueue`](super::TaskStore::enqueue), but without the depth limit. A
    /// [`KeyConflict`](super::KeyConflict) makes it a dead letter.
    ///
    /// After an error, the first rows may have been applied.
    async fn relay(&self, queue: &QueueName, rows: Vec<OutboxRow>) -> Result<Vec<RelayOutcome>>;

    /// Lets receipts expire after [`RELEASED_RECEIPT_RETENTION`], because their rows were deleted.
    async fn release_receipts(&self, queue: &QueueName, tokens: Vec<String>) -> Result<()>;

    /// Returns the random id by which outboxes know this store. A store that has none takes `proposed`, if given.
    /// A Postgres store has an id from its creation.
    async fn identity(&self, proposed: Option<&str>) -> Result<Option<String>>;
}

/// A row of an outbox.
#[derive(Debug, Clone)]
pub struct OutboxRow {
    /// The row's random id, which is also the key of its receipt.
    pub token: String,
    /// Its task, or `None` if the row is invalid. Another relay may have applied such a row, so the store still looks
    /// for its receipt.
    pub task: Option<NewTask>,
}

/// The reply to one row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RelayOutcome {
    /// The row has a receipt, so nothing changed.
    Repeated {
        /// The age of the receipt. It starts again at zero if the clock was set back before it.
        age: Duration,
    },
    /// The row was applied now, with this outcome.
    Enqueue(EnqueueOutcome),
    /// The row has neither a task nor a receipt.
    NotApplied,
}
