//! Keys that prevent duplicate tasks: idempotency keys and unique keys.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::NonExhaustive;
use super::timestamp::as_millis;

/// The maximum length of a key in bytes. A key is any text.
pub const MAX_KEY_LEN: usize = 512;

/// An idempotency key, which makes it safe to repeat an enqueue. See
/// [`Call::idempotency_key`].
///
/// While the key's task is unfinished, another call with the key fails with
/// [`EnqueueError::InProgress`]. Afterwards, a call returns the finished task for as
/// long as the key is remembered.
///
/// Keys belong to a queue and a task name: `order-17` of the task `charge` and `order-17` of the task `refund` are
/// different keys.
///
/// [`Call::idempotency_key`]: https://docs.rs/dtq/latest/dtq/struct.Call.html#method.idempotency_key
/// [`EnqueueError::InProgress`]: https://docs.rs/dtq/latest/dtq/enum.EnqueueError.html#variant.InProgress
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Idempotency {
    /// The key: any text of 1 to [`MAX_KEY_LEN`] bytes.
    pub key: String,
    /// How long the key is remembered after the end of its task.
    #[serde(rename = "keep_ms", with = "as_millis")]
    pub keep: Duration,
    #[doc(hidden)]
    #[serde(skip)]
    pub _non_exhaustive: NonExhaustive,
}

impl Idempotency {
    /// The default time for which a key is remembered: 24 hours.
    pub const DEFAULT_KEEP: Duration = Duration::from_secs(24 * 3600);

    /// Creates a key that is remembered for [`Idempotency::DEFAULT_KEEP`].
    pub fn new(key: impl Into<String>) -> Self {
        Self { key: key.into(), keep: Self::DEFAULT_KEEP, _non_exhaustive: NonExhaustive }
    }

    /// Sets how long the key is remembered after its task finishes. It must not be zero; the default is 24 hours.
    pub fn keep(mut self, keep: Duration) -> Self {
        self.keep = keep;
        self
    }
}

/// A unique key, which only one task at a time can hold. Keys belong to a queue and a task name: `order-17` of the task
/// `charge` and `order-17` of the task `ship` are different keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Unique {
    /// The key: any text of 1 to [`MAX_KEY_LEN`] bytes.
    pub key: String,
    /// How long a task holds the key.
    pub until: Until,
    /// What happens to a call while another task holds the key.
    pub on_conflict: OnConflict,
    #[doc(hidden)]
    #[serde(skip)]
    pub _non_exhaustive: NonExhaustive,
}

impl Unique {
    /// Returns true if a conflict changes the task that holds the key.
    #[doc(hidden)]
    pub fn merges_calls(&self) -> bool {
        !matches!(self.on_conflict, OnConflict::Skip | OnConflict::Error)
    }

    /// Creates a key that a task holds until it is finished. Meanwhile other calls with the key are skipped.
    pub fn new(key: impl Into<String>) -> Self {
        Self {
            key: key.into(),
            until: Until::default(),
            on_conflict: OnConflict::default(),
            _non_exhaustive: NonExhaustive,
        }
    }

    /// Sets how long a task holds the key.
    pub fn until(mut self, until: Until) -> Self {
        self.until = until;
        self
    }

    /// Debounces the task: it starts once no call has arrived for `wait`, but at most `max_wait` after the first call.
    ///
    /// It runs with the arguments of the last call.
    pub fn debounce(self, wait: Duration, max_wait: Duration) -> Self {
        self.until(Until::Started).on_conflict(OnConflict::Debounce { wait, max_wait })
    }

    /// Sets what happens to a call while another task holds the key.
    pub fn on_conflict(mut self, on_conflict: OnConflict) -> Self {
        self.on_conflict = on_conflict;
        self
    }
}

/// How long a task holds its unique key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Until {
    /// Until its first attempt starts, or until it ends before that. Calls from then on create another task. A retry, a
    /// snooze or a release does not take the key back: another task may hold it.
    Started,
    /// Until it is finished, with or without success. It also holds the key while it waits for a retry.
    #[default]
    Finished,
    /// For this long after it was enqueued, even if it succeeds earlier. The key is released earlier when the task ends
    /// without success.
    #[serde(rename = "period_ms", with = "as_millis")]
    Period(Duration),
}

/// What happens to a call while another task holds its unique key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnConflict {
    /// Nothing changes. The call returns the task that holds the key.
    #[default]
    Skip,
    /// The task that holds the key gets the arguments, group and time to live of the call, and the longer retention. It
    /// keeps its id and due time, and its position unless the group changes. The call is refused when that task is
    /// running or finished.
    Replace,
    /// The task that holds the key gets the due time and time to live of the call, and the longer retention. It keeps
    /// its arguments. The call is refused when that task is running or finished.
    Reschedule,
    /// The call is refused.
    Error,
    /// The task that holds the key gets the new arguments and waits again, see [`Unique::debounce`].
    Debounce {
        /// How long the task waits after each call, unless the call has a delay of its own.
        #[serde(rename = "wait_ms", with = "as_millis")]
        wait: Duration,
        /// How long it waits after the first call, at most.
        #[serde(rename = "max_wait_ms", with = "as_millis")]
        max_wait: Duration,
    },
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

impl From<&str> for Unique {
    fn from(key: &str) -> Self {
        Self::new(key)
    }
}

impl From<String> for Unique {
    fn from(key: String) -> Self {
        Self::new(key)
    }
}
