//! The Postgres store. Its rules are the functions in `sql/`, and each call is one statement. The crate's README.md
//! explains the design.
//!
//! This crate is an internal part of [dtq](https://docs.rs/dtq), and has no stable API. Depend on `dtq` instead.

mod call;
mod connection;
mod import;
mod json;
mod migration;
mod notifications;
mod operations;
mod schema;
mod sharing;
mod subject;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use connection::io_thread::IoThread;
pub use connection::options::{CallCounts, PostgresOptions};
use connection::pool::Pool;
use connection::url::Target;
use dtq_core::store::remote::senders::Senders;
use dtq_core::store::{Result, StoreError, StoreKind, StoreLocation};
use notifications::Notifications;
use sharing::Batchers;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// A store that keeps tasks in Postgres. Clones share their connections.
#[derive(Clone)]
pub struct PostgresStore {
    location: Arc<StoreLocation>,
    target: Arc<Target>,
    pool: Arc<Pool>,
    notifications: Arc<Notifications>,
    io: Arc<IoThread>,
    /// The time and the error of the last refused migration on first use. Locked while such a migration runs.
    refused_migration: Arc<Mutex<Option<(Instant, StoreError)>>>,
    /// True once a call has found the tables.
    has_tables: Arc<AtomicBool>,
    for_transactions: Arc<operations::transactions::Cache>,
    batchers: Batchers,
    senders: Arc<Senders>,
}

impl PostgresStore {
    /// Creates a store in the database at `url`. It connects on its first call, and then creates or upgrades its
    /// tables.
    ///
    /// # Errors
    /// Returns `Unusable` if the URL or an option is invalid, or a certificate cannot be read.
    pub fn new(url: &str, options: PostgresOptions) -> Result<Self> {
        let unusable = |detail| StoreError::unusable("that URL".into(), detail);
        let target = Arc::new(Target::new(url, options).map_err(unusable)?);
        let pool = Arc::new(Pool::new(&target).map_err(|error| unusable(error.to_string()))?);
        let io = Arc::new(IoThread::start().map_err(|error| unusable(format!("its thread cannot start: {error}")))?);
        let notifications = Arc::new(Notifications::new(Arc::clone(&pool), io.handle.clone()));
        let address = target.address();
        let location = StoreLocation {
            kind: StoreKind::Postgres,
            unique_name: address.clone(),
            address,
            is_local: target.is_local(),
            is_cluster: false,
            has_remote_locks: true,
        };
        Ok(Self {
            batchers: Batchers::new(&location),
            location: Arc::new(location),
            target,
            pool,
            notifications,
            io,
            refused_migration: Arc::default(),
            has_tables: Arc::default(),
            for_transactions: Arc::default(),
            senders: Arc::default(),
        })
    }

    fn unusable(&self, detail: String) -> StoreError {
        StoreError::unusable(self.location.address.clone(), detail)
    }
}

dtq_core::impl_debug!(PostgresStore { address: self.location.address, .. });
