//! Helpers for tasks, queues, workers and claims.

use std::time::Duration;

use bytes::Bytes;
use dtq::types::worker::{WorkerId, WorkerInfo};
use dtq::types::{
    Delay, ErrorKind, Failure, FailureHandler, Idempotency, NewTask, OnDeadLetter, Policy, Priority, QueueName, TaskId,
    Timestamp, Unique, UniqueMode,
};
use dtq_core::store::Claim;

/// The default queue of checks.
pub const DEFAULT: &str = QueueName::DEFAULT;

/// The lease of checks. It is long, so that a slow machine changes nothing.
pub const LEASE: Duration = Duration::from_secs(600);

/// The default retention of tasks.
pub const RETENTION: Duration = Policy::DEFAULT.retention;

/// A queue's name.
///
/// # Panics
/// When the name is not allowed.
pub fn queue(name: &str) -> QueueName {
    QueueName::new(name).expect("a usable queue name")
}

/// A worker's identity.
pub fn worker(name: &str) -> WorkerId {
    WorkerId::named(name)
}

/// The description of a worker with one slot.
pub fn info(name: &str) -> WorkerInfo {
    crate::with!(WorkerInfo::new(worker(name)), queues = vec![queue(DEFAULT)])
}

/// A failure of the kind `error`.
pub fn failure(message: &str) -> Failure {
    Failure::new(ErrorKind::Error, message)
}

/// A claim by worker `w1` of up to `max` tasks of the default queue, without a sweep. Change it by struct update.
pub fn claim_request(max: usize) -> Claim {
    Claim {
        reclaim_until: Some(Timestamp::MAX),
        accepts_suspect: true,
        ..Claim::new(queue(DEFAULT), worker("w1"), max, LEASE)
    }
}

/// A task to enqueue, by default ready at once in the default queue.
pub fn task(name: &str) -> TaskBuilder {
    TaskBuilder(NewTask::new(queue(DEFAULT), name, &br#"{"n":1}"#[..]))
}

/// An id that no store made.
pub fn unknown_id(name: &str) -> TaskId {
    TaskId::new(queue(name), Priority::default(), 1, 1)
}

/// A builder for tasks.
#[derive(Debug, Clone)]
pub struct TaskBuilder(NewTask);

impl TaskBuilder {
    /// Sets its queue.
    #[must_use]
    pub fn queue(mut self, name: &str) -> Self {
        self.0.queue = queue(name);
        self
    }

    /// Sets its priority, 0 to 9.
    ///
    /// # Panics
    /// When the level is out of range.
    #[must_use]
    pub fn priority(mut self, level: u8) -> Self {
        self.0.priority = Priority::new(level).expect("a priority from 0 to 9");
        self
    }

    /// Sets its arguments.
    #[must_use]
    pub fn payload(mut self, payload: impl Into<Bytes>) -> Self {
        self.0.payload = payload.into();
        self
    }

    /// Sets its delay.
    #[must_use]
    pub fn delay(mut self, delay: Duration) -> Self {
        self.0.delay = Delay::After(delay);
        self
    }

    /// Sets its due time.
    #[must_use]
    pub fn at(mut self, at: Timestamp) -> Self {
        self.0.delay = Delay::At(at);
        self
    }

    /// Sets its maximum number of attempts.
    #[must_use]
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.0.policy.max_attempts = Some(attempts);
        self
    }

    /// Stores the task as the caller of a workflow does.
    pub fn workflow(mut self) -> Self {
        self.0.policy = self.0.policy.for_workflow();
        self
    }

    /// Sets its retention.
    #[must_use]
    pub fn retention(mut self, retention: Duration) -> Self {
        self.0.policy.retention = retention;
        self
    }

    /// Sets its time to live.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.0.policy.ttl = Some(ttl);
        self
    }

    /// Sets its group.
    #[must_use]
    pub fn group(mut self, group: impl Into<String>) -> Self {
        self.0.group = Some(group.into());
        self
    }

    /// Sets the timeout of an attempt.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.0.policy.timeout = Some(timeout);
        self
    }

    /// Disables its dead letter.
    #[must_use]
    pub fn no_dead_letter(mut self) -> Self {
        self.0.policy.dead_letter = false;
        self
    }

    /// Puts the task in an ordered group.
    #[must_use]
    pub fn ordered(mut self, group: &str, on_dead_letter: OnDeadLetter) -> Self {
        self.0.ordered = Some(on_dead_letter);
        self.group(group)
    }

    /// Sets the task to enqueue after a permanent failure.
    #[must_use]
    pub fn on_failure(mut self, handler: FailureHandler) -> Self {
        self.0.on_failure = Some(handler.into());
        self
    }

    /// Adds a pair of metadata.
    #[must_use]
    pub fn meta(mut self, key: &str, value: &str) -> Self {
        self.0.metadata.insert(key, value);
        self
    }

    /// Sets an idempotency key. The retention does not change.
    #[must_use]
    pub fn key(mut self, key: impl Into<Idempotency>) -> Self {
        self.0.idempotency = Some(key.into());
        self
    }

    /// Lets it take its idempotency key from a task that did not succeed.
    #[must_use]
    pub fn replacing(mut self) -> Self {
        self.0.replaces_failed = true;
        self
    }

    /// Sets a unique key that is owned until the task has finished.
    #[must_use]
    pub fn unique(self, key: impl Into<String>) -> Self {
        self.unique_as(key, UniqueMode::UntilFinished)
    }

    /// Sets a unique key that merges calls.
    #[must_use]
    pub fn latest(self, key: impl Into<String>) -> Self {
        self.unique_as(key, UniqueMode::Latest)
    }

    /// Sets a unique key and its mode.
    #[must_use]
    pub fn unique_as(mut self, key: impl Into<String>, mode: UniqueMode) -> Self {
        self.0.unique = Some(Unique::new(key, mode));
        self
    }

    /// Sets how many attempts may lose their worker.
    #[must_use]
    pub fn max_crashes(mut self, crashes: u32) -> Self {
        self.0.policy.max_crashes = crashes;
        self
    }

    /// Returns the task.
    pub fn build(self) -> NewTask {
        self.0
    }
}
