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

mod audit;
mod counts;
mod effect;
pub mod event;
mod id;
mod keys;
mod lease;
pub mod limits;
#[cfg(feature = "subscribers")]
mod message;
mod metadata;
pub mod metrics;
mod name;
mod on_failure;
mod options;
pub mod outbox;
mod progress;
mod rate;
mod record;
pub mod schedule;
mod status;
pub(crate) mod stored_secrets;
#[cfg(feature = "subscribers")]
pub mod subscriber;
mod summary;
pub(crate) mod task_error;
mod timestamp;
pub mod worker;
mod workflow;

pub use audit::{Actor, AuditAction, AuditEntry};
pub use effect::{Effect, EffectKind};
pub use id::{ParseTaskIdError, TaskId};
pub use keys::{Idempotency, MAX_KEY_LEN, OnConflict, Unique, Until};
pub use metadata::Metadata;
pub use name::{NameError, Priority, PriorityError, QueueName};
pub use on_failure::FailureHandler;
pub use options::{Backoff, Delay, NewTask, OnDeadLetter, Policy};
pub use progress::{Fraction, LogLine, Progress};
pub use record::{Attempt, ErrorKind, Failure, QueueStats, Record, RequeueInfo};
pub use status::Status;
pub use summary::TaskSummary;
pub use timestamp::Timestamp;

// Inside the crate, all types have one path.
pub(crate) use {event::*, limits::*, metrics::*, outbox::*, schedule::*, worker::*};

#[cfg(feature = "subscribers")]
pub(crate) use subscriber::*;

pub(crate) use name::check_task_name;
pub(crate) use options::{StoredPolicy, attempt_limit, finite_attempts, is_workflow};
pub(crate) use record::cut;
pub(crate) use timestamp::millis;

// Parts of the store contract.
#[doc(hidden)]
#[cfg(feature = "subscribers")]
pub use message::{Incoming, header};
#[doc(hidden)]
pub use {
    lease::{Delivery, Lease},
    workflow::{StepKind, WorkflowStep},
};
