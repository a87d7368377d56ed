//! Commits the success of a task together with its writes.

use dtq_core::store::TransactionRequest;
use dtq_core::types::task_error::{ClassifiedError, TaskError};
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;

use super::drivers::{BlockingTransaction, Transaction};
use super::statement::{Connection, Statement, run, run_blocking};
use crate::context::Context;
use crate::task::outcome::Storable;

impl Context {
    /// Makes this task succeed when a transaction commits, so that the transaction's writes happen exactly once. The
    /// store must be in the same Postgres database: see [`database`](crate::database).
    ///
    /// `result` becomes the task's result, and is passed back for you to return. From the commit on, the task has
    /// succeeded, whatever the function does next, so commit last. If the function returns `Ok` without that commit,
    /// the attempt fails.
    ///
    /// ```
    /// use dtq::database::Transaction;
    /// use dtq::prelude::*;
    ///
    /// async fn after_the_transfer<M>(ctx: &Context, tx: impl Transaction<M>, balance: i64) -> Result<i64, TaskError> {
    ///     Ok(ctx.complete_in(tx, balance).await?)
    /// }
    /// ```
    ///
    /// It also works in a queued step of a workflow, but not in an inline step or a batch. With a
    /// [detached](Context::detached) context, it does nothing.
    ///
    /// # Errors
    /// If the attempt has lost its lease, this call or the commit fails, and the transaction is rolled back. Also
    /// returns an error if the store is elsewhere, or the connection is not in a transaction. The error is permanent if
    /// `result` is too large or is not of the task's result type.
    pub fn complete_in<'a, M, R: Storable + Send + 'static>(
        &self,
        transaction: impl Transaction<M> + 'a,
        result: R,
    ) -> BoxFuture<'a, Result<R, ClassifiedError>> {
        Box::pin(run(transaction, |connection| self.completion_statement(connection, result)).err_into())
    }

    /// Like [`Context::complete_in`], for a synchronous driver.
    ///
    /// # Errors
    /// See [`Context::complete_in`].
    pub fn complete_in_blocking<M, R: Storable + Send + 'static>(
        &self,
        transaction: impl BlockingTransaction<M>,
        result: R,
    ) -> Result<R, ClassifiedError> {
        Ok(run_blocking(transaction, |connection| self.completion_statement(connection, result))?)
    }

    fn completion_statement<R: Storable + Send + 'static>(
        &self,
        connection: Connection,
        result: R,
    ) -> Result<Statement<R, TaskError>, TaskError> {
        connection.require_transaction()?;
        let (Some(store), Some(completion)) = (self.store(), self.completion()) else {
            return Ok(Statement::Unneeded(result));
        };
        let stored = completion
            .begin::<R>(|| result.stored())
            .map_err(|rule| TaskError::permanent(format!("complete_in: {rule}")))?;
        let request = TransactionRequest::Complete(self.lease().clone(), stored);
        // The reply needs no check, because a lost lease fails the statement itself.
        Statement::request(connection, store, self.task_id().queue().clone(), request, |_| Ok(result))
    }
}
