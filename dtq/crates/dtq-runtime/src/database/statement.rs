//! Runs a statement on the application's connection, with an async or a synchronous driver.

use std::sync::Arc;

use dtq_core::store::outbox_sql::Dialect;
use dtq_core::store::{Store, TransactionOutcome, TransactionRequest, TransactionStore};
use dtq_core::types::task_error::BoxError;
use dtq_core::types::{DatabaseError, QueueName};
use futures_util::future::BoxFuture;

use super::drivers::{BlockingTransaction, Transaction};
use crate::client::CallGuard;

/// What is known about a connection before a statement is chosen.
#[derive(Clone, Copy)]
pub(crate) struct Connection {
    pub(crate) dialect: Dialect,
    is_in_transaction: bool,
}

impl Connection {
    pub(crate) fn require_transaction(self) -> Result<(), DatabaseError> {
        let rule = "the connection is not in a transaction, so the statement would commit without your own writes; \
                    begin one through the driver, such as with `pool.begin()` or `conn.transaction(..)`";
        if self.is_in_transaction { Ok(()) } else { Err(DatabaseError::new(rule.into())) }
    }
}

/// Returns the SQL and its parameter. It runs after the table check, during which the store may learn its identity.
type Text = Box<dyn FnOnce() -> Result<(&'static str, String), DatabaseError> + Send>;

type Reader<T, E> = Box<dyn FnOnce(Result<Vec<String>, BoxError>) -> Result<T, E> + Send>;

/// A statement, and how to read its reply.
pub(crate) enum Statement<T, E> {
    Query {
        text: Text,
        /// The store whose tables it needs.
        store: Option<Arc<dyn Store>>,
        read: Reader<T, E>,
    },
    /// The result is known without the database.
    Unneeded(T),
}

impl<T, E: From<DatabaseError>> Statement<T, E> {
    #[cfg(feature = "outbox")]
    pub(crate) fn new(
        sql: &'static str,
        parameter: String,
        read: impl FnOnce(Vec<String>) -> T + Send + 'static,
    ) -> Self {
        Self::Query {
            text: Box::new(move || Ok((sql, parameter))),
            store: None,
            read: Box::new(|rows| Ok(read(rows.map_err(DatabaseError::new)?))),
        }
    }

    /// Returns the statement of a request to a store in the same database.
    pub(super) fn request(
        connection: Connection,
        store: Arc<dyn Store>,
        queue: QueueName,
        request: TransactionRequest,
        read: impl FnOnce(TransactionOutcome) -> Result<T, E> + Send + 'static,
    ) -> Result<Self, E> {
        transactions_of(&*store, connection)?;
        let text: Text = Box::new({
            let store = store.clone();
            let queue = queue.clone();
            move || Ok(transactions_of(&*store, connection)?.statement(&queue, request))
        });
        let needed = Some(store.clone());
        let read: Reader<T, E> = Box::new(move |rows| {
            let reply = rows.map_err(DatabaseError::of_store)?.concat();
            let outcome = transactions_of(&*store, connection)?.outcome(&queue, &reply);
            read(outcome.map_err(|error| DatabaseError::new(error.into()))?)
        });
        Ok(Self::Query { text, store: needed, read })
    }
}

fn transactions_of(store: &dyn Store, connection: Connection) -> Result<&dyn TransactionStore, DatabaseError> {
    if let Some(transactions) = store.transactions()
        && connection.dialect == Dialect::Postgres
    {
        return Ok(transactions);
    }
    let message = format!(
        "this call needs the store in the transaction's own Postgres database, but the store is at {}; set DTQ_URL to \
         that database, or use `TestApp::postgres` in a test; with a store elsewhere, enable dtq's `outbox` feature, \
         enqueue with `via_outbox`, write only once with `outbox::first_time`, and signal, cancel or change from a \
         task",
        store.location().address
    );
    Err(DatabaseError::new(message.into()))
}

fn table_check(store: Option<&dyn Store>) -> Option<(&dyn TransactionStore, (&'static str, String))> {
    let transactions = store?.transactions()?;
    Some((transactions, transactions.table_check()?))
}

/// Builds a statement with `prepare` at once, and returns a future that runs it and reads its reply.
// This is not an `async fn`, whose lifetimes would keep the futures of some callers from being `Send`.
pub(crate) fn run<'a, M, T: Send + 'a, E: From<DatabaseError> + Send + 'a>(
    mut transaction: impl Transaction<M> + 'a,
    prepare: impl FnOnce(Connection) -> Result<Statement<T, E>, E>,
) -> BoxFuture<'a, Result<T, E>> {
    if CallGuard::intercept() {
        // The caller is a workflow's function, which the guard has now blocked.
        return Box::pin(std::future::pending());
    }
    match prepare(Connection { dialect: transaction.dialect(), is_in_transaction: transaction.is_open() }) {
        Ok(Statement::Query { text, store, read }) => Box::pin(async move {
            if let Some((store, (check, parameter))) = table_check(store.as_deref())
                && transaction.query(check, parameter).await.map_err(DatabaseError::of_store)?.is_empty()
            {
                store.create_tables().await;
            }
            let (sql, parameter) = text()?;
            let rows = transaction.query(sql, parameter).await;
            #[cfg(feature = "test-util")]
            crate::hooks::awaits::reach_end_of(crate::hooks::awaits::Site::Call("a call in its transaction"));
            read(rows)
        }),
        Ok(Statement::Unneeded(result)) => Box::pin(std::future::ready(Ok(result))),
        Err(error) => Box::pin(std::future::ready(Err(error))),
    }
}

pub(crate) fn run_blocking<M, T, E: From<DatabaseError>>(
    mut transaction: impl BlockingTransaction<M>,
    prepare: impl FnOnce(Connection) -> Result<Statement<T, E>, E>,
) -> Result<T, E> {
    if CallGuard::intercept() {
        return Err(
            DatabaseError::new("a workflow must not write to a database: move this call into a step".into()).into()
        );
    }
    match prepare(Connection { dialect: transaction.dialect(), is_in_transaction: transaction.is_open() })? {
        Statement::Query { text, store, read } => {
            if let Some((store, (check, parameter))) = table_check(store.as_deref())
                && transaction.query(check, parameter).map_err(DatabaseError::of_store)?.is_empty()
            {
                block_on(store.create_tables());
            }
            let (sql, parameter) = text()?;
            read(transaction.query(sql, parameter))
        }
        Statement::Unneeded(result) => Ok(result),
    }
}

/// Waits for a future that needs no runtime. It also works inside a Tokio task that has used up its budget.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    pollster::block_on(tokio::task::coop::unconstrained(future))
}
