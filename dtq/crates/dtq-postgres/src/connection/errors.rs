//! Converts errors of the driver to errors of the store.

use std::error::Error as _;

use dtq_core::store::StoreError;
use tokio_postgres::Error;
use tokio_postgres::error::{Severity, SqlState};

use super::tls;

/// Describes an error. The server's detail is left out, because it may quote a row with its payload.
pub fn detail(error: &Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(error), _) => error.message().to_owned(),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

/// Returns true if a call may have been committed before it failed. A pooler reports a lost server connection with the class 08, and
/// the class 57 is for cancelled statements and ended sessions.
pub(crate) fn is_in_doubt(error: &Error) -> bool {
    error.as_db_error().is_none_or(|error| {
        error.parsed_severity() != Some(Severity::Error) || matches!(error.code().code().get(..2), Some("08" | "57"))
    })
}

/// Converts the error of an operation that has changed nothing.
pub fn convert(error: &Error, operation: &'static str, store: &str) -> StoreError {
    let detail = detail(error);
    let unreachable =
        || StoreError::Unreachable { operation, store: store.to_owned(), detail: detail.clone(), sent: false };
    let refused = |remedy| StoreError::Refused { operation, store: store.to_owned(), detail: detail.clone(), remedy };
    let unusable = |remedy| StoreError::Unusable { store: store.to_owned(), detail: format!("{detail}; {remedy}") };
    if error.code() == Some(&SqlState::TOO_MANY_CONNECTIONS) || detail.contains("no more connections allowed") {
        return refused("; raise the server's connection limit, lower pool_size in the URL, or use a pooler");
    }

    let Some(code) = error.code() else {
        return match tls::remedy(error) {
            Some(remedy) => unusable(remedy),
            None if detail.contains("password missing") => unusable("add it to the URL, or set PGPASSWORD"),
            None if detail.contains("does not allow writes") => refused(NEEDS_PRIMARY),
            None => unreachable(),
        };
    };
    match *code {
        SqlState::DISK_FULL => refused("; free some disk space on the server"),
        SqlState::READ_ONLY_SQL_TRANSACTION => refused(NEEDS_PRIMARY),
        SqlState::LOCK_NOT_AVAILABLE => refused(
            "; another session holds a lock: if this lasts, the `doctor` command or `pg_blocking_pids` finds it",
        ),
        SqlState::INVALID_PASSWORD => unusable("check the user and the password in the URL, or PGUSER and PGPASSWORD"),
        SqlState::INVALID_AUTHORIZATION_SPECIFICATION => {
            unusable("check the user and sslmode in the URL, and the server's pg_hba.conf")
        }
        SqlState::INVALID_CATALOG_NAME => unusable("create that database, or correct the URL or PGDATABASE"),
        SqlState::INSUFFICIENT_PRIVILEGE => {
            unusable("run the command `migrate --grant USER` as the owner of dtq's tables")
        }
        SqlState::ADMIN_SHUTDOWN | SqlState::CRASH_SHUTDOWN => unreachable(),
        // The classes are listed in Appendix A of the PostgreSQL manual.
        _ => match code.code().get(..2).unwrap_or_default() {
            "08" | "25" => unreachable(),
            "40" | "53" | "55" | "57" | "58" => refused(""),
            "XX" => StoreError::Corrupt { operation, store: store.to_owned(), detail },
            _ => StoreError::Rejected { operation, store: store.to_owned(), detail },
        },
    }
}

const NEEDS_PRIMARY: &str =
    "; dtq needs the primary and a user who may write: if no failover is in progress, correct the URL";
