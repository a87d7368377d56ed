//! Plain data types: task ids, records, statuses, options and limits.
//!
//! This module has the types that describe a single task, and each submodule covers one other topic. None of them talks
//! to the store.
//!
//! | to | use |
//! |---|---|
//! | identify a task | [`TaskId`], [`QueueName`], [`Priority`] |
//! | inspect a task | [`Record`], [`Status`], [`Attempt`], [`Failure`], [`Metadata`], [`Progress`], [`LogLine`], [`Timestamp`] |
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

#[cfg(feature = "subscribers")]
pub use dtq_core::types::subscriber;
pub use dtq_core::types::{
    Actor, Attempt, AuditAction, AuditEntry, Backoff, Delay, Effect, EffectKind, ErrorKind, Failure, FailureHandler,
    Fraction, Idempotency, LogLine, MAX_KEY_LEN, Metadata, NameError, NewTask, OnDeadLetter, ParseTaskIdError, Policy,
    Priority, PriorityError, Progress, QueueName, QueueStats, Record, RequeueInfo, Status, StepKind, TaskId,
    TaskSummary, Timestamp, Unique, UniqueMode, event, limits, metrics, outbox, schedule, worker,
};

// Parts of the store contract.
#[doc(hidden)]
pub use dtq_core::types::{CallOrigin, CallStamp, Delivery, Lease, RowPosition, WorkflowStep};
#[doc(hidden)]
#[cfg(feature = "subscribers")]
pub use dtq_core::types::{Incoming, header};
