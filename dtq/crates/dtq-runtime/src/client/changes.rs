//! Changes the options of tasks that are waiting to run.

use std::time::Duration;

use dtq_core::store::{ActionOutcome, CheckedChanges, StoreError};
use dtq_core::types::{Delay, Priority, Timestamp, millis};

use super::overrides::Overrides;
use super::{ActionCall, Client, Handle, KeyLookup};
use crate::task::definition::Task;

/// The longest time to live or retention that a change can set. Every store keeps it exactly.
const LONGEST: Duration = Duration::from_secs(100 * 366 * 24 * 3600);

/// New options for tasks that are waiting to run: see [`Client::change`] and
/// [`Tasks::change`](crate::admin::Tasks::change). A task keeps the options that are not set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[must_use = "pass the changes to `change`"]
pub struct TaskChanges {
    priority: Option<u8>,
    due: Delay,
    max_attempts: Option<u32>,
    max_crashes: Option<u32>,
    ttl: Option<Duration>,
    retention: Option<Duration>,
    dead_letter: bool,
}

impl TaskChanges {
    /// Creates an empty set of changes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the priority, from 0 (lowest) to 9 (highest).
    pub fn priority(self, level: u8) -> Self {
        Self { priority: Some(level), ..self }
    }

    /// Makes the task due this long after the change, by the store's clock. This replaces [`TaskChanges::at`].
    ///
    /// The delay can be at most [`ClientLimits::max_delay`](crate::ClientLimits::max_delay), 366 days by default.
    pub fn delay(self, delay: Duration) -> Self {
        Self { due: Delay::After(delay), ..self }
    }

    /// Makes the task due at an instant of the store's clock, or at once if that has passed. This replaces
    /// [`TaskChanges::delay`].
    pub fn at(self, instant: impl Into<Timestamp>) -> Self {
        Self { due: Delay::At(instant.into()), ..self }
    }

    /// Sets the maximum number of attempts, including those that the task has used: at least 1, or
    /// [`UNLIMITED_ATTEMPTS`](crate::UNLIMITED_ATTEMPTS).
    pub fn max_attempts(self, attempts: u32) -> Self {
        Self { max_attempts: Some(attempts), ..self }
    }

    /// Sets how many attempts may lose their worker, including those that already have: at least 1.
    pub fn max_crashes(self, crashes: u32) -> Self {
        Self { max_crashes: Some(crashes), ..self }
    }

    /// Extends the time to live to at least `ttl`. It still counts from the enqueue, or from the latest merged call.
    ///
    /// This also saves a task whose time to live has ended, unless a worker has already marked it as expired.
    pub fn extend_ttl(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    /// Keeps the finished task for at least this long.
    pub fn extend_retention(self, retention: Duration) -> Self {
        Self { retention: Some(retention), ..self }
    }

    /// Makes the task a dead letter if it fails permanently. A step of a workflow cannot become one.
    pub fn dead_letter(self) -> Self {
        Self { dead_letter: true, ..self }
    }

    pub(crate) fn check(self, client: &Client) -> Result<CheckedChanges, InvalidChanges> {
        let Self { priority, due, max_attempts, max_crashes, ttl, retention, dead_letter } = self;
        let invalid = |message: &str| Err(InvalidChanges(message.to_owned()));
        if self == Self::new() {
            return invalid("there is nothing to change: give at least one option, such as a priority or a delay");
        }
        if max_attempts == Some(0) || max_crashes == Some(0) {
            return invalid("the maximum number of attempts or crashes must be at least 1");
        }
        if ttl.max(retention) > Some(LONGEST) {
            return invalid("a ttl or a retention can be at most 100 years");
        }
        let max_delay = client.limits().max_delay;
        match due {
            Delay::At(at) if at >= Timestamp::NEVER => return invalid("the due time must be before the year 5138"),
            Delay::After(delay) if delay > max_delay => {
                let seconds = max_delay.as_secs();
                return invalid(&format!(
                    "the delay is longer than the limit of {seconds} s: shorten it, or give a time instead"
                ));
            }
            _ => {}
        }
        let priority = priority.map(Priority::new).transpose().map_err(|error| InvalidChanges(error.to_string()))?;
        // The stores count whole milliseconds, and a bulk change compares their times with these.
        let whole_millis = |duration| Duration::from_millis(millis(duration));
        let due = due.duration().map(whole_millis).map_or(due, Delay::After);
        let (ttl, retention) = (ttl.map(whole_millis), retention.map(whole_millis));
        Ok(CheckedChanges { priority, due, max_attempts, max_crashes, ttl, retention, dead_letter })
    }
}

impl Overrides {
    /// Checks the options of a change that a front end has parsed.
    pub fn to_changes(&self, client: &Client) -> Result<CheckedChanges, InvalidChanges> {
        let Self { priority, delay: due, max_attempts, max_crashes, ttl, retention, dead_letter, .. } = *self;
        if dead_letter == Some(false) {
            return Err(InvalidChanges(
                "a change can only turn dead letters on: purge those that you do not need".into(),
            ));
        }
        let dead_letter = dead_letter.is_some();
        TaskChanges { priority, due, max_attempts, max_crashes, ttl, retention, dead_letter }.check(client)
    }
}

/// The error for [`TaskChanges`] that have no option, or one that is out of range. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidChanges(String);

/// The error returned by [`Client::change`].
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// The changes are invalid.
    #[error(transparent)]
    InvalidChanges(#[from] InvalidChanges),
    /// The store failed. The task may have been changed, and the call is safe to repeat.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl<T> Handle<T> {
    /// Changes the task if it is waiting to run. See [`Client::change`].
    pub fn change(
        &self,
        changes: TaskChanges,
        reason: impl Into<String>,
    ) -> ActionCall<Result<ActionOutcome, ChangeError>> {
        self.client().change(self.id(), changes, reason)
    }
}

impl<T: Task> KeyLookup<T> {
    /// Changes the task with this key if it is waiting to run. See [`Client::change`]. The outcome is
    /// [`ActionOutcome::NotFound`] if no task has the key.
    pub fn change(
        self,
        changes: TaskChanges,
        reason: impl Into<String>,
    ) -> ActionCall<Result<ActionOutcome, ChangeError>> {
        let query = self.query().clone();
        ActionCall::change(query.targets(), changes, reason.into(), |reason| async move {
            match query.start().await?.first() {
                Some(task) => task.change(changes, reason).await,
                None => Ok(ActionOutcome::NotFound),
            }
        })
    }
}
