//! Plain data types of tasks, queues, schedules and workers. They do no I/O and read no clock.

mod audit;
mod counts;
mod dead_letter;
mod event;
mod id;
mod keys;
mod lease;
mod listing;
mod message;
mod name;
mod notes;
mod options;
mod queue;
mod rate;
mod record;
mod record_json;
mod schedule;
mod series;
mod status;
mod subscriber;
mod timestamp;
mod worker;
mod workflow;

pub use audit::{AuditAction, AuditEntry, By};
pub use counts::{Counts, Histogram};
pub use dead_letter::{DeadLetter, DeadLetterFilter, ErrorGroup};
pub use event::{Event, EventCursor, EventKind, EventPage};
pub use id::{ParseTaskIdError, TaskId};
pub use keys::{Idempotency, MAX_KEY, OnConflict, Unique, Until};
pub use listing::{ListOrder, TaskFilter, TaskSummary};
pub use name::{NameError, Priority, PriorityError, QueueName};
pub use notes::{LogLine, Progress, Share};
pub use options::{Backoff, Deferral, NewTask, Policy};
pub use queue::{GroupLimits, Limit, LimitChanges, Pause, QueueLimits, TaskLimit, WaitingGroup};
pub use rate::Rate;
pub use record::{Attempt, ErrorKind, Failure, QueueStats, Record, Requeued};
pub use schedule::{Missed, Origin, Overlap, Schedule, ScheduleId, ScheduleSpec, Timing};
pub use series::{Point, Sample, Span};
pub use status::Status;
pub use subscriber::{DelayedRetry, Form, Start, SubscriberDef};
pub use timestamp::Timestamp;
pub use worker::{RunningTask, Version, WorkerId, WorkerInfo};
pub use workflow::StepOf;

pub(crate) use name::check_task_name;
pub(crate) use options::attempt_limit;
pub(crate) use record::cut;
#[cfg(feature = "cli")]
pub(crate) use record_json::raw_json;

// Parts of the store contract.
#[doc(hidden)]
pub use {
    lease::{Delivery, Lease},
    message::{Incoming, header},
};
