//! What the relays of [outboxes](crate::outbox) report, and the errors of the application's database.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::task_error::BoxError;

/// The latest report of a [relay](crate::outbox::Relay). See [`Client::relays`](crate::Client::relays).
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
    /// How long it takes to read a batch of rows, if several reads in a row were slow.
    pub slow_read: Option<Duration>,
}

impl RelayInfo {
    /// How long a relay counts as live after its latest report.
    pub const TTL: Duration = Duration::from_secs(30);
}

/// The rows of an outbox that the store has not accepted yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Backlog {
    /// The number of rows that wait for a relay or for the store.
    pub waiting: u64,
    /// The age of the oldest of these rows.
    pub oldest: Duration,
    /// The number of rows that could not be applied.
    pub failing: u64,
    /// The error of the newest of those rows.
    pub last_error: Option<String>,
}

/// Why a relay cannot use the application's database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DatabaseProblem {
    /// The message of the driver.
    pub message: String,
    /// What to do about it.
    pub remedy: String,
}

impl DatabaseProblem {
    /// Finds the remedy for the message of a driver. Drivers have no error codes in common, but a database names the table if that
    /// is missing or forbidden.
    pub(crate) fn new(message: String) -> Self {
        let remedy = if message.contains("dtq_outbox") || message.contains("dtq_inbox") {
            "create the tables that `dtq outbox schema` prints, and let the database user read and write them"
        } else {
            "check that the database is reachable, that the pool has a free connection, and that the tables are those that \
             `dtq outbox schema` prints"
        };
        Self { message, remedy: remedy.to_owned() }
    }
}

/// A statement of dtq failed in the application's database.
///
/// Its [`source`](Error::source) is the error of the driver. Downcast that to recognize a serialization failure, for example. On
/// Postgres, the transaction is aborted and must be rolled back.
#[derive(Debug, Clone)]
pub struct DatabaseError {
    source: Arc<dyn Error + Send + Sync>,
}

impl DatabaseError {
    pub(crate) fn new(source: BoxError) -> Self {
        Self { source: source.into() }
    }

    pub(crate) fn problem(&self) -> DatabaseProblem {
        // Some drivers have the server's message only in a source, and others repeat it at each level.
        let mut message = self.source.to_string();
        for cause in std::iter::successors(self.source.source(), |&cause| cause.source()).map(ToString::to_string) {
            if !message.contains(&cause) {
                message = format!("{message}: {cause}");
            }
        }
        DatabaseProblem::new(message)
    }
}

impl fmt::Display for DatabaseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DatabaseProblem { message, remedy } = self.problem();
        write!(f, "a statement of dtq failed in the application's database: {message}; {remedy}")
    }
}

impl Error for DatabaseError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&*self.source)
    }
}
