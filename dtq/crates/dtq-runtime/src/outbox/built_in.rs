//! Chooses between the application's own tables and those that a Postgres store has built in.

use std::sync::{Arc, OnceLock};

use dtq_core::store::BuiltInOutbox;
use dtq_core::store::outbox_sql::{Dialect, Statements, qualify};
use dtq_core::types::DatabaseError;
use futures_util::future::BoxFuture;

use super::drivers::{BlockingTransaction, Database, DatabaseFuture, Transaction};
use crate::client::Client;
use crate::environment::connect;

type Statement = fn(&Statements) -> &'static str;

/// Selects the built-in outbox and inbox of a client's store, or else the application's own tables.
#[derive(Clone)]
pub(super) struct Tables(Result<Option<Client>, DatabaseError>);

impl Tables {
    /// Returns those of this client, or of the current one. It creates that only for Postgres, which opens no connection yet.
    pub(super) fn of(client: Option<&Client>) -> Self {
        static IS_CONFIGURED: OnceLock<bool> = OnceLock::new();
        let may_be_built_in = || match Client::existing() {
            Ok(Some(client)) => client.outbox_schema().get().is_some(),
            Ok(None) => {
                *IS_CONFIGURED.get_or_init(|| connect::configured_url().is_ok_and(|url| connect::is_postgres(&url)))
            }
            Err(_) => true,
        };
        Self(match client {
            None if may_be_built_in() => Client::current().map(Some).map_err(|error| DatabaseError::new(error.into())),
            _ => Ok(client.cloned()),
        })
    }

    fn client(&self, dialect: Dialect) -> Result<Option<Client>, DatabaseError> {
        if dialect == Dialect::Postgres { self.0.clone() } else { Ok(None) }
    }

    fn sql(&self, dialect: Dialect, statement: Statement) -> Result<&'static str, DatabaseError> {
        let sql = statement(dialect.statements());
        Ok(self.client(dialect)?.and_then(|client| Some(qualify(sql, client.outbox_schema().get()?))).unwrap_or(sql))
    }

    /// Runs a statement in the application's transaction, and returns the number of rows that it has changed.
    pub(super) fn execute<'a, M>(
        &self,
        transaction: impl Transaction<M> + 'a,
        statement: Statement,
        parameter: String,
    ) -> BoxFuture<'a, Result<u64, DatabaseError>> {
        let executed = self.sql(transaction.dialect(), statement).map(|sql| transaction.execute(sql, parameter));
        Box::pin(async move { executed?.await.map_err(DatabaseError::new) })
    }

    /// The same for a synchronous driver.
    pub(super) fn execute_blocking<M>(
        &self,
        transaction: impl BlockingTransaction<M>,
        statement: Statement,
        parameter: String,
    ) -> Result<u64, DatabaseError> {
        let sql = self.sql(transaction.dialect(), statement)?;
        transaction.execute(sql, parameter).map_err(DatabaseError::new)
    }
}

impl std::fmt::Debug for Tables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tables").finish_non_exhaustive()
    }
}

/// The connections of a store, as the pool of a relay.
pub(super) struct StorePool(pub(super) Arc<dyn BuiltInOutbox>);

#[diagnostic::do_not_recommend]
impl Database<()> for StorePool {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    fn query(&self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>> {
        Box::pin(async move { Ok(self.0.query(sql, parameter).await?) })
    }
}
