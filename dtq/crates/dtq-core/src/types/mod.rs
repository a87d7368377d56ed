//! Plain data types. `dtq::types` exports the public ones.

mod audit;
mod backoff;
pub mod binary;
pub mod const_text;
mod counts;
pub mod event;
mod fields;
pub(crate) mod formatting;
mod guesses;
mod id;
mod keys;
mod lease;
pub mod limits;
#[cfg(feature = "subscribers")]
mod message;
mod metadata;
pub mod metrics;
mod name;
mod named_enum;
mod on_failure;
mod options;
pub mod outbox;
mod period;
mod policy;
mod progress;
mod rate;
mod record;
mod record_json;
pub mod schedule;
#[cfg(feature = "web")]
pub mod schemas;
mod status;
pub mod stored_secrets;
#[cfg(feature = "subscribers")]
pub mod subscriber;
mod summary;
pub mod task_error;
mod timestamp;
pub mod worker;
mod workflow;

pub use audit::{Actor, AuditAction, AuditEntry};
pub use backoff::Backoff;
pub use event::*;
pub use fields::{Buildable, Fields, buildable};
pub use id::{ParseTaskIdError, TaskId};
pub use keys::{Idempotency, MAX_KEY_LEN, PayloadHashes, Unique, UniqueMode};
pub use lease::{Delivery, Lease};
pub use limits::*;
#[cfg(feature = "subscribers")]
pub use message::{Incoming, header};
pub use metadata::Metadata;
pub use metrics::*;
pub use name::{NameError, Priority, PriorityError, QueueName, check_task_name};
pub use on_failure::FailureHandler;
pub use options::{Delay, NewTask, OnDeadLetter, OwnOptions, default_order};
pub use outbox::*;
pub use period::*;
pub use policy::{Policy, UNLIMITED_ATTEMPTS, attempt_limit};
pub use progress::{Fraction, LogLine, Progress};
pub use rate::RateUsage;
pub use record::{Attempt, ErrorKind, Failure, QueueStats, Record, RequeueInfo, cut};
pub use record_json::{RawJson, RecordJson};
pub use schedule::*;
pub use status::Status;
#[cfg(feature = "subscribers")]
pub use subscriber::*;
pub use summary::TaskSummary;
pub use timestamp::{Timestamp, millis};
pub use worker::*;
pub use workflow::{StepDeadline, StepKind, StepRef, WorkflowStep};
