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
    /// creates the id later. To find the task, give it an idempotency key and use the task's `by_key` function,
    /// which finds nothing until the row has been relayed.
    ///
    /// Idempotency and unique keys are checked when the row is relayed, and a queue's depth limit does not apply. The
    /// delay and the time to live count from this call. The limits, the encryption keys and the metadata are those of
    /// the [current client](crate::Client::current), or of the one in [`Call::on`].
    ///
    /// # Errors
    /// Returns [`EnqueueError::Database`] if the connection is not in a transaction, or if the statement fails.
    /// If the call is invalid, no statement is run.
    ///
    /// A relay sends each queue's rows in the order of their inserts, but a row that commits late or fails arrives
    /// after later calls. So these options return [`EnqueueError::Invalid`]:
    ///
    /// - `ordered`. Write the changes to a table of your own, and enqueue a `unique` task that applies them in order.
    /// - `unique` or `debounce` that merges calls, if its key leaves out an argument or names a struct with several
    ///   fields. Pass only the ids that the key names, and let the task read the rest from your database.
    /// - `at` on a call that is merged. Enqueue a `unique` task that reads the time and enqueues this one.
    /// - A unique key or a group on a call that is merged. Move it to the task's attribute.
    /// - `ttl` beside `unique` or `debounce`, and an `at` beyond the `ttl`.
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
