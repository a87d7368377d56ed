//! Lets a handler apply its database writes only once.

use std::collections::BTreeSet;
use std::time::Duration;

use dtq_core::types::{DatabaseError, MAX_KEY_LEN};
use futures_util::future::BoxFuture;

use crate::client::Client;
use crate::client::validation::has_valid_key_length;
use crate::database::drivers::{BlockingTransaction, Transaction};
use crate::database::statement::{Connection, Statement, run, run_blocking};

/// The scope of the keys that all tasks share. No task has this name.
const SHARED_SCOPE: &str = "";
/// Retentions are capped at 1,000 years, so that every database can add them to the current time.
const MAX_RETENTION: Duration = Duration::from_secs(1000 * 365 * 24 * 3600);

/// An error of [`first_time`].
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum InboxError {
    /// The key is empty, is too long or contains a NUL character. No statement was run.
    #[error(
        "an inbox key must be 1 to {MAX_KEY_LEN} bytes long and contain no NUL character; build it from ids, or \
         use a hash"
    )]
    InvalidKey,
    /// The key was created outside of a task or subscriber, and is not [shared](InboxKey::shared). No statement was
    /// run.
    #[error(
        "an inbox key belongs to the running task, but this code runs outside of one; create the key with \
         `InboxKey::new` before you spawn a thread or a Tokio task, or use `InboxKey::shared`"
    )]
    NoTask,
    /// The retention is zero. No statement was run.
    #[error(
        "an inbox key must be kept for longer than zero; choose a time that covers all retries and requeues of the task"
    )]
    ZeroRetention,
    /// The statement failed.
    #[error(transparent)]
    Database(#[from] DatabaseError),
}

/// The key of [`first_time`]. A string converts to it with [`InboxKey::new`].
#[derive(Debug, Clone)]
pub struct InboxKey {
    key: String,
    /// The prefixes under which it is stored: the name and the aliases of its task, or only [`SHARED_SCOPE`]. Empty if
    /// [`InboxKey::new`] was called outside of a task.
    scopes: BTreeSet<&'static str>,
}

impl InboxKey {
    /// Creates a key that belongs to the running task function or subscriber, so that others can use the same text. It
    /// stays valid if the task is renamed with an alias.
    pub fn new(key: impl Into<String>) -> Self {
        Self { key: key.into(), scopes: Client::handler_names().collect() }
    }

    /// Creates a key that all tasks share. It also works outside of a task.
    pub fn shared(key: impl Into<String>) -> Self {
        Self { key: key.into(), scopes: BTreeSet::from([SHARED_SCOPE]) }
    }
}

impl<T: AsRef<str>> From<T> for InboxKey {
    fn from(key: T) -> Self {
        Self::new(key.as_ref())
    }
}

/// Records a key in the `dtq_inbox` table, inside a transaction. Returns false if a committed transaction has recorded
/// it before.
///
/// A task runs at least once. If its handler writes only when this function returns true, and in the same transaction,
/// those writes happen exactly once. A concurrent attempt with the same key waits until that transaction ends.
///
/// Build the key from an argument that no other call has, such as a payment id, and not from the task's id: a task that
/// is restored after a failover has a new id. Each task function has its own keys, unless you pass
/// [`InboxKey::shared`]. The key is remembered for at least `keep`, and then a relay deletes it.
///
/// ```
/// use std::time::Duration;
/// use dtq::database::Transaction;
/// use dtq::outbox::{self, InboxError};
///
/// const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);
///
/// async fn must_credit<M>(tx: impl Transaction<M>, order: u64) -> Result<bool, InboxError> {
///     outbox::first_time(tx, order.to_string(), MONTH).await
/// }
/// ```
///
/// # Errors
/// - [`InboxError::InvalidKey`] if the key is empty, is longer than 512 bytes or contains a NUL character.
/// - [`InboxError::NoTask`] if a key that is not shared was created outside of a task or subscriber.
/// - [`InboxError::ZeroRetention`] if `keep` is zero.
/// - [`InboxError::Database`] if the connection is not in a transaction, or the statement fails.
pub fn first_time<'a, M>(
    transaction: impl Transaction<M> + 'a,
    key: impl Into<InboxKey>,
    keep: Duration,
) -> BoxFuture<'a, Result<bool, InboxError>> {
    run(transaction, |connection| insert_key(connection, key.into(), keep))
}

/// Like [`first_time`], for a synchronous driver.
///
/// # Errors
/// See [`first_time`].
pub fn first_time_blocking<M>(
    transaction: impl BlockingTransaction<M>,
    key: impl Into<InboxKey>,
    keep: Duration,
) -> Result<bool, InboxError> {
    run_blocking(transaction, |connection| insert_key(connection, key.into(), keep))
}

fn insert_key(
    connection: Connection,
    InboxKey { key, scopes }: InboxKey,
    keep: Duration,
) -> Result<Statement<bool, InboxError>, InboxError> {
    if !has_valid_key_length(&key) || key.contains('\0') {
        return Err(InboxError::InvalidKey);
    }
    if keep.is_zero() {
        return Err(InboxError::ZeroRetention);
    }
    if scopes.is_empty() {
        return Err(InboxError::NoTask);
    }
    connection.require_transaction()?;
    // The key is stored under the task's name and each alias. It is new only if none of these rows existed.
    let keys: Vec<_> = scopes.iter().map(|scope| format!("{scope}/{key}")).collect();
    let parameter = serde_json::json!([keys, keep.min(MAX_RETENTION).as_secs_f64()]).to_string();
    Ok(Statement::new(connection.dialect.statements().insert_key, parameter, move |inserted| {
        inserted.len() == keys.len()
    }))
}
