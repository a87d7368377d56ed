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

/// Poolers and proxies report a failed connection with the generic codes 08P01 and XX000, so only the message
/// identifies its cause. These are parts of the messages of PgBouncer, Supavisor and Neon, in lower case, each with the
/// code that Postgres has for that cause.
const POOLER_MESSAGES: [(&[&str], SqlState); 5] = [
    (
        &["no more connections allowed", "connections exceeded", "max client", "too many connections"],
        SqlState::TOO_MANY_CONNECTIONS,
    ),
    (
        &["authentication failed", "no such user", "user not found", "tenant/user", "tenant identifier", "endpoint id"],
        SqlState::INVALID_PASSWORD,
    ),
    (
        &["login rejected", "ssl required", "ssl connection is required", "is insecure", "allow_list", "allowed list"],
        SqlState::INVALID_AUTHORIZATION_SPECIFICATION,
    ),
    (&["no such database", "\" does not exist"], SqlState::INVALID_CATALOG_NAME),
    (&["unsupported startup parameter"], SqlState::INVALID_PARAMETER_VALUE),
];

/// Returns the code of an error while connecting, as it would be without a pooler.
fn connect_code(error: &Error) -> Option<SqlState> {
    let code = error.code()?.clone();
    if !matches!(code, SqlState::PROTOCOL_VIOLATION | SqlState::INTERNAL_ERROR) {
        return Some(code);
    }
    let message = detail(error).to_lowercase();
    let known = POOLER_MESSAGES.into_iter().find(|(parts, _)| parts.iter().any(|part| message.contains(part)));
    Some(known.map_or(SqlState::CONNECTION_FAILURE, |(_, code)| code))
}

/// Returns true if a connection has failed because the server or its pooler accepts no further one.
pub(crate) fn is_server_full(error: &Error) -> bool {
    connect_code(error) == Some(SqlState::TOO_MANY_CONNECTIONS)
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

/// Converts an error while connecting, which is never the fault of a call or of stored data.
pub(crate) fn convert_connect(error: &Error, operation: &'static str, store: &str) -> StoreError {
    match classify(error, connect_code(error).as_ref(), detail(error), operation, store) {
        StoreError::Corrupt { detail, .. } => StoreError::unreachable(operation, store.to_owned(), detail, false),
        StoreError::Rejected { detail, .. } => {
            StoreError::unusable(store.to_owned(), format!("{detail}; correct the options in the URL, or PGOPTIONS"))
        }
        error => error,
    }
}

/// Like [`convert`], for a caller that has more to say than [`detail`].
pub(crate) fn convert_with_detail(error: &Error, detail: String, operation: &'static str, store: &str) -> StoreError {
    classify(error, error.code(), detail, operation, store)
}

fn classify(
    error: &Error,
    code: Option<&SqlState>,
    detail: String,
    operation: &'static str,
    store: &str,
) -> StoreError {
    let unreachable = || StoreError::unreachable(operation, store.to_owned(), detail.clone(), false);
    let refused = |remedy| StoreError::refused(operation, store.to_owned(), detail.clone(), remedy);
    let unusable = |remedy| StoreError::unusable(store.to_owned(), format!("{detail}; {remedy}"));

    // An error without a code comes from the driver, not from the server.
    let Some(code) = code else {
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
        SqlState::TOO_MANY_CONNECTIONS => {
            refused("; raise the server's connection limit, lower pool_size in the URL, or use a pooler")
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
            // A pooler ends a session with this class when it has lost the server.
            "XX" if is_in_doubt(error) => unreachable(),
            // An internal error, such as corrupted data.
            "XX" => StoreError::corrupt(operation, store.to_owned(), detail),
            _ => StoreError::rejected(operation, store.to_owned(), detail),
        },
    }
}

const NEEDS_PRIMARY: &str =
    "; dtq needs the primary and a user who may write: if no failover is in progress, correct the URL";
