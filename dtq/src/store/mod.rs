//! The store contract: the operations that clients and workers are built on, and the guarantees of each.
//!
//! Rules for every store:
//!
//! - Each call is one atomic transition in the store, or one per queue when a batch spans several queues.
//! - Instants are on the store's clock. No decision compares them with the clock of a caller.
//! - After the clock was set back, the next claim restarts the delays, leases, heartbeat timeouts and holds that began
//!   in the future, and returns each active schedule as due.
//! - The events of a transition are written in the same transition.
//! - An unfinished task is never removed, trimmed or given an expiry time.
//! - Every write except [`Store::enqueue`] and [`Store::add_to_series`] may be sent twice, because the reply to the
//!   first call may have been lost.
//! - The work of one call is bounded: it promotes, reclaims or expires at most [`BATCH`] tasks.

mod actions;
pub(crate) mod call_counts;
pub mod connect;
mod errors;
mod operations;
#[cfg(any(feature = "redis", feature = "sqlite"))]
mod point_text;
#[cfg(feature = "redis")]
#[cfg_attr(not(feature = "subscribers"), allow(dead_code, reason = "some connection code only serves subscribers"))]
pub mod redis;
#[cfg(any(feature = "redis", feature = "sqlite"))]
mod schedule_text;
#[cfg(feature = "sqlite")]
pub mod sqlite;

mod listing;
#[cfg(feature = "subscribers")]
pub mod messages;
mod pruning;
pub mod sampling;
mod schedules;
mod series;
mod workflows;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

pub use actions::{ActionOutcome, ActionRequest, RequeueFrom, Target, TaskAction};
pub use errors::StoreError;
pub use listing::{DeadLetterPage, DeadLetterQuery, LOOKED_AT, TaskPage, TaskQuery};
pub use operations::{
    AuditQuery, CancelOutcome, CancelRequest, CancellationQuery, Cancellations, Claim, Claimed, DeclaredLimits,
    Description, Enqueued, EventQuery, Full, FunctionLimit, Heartbeat, LimitsDeclaration, LimitsRequest, LostAttempt,
    OnceEnd, OnceRequest, OnceState, PauseRequest, Refusal, Renewal, Renewed, Report, Settled, Settlement, Verdict,
    Wait, Warning,
};
pub use pruning::{PruneRequest, Pruned, RECORD_OVERHEAD, RETENTION_SIZE, SMALL_PAYLOAD};
pub use schedules::{
    DECLARED_FOR, DUE_SCHEDULE_HIDDEN, Declaration, DeclareOutcome, Declared, DueSchedule, MOST_SCHEDULES, RunOutcome,
    ScheduleAction, ScheduleOutcome, ScheduleRequest, ScheduleRun, Schedules, UNDECLARED_KEPT,
};

pub use series::{Measurement, SeriesOf, SeriesQuery, StoredPoints};
pub use workflows::{Advance, History, Message, Signal, Suspension};

use crate::types::{
    AuditEntry, Delivery, EventPage, NewTask, ProgramVersion, QueueLimits, QueueName, QueueStats, Record, TaskId,
    Timestamp, WorkerId, WorkerInfo,
};
#[cfg(doc)]
use crate::types::{OnConflict, Until};

/// The maximum number of tasks in one atomic transition. Longer batches are split.
pub const BATCH: usize = 128;

/// How long the store keeps the record of work in progress that is done at most once.
pub const ONCE_IN_PROGRESS: Duration = Duration::from_secs(7 * 24 * 3600);

/// The result of a store call.
pub type Result<T, E = StoreError> = std::result::Result<T, E>;

/// A store whose queues are on several nodes. Each queue can have an outage of its own, and has the clock of its node.
#[async_trait]
pub trait ClusterStore: Send + Sync {
    /// Sends the heartbeat of a worker to one of its queues. Returns the time of the queue's node.
    ///
    /// `owner` is the worker, if it owns tasks of the queue. They can be reclaimed after `ttl`, as with
    /// [`Heartbeat::holding`]. Workflows with steps in other queues need these calls to continue after a fault.
    async fn queue_heartbeat(&self, queue: &QueueName, owner: Option<&WorkerId>, ttl: Duration) -> Result<Timestamp>;

    /// Returns the queues that have held tasks on the nodes that reply, sorted by name. It scans the keys of these nodes,
    /// so use it only if [`Store::queues`] fails.
    async fn reachable_queues(&self) -> Result<Vec<QueueName>>;
}

/// The place where tasks live.
#[async_trait]
pub trait Store: Send + Sync + 'static {
    /// Returns the store's address as errors show it, without the password.
    fn address(&self) -> &str;

    /// Connects to the store and checks for settings that endanger tasks. The worker calls it once at startup.
    ///
    /// # Errors
    /// When the store cannot be reached, is too old, or would delete unfinished tasks.
    async fn probe(&self) -> Result<Vec<Warning>>;

    /// Returns the store's product, version, clock and settings. Does not check them: [`Store::probe`] does.
    async fn describe(&self) -> Result<Description>;

    /// Returns access to messages on the same server that dtq did not write, or `None` if the store has no such server.
    #[cfg(feature = "subscribers")]
    fn broker(&self) -> Option<Arc<dyn messages::Broker>> {
        None
    }

    /// Returns the operations of a cluster, or `None` if all queues are in one place.
    fn cluster(&self) -> Option<&dyn ClusterStore> {
        None
    }

    /// Returns a handle whose I/O runs on the calling runtime, so that a blocked main runtime cannot starve it.
    async fn dedicated(&self) -> Result<Arc<dyn Store>>;

    /// Stores new tasks and assigns their ids, in one transition per queue and [`BATCH`]. Replies are in the order of
    /// `tasks`.
    ///
    /// Keys belong to a queue and a task name. A task holds its keys under its name and under each of its aliases.
    ///
    /// For each task:
    /// 1. If its idempotency key belongs to another task, no task is stored. While that task is unfinished, the call is
    ///    refused. Afterwards the reply contains its id. A key is free once its task is deleted or its retention is
    ///    over.
    /// 2. If another task holds its unique key, no task is stored and [`OnConflict`] decides the outcome. A key whose
    ///    task is deleted or finished is free, unless it is held for a period. In both cases the reply states whether
    ///    the other task's payload differs, after `OnConflict` was applied. If `OnConflict` changes the other task, the
    ///    call is merged into it: the time to live of the call applies, the longer retention applies, and the call's
    ///    idempotency key refers to that task for its retention from now. If either of them is a step of a workflow,
    ///    the call is refused instead.
    /// 3. If the queue has reached its depth limit, the task is refused with [`Refusal::Full`]. The depth counts
    ///    the backlog. The limit does not apply to retries, requeues and tasks of schedules.
    /// 4. Otherwise the task is stored with its keys, as `queued`, or as `delayed` if it is not due. Event: `Queued`.
    ///    If `OnConflict` delays the other task instead, the event is `RetryScheduled`.
    ///
    /// If a caller repeats the call, tasks without a key are stored again. If the store itself repeats a call because
    /// the reply was lost, it stores no duplicates. After an error that [may be applied](StoreError::may_be_applied),
    /// any of the tasks may have been stored.
    ///
    /// When a task ends, the same transition starts the retention of its idempotency key. It also releases the unique
    /// key according to [`Until`], if the task still holds it.
    async fn enqueue(&self, tasks: Vec<NewTask>) -> Result<Vec<Enqueued>>;

    /// Claims ready tasks of one queue for a worker: highest priority first, then oldest first.
    ///
    /// In a paused queue only step 2 applies, and [`Claimed::paused`] is true. Delayed tasks, schedules and lost tasks
    /// are processed after the queue is resumed.
    ///
    /// One transition performs these steps in order:
    /// 1. Promotes due `delayed`, `retrying` and `waiting` tasks to `queued` (at most [`BATCH`]). A promoted retry's attempt
    ///    increases by one. Event: `Retried` for a retry, `Queued` for a delayed task.
    /// 2. If `Claim::holding` is set, redelivers tasks of this queue that the worker owns but does not list there. They
    ///    keep their attempt and get a new lease (at most [`BATCH`]). No event, because no attempt began.
    /// 3. Reclaims running tasks whose lease has expired or whose worker exceeded its `Claim::heartbeat_timeout` (at
    ///    most [`BATCH`]). The attempt increases by one, the lost attempt is recorded as `WorkerLost`, and the caller
    ///    gets the task with a new lease. Events: `Reclaimed`, then `Started`.
    ///
    ///    A task without attempts left fails, as with [`Verdict::Failed`] and `WorkerLost`. A task with a requested
    ///    cancellation is cancelled. The step applies only until [`Claim::reclaim_until`].
    ///
    ///    A task that becomes a [suspect](crate::types::Delivery::suspect) stays `queued` until a claim accepts one, the
    ///    other reclaimed tasks have started or waited for a minute, and the limits permit its start. It stays a suspect if it is released.
    ///
    ///    A store may skip this step in some claims. It runs at least every second, and always if
    ///    `Claim::sweep` is set. [`Claimed::lost`] lists the lost attempts, so that the worker can log them.
    /// 4. Moves queued tasks to `running` until `max` tasks are delivered. Event: `Started`. A task past its time to
    ///    live becomes `expired` instead. Delayed and retrying tasks are checked for this when they are due.
    ///
    ///    The claim starts no more tasks than the queue's concurrency limit permits across all workers. It skips a task
    ///    whose own limit is reached, whose name is in [`Claim::unknown`], or that exceeds [`Claim::functions`]. A
    ///    skipped task stays `queued`, does not block other tasks, and keeps its place in the order.
    ///
    ///    A task counts towards the limits from its claim to the end of its attempt. A reclaimed task counts once. The
    ///    number of skipped and dropped tasks is bounded by [`BATCH`], too.
    /// 5. Removes duplicate entries, whose task is finished, unknown or queued under another entry. They are never
    ///    delivered. Event: `DuplicateAbsorbed`.
    ///
    /// Step 1 also processes schedules. A due schedule is returned in `Claimed::due_schedules` and hidden from other
    /// claims for [`DUE_SCHEDULE_HIDDEN`]. The worker that receives it computes the next run and calls
    /// [`Store::run_schedule`]. A schedule in code that no worker has declared for [`DECLARED_FOR`] is suspended, and
    /// deleted after [`UNDECLARED_KEPT`].
    async fn claim(&self, claim: Claim) -> Result<Claimed>;

    /// Returns for each claimed task whether its function may still start. A worker asks if the task had to wait after
    /// its claim, such as for its batch. Changes nothing: the worker releases the tasks that may not start.
    ///
    /// A task may not start if its lease is not current, its cancellation was requested, or its time to live has ended.
    /// The same applies if its queue is paused, its name or group is held, or its name or queue has a concurrency limit
    /// of zero. Other limits and rates counted the task at its claim.
    async fn may_start(&self, deliveries: Vec<Delivery>) -> Result<Vec<bool>>;

    /// Settles attempts, in one transition per queue and [`BATCH`]. Replies are in the order of `settlements`.
    ///
    /// If the lease is current, the store writes the record, the result and the event, and acknowledges last. If the
    /// lease is stale, nothing changes and the reply is [`Settled::Stale`]. The store then writes a `DuplicateAbsorbed`
    /// event, unless the same settlement was applied before.
    async fn settle(&self, settlements: Vec<Settlement>) -> Result<Vec<Settled>>;

    /// Renews leases for a full lease time from now. Replies are in the order of the leases.
    async fn renew(&self, renewal: Renewal) -> Result<Vec<Renewed>>;

    /// Waits until a task of one of the queues may be ready, a queue is resumed, or the timeout passes. May return
    /// early. Changes no task.
    ///
    /// Dropping the future is safe. If the notified caller cannot use the notification, other workers check the
    /// queue after their own timeout at the latest.
    async fn wait(&self, wait: Wait) -> Result<()>;

    /// Cancels a task. A task in the backlog is cancelled immediately (event: `Cancelled`). For a running
    /// task the cancellation is requested: its worker learns of it from [`Store::cancellations`] or the next renewal.
    ///
    /// After the request, the task ends as succeeded if its function succeeds, and as cancelled otherwise. Settlements
    /// by its worker and reclaims do not change that. The first reason is kept. The audit log records each call that
    /// changed something.
    ///
    /// The default implementation calls [`Store::act`] for one task. Stores do not override it.
    async fn cancel(&self, request: CancelRequest) -> Result<CancelOutcome> {
        let CancelRequest { id, by } = request;
        let (queue, description, action) =
            (id.queue().clone(), id.to_string(), TaskAction::Cancel { statuses: Vec::new() });
        let outcomes = self.act(ActionRequest { queue, targets: vec![id.into()], action, description, by }).await?;
        Ok(match outcomes.first() {
            Some(ActionOutcome::Done) => CancelOutcome::Cancelled,
            Some(ActionOutcome::Requested) => CancelOutcome::Requested,
            Some(&ActionOutcome::Unfit(status)) => CancelOutcome::AlreadyFinished(status),
            Some(
                ActionOutcome::NotFound
                | ActionOutcome::Discarded
                | ActionOutcome::Changed
                | ActionOutcome::KeyHeld(_)
                | ActionOutcome::HasSteps
                | ActionOutcome::Pruned,
            )
            | None => CancelOutcome::NotFound,
        })
    }

    /// Returns running tasks whose cancellation was requested since an earlier reply. Waits for the first one.
    ///
    /// The result is a hint and may include tasks that have ended or have no request. The next renewal of a lease
    /// returns the actual state.
    async fn cancellations(&self, query: CancellationQuery) -> Result<Cancellations>;

    /// Stores the progress, log lines and checkpoints of running attempts. Returns true for each report whose lease is
    /// current, and discards the others. The data is deleted with the task's record. No event.
    async fn report(&self, reports: Vec<Report>) -> Result<Vec<bool>>;

    /// Begins work that is done at most once per key. The attempt may do the work if there is no record of it. It may
    /// also do it if the recorded attempt is no longer current, or is the same attempt: this run then replaces the
    /// recorded one. The record of work in progress expires after [`ONCE_IN_PROGRESS`].
    async fn begin_once(&self, request: OnceRequest) -> Result<OnceState>;

    /// Ends work that is done at most once: stores its result, or deletes the record if the work failed. Returns true
    /// if this call or an earlier copy of it did so. Returns false if the work no longer belongs to this attempt; then
    /// nothing changes.
    async fn end_once(&self, end: OnceEnd) -> Result<bool>;

    /// Returns the history of a workflow. It is empty if the workflow has not started, or if its record is deleted.
    async fn history(&self, workflow: &TaskId) -> Result<History>;

    /// Stores what an attempt of a workflow has done, and enqueues its steps, in one transition. A depth limit does not
    /// apply to them. Returns false if the lease is not current, or if a failover has lost known entries; then nothing changes.
    ///
    /// If another task has a key of a step, the step ends as that task did, or as `failed` if that task has not ended. The end
    /// of a step, whatever the cause, is a message to the workflow. It resumes the workflow if no other task of the call is
    /// unfinished.
    async fn advance(&self, advance: Advance) -> Result<bool>;

    /// Returns the unfinished steps of a workflow: the number of the call, and the task.
    async fn unfinished_steps(&self, workflow: &TaskId) -> Result<Vec<(u32, TaskId)>>;

    /// Sends a signal to a workflow, and resumes it. Returns false if the workflow is finished or unknown.
    async fn signal(&self, signal: Signal) -> Result<bool>;

    /// Returns the tasks with this idempotency key, finished or not, by the task names under which they hold it. A key
    /// whose retention is over is left out.
    async fn find_by_key(&self, queue: &QueueName, key: &str) -> Result<BTreeMap<String, TaskId>>;

    /// Declares the schedules in a worker's code for one queue. Missing schedules are created. A different stored
    /// schedule is replaced if this worker's stamp is later, or if no worker declares the stored one any more. A paused
    /// schedule stays paused.
    async fn declare_schedules(&self, declaration: Declaration) -> Result<Declared>;

    /// Creates, changes, pauses, resumes or removes a schedule. A schedule declared in code can only be paused and
    /// resumed. The audit log records each call that changed something.
    async fn change_schedule(&self, request: ScheduleRequest) -> Result<ScheduleOutcome>;

    /// Enqueues the tasks of a schedule's due runs and stores its next run, in one transition. Events: `Queued`.
    ///
    /// Applies only if the schedule has not changed since the next run was computed, and its queue is not paused. So
    /// each run applies once, even if several workers compute it. With [`crate::types::OverlapPolicy::Skip`] no task is
    /// enqueued while the previous one is unfinished. The audit log records runs that were requested by hand.
    async fn run_schedule(&self, run: ScheduleRun) -> Result<RunOutcome>;

    /// Returns a queue's schedules, sorted by name.
    async fn schedules(&self, queue: &QueueName) -> Result<Schedules>;

    /// Returns the record of a task, or `None` if the task never existed or its retention is over.
    async fn get(&self, id: &TaskId) -> Result<Option<Record>>;

    /// Returns a queue's dead letters by the time of their failure. They are kept for
    /// [`Policy::DEAD_LETTER_RETENTION`](crate::types::Policy::DEAD_LETTER_RETENTION), unless they are requeued,
    /// discarded or purged.
    ///
    /// One call examines at most [`LOOKED_AT`] of them, so a page may be short. Continue until [`DeadLetterPage::next`]
    /// is `None`.
    async fn dead_letters(&self, query: DeadLetterQuery) -> Result<DeadLetterPage>;

    /// Requeues, discards, purges or cancels tasks of one queue. Replies are in the order of the targets.
    ///
    /// Each action applies to the task's status in this transition. If two concurrent actions exclude each other, one
    /// succeeds and the other gets the new status in its reply. A transition that changed something is one entry in the
    /// audit log. Event of a requeue: `Requeued`. Discard and purge have no event.
    async fn act(&self, request: ActionRequest) -> Result<Vec<ActionOutcome>>;

    /// Deletes records of succeeded tasks while they use more than [`PruneRequest::keep`] bytes, starting with those
    /// that expire soonest. One call deletes about a thousand at most. No event.
    ///
    /// Duplicate calls need the record of a task with an idempotency key or a unique key. So only its payload counts, if
    /// that is larger than [`SMALL_PAYLOAD`], and it is replaced with a JSON string: `pruned:` and its hash. Tasks that
    /// were requeued are not pruned, because a workflow may need them.
    async fn prune(&self, request: PruneRequest) -> Result<Pruned>;

    /// Returns the default for [`WorkerConfig::retention_size`](crate::WorkerConfig::retention_size) in a queue. It
    /// may depend on how full the store is.
    async fn default_retention_size(&self, _queue: &QueueName) -> Result<u64> {
        Ok(RETENTION_SIZE)
    }

    /// Lists the tasks of a queue, one status after the other. The order within a status, which can be reversed, is:
    ///
    /// - queued: the order in which they will be claimed
    /// - running: enqueued or claimed first, depending on the store
    /// - delayed, retrying, waiting: due first
    /// - dead letters, without the discarded ones: failed first
    /// - other finished tasks: end of retention first
    ///
    /// A task whose status does not change between pages appears on exactly one page. One call examines at most
    /// [`LOOKED_AT`] tasks. On Redis, a call for `succeeded`, `failed`, `cancelled` or `expired` tasks may scan all
    /// keys of the server in small steps.
    async fn list(&self, query: TaskQuery) -> Result<TaskPage>;

    /// Returns the task counts of a queue, or zeros if the queue never held a task.
    async fn stats(&self, queue: &QueueName) -> Result<QueueStats>;

    /// Returns since when the oldest ready task is ready. Examines the first tasks of each priority, also skipped ones.
    async fn oldest_ready(&self, queue: &QueueName) -> Result<Option<Timestamp>>;

    /// Returns the time until a claim has to promote a task or to process a schedule; zero if that is overdue.
    async fn next_due(&self, queue: &QueueName) -> Result<Option<Duration>>;

    /// Adds a measurement to the current point of each span. A point is kept for the length of its span. Counts that are
    /// sent twice count twice.
    async fn add_to_series(&self, queue: &QueueName, measurement: Measurement) -> Result<()>;

    /// Returns the latest points of time series.
    async fn series(&self, query: SeriesQuery) -> Result<StoredPoints>;

    /// Returns the store's time to the first caller in each minute, which then [samples](sampling) the queues.
    async fn take_sampling_turn(&self) -> Result<Option<Timestamp>>;

    /// Pauses or resumes a queue. Returns false if the queue is already in that state. Resuming notifies the workers
    /// that wait for the queue, and releases the tasks that [`Verdict::RateLimited`] holds.
    async fn pause(&self, request: PauseRequest) -> Result<bool>;

    /// Changes the limits of a queue. Running tasks continue, even if they exceed a lower limit. Skipped tasks start as
    /// soon as a new limit permits them. The audit log records each call that changed something.
    async fn set_limits(&self, request: LimitsRequest) -> Result<()>;

    /// Stores the limits that workers declare in code. Limits that were set by hand take precedence.
    async fn declare_limits(&self, declaration: LimitsDeclaration) -> Result<()>;

    /// Returns the limits of a queue and whether it is paused.
    async fn limits(&self, queue: &QueueName) -> Result<QueueLimits>;

    /// Returns the names of all queues that ever held a task, or were paused or limited, sorted by name.
    async fn queues(&self) -> Result<Vec<QueueName>>;

    /// Returns the audit log of a queue, newest first. At least [`AuditEntry::KEPT`] entries are kept. Each entry is
    /// written in the transition that it describes.
    async fn audit(&self, query: AuditQuery) -> Result<Vec<AuditEntry>>;

    /// Returns events after a cursor, oldest first. Waits up to `wait` for the first one. The log is bounded: old
    /// events are dropped, even if no client has read them.
    async fn events(&self, query: EventQuery) -> Result<EventPage>;

    /// Returns true if the event at the cursor was dropped from its log. Later events may then be dropped, too.
    async fn has_event_gap(&self, query: &EventQuery) -> Result<bool>;

    /// Stores definitions of tasks as JSON, by task name. They replace those with the same names.
    async fn define(&self, definitions: BTreeMap<String, String>) -> Result<()>;

    /// Returns the definition that is stored for a task name, or all definitions.
    async fn definitions(&self, name: Option<&str>) -> Result<BTreeMap<String, String>>;

    /// Stores a worker's heartbeat, which expires after its `ttl`, and returns the store's time. Until it expires,
    /// tasks in the queues of `holding` are reclaimed only if their lease expires. The first heartbeat is a
    /// `WorkerStarted` event.
    async fn heartbeat(&self, heartbeat: Heartbeat) -> Result<Timestamp>;

    /// Removes a worker's heartbeat. Event: `WorkerStopped`. Tasks that the worker still owns are not reclaimed before
    /// the heartbeat would have expired.
    async fn farewell(&self, worker: &WorkerId) -> Result<()>;

    /// Returns the latest [`ProgramVersion::MAX_KEPT`] starts of versions, oldest first. The first heartbeat of a worker starts its
    /// version, unless that is empty, is the latest one here, or is the version of a live worker.
    async fn versions(&self) -> Result<Vec<ProgramVersion>>;

    /// Returns the workers with a current heartbeat, sorted by start time.
    async fn workers(&self) -> Result<Vec<WorkerInfo>>;
}
