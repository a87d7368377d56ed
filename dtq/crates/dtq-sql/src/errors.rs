//! The errors of jobs.

use dtq_core::store::StoreError;

/// The error of a job.
#[derive(Debug)]
pub(crate) enum JobError {
    #[cfg(feature = "sqlite")]
    Sqlite(rusqlite::Error),
    #[cfg(feature = "postgres")]
    Postgres(crate::postgres::errors::Fault),
    /// Stored data that this version never writes.
    Data(String),
    /// The cursor of a listing is invalid.
    InvalidCursor(String),
    /// The database cannot be used. The text has the reason and the remedy.
    Unusable(String),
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
            #[cfg(feature = "postgres")]
            Self::Postgres(fault) => fault.to_error(operation, store),
            #[cfg(feature = "sqlite")]
            Self::Sqlite(error) => crate::sqlite::errors::to_error(error, operation, store),
            Self::Data(detail) => corrupt(operation, store, detail.clone()),
            Self::InvalidCursor(cursor) => StoreError::InvalidCursor(cursor.clone()),
            Self::Unusable(detail) => unusable(store, detail.clone()),
            #[cfg(feature = "simulation")]
            Self::Simulated(error) => error.clone(),
        }
    }
}

#[cfg(feature = "sqlite")]
pub(crate) fn refused(operation: &'static str, store: &str, detail: String, remedy: &'static str) -> StoreError {
    StoreError::Refused { operation, store: store.to_owned(), detail, remedy }
}

pub(crate) fn corrupt(operation: &'static str, store: &str, detail: String) -> StoreError {
    StoreError::Corrupt { operation, store: store.to_owned(), detail }
}

pub(crate) fn unusable(store: &str, detail: String) -> StoreError {
    StoreError::Unusable { store: store.to_owned(), detail }
}
