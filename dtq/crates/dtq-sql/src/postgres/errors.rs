//! Converts errors of Postgres to errors of the store.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use dtq_core::store::StoreError;
use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use super::tls;
use crate::engine::needs::Lock;
use crate::errors::{JobError, corrupt, refused, unusable};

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

    /// Returns true if the server or its pooler has no connection to spare.
    pub(super) fn is_connection_limit(&self) -> bool {
        self.code() == Some(&SqlState::TOO_MANY_CONNECTIONS) || self.detail().contains("no more connections allowed")
    }

    pub(super) fn detail(&self) -> String {
        match self {
            // The server's detail is left out, because it may quote a row with its payload.
            Self::Driver(error) => match (error.as_db_error(), error.source()) {
                (Some(error), _) => error.message().to_owned(),
                (None, Some(cause)) => format!("{error}: {cause}"),
                (None, None) => error.to_string(),
            },
            Self::System(error) => error.to_string(),
            Self::Timeout(after) => format!("no reply within {}", humantime::format_duration(*after)),
            Self::InDoubt(fault) => fault.detail(),
            Self::NeedsLock(_) | Self::NotFetched => format!("{self:?}; this is a bug in dtq"),
        }
    }

    pub(crate) fn to_error(&self, operation: &'static str, store: &str) -> StoreError {
        let detail = self.detail();
        let unreachable =
            |sent| StoreError::Unreachable { operation, store: store.to_owned(), detail: detail.clone(), sent };
        let refused = |remedy| refused(operation, store, detail.clone(), remedy);
        let unusable = |remedy| unusable(store, format!("{detail}; {remedy}"));
        let error = match self {
            _ if self.is_connection_limit() => {
                return refused("; raise the server's connection limit, lower pool_size in the URL, or use a pooler");
            }
            Self::Driver(error) => error,
            Self::InDoubt(fault) => {
                return match **fault {
                    Self::Timeout(after) => StoreError::Timeout { operation, store: store.to_owned(), after },
                    _ => unreachable(true),
                };
            }
            _ => return unreachable(false),
        };

        let Some(code) = error.code() else {
            return match tls::remedy(error) {
                Some(remedy) => unusable(remedy),
                None if detail.contains("password missing") => unusable("add it to the URL, or set PGPASSWORD"),
                None if detail.contains("does not allow writes") => refused(NEEDS_PRIMARY),
                None => unreachable(false),
            };
        };
        match *code {
            SqlState::DISK_FULL => refused("; free some disk space on the server"),
            SqlState::READ_ONLY_SQL_TRANSACTION => refused(NEEDS_PRIMARY),
            SqlState::LOCK_NOT_AVAILABLE => refused(
                "; another session holds a lock: if this lasts, the `doctor` command or `pg_blocking_pids` finds it",
            ),
            SqlState::INVALID_PASSWORD => {
                unusable("check the user and the password in the URL, or PGUSER and PGPASSWORD")
            }
            SqlState::INVALID_AUTHORIZATION_SPECIFICATION => {
                unusable("check the user and sslmode in the URL, and the server's pg_hba.conf")
            }
            SqlState::INVALID_CATALOG_NAME => unusable("create that database, or correct the URL or PGDATABASE"),
            SqlState::INSUFFICIENT_PRIVILEGE => {
                unusable("run the command `migrate --grant USER` as the owner of dtq's tables")
            }
            SqlState::ADMIN_SHUTDOWN | SqlState::CRASH_SHUTDOWN => unreachable(false),
            // The classes are listed in Appendix A of the PostgreSQL manual.
            _ => match code.code().get(..2).unwrap_or_default() {
                "08" | "25" => unreachable(false),
                "40" | "53" | "55" | "57" | "58" => refused(""),
                "XX" => corrupt(operation, store, detail),
                _ => StoreError::Rejected { operation, store: store.to_owned(), detail },
            },
        }
    }
}

const NEEDS_PRIMARY: &str =
    "; dtq needs the primary and a user who may write: if no failover is in progress, correct the URL";
