//! The error of a worker that does not start.

use dtq_core::store::StoreError;
use dtq_core::types::DatabaseProblem;

use crate::registry::RegistryError;
#[cfg(feature = "subscribers")]
use crate::subscriber::SubscriberError;

/// The error returned when a worker cannot be created or started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WorkerError {
    /// The registered tasks or their shared state are not valid.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// A subscriber is not valid, or has no server to read from.
    #[cfg(feature = "subscribers")]
    #[error(transparent)]
    Subscriber(#[from] SubscriberError),
    /// The store cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// An [outbox](crate::App::outbox) belongs to another store.
    #[error("{}: {}", .0.message, .0.remedy)]
    ForeignOutbox(DatabaseProblem),
    /// A setting is not valid.
    #[error("worker settings: {0}")]
    Config(String),
    /// The operating system could not start a thread.
    #[error("the worker's threads could not be started: {0}")]
    Thread(std::io::Error),
}
