//! Converts errors of Postgres to errors of the store.

use std::io;
use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_postgres::connection::errors;
use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use crate::engine::needs::Lock;
use crate::errors::JobError;

/// Why a transaction has failed. Only one that is [in doubt](Self::InDoubt) may have been applied.
#[derive(Debug)]
pub(crate) enum Fault {
    Driver(Error),
    /// The process has no thread or file descriptor to spare.
    System(io::Error),
    Timeout(Duration),
    /// The commit was sent, but not confirmed.
    InDoubt(Box<Self>),
    /// The job must run again with this lock.
    NeedsLock(Lock),
    /// A prefetch must wait for this query.
    NotFetched,
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self::Driver(error)
    }
}

impl From<Fault> for JobError {
    fn from(fault: Fault) -> Self {
        Self::Postgres(fault)
    }
}

impl Fault {
    pub(super) fn code(&self) -> Option<&SqlState> {
        if let Self::Driver(error) = self { error.code() } else { None }
    }

    /// Returns true if the server has rejected a statement. A pooler reports a lost server connection with the class 08, and the
    /// server may have continued after that.
    pub(super) fn is_from_server(&self) -> bool {
        self.code().is_some_and(|code| !code.code().starts_with("08"))
    }

    /// Returns true if another connection may do better: this one has ended, leads to a former primary, or has lost its tables.
    pub(super) fn needs_new_connection(&self) -> bool {
        let Self::Driver(error) = self else { return false };
        error.as_db_error().is_none_or(|error| {
            let is_fatal = error.parsed_severity() != Some(tokio_postgres::error::Severity::Error);
            is_fatal
                || matches!(
                    *error.code(),
                    SqlState::READ_ONLY_SQL_TRANSACTION | SqlState::UNDEFINED_TABLE | SqlState::INVALID_SCHEMA_NAME
                )
        })
    }

    pub(super) fn detail(&self) -> String {
        match self {
            Self::Driver(error) => errors::detail(error),
            Self::System(error) => error.to_string(),
            Self::Timeout(after) => format!("no reply within {}", humantime::format_duration(*after)),
            Self::InDoubt(fault) => fault.detail(),
            Self::NeedsLock(_) | Self::NotFetched => format!("{self:?}; this is a bug in dtq"),
        }
    }

    pub(crate) fn to_error(&self, operation: &'static str, store: &str) -> StoreError {
        let unreachable =
            |sent| StoreError::Unreachable { operation, store: store.to_owned(), detail: self.detail(), sent };
        match self {
            Self::Driver(error) => errors::convert(error, operation, store),
            Self::InDoubt(fault) => match **fault {
                Self::Timeout(after) => StoreError::Timeout { operation, store: store.to_owned(), after },
                _ => unreachable(true),
            },
            _ => unreachable(false),
        }
    }
}
