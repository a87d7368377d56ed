//! The errors of jobs, and their conversion to errors of the store.

use dtq_core::store::StoreError;
use rusqlite::{Error, ErrorCode};

/// The error of a job.
#[derive(Debug)]
pub(crate) enum JobError {
    Sqlite(Error),
    /// Stored data that this version never writes.
    Data(String),
    /// The cursor of a listing is invalid.
    InvalidCursor(String),
    /// The database cannot be used. The text has the reason and the remedy.
    Unusable(String),
    /// The file has an earlier format, and may not be migrated now.
    Outdated,
    /// A fault of the network in a simulation.
    #[cfg(feature = "simulation")]
    Simulated(StoreError),
}

/// The result of a job.
pub(crate) type JobResult<T> = Result<T, JobError>;

impl JobError {
    /// Converts to the error that the caller of `operation` gets.
    pub(crate) fn to_error(&self, operation: &'static str, store: &str) -> StoreError {
        match self {
            Self::Sqlite(error) => from_sqlite(error, operation, store),
            Self::Data(detail) => corrupt(operation, store, detail.clone()),
            Self::InvalidCursor(cursor) => StoreError::InvalidCursor(cursor.clone()),
            Self::Unusable(detail) => unusable(store, detail.clone()),
            Self::Outdated => unusable(store, dtq_core::internal::migrations::OUTDATED.into()),
            #[cfg(feature = "simulation")]
            Self::Simulated(error) => error.clone(),
        }
    }
}

impl From<Error> for JobError {
    fn from(error: Error) -> Self {
        Self::Sqlite(error)
    }
}

/// Returns the error of a store that cannot be opened. Only a busy store or a full disk is transient.
pub(crate) fn to_open_error(fault: &JobError, store: &str) -> StoreError {
    let converted = fault.to_error("open", store);
    let JobError::Sqlite(error) = fault else { return converted };
    let remedy = match error.sqlite_error_code() {
        Some(ErrorCode::CannotOpen) => "; check that its directory exists and that this user may write there",
        Some(ErrorCode::ReadOnly) => "; the file and its directory must be writable by this user",
        Some(ErrorCode::NotADatabase) => "; choose another path, or move that file away",
        Some(ErrorCode::DatabaseCorrupt) => "; restore a backup, or recover with `sqlite3 FILE .recover`",
        _ => {
            if matches!(converted, StoreError::Refused { .. }) {
                return converted;
            }
            ""
        }
    };
    unusable(store, format!("{error}{remedy}"))
}

fn from_sqlite(error: &Error, operation: &'static str, store: &str) -> StoreError {
    let refused = |remedy| refused(operation, store, error.to_string(), remedy);
    match error.sqlite_error_code() {
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked | ErrorCode::FileLockingProtocolFailed) => {
            refused("; another process holds the write lock: shorten its transactions or raise busy_timeout")
        }
        Some(ErrorCode::DiskFull) => refused("; free some disk space"),
        Some(ErrorCode::ReadOnly) => refused("; make the file and its directory writable by this user"),
        Some(ErrorCode::OutOfMemory) => refused("; free some memory"),
        Some(ErrorCode::SystemIoFailure | ErrorCode::CannotOpen) => {
            StoreError::unreachable(operation, store.to_owned(), error.to_string(), true)
        }
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => corrupt(operation, store, error.to_string()),
        Some(_) => unusable(store, format!("{operation}: {error}")),
        // An error without a code comes from reading a column with an unexpected type.
        None => corrupt(operation, store, error.to_string()),
    }
}

fn refused(operation: &'static str, store: &str, detail: String, remedy: &'static str) -> StoreError {
    StoreError::refused(operation, store.to_owned(), detail, remedy)
}

pub(crate) fn corrupt(operation: &'static str, store: &str, detail: String) -> StoreError {
    StoreError::corrupt(operation, store.to_owned(), detail)
}

pub(crate) fn unusable(store: &str, detail: String) -> StoreError {
    StoreError::unusable(store.to_owned(), detail)
}
