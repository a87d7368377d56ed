//! Options of the Redis store.

use std::time::Duration;

use dtq_core::store::credentials::CredentialsProvider;

pub(super) const DEFAULT_PREFIX: &str = "dtq";

/// Options of a Redis or Valkey store, for [`Client::redis`].
///
/// ```
/// let options = dtq::RedisOptions::default().prefix("shop").event_log_size(10_000);
/// ```
///
/// [`Client::redis`]: https://docs.rs/dtq/latest/dtq/struct.Client.html#method.redis
#[derive(Debug, Clone)]
pub struct RedisOptions {
    pub(crate) prefix: String,
    pub(crate) response_timeout: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) event_log_size: u64,
    pub(crate) only_messages: bool,
    pub(crate) credentials: Option<CredentialsProvider>,
}

impl Default for RedisOptions {
    fn default() -> Self {
        Self {
            prefix: DEFAULT_PREFIX.to_owned(),
            response_timeout: Duration::from_secs(5),
            connect_timeout: Duration::from_secs(5),
            event_log_size: 4096,
            only_messages: false,
            credentials: None,
        }
    }
}

impl RedisOptions {
    /// Returns the default options.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the prefix of all keys. Deployments with different prefixes are independent. Default: `dtq`. The `prefix`
    /// option of the URL also sets it.
    #[must_use]
    pub fn prefix(self, prefix: impl Into<String>) -> Self {
        Self { prefix: prefix.into(), ..self }
    }

    /// Sets the maximum wait for a reply. For commands that block, it is added to their own time limit. Default: 5 s.
    #[must_use]
    pub fn response_timeout(self, response_timeout: Duration) -> Self {
        Self { response_timeout, ..self }
    }

    /// Sets the maximum wait for a connection. Default: 5 s.
    #[must_use]
    pub fn connect_timeout(self, connect_timeout: Duration) -> Self {
        Self { connect_timeout, ..self }
    }

    /// Sets the approximate maximum number of entries in each event log. An entry contains the events of one
    /// transition. Default: 4096.
    #[must_use]
    pub fn event_log_size(self, event_log_size: u64) -> Self {
        Self { event_log_size, ..self }
    }

    /// Skips the checks of the server's settings, for a server that has only the messages of other programs.
    #[must_use]
    #[doc(hidden)]
    pub fn only_messages(self) -> Self {
        Self { only_messages: true, ..self }
    }

    /// Sets a callback for the login of each new connection, in place of a password in the URL. Sentinels do not get
    /// these credentials. Default: none.
    #[must_use]
    pub fn credentials(self, credentials: CredentialsProvider) -> Self {
        Self { credentials: Some(credentials), ..self }
    }
}
