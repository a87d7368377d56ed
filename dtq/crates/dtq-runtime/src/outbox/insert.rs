//! Inserts calls into the outbox, inside the application's transaction.

use dtq_core::internal::codec::json;
use dtq_core::types::NewTask;
use futures_util::future::BoxFuture;

use super::row_format;
use crate::client::{Call, CallMany, EnqueueError};
use crate::database::drivers::{BlockingTransaction, Transaction};
use crate::database::statement::{Connection, Statement, run, run_blocking};
use crate::task::definition::Task;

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
    ///
    /// A row can reach the store after later calls. So this returns [`EnqueueError::Invalid`] for an ordered task, for
    /// a call that is merged by a key that leaves out an argument, and for a time to live beside a unique key.
    pub fn via_outbox<'a, M>(self, transaction: impl Transaction<M> + 'a) -> BoxFuture<'a, Result<(), EnqueueError>> {
        run(transaction, |connection| insert(connection, self.for_outbox()?))
    }

    /// Like [`Call::via_outbox`], for a synchronous driver.
    ///
    /// # Errors
    /// See [`Call::via_outbox`].
    pub fn via_outbox_blocking<M>(self, transaction: impl BlockingTransaction<M>) -> Result<(), EnqueueError> {
        run_blocking(transaction, |connection| insert(connection, self.for_outbox()?))
    }
}

impl<T: Task> CallMany<T> {
    /// Enqueues the tasks in order if and when a database transaction commits. One statement inserts all rows.
    ///
    /// # Errors
    /// See [`Call::via_outbox`].
    pub fn via_outbox<'a, M>(self, transaction: impl Transaction<M> + 'a) -> BoxFuture<'a, Result<(), EnqueueError>> {
        run(transaction, |connection| insert(connection, self.for_outbox()?))
    }

    /// Like [`CallMany::via_outbox`], for a synchronous driver.
    ///
    /// # Errors
    /// See [`Call::via_outbox`].
    pub fn via_outbox_blocking<M>(self, transaction: impl BlockingTransaction<M>) -> Result<(), EnqueueError> {
        run_blocking(transaction, |connection| insert(connection, self.for_outbox()?))
    }
}

fn insert(connection: Connection, tasks: Vec<NewTask>) -> Result<Statement<(), EnqueueError>, EnqueueError> {
    connection.require_transaction()?;
    let rows: Vec<_> = tasks.into_iter().map(row_format::write_task).collect();
    Ok(Statement::new(connection.dialect.statements().insert, json(&rows), drop))
}
