//! Converts errors of the driver to errors of the store.

use std::error::Error as _;

use dtq_core::store::StoreError;
use tokio_postgres::Error;
use tokio_postgres::error::{Severity, SqlState};

use super::tls;

/// The SQLSTATE of a message about a chore that belongs in the program's log, see chores.sql.
pub(super) const WARNING: &str = "DQ003";

/// dtq's own SQLSTATEs. `sql/functions/contracts.sql` lists the codes that its functions raise.
const UNUSABLE: &str = "DQ000";
const OUTDATED: &str = "DQ001";

/// Describes an error. The server's detail is left out, because it may quote a row with its payload.
pub(crate) fn detail(error: &Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(error), _) => error.message().to_owned(),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

/// Returns true if a call may have been committed before it failed. A pooler reports a lost server connection with the
/// class 08, and the class 57 is for cancelled statements and ended sessions.
pub(crate) fn is_in_doubt(error: &Error) -> bool {
    error.as_db_error().is_none_or(|error| {
        error.parsed_severity() != Some(Severity::Error) || matches!(error.code().code().get(..2), Some("08" | "57"))
    })
}

/// PgBouncer reports its own connection limit with a generic code, so only the message identifies it.
pub(crate) fn is_server_full(error: &Error) -> bool {
    error.code() == Some(&SqlState::TOO_MANY_CONNECTIONS) || detail(error).contains("no more connections allowed")
}

/// Returns true if the store is missing or has an older version.
pub(crate) fn needs_migration(error: &Error) -> bool {
    let Some(error) = error.as_db_error() else { return false };
    // An error without a context comes from the `CALL` itself, and not from within a function.
    let lacks_entry_point = matches!(*error.code(), SqlState::INVALID_SCHEMA_NAME | SqlState::UNDEFINED_FUNCTION)
        && error.where_().is_none();
    lacks_entry_point || error.code().code() == OUTDATED
}

/// Returns the innermost PL/pgSQL function that was running, such as `settle_one line 12`. The rest of the server's
/// context is left out, because it may quote a value.
pub(crate) fn function(error: &Error) -> Option<String> {
    // Such a line is `PL/pgSQL function settle_one(settlement,bytea) line 12 at IF`.
    let line = error.as_db_error()?.where_()?.lines().find_map(|line| line.strip_prefix("PL/pgSQL function "))?;
    let (name, _) = line.split_once('(')?;
    let number = line.split_once(") line ")?.1.split(' ').next()?;
    Some(format!("{name} line {number}"))
}

/// Converts the error of an operation that has changed nothing.
pub(crate) fn convert(error: &Error, operation: &'static str, store: &str) -> StoreError {
    convert_with_detail(error, detail(error), operation, store)
}

/// Like [`convert`], for a caller that has more to say than [`detail`].
pub(crate) fn convert_with_detail(error: &Error, detail: String, operation: &'static str, store: &str) -> StoreError {
    let unreachable = || StoreError::unreachable(operation, store.to_owned(), detail.clone(), false);
    let refused = |remedy| StoreError::refused(operation, store.to_owned(), detail.clone(), remedy);
    let unusable = |remedy| StoreError::unusable(store.to_owned(), format!("{detail}; {remedy}"));
    if is_server_full(error) {
        return refused("; raise the server's connection limit, lower pool_size in the URL, or use a pooler");
    }

    // An error without a code comes from the driver, not from the server.
    let Some(code) = error.code() else {
        if let Some(remedy) = tls::remedy(error) {
            return unusable(remedy);
        }
        if detail.contains("password missing") {
            return unusable("add it to the URL, or set PGPASSWORD");
        }
        if detail.contains("does not allow writes") {
            return refused(NEEDS_PRIMARY);
        }
        return unreachable();
    };
    if code.code() == UNUSABLE {
        // It concerns the whole store, and ends with its remedy.
        return StoreError::unusable(store.to_owned(), self::detail(error));
    }
    match *code {
        SqlState::UNDEFINED_TABLE | SqlState::UNDEFINED_FUNCTION | SqlState::UNDEFINED_OBJECT => {
            unusable("run `store migrate` as the owner of dtq's tables, which restores what is missing")
        }
        SqlState::INSUFFICIENT_PRIVILEGE if detail.contains("row-level security") => {
            unusable("disable row-level security on that table")
        }
        SqlState::OBJECT_IN_USE => refused("; wait for its transaction, or end it"),
        SqlState::DISK_FULL => refused("; free some disk space on the server"),
        SqlState::READ_ONLY_SQL_TRANSACTION => refused(NEEDS_PRIMARY),
        SqlState::LOCK_NOT_AVAILABLE => refused(
            "; another session holds a lock: if this lasts, the `doctor` command or `pg_blocking_pids` finds it",
        ),
        SqlState::INVALID_PASSWORD => unusable(
            "check the user and the password in the URL, its password_file, the credentials callback, or PGUSER and \
             PGPASSWORD",
        ),
        SqlState::INVALID_AUTHORIZATION_SPECIFICATION => {
            unusable("check the user and sslmode in the URL, and the server's pg_hba.conf")
        }
        SqlState::INVALID_CATALOG_NAME => unusable("create that database, or correct the URL or PGDATABASE"),
        SqlState::INSUFFICIENT_PRIVILEGE => unusable(
            "run `store migrate --grant USER` as the owner of dtq's tables; if the schema has the tables of another \
             program, choose another one with schema=NAME in the URL",
        ),
        SqlState::ADMIN_SHUTDOWN | SqlState::CRASH_SHUTDOWN => unreachable(),
        // The classes are listed in Appendix A of the PostgreSQL manual.
        _ => match code.code().get(..2).unwrap_or_default() {
            // A connection exception, or an invalid transaction state.
            "08" | "25" => unreachable(),
            // A rollback, a lack of resources, an object that is not ready, an operator's intervention, or a system
            // error.
            "40" | "53" | "55" | "57" | "58" => refused(""),
            // An internal error, such as corrupted data.
            "XX" => StoreError::corrupt(operation, store.to_owned(), detail),
            _ => StoreError::rejected(operation, store.to_owned(), detail),
        },
    }
}

const NEEDS_PRIMARY: &str =
    "; dtq needs the primary and a user who may write: if no failover is in progress, correct the URL";
