//! Calls inside the application's transactions, for a store that shares their database.

use async_trait::async_trait;
use bytes::Bytes;
use serde_json::value::RawValue;

use super::{ChangeRefusal, CheckedChanges, KeyConflict, QueueFull, Result, SignalKey, SignalOutcome};
use crate::types::{Actor, Lease, NewTask, QueueName, TaskId};

/// Lets the application make requests on its own connection, at any isolation level.
///
/// - The requests of a transaction take effect at its commit, in their order. Every later call of the store sees their
///   effects. Delays and times to live count from the request.
/// - Until its commit, a transaction holds no lock that a call of the store or another request needs.
/// - If a new task turns out to be a duplicate, its id resolves to the task that owns the key, for as long as that task
///   has a record. After a [`KeyConflict`], it is the id of a dead letter.
#[async_trait]
pub trait TransactionStore: Send + Sync {
    /// Returns a query that checks whether the tables exist, with its parameter, or `None` once the store knows that
    /// they do. The caller runs it before each request, and calls [`Self::create_tables`] if it returns no row.
    fn table_check(&self) -> Option<(&'static str, String)>;

    /// Creates or upgrades the tables on the store's own connection. Only the first call waits. It needs no runtime.
    async fn create_tables(&self);

    /// Returns the statement for a request, and its only parameter. Once the store has connected, the statement also
    /// checks that it runs in this store's database.
    fn statement(&self, queue: &QueueName, request: TransactionRequest) -> (&'static str, String);

    /// Reads the only value that this statement returns.
    fn outcome(&self, queue: &QueueName, reply: &str) -> Result<TransactionOutcome>;

    /// Returns whether an attempt has committed a [completion](TransactionRequest::Complete), or `None` if its task is
    /// deleted.
    async fn has_completed(&self, lease: &Lease) -> Result<Option<bool>>;
}

/// What a transaction asks of one queue.
#[derive(Debug, Clone)]
pub enum TransactionRequest {
    /// Enqueues all of these tasks, or none if one is refused.
    Enqueue(Vec<NewTask>),
    /// Cancels tasks.
    Cancel(Selection, Actor),
    /// Changes tasks in the backlog.
    Change(Selection, CheckedChanges, Actor),
    /// Sends the signal with this name, value and key. If the workflow ends before the commit, or the key then belongs
    /// to another value, the signal becomes a [dead letter](super::UNREAD_SIGNAL).
    Signal(Selection, String, Box<RawValue>, Option<SignalKey>),
    /// Lets a task succeed with this result. Both the statement and the commit fail unless the lease is current.
    /// Afterwards, the attempt can still renew and report, and its settlement changes nothing.
    Complete(Lease, Option<Bytes>),
}

/// The tasks that a request applies to, as of its commit.
#[derive(Debug, Clone)]
pub enum Selection {
    /// One task.
    Id(TaskId),
    /// The tasks that own a key.
    Key {
        /// The name of the task, and its aliases.
        names: Vec<String>,
        /// The idempotency key or the unique key.
        key: String,
        /// True if an equal idempotency key does not count.
        is_unique: bool,
    },
    /// The unfinished tasks of a group.
    Group {
        /// The name of the task and its aliases, or none for all tasks.
        names: Vec<String>,
        /// The group.
        group: String,
    },
}

/// The reply to a [`TransactionRequest`]. After a refusal, the transaction can continue without the request.
#[derive(Debug, Clone)]
pub enum TransactionOutcome {
    /// The request is recorded.
    Accepted,
    /// The calls are recorded, with these ids.
    Enqueued(Vec<TaskId>),
    /// The idempotency key of the call with this index belongs to a task that cannot stand for it, as far as the
    /// transaction can see.
    KeyConflict(usize, TaskId, KeyConflict),
    /// The tasks would exceed the depth limit.
    Full(QueueFull),
    /// The time to live of a task would end before its due time.
    ExpiresFirst,
    /// The task with the id or the key cannot get these options.
    Unchangeable(ChangeRefusal),
    /// The workflow with the id or the key cannot receive a signal.
    NotSent(SignalOutcome, Option<TaskId>),
}
