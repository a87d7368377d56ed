//! The SQLite store: one file and no server. Several processes may share the file.
//!
//! `operations/` and `limits/` implement the store contract. Each call is a job that a thread of `database/` runs in a
//! transaction. Read `task_format.rs` first: it defines a task's *head*, *key*, *place* and *grant*.
//!
//! This crate is an internal part of [dtq](https://docs.rs/dtq), and has no stable API. Depend on `dtq` instead.

mod database;
mod errors;
mod event_log;
mod export;
mod lease_token;
mod limit_format;
mod limits;
mod operations;
mod options;
mod schema;
mod task_format;
#[cfg(test)]
mod tests;
mod transaction;
mod waiters;

use std::path::Path;
use std::sync::Arc;

use database::job::{Call, Job, Reply, Work, within_budget};
use database::{Database, Location};
use dtq_core::store::{Result, StoreKind, StoreLocation};
use errors::{JobResult, unusable};
pub use export::Export;
pub use options::{SqliteOptions, Synchronous};
pub use schema::is_outdated_and_in_use;
use transaction::{Shared, Txn, View};

/// A store that keeps tasks in a SQLite database. Clones share the same store; its threads end with the last clone.
#[derive(Clone)]
pub struct SqliteStore {
    /// The address, for error messages.
    name: Arc<str>,
    location: Arc<StoreLocation>,
    shared: Arc<Shared>,
    database: Arc<Database>,
}

impl SqliteStore {
    /// Opens the database at `path`, and creates the file if it is missing. Its directory must exist.
    ///
    /// # Errors
    /// Returns `Unusable` if the file cannot be created, read or written, or is not a database. The same
    /// applies to a database of another program or another version of dtq.
    ///
    /// A locked file or a full disk is not an error here. Store calls then open the file as soon as possible, and each
    /// waits for the busy timeout.
    pub fn open(path: impl AsRef<Path>, options: SqliteOptions) -> Result<Self> {
        let path = path.as_ref();
        if path.as_os_str() == ":memory:" {
            return Self::in_memory(options);
        }
        // An absolute path does not depend on the current directory, and SQLite gives no file name in it a special
        // meaning. In messages, it shows whether two processes use the same file.
        let path = std::path::absolute(path).map_err(|error| unusable(&path.to_string_lossy(), error.to_string()))?;
        let name = path.to_string_lossy().into();
        Self::start(Location::File(path), name, options)
    }

    /// Creates a database in this process's memory. Only this handle and its clones can use it, and it is deleted with
    /// the last of them.
    ///
    /// # Errors
    /// Returns `Unusable` if there is not enough memory, or no thread can be started.
    pub fn in_memory(options: SqliteOptions) -> Result<Self> {
        Self::start(Location::Memory, ":memory:".into(), options)
    }

    /// Returns the names of the tables that have rows.
    #[cfg(feature = "simulation")]
    pub async fn tables_in_use(&self) -> Result<Vec<String>> {
        let read = |view: &View<'_>| {
            let sql = "SELECT name FROM sqlite_schema WHERE type = 'table'";
            let mut in_use = Vec::new();
            for name in view.conn.query_all(sql, (), |row| row.get::<String>(0))? {
                if view.conn.exists(&format!("SELECT 1 FROM {name}"), ())? {
                    in_use.push(name);
                }
            }
            Ok(in_use)
        };
        self.read("tables_in_use", read).await
    }

    fn start(location: Location, name: Arc<str>, options: SqliteOptions) -> Result<Self> {
        let shared = Arc::new(Shared::new(options.event_log_size, options.clock.clone()));
        let database = Database::start(&location, &name, &options, &shared)?;
        let unique_name = if database.is_file() { name.to_string() } else { format!("memory at {shared:p}") };
        let location = StoreLocation {
            kind: StoreKind::Sqlite,
            address: name.to_string(),
            unique_name,
            is_local: true,
            is_cluster: false,
            has_remote_locks: false,
        };
        Ok(Self { name, location: Arc::new(location), shared, database: Arc::new(database) })
    }

    /// Sends `work` to the writer. It runs even if the returned future is dropped.
    fn write<T: Send + 'static>(
        &self,
        operation: &'static str,
        work: impl Fn(&mut Txn<'_>) -> JobResult<T> + Send + 'static,
    ) -> Reply<'_, T> {
        let work = Work::Write(Box::new(move |txn| {
            let output = work(txn)?;
            operations::follow_up(txn)?;
            Ok(Box::new(output))
        }));
        self.submit(operation, work).reply()
    }

    /// Writes a long list in batches, each limited to `max_items` and by the `size` of its items. A batch is sent only
    /// after the previous one is committed, so other calls get their turn in between.
    async fn write_batches<I, T, F>(
        &self,
        operation: &'static str,
        items: Vec<I>,
        max_items: usize,
        size: fn(&I) -> usize,
        work: F,
    ) -> Result<Vec<T>>
    where
        I: Send + 'static,
        T: Send + 'static,
        F: Fn(&mut Txn<'_>, &[I]) -> JobResult<Vec<T>> + Clone + Send + 'static,
    {
        let mut items = items.into_iter();
        let mut all = Vec::new();
        while !items.as_slice().is_empty() {
            let batch = within_budget(items.by_ref().take(max_items), size);
            let work = work.clone();
            match self.write(operation, move |txn| work(txn, &batch)).await {
                Ok(outputs) if all.is_empty() => all = outputs,
                Ok(outputs) => all.extend(outputs),
                Err(error) if all.is_empty() => return Err(error),
                Err(error) => return Err(error.after_partial_success()),
            }
        }
        Ok(all)
    }

    fn read<T: Send + 'static>(
        &self,
        operation: &'static str,
        work: impl Fn(&View<'_>) -> JobResult<T> + Send + 'static,
    ) -> Reply<'_, T> {
        self.submit(operation, Work::Read(Box::new(move |view| Ok(Box::new(work(view)?))))).reply()
    }

    /// Passes a notification from the store to its caller. This is immediate, except in a simulation, where it must
    /// cross the simulated network like any other reply.
    async fn deliver_notification<T>(&self, notification: T) -> Result<T> {
        #[cfg(feature = "simulation")]
        if dtq_core::internal::simulation::is_active() {
            self.read("wait", |_| Ok(())).await?;
        }
        Ok(notification)
    }

    fn submit(&self, operation: &'static str, work: Work) -> Call<'_> {
        let (job, answer) = Job::new(operation, Arc::clone(&self.name), work);
        self.database.submit(job);
        Call::new(&self.name, operation, answer)
    }
}

dtq_core::impl_debug!(SqliteStore { address: self.name, .. });
