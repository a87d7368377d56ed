//! Keys that prevent duplicate tasks: idempotency keys and unique keys.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::timestamp::as_millis;

/// The maximum length of a key in bytes. A key is any text.
pub const MAX_KEY_LEN: usize = 512;

/// The hashes by which a call is compared with the task that has its key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct PayloadHashes {
    /// The one that is stored with a new task.
    pub own: u64,
    /// Those that an equal call may have stored earlier, for example with another encryption key.
    pub others: Vec<u64>,
}

impl PayloadHashes {
    /// Returns true if a task with this hash has the same arguments.
    pub fn matches(&self, stored: u64) -> bool {
        self.all().any(|hash| hash == stored)
    }

    /// Returns its own hash, and then the others.
    pub fn all(&self) -> impl Iterator<Item = u64> {
        std::iter::once(self.own).chain(self.others.iter().copied())
    }

    /// Also accepts the hashes of another form of the call.
    pub fn or(mut self, form: &Self) -> Self {
        for hash in form.all() {
            if !self.matches(hash) {
                self.others.push(hash);
            }
        }
        self
    }
}

/// An idempotency key, which makes it safe to repeat an enqueue. See
/// [`Call::idempotency_key`].
///
/// The same call with the key returns that task, while it is unfinished and after its success. A call fails if its
/// arguments differ, if the task is being cancelled, or if it has ended without success and the call does not
/// [replace] it.
///
/// Keys belong to a queue and a task name: `order-17` of the task `charge` and `order-17` of the task `refund` are
/// different keys.
///
/// # Comparing arguments
/// Arguments are compared by value. A `null` field and an `#[arg(default)]` at its default equal a missing one.
/// Metadata and arguments with `#[arg(compare = false)]` are ignored, and so is the order of a set. Only the types show
/// which array is a set, so SQL and the standalone command must sort its items by their JSON text.
///
/// Secrets are compared by an HMAC under the encryption key, for as long as the caller's key ring has that key.
///
/// A workflow that has continued as new is compared by its first arguments, unless a requeue has given it others.
///
/// # Calls without a caller
/// A row of an outbox, a call whose transaction has committed, and a workflow's detached task have no caller left that
/// could get an error. If the key's task has other arguments or has ended without success, such a call becomes a dead
/// letter, which you can requeue by its id to run it anyway.
///
/// # When a key is taken or released
/// If a call also has a unique key, the idempotency key is checked first. A call that is then skipped because of its
/// unique key does not take the idempotency key.
///
/// A key never expires while its task is unfinished or a dead letter. If the task's record is deleted, the key is free
/// for the next call. A step that its workflow cancels releases its key at once, unless it is a child workflow in which
/// a compensation has run, at any depth.
///
/// [`Call::idempotency_key`]: https://docs.rs/dtq/latest/dtq/struct.Call.html#method.idempotency_key
/// [replace]: https://docs.rs/dtq/latest/dtq/struct.Call.html#method.replace_failed
#[derive(Debug, Clone, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Idempotency {
    /// The key: any text of 1 to [`MAX_KEY_LEN`] bytes.
    pub key: String,
    /// How long the key is remembered after the end of its task.
    #[serde(rename = "keep_ms", with = "as_millis")]
    pub keep: Duration,
    /// True after [`Idempotency::keep`], even with the default time.
    #[serde(skip)]
    is_keep_set: bool,
}

impl PartialEq for Idempotency {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key && self.keep == other.keep
    }
}

impl Idempotency {
    /// The default time for which a key is remembered: 24 hours.
    pub const DEFAULT_KEEP: Duration = Duration::from_secs(24 * 3600);

    /// Creates a key that is remembered for the `keep` in the task's attribute, or else for
    /// [`Idempotency::DEFAULT_KEEP`].
    pub fn new(key: impl Into<String>) -> Self {
        Self { key: key.into(), keep: Self::DEFAULT_KEEP, is_keep_set: false }
    }

    /// Sets how long the key is remembered after its task finishes. It must not be zero; the default is 24 hours.
    pub fn keep(self, keep: Duration) -> Self {
        Self { keep, is_keep_set: true, ..self }
    }

    /// Sets that time, unless the key has its own.
    #[doc(hidden)]
    pub fn or_keep(self, keep: Duration) -> Self {
        if self.is_keep_set || self.keep != Self::DEFAULT_KEEP { self } else { self.keep(keep) }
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
///
/// So if a deployment adds `until` or `period` to `unique`, or removes it, a key can have two tasks for a while.
///
/// # Merging a call
/// The pending task may be queued, delayed, retrying or waiting. It keeps its id, and the call returns a handle to it.
/// It also keeps its place in the queue, unless its priority or group changes.
///
/// - The call replaces its arguments, group, metadata, `timeout`, `max_crashes`, `dead_letter` and `on_failure`.
/// - The higher priority, the longer `retention` and the `ttl` that ends later apply.
/// - The earlier due time applies, unless the call sets a future time with `at`. So a call with `at` reschedules the
///   work whether the old task is waiting, running or finished, and also in a transaction.
/// - The task gets all of its attempts again. If it has used 4 of 30, its limit becomes 34.
/// - The call's idempotency key refers to the task, and its `keep` time counts from the call.
///
/// A retrying task keeps its backoff if the arguments are the same. If they differ or contain secrets, the retry may
/// succeed, so it waits at most a minute.
///
/// If the task has a checkpoint, a call with different arguments makes it start over. With the same arguments, it
/// continues from its checkpoint, and the call creates a second task that runs afterwards. Further calls update both
/// tasks.
///
/// # Superseded tasks
/// A call during a run creates a second task, which is `waiting` until the run has ended. If the first task then fails,
/// snoozes, crashes or is returned at a shutdown, it is *superseded*: it ends as `cancelled`, and its record names the
/// second task. It leaves no dead letter and triggers no `on_failure` task. But a task that reaches `max_crashes`
/// becomes a dead letter instead.
///
/// The second task continues the backoff and the counts of attempts and crashes, and `Handle::result` waits for it. A
/// time that was set with `at` still applies.
///
/// # Skipping a call
/// A skipped call stores nothing, and returns a handle to the existing task with `is_duplicate()` true. If the
/// arguments differ, `payload_differs()` is true too. A task cannot enqueue itself with a key that it still owns, so it
/// snoozes to run again.
///
/// In these modes, a task releases its key as soon as its cancellation is requested, so a new task may start before it
/// has stopped. A workflow keeps the key until it has undone its steps, and direct calls fail with
/// `EnqueueError::BeingCancelled` meanwhile. If calls are merged, or with `until` in a transaction, the new task waits
/// for the old one.
///
/// # Workflows
/// A step must get the result of the exact call that it made, so a task that merges calls cannot be a step. Start it
/// with `Flow::enqueue`, or skip calls instead.
///
/// A workflow can itself be unique. Until it starts, calls are merged into it, and it keeps the signals that it has
/// received. After that it counts as running until it ends. A workflow that has started or has a signal is never
/// superseded, so the next workflow with its key waits until it has finished.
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
    /// Like [`Latest`](Self::Latest), but each call postpones the pending task, unless that is waiting for a retry. Its
    /// time to live counts from the last call.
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
