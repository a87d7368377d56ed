//! The application's transactions in the database of a Postgres store.

use dtq::BoxError;
use dtq::database::{DatabaseFuture, Dialect};

/// Runs SQL on one connection, and returns the values of its rows.
pub(crate) type Session = Box<dyn Fn(&str) -> Result<Vec<String>, BoxError> + Send + Sync>;

/// The application reaches it without a proxy, so a worker that is cut off from the store can still commit.
#[derive(Debug)]
pub(crate) struct Database {
    pub(super) url: String,
    pub(super) connect: fn(&str) -> Session,
}

/// Dropping it rolls it back.
pub(crate) struct Transaction(Session);

impl Database {
    /// The seed selects the isolation level. Serializable transactions may need a retry, so they are left to the swarm
    /// test.
    pub(crate) fn begin(&self, seed: u64) -> Transaction {
        let session = (self.connect)(&self.url);
        let level = if seed.is_multiple_of(2) { "REPEATABLE READ" } else { "READ COMMITTED" };
        session(&format!("BEGIN ISOLATION LEVEL {level}")).unwrap();
        Transaction(session)
    }
}

impl Transaction {
    pub(crate) fn commit(self) -> Result<(), BoxError> {
        // After an error, `COMMIT` alone would roll back without saying so.
        self.0("SELECT; COMMIT").map(drop)
    }
}

impl dtq::database::Transaction<Transaction> for &Transaction {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    fn is_open(&mut self) -> bool {
        true
    }

    fn query(&mut self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>> {
        Box::pin(async move { self.0(&sql.replace("$1", &format!("$text${parameter}$text$"))) })
    }
}
