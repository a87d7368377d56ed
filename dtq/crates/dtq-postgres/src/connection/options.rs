//! Options of the Postgres store.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use dtq_core::internal::clock::Clock;
use dtq_core::store::credentials::CredentialsProvider;

/// Options of a Postgres store, for [`Client::postgres`]. A URL parameter with the same name overrides each of them.
///
/// ```
/// let options = dtq::PostgresOptions::default().schema("billing_tasks").pool_size(3);
/// ```
///
/// [`Client::postgres`]: https://docs.rs/dtq/latest/dtq/struct.Client.html#method.postgres
#[derive(Debug, Clone)]
pub struct PostgresOptions {
    pub(crate) schema: String,
    pub(crate) pool_size: usize,
    pub(crate) connect_timeout: Duration,
    pub(crate) response_timeout: Duration,
    pub(crate) credentials: Option<CredentialsProvider>,
    pub(crate) poll_interval: Duration,
    pub(crate) event_log_size: u64,
    pub(crate) counts: Arc<CallCounts>,
    pub(crate) clock: Clock,
}

/// The calls of a store.
#[derive(Debug, Default)]
pub struct CallCounts {
    /// How many have begun. Each is one statement.
    pub total: AtomicUsize,
    /// How many have not ended.
    pub in_flight: AtomicUsize,
}

impl Default for PostgresOptions {
    fn default() -> Self {
        Self {
            schema: "dtq".to_owned(),
            pool_size: 5,
            connect_timeout: Duration::from_secs(5),
            response_timeout: Duration::from_secs(5),
            credentials: None,
            poll_interval: Duration::from_secs(1),
            event_log_size: 100_000,
            counts: Arc::default(),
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

    /// Sets the schema of dtq's tables. Each application needs its own, with no other tables in it. The name has up to
    /// 59 lowercase letters, digits and underscores. It must not precede another schema in a search path, as the name
    /// of a role does by default. Default: `dtq`.
    #[must_use]
    pub fn schema(self, schema: impl Into<String>) -> Self {
        Self { schema: schema.into(), ..self }
    }

    /// Sets the maximum number of connections for calls, at least 2. A process that waits for tasks or results has one
    /// more, for notifications. Default: 5.
    #[must_use]
    pub fn pool_size(self, pool_size: usize) -> Self {
        Self { pool_size, ..self }
    }

    /// Sets how long connecting to one host may take. Default: 5 seconds.
    #[must_use]
    pub fn connect_timeout(self, connect_timeout: Duration) -> Self {
        Self { connect_timeout, ..self }
    }

    /// Sets how long the server may be silent during a call, including the wait for a lock. Default: 5 seconds.
    #[must_use]
    pub fn response_timeout(self, response_timeout: Duration) -> Self {
        Self { response_timeout, ..self }
    }

    /// Sets a callback that returns the login for each new connection, for passwords and tokens that change. The URL
    /// must then have no `password_file`. Default: the login of the URL.
    #[must_use]
    pub fn credentials(self, credentials: CredentialsProvider) -> Self {
        Self { credentials: Some(credentials), ..self }
    }

    /// Sets how often a waiting call checks the store if it gets no notifications, such as behind a pooler. Default: 1
    /// second.
    #[must_use]
    pub fn poll_interval(self, poll_interval: Duration) -> Self {
        Self { poll_interval, ..self }
    }

    /// Sets the approximate maximum number of events in each queue's event log. Default: 100,000.
    #[must_use]
    pub fn event_log_size(self, event_log_size: u64) -> Self {
        Self { event_log_size, ..self }
    }

    /// Counts the calls, for the project's own tests.
    #[must_use]
    #[doc(hidden)]
    pub fn count_calls(self, counts: Arc<CallCounts>) -> Self {
        Self { counts, ..self }
    }

    /// Replaces the server's clock, for the project's own tests.
    #[must_use]
    #[doc(hidden)]
    pub fn clock(self, clock: Clock) -> Self {
        Self { clock, ..self }
    }
}
