//! Requests and replies of the store operations.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::schedules::DueSchedule;
use super::workflows::Suspension;
use crate::types::{
    By, Delivery, EventCursor, Failure, Fraction, GroupLimits, Lease, LimitChanges, QueueName, Rate, Status, TaskId,
    Timestamp, WorkerId, WorkerInfo,
};

/// A store setting that endangers tasks or needs attention.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning(pub String);

/// The product, version and settings of a store, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Description {
    /// The product: `SQLite`, `Redis` or `Valkey`.
    pub product: &'static str,
    /// Its version; empty if the store does not report it.
    pub version: String,
    /// The time of the store's clock.
    pub now: Timestamp,
    /// Settings that affect durability, by the store's own names; empty if the store does not report them.
    pub settings: Vec<(&'static str, String)>,
}

/// The reply to one task of an enqueue call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Enqueued {
    /// The store made a task, with this id.
    New(TaskId),
    /// The store made no task: another one has the idempotency key or the unique key already.
    Existing {
        /// The id of that task.
        id: TaskId,
        /// True when its payload differs from the one in the call.
        other_arguments: bool,
    },
    /// The store made no task, and there is no other task for the key.
    Refused(Refusal),
}

/// Why a task was not enqueued.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// Another task has the idempotency key, and is not finished.
    InProgress {
        /// The id of that task.
        id: TaskId,
        /// True when its payload differs from the one in the call.
        other_arguments: bool,
    },
    /// This task holds the unique key.
    Unique(TaskId),
    /// The queue is full.
    Full(Full),
}

/// A queue that has reached its depth limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Full {
    /// The queue.
    pub queue: QueueName,
    /// Ready, delayed and retrying tasks in the queue.
    pub depth: u64,
    /// The depth limit.
    pub limit: u32,
}

/// A request to claim tasks.
#[derive(Debug, Clone)]
pub struct Claim {
    /// The queue to claim from.
    pub queue: QueueName,
    /// The worker that claims.
    pub worker: WorkerId,
    /// The maximum number of tasks to return; the store returns at most [`super::BATCH`]. If `max` is zero and tasks
    /// are ready, the store notifies another waiting worker.
    pub max: usize,
    /// How long the leases last without renewal. Each lease expires by its own length, whichever worker reclaims.
    pub lease: Duration,
    /// The worker's heartbeat timeout. Without a heartbeat, or a claim that returned tasks, for this long, the worker
    /// counts as gone. Then other workers reclaim all that it holds, however long the leases last.
    pub heartbeat_timeout: Duration,
    /// The store's time until which the claim may reclaim tasks; `None` means that it reclaims none. A worker sets it
    /// once its heartbeats have reached the store without a gap for a heartbeat timeout. Before that, other workers may
    /// still be recovering from the same outage.
    pub reclaim_until: Option<Timestamp>,
    /// True to look for tasks to reclaim now, even if the store did so recently.
    pub sweep: bool,
    /// All leases that the worker owns in this queue. Set if the reply to an earlier claim may have been lost.
    pub holding: Option<Vec<Lease>>,
    /// Names of tasks that the worker cannot run. The claim skips them: they stay `queued` at their place and do not
    /// block other tasks.
    pub unknown: Vec<String>,
    /// True if the claim may deliver one [suspect](Delivery::suspect), before all other tasks. It delivers none if
    /// it reclaims other tasks, because one of those may be the poison task.
    pub accepts_suspect: bool,
    /// Set if the worker has threads for fewer than `max` plain functions.
    pub functions: Option<FunctionLimit>,
}

/// How many plain functions a [`Claim`] may deliver. It skips further ones, as it skips [`Claim::unknown`].
#[derive(Debug, Clone)]
pub struct FunctionLimit {
    /// The names of the tasks that need a thread.
    pub names: Arc<[String]>,
    /// The number of threads that the worker has reserved for them.
    pub threads: usize,
}

/// The reply to a [`Claim`].
#[derive(Debug, Clone, Default)]
pub struct Claimed {
    /// Attempts to run now.
    pub deliveries: Vec<Delivery>,
    /// True if more tasks were ready than were delivered. Suspects do not count.
    pub more: bool,
    /// True if [suspects](Delivery::suspect) are waiting in the queue.
    pub has_suspects: bool,
    /// Time until the next pending or retrying task, or the next run of a schedule, of this queue is due. A store may
    /// add a second while another idle worker waits for it.
    pub next_due: Option<Duration>,
    /// Time until the store needs another claim for its own work: to find that a worker which owns tasks of this queue is
    /// gone, or to continue deleting expired records. `None` if there is no such work, or if enough other idle workers claim
    /// again then.
    pub next_upkeep: Option<Duration>,
    /// True if skipped tasks may be waiting for nothing but a thread: see [`Claim::functions`].
    pub needs_threads: bool,
    /// True when the queue is paused.
    pub paused: bool,
    /// Schedules that are due.
    pub due_schedules: Vec<DueSchedule>,
    /// Attempts that this claim found lost. Their tasks are ready or finished now.
    pub lost: Vec<LostAttempt>,
}

/// An attempt that a claim found lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostAttempt {
    /// The id of the task.
    pub task: TaskId,
    /// The name of the task.
    pub name: String,
    /// The number of the lost attempt.
    pub attempt: u32,
    /// The new status of the task: `queued` if it runs again.
    pub status: Status,
    /// The worker, and why the store considers it gone.
    pub reason: String,
}

/// A request to settle one attempt.
#[derive(Debug, Clone)]
pub struct Settlement {
    /// The delivery to settle: its lease, and the data that the store needs to write the record.
    pub delivery: Delivery,
    /// How the attempt ended.
    pub verdict: Verdict,
}

/// How an attempt ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// `running` to `succeeded`. The result is kept for the policy's retention; `None` is a unit result and is not
    /// stored.
    Succeeded {
        /// The encoded result.
        result: Option<Bytes>,
    },
    /// `running` to `retrying`. The task is due after `delay`; the attempt then increases by one. Event:
    /// `RetryScheduled`.
    Retry {
        /// Time until the next attempt.
        delay: Duration,
        /// Why the attempt failed.
        failure: Failure,
    },
    /// `running` to `pending`. The task is due after `delay`, with the same attempt number. Event: `RetryScheduled`.
    Snooze {
        /// Time until the attempt is repeated.
        delay: Duration,
    },
    /// `running` to `queued`, before all other tasks, with the same attempt number. The record keeps the failure. Until `delay` has passed,
    /// no task of the same group starts, or no task with this name if the task has no group. If they are held already, the later
    /// end counts. Event: `Released`.
    RateLimited {
        /// How long they are held.
        delay: Duration,
        /// Why the attempt failed.
        failure: Failure,
    },
    /// `running` to `pending`: a workflow waits. It is due at the given time, or when a message resumes it. If a message came since
    /// the attempt read the history, or if cancellation was requested, it is due at once. It has no time to live any more, and its attempts
    /// count from 1 again.
    /// Event: `RetryScheduled`.
    Suspend(Suspension),
    /// `running` to `dead_lettered`, or to `failed` if the policy disables dead letters.
    Failed {
        /// Why the attempt failed.
        failure: Failure,
    },
    /// `running` to `cancelled`: the task function dropped the task, or a cancellation was requested.
    Cancelled {
        /// Why the task was cancelled.
        reason: String,
    },
    /// `running` back to `queued`, with the same attempt number and a new fencing token. Event: `Released`.
    Release,
}

/// The reply to one settlement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settled {
    /// This call or an earlier copy of it was applied; the task has this status.
    Applied(Status),
    /// The lease was not current; nothing changed.
    Stale,
}

/// A request to begin work that is done at most once per key. Keys belong to the queue of the attempt's task.
#[derive(Debug, Clone)]
pub struct OnceRequest {
    /// The lease of the attempt.
    pub lease: Lease,
    /// The key of the work.
    pub key: String,
    /// The number of this run of the work. Each run has its own number, so an attempt that abandoned a run and began
    /// again can only end the second one.
    pub run: u64,
}

/// The reply to an [`OnceRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OnceState {
    /// The attempt may do the work: it is not done, and no other attempt is doing it.
    Begun,
    /// The work is done, with this result.
    Done(Bytes),
    /// Another attempt with a current lease is doing the work.
    Busy,
    /// The lease of this attempt is not current.
    Lost,
}

/// A request to end the work that an [`OnceRequest`] began.
#[derive(Debug, Clone)]
pub struct OnceEnd {
    /// The lease of the attempt that did the work.
    pub lease: Lease,
    /// The key of the work.
    pub key: String,
    /// The run that ends.
    pub run: u64,
    /// The result and its retention; `None` if the work failed and may begin again.
    pub done: Option<(Bytes, Duration)>,
}

/// A worker's heartbeat.
#[derive(Debug, Clone)]
pub struct Heartbeat {
    /// The worker and what it reports about itself. The store sets the times.
    pub worker: WorkerInfo,
    /// Time until the heartbeat expires.
    pub ttl: Duration,
    /// The queues in which the worker owns tasks. Those tasks can be reclaimed once the heartbeat expires.
    pub holding: Vec<QueueName>,
}

/// A request to renew leases. `worker` must own them.
#[derive(Debug, Clone)]
pub struct Renewal {
    /// The worker that owns the leases.
    pub worker: WorkerId,
    /// The leases to renew.
    pub leases: Vec<Lease>,
    /// How long the leases last from now.
    pub lease: Duration,
}

/// The reply for one renewed lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Renewed {
    /// The lease was renewed.
    Held,
    /// The lease was renewed, and cancellation was requested for this reason.
    CancelRequested(String),
    /// The lease is not current: the task was reclaimed, settled or deleted.
    Lost,
}

/// A request to wait for ready tasks.
#[derive(Debug, Clone)]
pub struct Wait {
    /// The queues to watch; never empty.
    pub queues: Vec<QueueName>,
    /// The maximum time to wait.
    pub timeout: Duration,
    /// The names of the tasks that the following claims skip.
    pub unknown: Vec<String>,
}

/// A request to cancel a task.
#[derive(Debug, Clone)]
pub struct CancelRequest {
    /// The id of the task.
    pub id: TaskId,
    /// Who cancels the task, and why. The record keeps the reason, the audit log keeps both.
    pub by: By,
}

/// The reply to a [`CancelRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CancelOutcome {
    /// The task is cancelled and will not run.
    Cancelled,
    /// The task is running; its worker will be notified.
    Requested,
    /// The task was already finished, with this status.
    AlreadyFinished(Status),
    /// No such task.
    NotFound,
}

/// A query for running tasks whose cancellation was requested.
#[derive(Debug, Clone)]
pub struct CancellationQuery {
    /// The queues to query; never empty.
    pub queues: Vec<QueueName>,
    /// [`Cancellations::next`] of the previous reply; `None` for all requests.
    pub after: Option<String>,
    /// The maximum time to wait for the first one.
    pub wait: Duration,
}

/// The reply to a [`CancellationQuery`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cancellations {
    /// Running tasks whose cancellation was requested. They may have ended since.
    pub tasks: Vec<TaskId>,
    /// True if the reply may omit tasks. Then any running task may have a request.
    pub incomplete: bool,
    /// The value of [`CancellationQuery::after`] for the next query.
    pub next: Option<String>,
}

/// Progress, log lines and a checkpoint of a running attempt.
#[derive(Debug, Clone)]
pub struct Report {
    /// The lease of the attempt.
    pub lease: Lease,
    /// The progress; replaces the previous one.
    pub progress: Option<(Fraction, String)>,
    /// Lines for the task's log. Lines are numbered from zero in each lease, so that a repeated report stores none
    /// twice.
    pub lines: Vec<String>,
    /// The number of the first line.
    pub first_line: u64,
    /// The state for the next attempt; replaces the previous checkpoint.
    pub checkpoint: Option<Bytes>,
}

/// A query for a page of a queue's audit log.
#[derive(Debug, Clone)]
pub struct AuditQuery {
    /// The queue.
    pub queue: QueueName,
    /// The `position` of the last entry of the previous page.
    pub before: Option<String>,
    /// The maximum number of entries.
    pub limit: usize,
}

/// A request to pause or resume a queue.
#[derive(Debug, Clone)]
pub struct PauseRequest {
    /// The queue; it may not exist yet.
    pub queue: QueueName,
    /// True to pause the queue, false to resume it.
    pub pause: bool,
    /// Who pauses or resumes the queue, and why.
    pub by: By,
}

/// A request to change the limits of a queue.
#[derive(Debug, Clone)]
pub struct LimitsRequest {
    /// The queue; it may not exist yet.
    pub queue: QueueName,
    /// The limits to change.
    pub changes: LimitChanges,
    /// Who changes the limits, and why.
    pub by: By,
}

/// The tasks of a queue that a worker knows, with their declared limits.
#[derive(Debug, Clone)]
pub struct LimitsDeclaration {
    /// The queue.
    pub queue: QueueName,
    /// The names of the tasks, each with its limits.
    pub tasks: Vec<(String, DeclaredLimits)>,
}

/// The limits of a task in the code of its workers; `None` means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DeclaredLimits {
    /// How many may run at once.
    pub concurrency: Option<u32>,
    /// How often they may start.
    pub rate: Option<Rate>,
    /// The limits of each group; `None` if the task has no groups.
    pub groups: Option<GroupLimits>,
}

/// A query for a page of the event log.
#[derive(Debug, Clone)]
pub struct EventQuery {
    /// The queues whose task events are returned. Worker events belong to no queue and are always returned.
    pub queues: Vec<QueueName>,
    /// The cursor to continue from.
    pub after: EventCursor,
    /// The approximate maximum number of events. A store may exceed it by the remaining events of one transition.
    pub limit: usize,
    /// The maximum time to wait for the first event.
    pub wait: Duration,
}

impl Verdict {
    /// Returns the status that the task gets, unless its cancellation was requested.
    pub fn status(&self, dead_letter: bool) -> Status {
        match self {
            Self::Succeeded { .. } => Status::Succeeded,
            Self::Retry { .. } => Status::Retrying,
            Self::Snooze { .. } => Status::Delayed,
            Self::Suspend(_) => Status::Waiting,
            Self::Failed { .. } if dead_letter => Status::DeadLettered,
            Self::Failed { .. } => Status::Failed,
            Self::Cancelled { .. } => Status::Cancelled,
            Self::RateLimited { .. } | Self::Release => Status::Queued,
        }
    }
}
