//! Inserts calls and signals into the outbox, inside the application's transaction.

use dtq_core::internal::codec::json;
use dtq_core::types::{DatabaseError, NewTask};
use futures_util::future::BoxFuture;
use serde::Serialize;

use super::row_format::{self, Columns};
use crate::client::{Call, CallMany, EnqueueError};
use crate::database::drivers::{BlockingTransaction, Transaction};
use crate::database::statement::{Connection, Statement, run, run_blocking};
use crate::task::definition::Task;
use crate::workflow::{SignalCall, SignalError};

impl<T: Task> Call<T> {
    /// Enqueues the task if and when a database transaction commits. See [`outbox`](crate::outbox).
    ///
    /// The call inserts a row into the outbox, and does not use the store. It returns no handle, because the store
    /// creates the id later. To find the task, give it an idempotency key and use the task's `by_key` function.
    ///
    /// Idempotency and unique keys are checked when the row is relayed, and a queue's depth limit does not apply. The
    /// delay and the time to live count from this call. The limits, the encryption keys and the metadata are those of
    /// the [current client](crate::Client::current), or of the one in [`Call::on`].
    ///
    /// # Errors
    /// Returns [`EnqueueError::Database`] if the connection is not in a transaction, or if the statement fails.
    /// If the call is invalid, no statement is run.
    pub fn via_outbox<'a, M>(self, transaction: impl Transaction<M> + 'a) -> BoxFuture<'a, Result<(), EnqueueError>> {
        run(transaction, |connection| insert(connection, &task_rows(self.for_outbox()?)?))
    }

    /// Like [`Call::via_outbox`], for a synchronous driver.
    ///
    /// # Errors
    /// See [`Call::via_outbox`].
    pub fn via_outbox_blocking<M>(self, transaction: impl BlockingTransaction<M>) -> Result<(), EnqueueError> {
        run_blocking(transaction, |connection| insert(connection, &task_rows(self.for_outbox()?)?))
    }
}

impl<T: Task> CallMany<T> {
    /// Enqueues the tasks in order if and when a database transaction commits. One statement inserts all rows.
    ///
    /// # Errors
    /// See [`Call::via_outbox`].
    pub fn via_outbox<'a, M>(self, transaction: impl Transaction<M> + 'a) -> BoxFuture<'a, Result<(), EnqueueError>> {
        run(transaction, |connection| insert(connection, &task_rows(self.for_outbox()?)?))
    }

    /// Like [`CallMany::via_outbox`], for a synchronous driver.
    ///
    /// # Errors
    /// See [`Call::via_outbox`].
    pub fn via_outbox_blocking<M>(self, transaction: impl BlockingTransaction<M>) -> Result<(), EnqueueError> {
        run_blocking(transaction, |connection| insert(connection, &task_rows(self.for_outbox()?)?))
    }
}

impl<T: Serialize> SignalCall<T> {
    /// Sends the signal if and when a database transaction commits. See [`outbox`](crate::outbox).
    ///
    /// A key is looked up when the row is relayed, so the same transaction can start the workflow first. If the
    /// workflow has ended by then, the signal has no effect. If it is unknown, the row stays in the outbox with an
    /// error, and is retried.
    ///
    /// # Errors
    /// Returns [`SignalError::Invalid`] before any statement is run, or [`SignalError::Database`] if the statement
    /// fails.
    pub fn via_outbox<'a, M>(self, transaction: impl Transaction<M> + 'a) -> BoxFuture<'a, Result<(), SignalError>> {
        run(transaction, |connection| insert(connection, &self.rows()?))
    }

    /// Like [`SignalCall::via_outbox`], for a synchronous driver.
    ///
    /// # Errors
    /// See [`SignalCall::via_outbox`].
    pub fn via_outbox_blocking<M>(self, transaction: impl BlockingTransaction<M>) -> Result<(), SignalError> {
        run_blocking(transaction, |connection| insert(connection, &self.rows()?))
    }

    fn rows(&self) -> Result<Vec<Columns>, SignalError> {
        Ok(vec![row_format::write_signal(self.encoded()?)?])
    }
}

fn task_rows(tasks: Vec<NewTask>) -> Result<Vec<Columns>, EnqueueError> {
    tasks.into_iter().map(row_format::write_task).collect()
}

fn insert<E: From<DatabaseError>>(connection: Connection, rows: &[Columns]) -> Result<Statement<(), E>, E> {
    connection.require_transaction()?;
    Ok(Statement::new(connection.dialect.statements().insert, json(&rows), drop))
}
