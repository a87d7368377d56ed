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

/// Options of a SQLite store, for [`Client::sqlite`]. Each field has a setter with the same
/// name.
///
/// ```
/// let options = dtq::SqliteOptions::default().synchronous(dtq::Synchronous::Normal);
/// ```
///
/// [`Client::sqlite`]: https://docs.rs/dtq/latest/dtq/struct.Client.html#method.sqlite
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SqliteOptions {
    /// The durability of commits. Default: [`Synchronous::Full`].
    pub synchronous: Synchronous,
    /// How long a call waits for another process's write before it fails. Default: 5 seconds.
    pub busy_timeout: Duration,
    /// The approximate maximum number of events in the event log. Default: 100,000.
    pub event_log_size: u64,
    /// The store's clock. Default: the system clock.
    #[doc(hidden)]
    pub clock: Clock,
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
    /// Sets [`synchronous`](#structfield.synchronous).
    #[must_use]
    pub fn synchronous(self, synchronous: Synchronous) -> Self {
        Self { synchronous, ..self }
    }

    /// Sets [`busy_timeout`](#structfield.busy_timeout).
    #[must_use]
    pub fn busy_timeout(self, busy_timeout: Duration) -> Self {
        Self { busy_timeout, ..self }
    }

    /// Sets [`event_log_size`](#structfield.event_log_size).
    #[must_use]
    pub fn event_log_size(self, event_log_size: u64) -> Self {
        Self { event_log_size, ..self }
    }

    /// Sets the store's clock, for the project's own tests.
    #[doc(hidden)]
    #[must_use]
    pub fn clock(self, clock: Clock) -> Self {
        Self { clock, ..self }
    }
}
