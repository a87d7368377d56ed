//! The embedded store: one SQLite file and no server. Several processes may share the file.
//!
//! One thread of each process writes and commits in groups. Another thread reads over its own connection. A claim, an
//! enqueue or a settle is one transaction, as the contract requires.
//!
//! This crate is an internal part of [dtq](https://docs.rs/dtq), and has no stable API. Depend on `dtq` instead.

mod engine;
mod errors;
mod lease_token;
mod limit_format;
mod limits;
mod operations;
mod options;
mod schema;
mod task_format;

#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use dtq_core::store::{BATCH, Result, StoreError, StoreLocation};
use engine::connection::{self, Location};
use engine::job::{Call, Job, Read, Reply, Write};
use engine::opening::Opening;
use engine::other_processes::ChangeDetector;
use engine::reader::{ReadJob, Reader, View};
use engine::transaction::Txn;
use engine::waiters::{Waiters, Watcher};
use engine::writer::{Message, Writer, WriterHandle};
use errors::{JobError, JobResult, unusable};
pub use options::{SqliteOptions, Synchronous};
use tokio::sync::oneshot;

/// A store that keeps tasks in a SQLite database. Clones share the same store; its threads end with the last clone.
#[derive(Clone)]
pub struct SqliteStore {
    inner: Arc<Inner>,
}

struct Inner {
    /// The path, for error messages.
    name: Arc<str>,
    location: StoreLocation,
    options: SqliteOptions,
    waiters: Arc<Waiters>,
    writer: WriterHandle,
    /// `None` for an in-memory database, which only the writer's connection can read.
    reader: Option<Sender<ReadJob>>,
}

impl SqliteStore {
    /// Opens the database at `path`, and creates the file if it is missing. Its directory must exist.
    ///
    /// # Errors
    /// Returns [`StoreError::Unusable`] if the file cannot be created, read or written, or is not a database. The same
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
    /// Returns [`StoreError::Unusable`] if there is not enough memory, or no thread can be started.
    pub fn in_memory(options: SqliteOptions) -> Result<Self> {
        Self::start(Location::Memory, ":memory:".into(), options)
    }

    /// Returns the names of the tables that have rows.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub async fn tables_in_use(&self) -> Result<Vec<String>> {
        let read = |view: &View<'_>| {
            let mut tables = view.conn.prepare("SELECT name FROM sqlite_schema WHERE type = 'table'")?;
            let mut in_use = Vec::new();
            for name in tables.query_map((), |row| row.get::<_, String>(0))? {
                let name = name?;
                if view.conn.prepare(&format!("SELECT 1 FROM {name}"))?.exists(())? {
                    in_use.push(name);
                }
            }
            Ok(in_use)
        };
        self.read("tables_in_use", read).await
    }

    fn start(location: Location, name: Arc<str>, options: SqliteOptions) -> Result<Self> {
        let limit = options.busy_timeout;
        let event_log_size = options.event_log_size;
        let clock = options.clock.clone();
        let waiters = Arc::new(Waiters::default());
        let shared = matches!(location, Location::File(_));

        let writer_location = location.clone();
        let connection_options = options.clone();
        let open = Box::new(move |limit| connection::writer(&writer_location, &connection_options, limit));
        let writing = Opening::begin(&name, limit, open)?;

        let reader = if shared {
            let connection_options = options.clone();
            let open = Box::new(move |limit| connection::reader(&location, &connection_options, limit));
            let reader = Reader::start(Opening::begin(&name, limit, open)?, clock.clone());
            Some(reader.map_err(|error| no_thread(&name, &error))?)
        } else {
            None
        };

        let watch = ChangeDetector { waiters: Arc::clone(&waiters), shared, seen: None };
        let writer = WriterHandle::start(writing, move |database| Writer::new(database, clock, watch, event_log_size));
        let writer = writer.map_err(|error| no_thread(&name, &error))?;
        let unique_name = if shared { name.to_string() } else { format!("memory at {waiters:p}") };
        let location = StoreLocation { address: name.to_string(), unique_name, is_cluster: false };
        Ok(Self { inner: Arc::new(Inner { name, location, options, waiters, writer, reader }) })
    }

    /// Registers a waiting call until the guard is dropped. While calls are waiting, the writer checks for commits of
    /// other processes.
    fn watch(&self) -> Watcher<'_> {
        let watcher = self.inner.waiters.watch();
        if self.inner.reader.is_some() && !self.inner.waiters.is_checking() {
            // If the writer has ended, the next call returns the error.
            let _ = self.inner.writer.send(Message::Check);
        }
        watcher
    }

    /// Sends `work` to the writer thread. It runs even if the returned future is dropped.
    fn write<T: Send + 'static>(
        &self,
        operation: &'static str,
        work: impl Fn(&mut Txn<'_>) -> JobResult<T> + Send + 'static,
    ) -> Reply<'_, T> {
        self.send_write(operation, Box::new(move |txn| Ok(Box::new(work(txn)?)))).reply()
    }

    /// Writes a long list in transitions of [`BATCH`] items. All are sent to the writer at once, so they can share a
    /// commit.
    async fn write_batches<I, T, F>(&self, operation: &'static str, items: Vec<I>, work: F) -> Result<Vec<T>>
    where
        I: Send + 'static,
        T: Send + 'static,
        F: Fn(&mut Txn<'_>, &[I]) -> JobResult<Vec<T>> + Clone + Send + 'static,
    {
        let mut answers = Vec::with_capacity(items.len().div_ceil(BATCH));
        for batch in batches(items) {
            let work = work.clone();
            answers.push(self.write(operation, move |txn| work(txn, &batch)));
        }
        let mut all = Vec::new();
        for answer in answers {
            let outputs = answer.await?;
            if all.is_empty() {
                all = outputs;
            } else {
                all.extend(outputs);
            }
        }
        Ok(all)
    }

    fn read<T: Send + 'static>(
        &self,
        operation: &'static str,
        work: impl Fn(&View<'_>) -> JobResult<T> + Send + 'static,
    ) -> Reply<'_, T> {
        self.send_read(operation, Box::new(move |view| Ok(Box::new(work(view)?)))).reply()
    }

    fn send_write(&self, operation: &'static str, work: Write) -> Call<'_> {
        let (job, answer) = Job::new(operation, Arc::clone(&self.inner.name), work);
        // If the thread has ended, the job is dropped, which the caller notices.
        let _ = self.inner.writer.send(Message::Job(job));
        Call::new(&self.inner.name, operation, answer)
    }

    fn send_read(&self, operation: &'static str, work: Read) -> Call<'_> {
        let Some(reader) = &self.inner.reader else {
            return self.send_write(operation, Box::new(move |txn| work(&txn.view()?)));
        };
        let (reply, answer) = oneshot::channel();
        let name = Arc::clone(&self.inner.name);
        let job = Box::new(move |reader: Result<&Reader, &JobError>| {
            // The caller may have dropped the receiver.
            let value = reader
                .map_err(|fault| fault.to_error(operation, &name))
                .and_then(|reader| reader.view(work).map_err(|fault| fault.to_error(operation, &name)));
            let _ = reply.send(value);
        });
        let _ = reader.send(job);
        Call::new(&self.inner.name, operation, answer)
    }
}

fn no_thread(name: &str, error: &std::io::Error) -> StoreError {
    unusable(name, format!("a thread could not be started: {error}"))
}

fn batches<I>(items: Vec<I>) -> Vec<Vec<I>> {
    if items.len() <= BATCH {
        return if items.is_empty() { Vec::new() } else { vec![items] };
    }
    let mut items = items.into_iter();
    std::iter::from_fn(|| Some(items.by_ref().take(BATCH).collect::<Vec<_>>()).filter(|batch| !batch.is_empty()))
        .collect()
}

impl std::fmt::Debug for SqliteStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SqliteStore").field("path", &self.inner.name).finish_non_exhaustive()
    }
}
