//! Applies the rows of an outbox exactly once, however often relays send them.

use std::time::Duration;

use async_trait::async_trait;
use serde_json::value::RawValue;

use super::errors::Result;
use super::tasks::EnqueueOutcome;
use super::workflows::SignalOutcome;
use crate::types::{NewTask, QueueName, TaskId};

/// How long the store keeps a receipt that no relay has released.
pub const RECEIPT_RETENTION: Duration = Duration::from_secs(90 * 24 * 3600);

/// How long the store keeps a receipt after its release, because other relays may still be sending its row.
pub const RELEASED_RECEIPT_RETENTION: Duration = Duration::from_secs(600);

/// The operations of a relay.
#[async_trait]
pub trait OutboxStore: Send + Sync {
    /// Applies up to [`BATCH`](super::BATCH) rows of one queue in order. Replies are in the order of `rows`.
    ///
    /// If a row's token has a *receipt*, nothing changes. Otherwise the row is applied as by [`enqueue`](super::TaskStore::enqueue)
    /// or [`signal`](super::WorkflowStore::signal), but without the depth limit. The same transition writes the receipt, unless the
    /// outcome [is a refusal](RelayOutcome::is_refusal). After a refusal, the later rows with the same
    /// [order key](OutboxRow::order_key) are treated like [`RowAction::Unknown`].
    ///
    /// A task with a unique key expires in this transition if its time to live has ended in the outbox. It neither takes the key nor
    /// changes the task that owns it. It needs the key if it is requeued.
    ///
    /// For a unique key that merges calls, the store remembers the [origin](crate::types::CallOrigin) and the time of the latest call.
    /// A row is *outdated* if it is older than that call. If both have the same sender, the sender's numbers decide.
    /// Otherwise the row must have been inserted before the time of that call and, if that call was a row too, have the
    /// lower sequence number.
    ///
    /// After the clock is set back, the time of the latest call may be in the future, and the store then ignores that time.
    /// If a row is inserted during this period but relayed after it, the store treats the row as older than the call.
    ///
    /// An outdated row never becomes the latest call. Its transaction may have committed after that call ran, so it still causes a
    /// run, but with the arguments, group, metadata and failure handling of that call's task. If that task was cancelled, or its
    /// arguments are no longer stored, the row is skipped, unless its own arguments are equal and have no secrets.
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
    /// A random text that identifies the row and its receipt.
    pub token: String,
    /// What the row does.
    pub action: RowAction,
    /// Rows with the same order key must not overtake each other.
    pub order_key: Option<String>,
}

/// What a row of an outbox does.
#[derive(Debug, Clone)]
pub enum RowAction {
    /// It enqueues a task.
    Enqueue(Box<NewTask>),
    /// It sends a signal.
    Signal {
        /// The workflow that receives it.
        workflow: WorkflowRef,
        /// The name of the signal.
        name: String,
        /// Its value.
        value: Box<RawValue>,
        /// How long ago the row was inserted. The signal counts from then.
        age: Duration,
    },
    /// Nothing, because it is invalid, has expired or must wait. Another relay may have applied it, so the store only looks for its receipt.
    Unknown,
}

/// Identifies a workflow.
#[derive(Debug, Clone)]
pub enum WorkflowRef {
    /// The workflow with this id.
    Id(TaskId),
    /// The workflow with an idempotency key or a unique key.
    Key {
        /// The name and the aliases of its task. The first one that has the key counts.
        names: Vec<String>,
        /// The key.
        key: String,
    },
}

/// The reply to one row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RelayOutcome {
    /// The row has a receipt, so nothing changed.
    Repeated {
        /// The age of the receipt. It starts again at zero if the clock was set back before it.
        age: Duration,
    },
    /// The outcome of a task without a receipt.
    Enqueue(EnqueueOutcome),
    /// The outcome of a signal without a receipt.
    Signal(SignalOutcome),
    /// The outcome of [`RowAction::Unknown`] without a receipt.
    NotApplied,
}

impl RelayOutcome {
    /// Returns true if the row still has no receipt.
    pub const fn is_refusal(&self) -> bool {
        matches!(self, Self::Signal(SignalOutcome::NotFound | SignalOutcome::TooMany) | Self::NotApplied)
    }
}
