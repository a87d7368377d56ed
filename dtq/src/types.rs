//! Plain data types: task ids, records, statuses, options and limits.
//!
//! This module has the types that describe a single task, and each submodule covers one other topic. None of them talks
//! to the store.
//!
//! | to | use |
//! |---|---|
//! | identify a task | [`TaskId`], [`QueueName`], [`Priority`] |
//! | inspect a task | [`Record`], [`Status`], [`Attempt`], [`Failure`], [`Metadata`], [`Timestamp`] |
//! | follow a running task | [`Progress`], [`LogLine`], [`StepRef`] |
//! | enqueue a task without its Rust type | [`NewTask`], [`Policy`], [`Delay`] |
//!
//! ```
//! use dtq::types::{Record, Status};
//!
//! fn describe(record: &Record) -> String {
//!     match (record.status, record.last_failure()) {
//!         (Status::Retrying, Some(failure)) => format!("{} will be retried: {}", record.task, failure.message),
//!         (status, _) => format!("{} is {status}", record.task),
//!     }
//! }
//! ```

pub use dtq_core::types::{
    Actor, Attempt, AuditAction, AuditEntry, Backoff, Delay, ErrorKind, Failure, FailureHandler, Fraction, Idempotency,
    LogLine, MAX_KEY_LEN, Metadata, NameError, NewTask, OnDeadLetter, ParseTaskIdError, Policy, Priority,
    PriorityError, Progress, QueueName, QueueStats, Record, RequeueInfo, Status, StepKind, StepRef, TaskId,
    TaskSummary, Timestamp, Unique, UniqueMode,
};

/// Events: what happened to tasks and workers. The store writes an event in the same transition as the change. See
/// [`Client::events`].
///
/// [`Client::events`]: crate::Client::events
pub mod event {
    pub use dtq_core::types::{Event, EventCursor, EventKind, EventPage};
}

/// The limits of queues and tasks, and whether a queue is paused. See [`Queue::limits`] and
/// [`Queue::set_limits`].
///
/// [`Queue::limits`]: crate::Queue::limits
/// [`Queue::set_limits`]: crate::Queue::set_limits
pub mod limits {
    pub use dtq_core::types::{
        DeclaredQueueLimits, GroupLimits, GroupOverride, HeldGroup, Limit, LimitChanges, PauseInfo, PausedGroup,
        QueueLimits, QueuedGroup, Rate, TaskLimit,
    };
}

/// The time series of a queue: attempts, their durations, and the size of the queue. See
/// [`Queue::series`].
///
/// [`Queue::series`]: crate::Queue::series
pub mod metrics {
    pub use dtq_core::types::{AttemptCounts, Histogram, QueueSample, SeriesPoint, SeriesSpan};
}

/// What the relays of [outboxes] report, and the errors of the application's database.
///
/// [outboxes]: crate::outbox
pub mod outbox {
    pub use dtq_core::types::{Backlog, DatabaseError, DatabaseProblem, RelayInfo};
}

/// Schedules: recurring tasks. See [`Client::schedules`].
///
/// [`Client::schedules`]: crate::Client::schedules
pub mod schedule {
    pub use dtq_core::types::{
        MissedRunPolicy, OverlapPolicy, Schedule, ScheduleId, ScheduleOrigin, ScheduleSpec, Timing,
    };
}

/// The options of subscribers. `#[dtq::subscriber]` sets them at compile time. For a name that is known only at run
/// time, use `String::leak`.
#[cfg(feature = "subscribers")]
pub mod subscriber {
    pub use dtq_core::types::{DelayedRetry, StartPosition, SubscriberDef, SubscriptionForm};
}

/// What workers report about themselves. See [`Client::workers`].
///
/// [`Client::workers`]: crate::Client::workers
pub mod worker {
    pub use dtq_core::types::{ProgramVersion, RunningTask, WorkerId, WorkerInfo};
}

// Parts of the store contract, for the project's own tests.
#[doc(hidden)]
#[cfg(feature = "simulation")]
pub use dtq_core::types::{Delivery, Lease, WorkflowStep};
#[doc(hidden)]
#[cfg(all(feature = "simulation", feature = "subscribers"))]
pub use dtq_core::types::{Incoming, header};
