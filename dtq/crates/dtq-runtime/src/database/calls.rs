//! Enqueues, cancels, changes and signals in the application's transaction.

use std::sync::Arc;

use dtq_core::store::{
    ChangeRefusal, QueueFull, Selection, SignalOutcome, StoreError, TransactionOutcome, TransactionRequest,
};
use dtq_core::types::{DatabaseError, MAX_KEY_LEN, NewTask};
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use serde::Serialize;

use super::drivers::{BlockingTransaction, Transaction};
use super::statement::{Connection, Statement, run, run_blocking};
use crate::client::action_call::{DeferredAction, Targets};
use crate::client::validation::{expires_first, has_valid_key_length};
use crate::client::{ActionCall, Call, CallMany, Client, EnqueueError, Handle, enqueue_counts, replies};
use crate::task::definition::Task;
use crate::workflow::signals::{EncodedSignal, signal_result};
use crate::workflow::{SignalCall, SignalError};

impl<T: Task> Call<T> {
    /// Enqueues the task when a transaction commits, and returns its handle at once. The store must be in the same
    /// Postgres database: see [`database`](crate::database). On a connection without a transaction, the call commits by
    /// itself. It does not create dtq's tables, so call [`Client::migrate`] first if the database is new.
    ///
    /// Keys are checked at the commit. If the call is a duplicate, the handle and its id lead to the existing task, and
    /// [`Handle::merged_into`] says so. The delay and the time to live count from this call.
    ///
    /// Where the latest arguments win, they are those of the latest commit.
    /// If a unique workflow is already ending, a new one follows it, and gets the signals.
    ///
    /// # Errors
    /// Returns [`EnqueueError::Database`] if the store is elsewhere or the statement fails, and
    /// [`EnqueueError::QueueFull`] if the committed tasks have reached the depth limit. If the call is invalid, no
    /// statement is run.
    ///
    /// The depth limit counts only committed tasks, so open transactions can together exceed it. After `QueueFull`, the
    /// transaction can continue.
    ///
    /// Returns [`EnqueueError::OtherArguments`] or [`EnqueueError::NotSucceeded`] if the transaction can see such a
    /// task. If that shows only after the commit, the call becomes a dead letter.
    pub fn in_transaction<'a, M>(
        self,
        transaction: impl Transaction<M> + 'a,
    ) -> BoxFuture<'a, Result<Handle<T::Output>, EnqueueError>> {
        Box::pin(run(transaction, |connection| enqueue(connection, self.prepared()?)).map_ok(only_handle::<T>))
    }

    /// Like [`Call::in_transaction`], for a synchronous driver.
    ///
    /// # Errors
    /// See [`Call::in_transaction`].
    pub fn in_transaction_blocking<M>(
        self,
        transaction: impl BlockingTransaction<M>,
    ) -> Result<Handle<T::Output>, EnqueueError> {
        run_blocking(transaction, |connection| enqueue(connection, self.prepared()?)).map(only_handle::<T>)
    }
}

impl<T: Task> CallMany<T> {
    /// Enqueues all tasks in order when a transaction commits, with one statement, and returns their handles.
    ///
    /// # Errors
    /// See [`Call::in_transaction`]. After an error, none of the tasks is enqueued.
    #[allow(clippy::type_complexity, reason = "an alias would hide the result")]
    pub fn in_transaction<'a, M>(
        self,
        transaction: impl Transaction<M> + 'a,
    ) -> BoxFuture<'a, Result<Vec<Handle<T::Output>>, EnqueueError>> {
        Box::pin(run(transaction, |connection| enqueue(connection, self.prepared()?)).map_ok(all_handles))
    }

    /// Like [`CallMany::in_transaction`], for a synchronous driver.
    ///
    /// # Errors
    /// See [`Call::in_transaction`].
    pub fn in_transaction_blocking<M>(
        self,
        transaction: impl BlockingTransaction<M>,
    ) -> Result<Vec<Handle<T::Output>>, EnqueueError> {
        run_blocking(transaction, |connection| enqueue(connection, self.prepared()?)).map(all_handles)
    }
}

/// The statement returns exactly one handle for each task.
fn enqueue(
    connection: Connection,
    (client, tasks): (Client, Vec<NewTask>),
) -> Result<Statement<Vec<Handle<()>>, EnqueueError>, EnqueueError> {
    let Some(first) = tasks.first().cloned() else { return Ok(Statement::Unneeded(Vec::new())) };
    let (count, names) = (tasks.len(), replies::names_of(&tasks));
    Statement::request(
        connection,
        client.store().clone(),
        first.queue.clone(),
        TransactionRequest::Enqueue(tasks),
        move |outcome| match outcome {
            TransactionOutcome::Enqueued(ids) if ids.len() == count => {
                enqueue_counts::add(&first, count);
                Ok(ids.into_iter().map(|id| Handle::created(client.clone(), id)).collect())
            }
            TransactionOutcome::KeyConflict(index, id, conflict) => {
                Err(names.get(index).cloned().unwrap_or_default().conflict(id, conflict, false))
            }
            TransactionOutcome::Full(QueueFull { queue, depth, limit }) => {
                Err(EnqueueError::QueueFull { queue, depth, limit, enqueued: Arc::default() })
            }
            TransactionOutcome::ExpiresFirst => Err(expires_first(&first, "at")),
            other => Err(DatabaseError::new(format!("unexpected reply {other:?}").into()).into()),
        },
    )
}

fn only_handle<T: Task>(mut handles: Vec<Handle<()>>) -> Handle<T::Output> {
    handles.remove(0).of_call(&T::DEF).of()
}

fn all_handles<T>(handles: Vec<Handle<()>>) -> Vec<Handle<T>> {
    handles.into_iter().map(Handle::of).collect()
}

/// The error returned by [`ActionCall::in_transaction`].
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ActionError {
    /// The changes or the selection are invalid. No statement was run.
    #[error("{0}")]
    Invalid(String),
    /// The task cannot get these options. The transaction can continue without the change.
    #[error("the task cannot be changed: {0}")]
    Unchangeable(ChangeRefusal),
    /// There is no current client, or the queue name is invalid. No statement was run.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The store is not in the transaction's database, or the statement failed.
    #[error(transparent)]
    Database(#[from] DatabaseError),
}

impl<R> ActionCall<R> {
    /// Cancels or changes the tasks when a transaction commits. The store must be in the same Postgres database: see
    /// [`database`](crate::database).
    ///
    /// The tasks are selected at the commit, by their id, their key or their group, and it is no error if there are
    /// none. A task that has not started by the commit of its cancellation never starts. A change skips running and
    /// finished tasks. The [audit log](crate::Queue::audit) records the action, and any tasks that have refused it.
    ///
    /// The selection includes the tasks that the same transaction has enqueued before this call. To select a group's
    /// tasks of all functions, use `client.queue(name).tasks().group(..)`.
    ///
    /// # Errors
    /// Returns [`ActionError::Unchangeable`] if a change conflicts with the task that it names,
    /// [`ActionError::Invalid`] for any other kind of selection, and [`ActionError::Database`] if the store is
    /// elsewhere or the statement fails.
    ///
    /// After a conflict, such as a delay in an ordered group, the transaction can continue.
    pub fn in_transaction<'a, M>(
        self,
        transaction: impl Transaction<M> + 'a,
    ) -> BoxFuture<'a, Result<(), ActionError>> {
        run(transaction, |connection| act(connection, self.deferred))
    }

    /// Like [`ActionCall::in_transaction`], for a synchronous driver.
    ///
    /// # Errors
    /// See [`ActionCall::in_transaction`].
    pub fn in_transaction_blocking<M>(self, transaction: impl BlockingTransaction<M>) -> Result<(), ActionError> {
        run_blocking(transaction, |connection| act(connection, self.deferred))
    }
}

fn act(connection: Connection, action: DeferredAction) -> Result<Statement<(), ActionError>, ActionError> {
    let DeferredAction { targets, changes, reason } = action;
    let selection = selection_of(&targets).map_err(ActionError::Invalid)?;
    let (client, queue) = targets.place.resolve()?;
    let request = match changes {
        None => TransactionRequest::Cancel(selection, client.actor(reason)),
        Some(changes) => {
            let changes = changes.check(&client).map_err(|error| ActionError::Invalid(error.to_string()))?;
            TransactionRequest::Change(selection, changes, client.actor(reason))
        }
    };
    Statement::request(connection, client.store().clone(), queue, request, |outcome| match outcome {
        TransactionOutcome::Unchangeable(reason) => Err(ActionError::Unchangeable(reason)),
        _ => Ok(()),
    })
}

/// Returns the selection, or explains why a transaction cannot use it.
fn selection_of(targets: &Targets) -> Result<Selection, String> {
    let Some(selection) = &targets.selection else {
        let rule = "a transaction selects tasks by an id, with `by_key`, or as one group of one queue, as in \
                    `export::tasks().group(\"7\")`; use one of these without further conditions, or act after the \
                    commit";
        return Err(rule.into());
    };
    if let Selection::Key { key, .. } | Selection::Group { group: key, .. } = selection
        && !has_valid_key_length(key)
    {
        return Err(format!("a key or a group must be 1 to {MAX_KEY_LEN} bytes long"));
    }
    Ok(selection.clone())
}

impl<T: Serialize> SignalCall<T> {
    /// Sends the signal when a transaction commits. The store must be in the same Postgres database: see
    /// [`database`](crate::database).
    ///
    /// The same transaction can enqueue the workflow first. If the workflow ends before the commit, the signal
    /// becomes a dead letter.
    ///
    /// # Errors
    /// Returns the errors of [`Client::signal`], after which the transaction can continue, or [`SignalError::Database`]
    /// if the store is elsewhere or the statement fails.
    pub fn in_transaction<'a, M>(
        self,
        transaction: impl Transaction<M> + 'a,
    ) -> BoxFuture<'a, Result<(), SignalError>> {
        run(transaction, |connection| signal(connection, self.encoded()?))
    }

    /// Like [`SignalCall::in_transaction`], for a synchronous driver.
    ///
    /// # Errors
    /// See [`SignalCall::in_transaction`].
    pub fn in_transaction_blocking<M>(self, transaction: impl BlockingTransaction<M>) -> Result<(), SignalError> {
        run_blocking(transaction, |connection| signal(connection, self.encoded()?))
    }
}

fn signal(connection: Connection, signal: EncodedSignal) -> Result<Statement<(), SignalError>, SignalError> {
    let EncodedSignal { recipient, name, value, key } = signal;
    let targets = recipient.targets();
    let selection = selection_of(&targets).map_err(|detail| SignalError::Invalid { name: name.clone(), detail })?;
    let (client, queue) = targets.place.resolve()?;
    let request = TransactionRequest::Signal(selection, name, value, key);
    Statement::request(connection, client.store().clone(), queue, request, move |outcome| match outcome {
        TransactionOutcome::NotSent(outcome, Some(id)) => signal_result(outcome, id),
        TransactionOutcome::NotSent(SignalOutcome::NotFound, None) => Err(recipient.not_found()),
        _ => Ok(()),
    })
}
