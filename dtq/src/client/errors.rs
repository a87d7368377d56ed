//! Errors of a client's calls.

use std::sync::Arc;
use std::time::Duration;

use crate::store::StoreError;
use crate::types::{DatabaseError, ErrorKind, Failure, NameError, QueueName, Status, TaskId};

/// An error of an enqueue call. [`EnqueueError::Store`], [`EnqueueError::InProgress`], [`EnqueueError::Unique`] and
/// [`EnqueueError::QueueFull`] come from the store, and [`EnqueueError::Database`] from the application's database.
/// For all others nothing was sent.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum EnqueueError {
    /// A queue or task name breaks the rules.
    #[error(transparent)]
    Name(#[from] NameError),
    /// An option has an invalid value.
    #[error("task {task:?}: {option} is invalid: {rule}")]
    Invalid {
        /// The task.
        task: String,
        /// The option.
        option: &'static str,
        /// The rule.
        rule: &'static str,
    },
    /// The encoded arguments are too large.
    #[error(
        "task {task:?}: its arguments take more than {limit} bytes, the limit; store large data elsewhere and pass a \
         reference, or raise ClientLimits::max_payload"
    )]
    PayloadTooLarge {
        /// The task.
        task: String,
        /// Bytes.
        limit: usize,
    },
    /// A key is too long.
    #[error("task {task:?}: {option} has {size} bytes, the limit is {limit}; build it from ids, or use a hash")]
    KeyTooLong {
        /// The task.
        task: String,
        /// The option that gives the key.
        option: &'static str,
        /// Bytes.
        size: usize,
        /// Bytes.
        limit: usize,
    },
    /// The delay is too long.
    #[error(
        "task {task:?}: a delay of {} is longer than the limit of {} (ClientLimits::max_delay)",
        days(*.delay), days(*.limit)
    )]
    DelayTooLong {
        /// The task.
        task: String,
        /// The delay asked for.
        delay: Duration,
        /// The longest one.
        limit: Duration,
    },
    /// One of many calls is invalid. None of them was sent.
    #[error("call {index} of {count}, counted from 0: {cause}")]
    InvalidCall {
        /// The index of the call, from 0.
        index: usize,
        /// How many calls there are.
        count: usize,
        /// The error of that call. It is part of this error's text, so it is not its `source` as well.
        cause: Box<Self>,
    },
    /// The arguments do not encode as JSON, or could not be decoded again.
    #[error("task {task:?}: its arguments do not encode: {detail}")]
    Unencodable {
        /// The task.
        task: String,
        /// The encoder's message.
        detail: String,
    },
    /// The queue has reached its depth limit.
    #[error(
        "queue {queue:?} is full: its backlog is {depth} tasks, and its limit is {limit}; try again later, \
         or raise the limit with Queue::set_limits{}",
        match .accepted.len() { 0 => String::new(), some => format!(" ({some} tasks of this call were accepted)") }
    )]
    QueueFull {
        /// The queue.
        queue: QueueName,
        /// Ready and scheduled tasks in it.
        depth: u64,
        /// The depth limit.
        limit: u32,
        /// The tasks of this call that are stored, in order: new ones, and existing ones with the same key. Enqueue
        /// only the others again: [`CallMany::enqueue_each`](super::CallMany::enqueue_each) returns the result of each call.
        accepted: Arc<[TaskId]>,
    },
    /// The task with this idempotency key is not finished.
    #[error(
        "task {task:?}: the idempotency key {key:?} is in use: its task {id} is not finished; wait for that task, or use another key"
    )]
    InProgress {
        /// The task that was to be enqueued.
        task: String,
        /// The key.
        key: String,
        /// The task that is in progress.
        id: TaskId,
    },
    /// Another task holds the unique key, and the call could not or must not change that task.
    #[error("task {task:?}: the unique key {key:?} is held by task {holder}")]
    Unique {
        /// The task that was to be enqueued.
        task: String,
        /// The key.
        key: String,
        /// The task that holds it.
        holder: TaskId,
    },
    /// The attempt that makes the call has no time left, see [`Context::deadline`](crate::Context::deadline).
    #[error("task {task:?}: the attempt that enqueues it has no time left (Call::within)")]
    DeadlineExceeded {
        /// The task.
        task: String,
    },
    /// The store failed. When the message says so, the store may have stored some of the tasks. Enqueuing again then
    /// creates a second task, unless the task has an [idempotency key](super::Call::idempotency_key).
    #[error("{cause}{}", if may_be_stored(.cause) { again(*.tasks) } else { String::new() })]
    Store {
        /// How many tasks were sent.
        tasks: usize,
        /// The store's error. It is part of this error's text, so it is not its `source` as well.
        cause: StoreError,
    },
    /// The application's database did not accept the rows of [`Call::in_transaction`](super::Call::in_transaction).
    #[error(transparent)]
    Database(#[from] DatabaseError),
}

impl EnqueueError {
    /// Adds the index of the invalid call when there are several.
    pub(super) fn of_many(self, index: usize, count: usize) -> Self {
        if count == 1 { self } else { Self::InvalidCall { index, count, cause: Box::new(self) } }
    }
}

/// Returns true when the store may have stored tasks in spite of this error. An unreadable reply counts, too.
fn may_be_stored(cause: &StoreError) -> bool {
    cause.may_be_applied() || matches!(cause, StoreError::Corrupt { .. })
}

/// Returns a note that tasks may have been stored.
fn again(tasks: usize) -> String {
    let what = if tasks > 1 { format!("any of the {tasks} tasks") } else { "the task".to_owned() };
    format!(" ({what} may have been stored; enqueuing again creates a second task, unless there is an idempotency key)")
}

/// An error of a call that waits for a result.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ResultError {
    /// The task ended without a result.
    #[error("task {id} ended as {status}{}", .failure.as_ref().map(|failure| format!(": {failure}")).unwrap_or_default())]
    NotSucceeded {
        /// The task.
        id: TaskId,
        /// How it ended.
        status: Status,
        /// Why, where it is known.
        failure: Option<Failure>,
    },
    /// The task did not end in time. It is not cancelled.
    #[error("task {id} did not finish within {}{}", humantime::format_duration(*.after), unfinished(*.status))]
    Timeout {
        /// The task.
        id: TaskId,
        /// The timeout of the call.
        after: Duration,
        /// The task's last known status.
        status: Option<Status>,
    },
    /// The task never existed, or it is finished and its retention is over.
    #[error("task {id} is unknown: it never existed, or its retention (option `retention`) is over")]
    NotFound {
        /// The task.
        id: TaskId,
    },
    /// No task has the idempotency key.
    #[error("task {task} is unknown: it never existed, or the retention of its key (option `keep`) is over")]
    KeyNotFound {
        /// The name of the task, and the key.
        task: String,
    },
    /// The task succeeded, but its result is not kept. With a retention of zero it is deleted at once.
    #[error("task {id} succeeded, but its result is not kept: its retention (option `retention`) is over, or zero")]
    ResultExpired {
        /// The task.
        id: TaskId,
    },
    /// The stored result is not of the type asked for.
    #[error("the result of task {id} does not decode: {detail}")]
    Undecodable {
        /// The task.
        id: TaskId,
        /// The decoder's message.
        detail: String,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl ResultError {
    /// Returns how the task ended, if this error shows it.
    pub fn status(&self) -> Option<Status> {
        match self {
            Self::NotSucceeded { status, .. } => Some(*status),
            Self::ResultExpired { .. } | Self::Undecodable { .. } => Some(Status::Succeeded),
            _ => None,
        }
    }

    /// Returns why the task did not succeed: the error of its last attempt, or the reason of its cancellation.
    pub fn failure(&self) -> Option<&Failure> {
        match self {
            Self::NotSucceeded { failure, .. } => failure.as_ref(),
            _ => None,
        }
    }

    /// Returns the kind of that error: [`ErrorKind::Panic`], [`ErrorKind::Timeout`], ...
    pub fn kind(&self) -> Option<ErrorKind> {
        self.failure().map(|failure| failure.kind)
    }
}

/// Explains why a task has no result yet.
fn unfinished(status: Option<Status>) -> String {
    match status {
        None => String::new(),
        Some(Status::Delayed) => ": it is not due yet".into(),
        Some(Status::Queued) => {
            ": it waits for a worker. Does one run for its queue, with the same DTQ_URL? The worker of a \
             `#[dtq::main]` program starts after the set-up function, so do not wait for results there"
                .into()
        }
        Some(status) => format!(": it is {status}"),
    }
}

/// Formats a duration in days, as on the command line, not in years and months.
fn days(duration: Duration) -> String {
    const DAY: u64 = 86_400;
    let days = duration.as_secs() / DAY;
    let rest = Duration::from_secs(duration.as_secs() % DAY);
    match (days, rest.is_zero()) {
        (0, _) => humantime::format_duration(duration).to_string(),
        (days, true) => format!("{days}d"),
        (days, false) => format!("{days}d {}", humantime::format_duration(rest)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_says_how_many_tasks_may_have_been_stored() {
        assert!(again(1).contains("the task may have been stored"));
        assert!(again(300).contains("any of the 300 tasks may have been stored"));
    }
}
