//! Checks of tasks before they are sent.

use std::time::Duration;

use dtq_core::internal::clock::Clock;
use dtq_core::internal::codec;
use dtq_core::store::{BATCH, Store};
use dtq_core::types::{Delay, MAX_KEY_LEN, NewTask, OnDeadLetter, Policy, Timestamp, UniqueMode, check_task_name};

use super::EnqueueError;
use crate::task::config;

/// The start of the keys that identify who has submitted a task over HTTP. A key that is built from untrusted arguments
/// must not give a submitter access to the task, so no caller may choose such a key.
pub const RESERVED_KEY_PREFIX: &str = "dtq-submitter:";

/// The error message for arguments that are nested too deeply.
pub(crate) const TOO_DEEP: &str = "they are nested more than 127 levels deep, and no worker could decode them";

/// The limits that a client applies when it enqueues tasks.
///
/// Start with `ClientLimits::default()`, and pass the result to [`Client::with_limits`](crate::Client::with_limits).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClientLimits {
    /// The maximum size of the encoded arguments in bytes.
    pub max_payload: usize,
    /// The longest delay.
    pub max_delay: Duration,
    /// The time limit for enqueuing up to 128 tasks.
    pub enqueue_timeout: Duration,
}

impl Default for ClientLimits {
    fn default() -> Self {
        Self {
            max_payload: 1024 * 1024,
            max_delay: Duration::from_secs(366 * 24 * 3600),
            enqueue_timeout: Duration::from_secs(10),
        }
    }
}

impl ClientLimits {
    /// Returns the default limits.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the maximum size of the encoded arguments in bytes; 1 MiB by default.
    #[must_use]
    pub fn max_payload(mut self, bytes: usize) -> Self {
        self.max_payload = bytes;
        self
    }

    /// Sets the longest delay; 366 days by default.
    #[must_use]
    pub fn max_delay(mut self, delay: Duration) -> Self {
        self.max_delay = delay;
        self
    }

    /// Sets the time limit for enqueuing up to 128 tasks; 10 s by default. It grows in proportion for larger calls.
    /// When a store is unreachable, its own time limits usually end the call earlier.
    #[must_use]
    pub fn enqueue_timeout(mut self, timeout: Duration) -> Self {
        self.enqueue_timeout = timeout;
        self
    }

    /// Returns the time limit for enqueuing this many tasks.
    pub(super) fn time_for(&self, tasks: usize) -> Duration {
        let batches = tasks.div_ceil(BATCH).max(1);
        self.enqueue_timeout.saturating_mul(u32::try_from(batches).unwrap_or(u32::MAX))
    }

    /// Checks everything except [`check_timing`].
    pub(crate) fn check_storable(&self, task: &NewTask) -> Result<(), EnqueueError> {
        check_task_name(&task.task)?;
        check_policy(&task.task, &task.policy)?;
        let invalid = |option, rule| Err(EnqueueError::Invalid { task: task.task.clone(), option, rule });

        if let Some(key) = &task.idempotency {
            check_key(&task.task, "idempotency_key", &key.key)?;
            if key.keep.is_zero() {
                return invalid("idempotency_key", "its `keep` period must be longer than zero");
            }
        }
        if let Some(key) = &task.unique {
            check_key(&task.task, "unique", &key.key)?;
            if key.mode == UniqueMode::Period(Duration::ZERO) {
                return invalid("unique", "its period must be longer than zero");
            }
            if let UniqueMode::Debounce { wait, max_wait, .. } = key.mode
                && (wait.is_zero() || max_wait < wait)
            {
                return invalid(
                    "debounce",
                    "`wait` must be longer than zero, and `max_wait` must not be shorter than `wait`",
                );
            }
        }
        if let Some(group) = &task.group {
            check_key(&task.task, "group", group)?;
        }
        if let Some((option, rule)) = order_conflict(task) {
            return invalid(option, rule);
        }
        if let Some(rule) = task.metadata.validation_error() {
            return invalid("meta", rule);
        }
        if let Some(handler) = &task.on_failure {
            check_task_name(&handler.task)?;
            check_policy(&handler.task, &handler.policy)?;
        }

        if task.payload.len() > self.max_payload {
            return Err(EnqueueError::PayloadTooLarge { task: task.task.clone(), limit: self.max_payload });
        }
        if is_too_deep(&task.payload) {
            return Err(EnqueueError::Unencodable { task: task.task.clone(), detail: TOO_DEEP.into() });
        }
        match task.effective_delay() {
            // `max_delay` does not apply to instants: checking it would need the client's clock.
            Delay::At(at) if at > Timestamp::NEVER => invalid("at", "it is later than the year 5138"),
            Delay::After(delay) if delay > self.max_delay => {
                Err(EnqueueError::DelayTooLong { task: task.task.clone(), delay, limit: self.max_delay })
            }
            _ => Ok(()),
        }
    }

    /// Checks that a task is valid and within the limits.
    #[doc(hidden)]
    pub fn check(&self, task: &NewTask) -> Result<(), EnqueueError> {
        self.check_storable(task)?;
        check_timing(task)
    }
}

/// Returns the error for a call whose `option` makes it wait for longer than its time to live.
pub(crate) fn expires_first(task: &NewTask, option: &'static str) -> EnqueueError {
    let rule =
        "the task would expire before it is due: shorten the delay, or raise the `ttl`, which counts from the enqueue";
    conflict_with_ttl(task, option, rule)
}

/// Returns the error for a call that does not fit its time to live. It names the setting, if that is the cause.
pub(super) fn conflict_with_ttl(task: &NewTask, option: &'static str, rule: &'static str) -> EnqueueError {
    let error = EnqueueError::Invalid { task: task.task.clone(), option, rule };
    let is_inherited = task.own_options.is_some_and(|own| !own.ttl);
    match config::cite(&task.task, "ttl") {
        Some(setting) if is_inherited => EnqueueError::InvalidConfig(format!("{error}{setting}")),
        _ => error,
    }
}

/// Rejects an `at` beyond the `ttl`. The store's clock decides, but is read only if the client's clock finds one.
pub(super) async fn check_due_times(store: &dyn Store, tasks: &[NewTask]) -> Result<(), EnqueueError> {
    let first_expiring = |now| tasks.iter().enumerate().find(|(_, task)| task.expires_before_start(now));
    if first_expiring(Clock::System.now()).is_none() {
        return Ok(());
    }
    let now = store.now().await.map_err(|cause| EnqueueError::Store { tasks: tasks.len(), cause })?;
    let Some((index, task)) = first_expiring(now) else { return Ok(()) };
    Err(expires_first(task, "at").of_many(index, tasks.len()))
}

/// Rejects a `delay` or `debounce` that is not shorter than the `ttl`. For an `at`, that comparison needs the store's
/// clock: see [`check_due_times`].
pub(crate) fn check_timing(task: &NewTask) -> Result<(), EnqueueError> {
    match (task.effective_delay(), task.policy.ttl) {
        (Delay::After(delay), Some(ttl)) if delay >= ttl => {
            Err(expires_first(task, if task.delay == Delay::None { "debounce" } else { "delay" }))
        }
        _ => Ok(()),
    }
}

/// Returns an option of an ordered task that contradicts its order, and the rule.
fn order_conflict(task: &NewTask) -> Option<(&'static str, &'static str)> {
    let on_dead_letter = task.ordered?;
    if task.group.is_none() {
        Some(("ordered", "tasks are ordered within a group: give the task a group"))
    } else if task.merge_key().is_some() {
        Some(("unique", "an ordered task cannot be changed by a later call: set `unique_mode` to `until_finished`"))
    } else if task.delay != Delay::None {
        Some(("delay", "a delayed task would block its whole ordered group: delay another task that enqueues this one"))
    } else if on_dead_letter == OnDeadLetter::Hold && !task.policy.dead_letter {
        Some(("dead_letter", "only a dead letter can hold an ordered group: keep dead letters, or release the group"))
    } else {
        None
    }
}

/// Returns true when an argument in this JSON object is nested too deeply to be decoded.
pub(crate) fn is_too_deep(payload: &[u8]) -> bool {
    // The object that contains the arguments adds one level.
    codec::is_deeper_than(payload, codec::MAX_DEPTH + 1)
}

/// Returns true if a key or a group is neither empty nor too long.
pub(crate) fn has_valid_key_length(key: &str) -> bool {
    (1..=MAX_KEY_LEN).contains(&key.len())
}

fn check_policy(task: &str, policy: &Policy) -> Result<(), EnqueueError> {
    let invalid = |option, rule| Err(EnqueueError::Invalid { task: task.to_owned(), option, rule });
    if policy.max_attempts == Some(0) {
        return invalid("max_attempts", "it must be at least 1");
    }
    if policy.max_crashes == 0 {
        return invalid("max_crashes", "it must be at least 1");
    }
    Ok(())
}

fn check_key(task: &str, option: &'static str, key: &str) -> Result<(), EnqueueError> {
    let invalid = |rule| Err(EnqueueError::Invalid { task: task.to_owned(), option, rule });
    if key.is_empty() {
        return invalid("the key is empty, or an argument in it is a secret or could not be formatted");
    }
    if key.len() > MAX_KEY_LEN {
        return Err(EnqueueError::KeyTooLong { task: task.to_owned(), option, size: key.len(), limit: MAX_KEY_LEN });
    }
    if key.starts_with(RESERVED_KEY_PREFIX) {
        return invalid("keys that start with `dtq-submitter:` are reserved");
    }
    Ok(())
}
