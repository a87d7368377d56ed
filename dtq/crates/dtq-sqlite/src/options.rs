//! Options of the embedded store.

use std::time::Duration;

use dtq_core::internal::clock::Clock;

/// When SQLite flushes a commit to disk, as set by `PRAGMA synchronous`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Synchronous {
    /// The store replies after the commit is on disk. A power loss loses no acknowledged call.
    #[default]
    Full,
    /// Commits are written to disk some time later. A crash of the process loses nothing; a power loss can lose the
    /// last commits.
    Normal,
}

/// Options of a SQLite store, for [`Client::sqlite`].
///
/// ```
/// let options = dtq::SqliteOptions::default().synchronous(dtq::Synchronous::Normal);
/// ```
///
/// # Files
///
/// On Windows, the URL is `sqlite:C:\data\dtq.db` or `sqlite:///C:/data/dtq.db`. dtq refuses to open another program's
/// database. If you delete, move or replace the file while a program has it open, that program's writes fail.
///
/// The store uses SQLite's write-ahead log, so `dtq.db-wal` and `dtq.db-shm` appear next to `dtq.db`. The log stays at
/// about 16 MB, but grows while another process keeps a read open. Workers delete expired records, and then shrink the
/// file. A worker treats a locked file or a full disk as an outage. Dashboard pages can wait for the write lock too.
///
/// Some versions of sqlx, Diesel and rusqlite select a SQLite before 3.51.3, which can lose commits if one connection
/// makes a checkpoint while another writes. dtq holds the write lock during its checkpoints, so the store is safe with
/// them. That does not cover your own database.
///
/// # Migrations
///
/// The first call on a file of an earlier format migrates it. The exceptions are `tasks --check`, and other
/// read-only commands while the file is in use, which ask for `store migrate` instead. The oldest format that dtq
/// migrates is 15.
///
/// A migration is one transaction, so the file is unchanged if the process is killed. The write-ahead log can grow to
/// the size of the `tasks` table.
///
/// [`Client::sqlite`]: https://docs.rs/dtq/latest/dtq/struct.Client.html#method.sqlite
#[derive(Debug, Clone)]
pub struct SqliteOptions {
    pub(crate) synchronous: Synchronous,
    pub(crate) busy_timeout: Duration,
    pub(crate) event_log_size: u64,
    pub(crate) clock: Clock,
}

impl Default for SqliteOptions {
    fn default() -> Self {
        Self {
            synchronous: Synchronous::default(),
            busy_timeout: Duration::from_secs(5),
            event_log_size: 100_000,
            clock: Clock::default(),
        }
    }
}

impl SqliteOptions {
    /// Returns the default options.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the durability of commits. Default: [`Synchronous::Full`].
    #[must_use]
    pub fn synchronous(self, synchronous: Synchronous) -> Self {
        Self { synchronous, ..self }
    }

    /// Sets how long a call waits for another process's write before it fails. Default: 5 seconds.
    #[must_use]
    pub fn busy_timeout(self, busy_timeout: Duration) -> Self {
        Self { busy_timeout, ..self }
    }

    /// Sets the approximate maximum number of events in each queue's event log. Default: 100,000.
    #[must_use]
    pub fn event_log_size(self, event_log_size: u64) -> Self {
        Self { event_log_size, ..self }
    }

    /// Sets the store's clock, for the project's own tests.
    #[must_use]
    #[doc(hidden)]
    pub fn clock(self, clock: Clock) -> Self {
        Self { clock, ..self }
    }
}
