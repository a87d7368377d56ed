//! Keys that prevent duplicate tasks: idempotency keys and unique keys.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::timestamp::as_millis;

/// The maximum length of a key in bytes. A key is any text.
pub const MAX_KEY_LEN: usize = 512;

/// An idempotency key, which makes it safe to repeat an enqueue. See
/// [`Call::idempotency_key`].
///
/// While the key's task is unfinished, another call with the key fails with
/// [`EnqueueError::InProgress`]. After its success, a call returns that task for as long as the key is remembered.
/// A call fails with another error if its arguments differ, or if the task has ended without success.
///
/// Keys belong to a queue and a task name: `order-17` of the task `charge` and `order-17` of the task `refund` are
/// different keys.
///
/// [`Call::idempotency_key`]: https://docs.rs/dtq/latest/dtq/struct.Call.html#method.idempotency_key
/// [`EnqueueError::InProgress`]: https://docs.rs/dtq/latest/dtq/enum.EnqueueError.html#variant.InProgress
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Idempotency {
    /// The key: any text of 1 to [`MAX_KEY_LEN`] bytes.
    pub key: String,
    /// How long the key is remembered after the end of its task.
    #[serde(rename = "keep_ms", with = "as_millis")]
    pub keep: Duration,
}

impl Idempotency {
    /// The default time for which a key is remembered: 24 hours.
    pub const DEFAULT_KEEP: Duration = Duration::from_secs(24 * 3600);

    /// Creates a key that is remembered for [`Idempotency::DEFAULT_KEEP`].
    pub fn new(key: impl Into<String>) -> Self {
        Self { key: key.into(), keep: Self::DEFAULT_KEEP }
    }

    /// Sets how long the key is remembered after its task finishes. It must not be zero; the default is 24 hours.
    pub fn keep(mut self, keep: Duration) -> Self {
        self.keep = keep;
        self
    }
}

/// A unique key, which combines the calls that ask for the same work. Keys belong to a queue and a task name:
/// `order-17` of the task `charge` and `order-17` of the task `ship` are different keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Unique {
    /// The key: any text of 1 to [`MAX_KEY_LEN`] bytes.
    pub key: String,
    /// How calls with the key are combined.
    pub mode: UniqueMode,
}

impl Unique {
    /// Creates a key.
    pub fn new(key: impl Into<String>, mode: UniqueMode) -> Self {
        Self { key: key.into(), mode }
    }
}

/// How calls with the same unique key are combined.
///
/// The first two modes merge a call into the pending task, and the last two skip the call. The two kinds are
/// independent: a call is never combined with a task that was enqueued with the other kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum UniqueMode {
    /// At most one task runs and at most one waits, and the latest call always runs last.
    ///
    /// The pending task takes the arguments of each new call, and keeps the higher priority, the earlier due time and
    /// the later expiry. If an attempt does not succeed while another task is pending, that task runs instead of a
    /// retry. The exception is a task with a checkpoint and the same arguments, which resumes.
    #[default]
    Latest,
    /// Like [`Latest`](Self::Latest), but each call postpones the pending task.
    #[non_exhaustive]
    Debounce {
        /// How long the task waits after each call, unless the call has a delay of its own.
        #[serde(rename = "wait_ms", with = "as_millis")]
        wait: Duration,
        /// How long it waits after the first call, at most.
        #[serde(rename = "max_wait_ms", with = "as_millis")]
        max_wait: Duration,
    },
    /// Calls are skipped until the task has finished, with or without success.
    UntilFinished,
    /// Calls are skipped for this long after the task was enqueued, or until it ends without success.
    #[serde(rename = "period_ms", with = "as_millis")]
    Period(Duration),
}

impl UniqueMode {
    /// Returns [`Debounce`](Self::Debounce) with the default `max_wait`, which is ten times `wait`.
    pub const fn debounce(wait: Duration) -> Self {
        Self::Debounce { wait, max_wait: wait.saturating_mul(10) }
    }

    /// Creates [`UniqueMode::Debounce`].
    pub const fn debounce_at_most(wait: Duration, max_wait: Duration) -> Self {
        Self::Debounce { wait, max_wait }
    }

    /// Returns true if a call changes the task that waits.
    #[doc(hidden)]
    pub fn merges_calls(self) -> bool {
        matches!(self, Self::Latest | Self::Debounce { .. })
    }
}

impl From<&str> for Idempotency {
    fn from(key: &str) -> Self {
        Self::new(key)
    }
}

impl From<String> for Idempotency {
    fn from(key: String) -> Self {
        Self::new(key)
    }
}
