//! The native Postgres store. Its rules are the functions in `sql/`, and each call is one statement. See
//! docs/internals/native-postgres.md.
//!
//! This crate is an internal part of [dtq](https://docs.rs/dtq), and has no stable API. Depend on `dtq` instead.

mod call;
pub mod connection;
mod json;
mod notifications;
mod operations;
mod schema;

use std::sync::Arc;

pub use connection::options::PostgresOptions;
use connection::pool::{self, Pool};
use connection::url::Target;
use dtq_core::store::{Result, StoreError, StoreLocation};
use notifications::Notifications;

/// A store that keeps tasks in Postgres.
pub struct PostgresStore {
    location: StoreLocation,
    target: Arc<Target>,
    pool: Pool,
    notifications: Arc<Notifications>,
}

impl PostgresStore {
    /// Creates a store. It connects on its first call, and then creates missing tables.
    ///
    /// # Errors
    /// Returns `Unusable` if the pool cannot be created.
    pub fn new(target: Target) -> Result<Self> {
        let target = Arc::new(target);
        Self::with_new_pool(Arc::clone(&target), Arc::new(Notifications::new(target)))
    }

    fn with_new_pool(target: Arc<Target>, notifications: Arc<Notifications>) -> Result<Self> {
        let address = target.address();
        let pool = pool::new(&target)
            .map_err(|error| StoreError::Unusable { store: address.clone(), detail: error.to_string() })?;
        let location =
            StoreLocation { unique_name: address.clone(), address, is_cluster: false, has_remote_locks: false };
        Ok(Self { location, target, pool, notifications })
    }
}

impl std::fmt::Debug for PostgresStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PostgresStore").field("address", &self.location.address).finish_non_exhaustive()
    }
}
