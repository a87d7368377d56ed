//! The types of `dtq::types::outbox`.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::buildable;
use super::task_error::{BoxError, with_causes};

buildable!(
    /// The latest report of a [relay]. See [`Client::relays`].
    ///
    /// [relay]: https://docs.rs/dtq/latest/dtq/outbox/struct.Relay.html
    /// [`Client::relays`]: https://docs.rs/dtq/latest/dtq/struct.Client.html#method.relays
    #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    #[non_exhaustive]
    pub struct RelayInfo {
        /// The id of the relay, which has the form of a [`WorkerId`](super::worker::WorkerId).
        pub id: String,
        /// The rows in its outbox; `None` if it could not count them.
        pub backlog: Option<Backlog>,
        /// Why its statements fail, if they do.
        pub database_problem: Option<DatabaseProblem>,
        /// Why it could not send the rows of a queue to the store, if that happened in the last minute.
        pub delivery_error: Option<String>,
        /// How long a batch of rows takes to read, if several consecutive reads were slow.
        pub slow_read: Option<Duration>,
    }
);

impl RelayInfo {
    /// How long a relay counts as live after its latest report.
    pub const TTL: Duration = Duration::from_secs(30);
}

buildable!(
    /// The rows of an outbox that the store has not accepted yet.
    #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    #[non_exhaustive]
    pub struct Backlog {
        /// The number of rows that wait for a relay or for the store.
        pub pending: u64,
        /// The age of the oldest of these rows.
        pub oldest: Duration,
        /// The number of rows that could not be applied.
        pub failing: u64,
        /// The error of the newest of those rows.
        pub last_error: Option<String>,
    }
);

buildable!(
    /// Why a relay cannot use the application's database.
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
    #[non_exhaustive]
    pub struct DatabaseProblem {
        /// The message of the driver.
        pub message: String,
        /// What to do about it.
        pub remedy: String,
    }
);

impl DatabaseProblem {
    /// Creates a problem with this message.
    #[doc(hidden)]
    pub fn new(message: String) -> Self {
        let remedy = table_remedy(&message).unwrap_or(
            "check that the database is reachable; give `app.outbox` its own small pool instead of the \
             application's, and compare the tables with the output of the `store outbox-schema` command",
        );
        Self { message, remedy: remedy.to_owned() }
    }

    /// Returns the problem of a database that stays locked.
    #[doc(hidden)]
    pub fn locked() -> Self {
        Self {
            message: "its statements are waiting for a lock on `dtq_outbox` or `dtq_inbox`".into(),
            remedy: "end the transaction that holds the lock, or wait for it; `pg_blocking_pids` finds it".into(),
        }
    }
}

/// Returns the remedy if a table is missing or forbidden. Drivers have no error codes in common, but the message then
/// names the table.
fn table_remedy(message: &str) -> Option<&'static str> {
    let remedy = "create the tables that the `store outbox-schema` command prints; on Postgres, also grant the user \
                  read and write access, or use `in_transaction` and `complete_in` if the store is in this database";
    if message.contains("dtq_outbox") || message.contains("dtq_inbox") { Some(remedy) } else { None }
}

/// The same for the schema of a Postgres store. A missing prepared statement is a problem of the connection, which no
/// migration would fix.
fn store_remedy(message: &str) -> Option<&'static str> {
    if message.contains("permission denied") {
        Some("run `store migrate --grant USER` as the owner of dtq's tables")
    } else if message.contains("does not exist") && !message.contains("prepared statement") {
        Some(
            "check that DTQ_URL names this database, and run `store migrate`; if the store must be elsewhere, \
             enable dtq's `outbox` feature and enqueue with `via_outbox`",
        )
    } else {
        None
    }
}

/// A call in the application's database has failed.
///
/// On Postgres, a statement that fails aborts its transaction.
#[derive(Debug, Clone)]
pub struct DatabaseError {
    source: Arc<dyn Error + Send + Sync>,
    remedy: Option<&'static str>,
}

impl DatabaseError {
    /// Returns the error of the driver. Downcast it to recognize a serialization failure, for example.
    pub fn driver_error(&self) -> &(dyn Error + Send + Sync + 'static) {
        &*self.source
    }

    /// Wraps an error of the application's database.
    #[doc(hidden)]
    pub fn new(source: BoxError) -> Self {
        Self { remedy: table_remedy(&with_causes(&*source)), source: source.into() }
    }

    /// Wraps the error of a Postgres store's statement that ran on the application's connection.
    #[doc(hidden)]
    pub fn of_store(source: BoxError) -> Self {
        Self { remedy: store_remedy(&with_causes(&*source)), source: source.into() }
    }

    /// Returns the error as a relay reports it.
    #[doc(hidden)]
    pub fn problem(&self) -> DatabaseProblem {
        DatabaseProblem::new(with_causes(&*self.source))
    }
}

impl fmt::Display for DatabaseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = with_causes(&*self.source);
        let remedy = self.remedy.map(|remedy| format!(" ({remedy})")).unwrap_or_default();
        write!(f, "a call in the application's database failed{remedy}: {message}")
    }
}

// The message includes the driver's, so a report such as anyhow's would print a `source` twice.
impl Error for DatabaseError {}
