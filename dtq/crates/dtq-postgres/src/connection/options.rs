//! Options of the Postgres store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use dtq_core::internal::clock::Clock;

/// Options of a Postgres store, for [`Client::postgres`]. A URL parameter with the same name overrides each of them.
///
/// ```
/// let options = dtq::PostgresOptions::default().schema("billing_tasks").pool_size(3);
/// ```
///
/// [`Client::postgres`]: https://docs.rs/dtq/latest/dtq/struct.Client.html#method.postgres
#[derive(Debug, Clone)]
pub struct PostgresOptions {
    #[doc(hidden)]
    pub schema: String,
    #[doc(hidden)]
    pub pool_size: usize,
    #[doc(hidden)]
    pub connect_timeout: Duration,
    #[doc(hidden)]
    pub response_timeout: Duration,
    #[doc(hidden)]
    pub stall_timeout: Duration,
    #[doc(hidden)]
    pub poll_interval: Duration,
    #[doc(hidden)]
    pub event_log_size: u64,
    #[doc(hidden)]
    pub separate_outbox: bool,
    /// Selects [`PostgresStore`](crate::PostgresStore) instead of the engine in `dtq-sql`.
    #[doc(hidden)]
    pub native: bool,
    #[doc(hidden)]
    pub round_trips: Arc<AtomicUsize>,
    #[doc(hidden)]
    pub is_busy: Arc<AtomicBool>,
    #[doc(hidden)]
    pub clock: Clock,
}

impl Default for PostgresOptions {
    fn default() -> Self {
        Self {
            schema: "dtq".to_owned(),
            pool_size: 5,
            connect_timeout: Duration::from_secs(5),
            response_timeout: Duration::from_secs(5),
            stall_timeout: Duration::from_secs(2),
            poll_interval: Duration::from_secs(1),
            event_log_size: 100_000,
            separate_outbox: false,
            native: false,
            round_trips: Arc::default(),
            is_busy: Arc::default(),
            clock: Clock::default(),
        }
    }
}

impl PostgresOptions {
    /// Returns the default options.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the schema of dtq's tables. Each application needs its own, with no other tables in it. The name has up to 59
    /// lowercase letters, digits and underscores. It must not precede another schema in a search path, as the name of a role does
    /// by default. Default: `dtq`.
    #[must_use]
    pub fn schema(self, schema: impl Into<String>) -> Self {
        Self { schema: schema.into(), ..self }
    }

    /// Sets the maximum number of connections for calls, at least 2. A process that waits for tasks or results has one more, for
    /// notifications. Default: 5.
    #[must_use]
    pub fn pool_size(self, pool_size: usize) -> Self {
        Self { pool_size, ..self }
    }

    /// Sets how long connecting to one host may take. Default: 5 seconds.
    #[must_use]
    pub fn connect_timeout(self, connect_timeout: Duration) -> Self {
        Self { connect_timeout, ..self }
    }

    /// Sets how long the reply to a statement may take, including the wait for a queue's lock. Default: 5 seconds.
    #[must_use]
    pub fn response_timeout(self, response_timeout: Duration) -> Self {
        Self { response_timeout, ..self }
    }

    /// Sets how long a process may stall within a transaction before it is ended. A frozen process blocks its queue for about this
    /// long. Use the same value in all programs, because the lowest one may apply to the others. Default: 2 seconds.
    #[must_use]
    pub fn stall_timeout(self, stall_timeout: Duration) -> Self {
        Self { stall_timeout, ..self }
    }

    /// Sets how often a waiting call checks the store if it gets no notifications, such as behind a pooler. Default: 1 second.
    #[must_use]
    pub fn poll_interval(self, poll_interval: Duration) -> Self {
        Self { poll_interval, ..self }
    }

    /// Sets the approximate maximum number of events in each queue's event log. Default: 100,000.
    #[must_use]
    pub fn event_log_size(self, event_log_size: u64) -> Self {
        Self { event_log_size, ..self }
    }

    /// Makes `in_transaction` and `first_time` use tables that you create, as with the other stores, instead of those in the store's
    /// schema. Set this if the application has another database than the store. Default: false.
    #[must_use]
    pub fn separate_outbox(self, separate_outbox: bool) -> Self {
        Self { separate_outbox, ..self }
    }

    /// Counts the round trips for which callers wait, for the project's own tests. A connection needs more when it prepares a new statement.
    #[doc(hidden)]
    #[must_use]
    pub fn count_round_trips(self, round_trips: Arc<AtomicUsize>) -> Self {
        Self { round_trips, ..self }
    }

    /// Sets a flag while any call is waiting or running, for the project's own tests.
    #[doc(hidden)]
    #[must_use]
    pub fn report_activity(self, is_busy: Arc<AtomicBool>) -> Self {
        Self { is_busy, ..self }
    }

    /// Replaces the server's clock, for the project's own tests.
    #[doc(hidden)]
    #[must_use]
    pub fn clock(self, clock: Clock) -> Self {
        Self { clock, ..self }
    }
}
