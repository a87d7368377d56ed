//! The life of a task: enqueue, claim, renew, settle.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use serde::Deserialize;

use super::errors::Result;
use super::schedules::DueSchedule;
use super::workflows::{ShortHistory, Suspension, SuspensionKind};
#[cfg(doc)]
use super::{BATCH, DECLARATION_TTL, SCHEDULE_VISIBILITY_TIMEOUT, ScheduleStore, StoreError, UNDECLARED_RETENTION};
#[cfg(doc)]
use crate::types::UniqueMode;
use crate::types::{
    Delivery, Failure, Lease, Metadata, NewTask, QueueName, Record, Status, TaskId, Timestamp, WorkerId,
};

/// The operations that take a task from its enqueue to its end.
#[async_trait]
pub trait TaskStore: Send + Sync {
    /// Stores new tasks and assigns their ids, in one transition per queue and [`BATCH`]. Replies are in the order of
    /// `tasks`.
    ///
    /// Keys belong to a queue and a task name.
    ///
    /// For each task:
    /// 1. If its idempotency key belongs to another task, no task is stored. The call is refused if there is a
    ///    [`KeyConflict`]. Otherwise the reply contains the id of that task. A key is free once its task is deleted, or
    ///    its `keep` is over and the task is no dead letter.
    ///
    ///    With [`NewTask::replaces_failed`], the key of a task that has ended without success counts as free, unless
    ///    that is a dead letter which may owe a cleanup. If a new task takes the key, the old one's dead letter is
    ///    discarded, unless it has unread signals. The new task then gets its position in an ordered group.
    /// 2. If it has a unique key, the [`UniqueMode`] decides:
    ///    - If the mode skips duplicates, the call returns the task that owns the key, and says whether its payload
    ///      differs. The key is free once its task is deleted or finished, unless its period is still running. It is
    ///      also free while the task is being cancelled. But a started workflow may still undo its steps or pass its
    ///      pivot, so it keeps the key, and the call is refused.
    ///    - If the mode merges calls, the call updates and returns the newest unfinished task with the key. A running
    ///      task or a started workflow cannot be updated, so the call creates a *successor*: a second task, which is
    ///      `waiting` until the first has finished.
    ///
    ///      The updated task takes the call's payload, group, metadata, policy and `on_failure` task. It keeps
    ///      whichever priority is higher, expiry later and retention longer. Attempts that it has already used do not
    ///      count against the call's `max_attempts`. The call's idempotency key points to this task, and its retention
    ///      starts now. If the call names a time in the future, the task is `delayed` until then, whatever its status
    ///      was.
    ///
    ///      If the arguments differ, the task loses its checkpoint, and its backoff is shortened to `2^(attempt - 1)`
    ///      seconds, at most a minute. That never makes it start before the call is due. Secrets cannot be compared, so
    ///      arguments that contain one always shorten the backoff.
    ///
    ///      If the arguments are equal and the task has a checkpoint, it keeps the checkpoint and its due time. It will
    ///      not redo the work before the checkpoint, so the call also creates a successor, even in a full queue. Later
    ///      calls update both tasks, as long as neither is running.
    /// 3. If the queue has reached its depth limit, the task is refused with [`Refusal::Full`]. The depth counts
    ///    the backlog. The limit does not apply to retries, requeues and tasks of schedules.
    /// 4. Otherwise the task is stored with its keys, as `queued`, or as `delayed` if it is not due. Event: `Queued`.
    ///    If a merged call delays a task that had another status, the event is `RetryScheduled`.
    ///
    /// If a caller repeats the call, tasks without a key are stored again. If the store itself repeats a call because
    /// the reply was lost, it stores no duplicates. After an error that [may be applied](StoreError::may_be_applied),
    /// any of the tasks may have been stored.
    ///
    /// When a task ends, the same transition starts the retention of its idempotency key. It also releases the unique
    /// key according to its mode, if the task still owns it.
    async fn enqueue(&self, tasks: Vec<NewTask>) -> Result<Vec<EnqueueOutcome>>;

    /// Claims ready tasks of one queue for a worker: highest priority first, then oldest first.
    ///
    /// Within a priority, groups are served round-robin, one task or [one batch](super::DeclaredLimits::batch_size) at
    /// a time. A batch may take several claims to fill. If tasks with and without a group are ready, each kind gets
    /// half of the starts. Reclaimed tasks bypass the round-robin.
    ///
    /// Of the starts without a group, seven in eight go to *begun work*, and one to the other tasks, each oldest first.
    /// Begun work is the tasks that steps have created, and the started workflows that wait in their priority. A
    /// workflow begins with one start and then needs one for each step, so an even split would let a whole backlog
    /// begin before much of it has finished.
    ///
    /// Both splits follow a *cycle* of two or eight claims. The groups or the begun work go first in all but the last,
    /// so that a limit which both sides share starves neither. A side that has no task to start leaves its share to the
    /// other.
    ///
    /// In a paused queue only phase 2 applies, and [`ClaimReply::paused`] is true. Delayed tasks, schedules and lost
    /// tasks are processed after the queue is resumed.
    ///
    /// One transition performs these phases in order:
    /// 1. Promotes due `delayed`, `retrying` and `waiting` tasks to `queued` (at most [`BATCH`] of each). A promoted
    ///    retry's attempt increases by one. Event: `Retried` for a retry, `Queued` for a delayed task. If there may be
    ///    more due tasks than that, it first promotes an extra batch of the delayed and retrying ones above priority 0,
    ///    highest priority first. So no backlog of due tasks delays one of a higher priority.
    /// 2. If `Claim::owned_leases` is set, redelivers tasks of this queue that the worker owns but does not list there.
    ///    They keep their attempt and get a new lease (at most [`BATCH`]). No event, because no attempt began.
    ///    With [`Claim::releases_unlisted`], it releases them instead.
    /// 3. Reclaims running tasks whose lease has expired (at most [`BATCH`]).
    ///    The attempt increases by one, the lost attempt is recorded as `WorkerLost`, and the caller
    ///    gets the task with a new lease. Events: `Reclaimed`, then `Started`.
    ///
    ///    A task that has reached `max_attempts` or `max_crashes` fails, as with [`Transition::Failed`] and
    ///    `WorkerLost`. A task with a requested cancellation is cancelled. The phase applies only until
    ///    [`Claim::reclaim_until`].
    ///
    ///    A task that becomes a [suspect](crate::types::Delivery::suspect) stays `queued` until a claim accepts one and
    ///    the limits permit its start. It stays a suspect if it is released.
    ///
    ///    A store may skip this phase in some claims. It runs at least every second, and always if
    ///    `Claim::sweep` is set. [`ClaimReply::lost`] lists the lost attempts, so that the worker can log them.
    /// 4. Moves queued tasks to `running` until `max` tasks are delivered. Event: `Started`. A task past its time to
    ///    live becomes `expired` instead. Delayed and retrying tasks are checked for this when they are due.
    ///
    ///    The claim starts no more tasks than the queue's concurrency limit permits across all workers. It skips a task
    ///    whose own limit is reached, whose name is in [`Claim::unknown`], or that exceeds [`Claim::quota`]. A
    ///    skipped task stays `queued`, does not block other tasks, and keeps its place in the order.
    ///
    ///    A task counts towards the limits from its claim to the end of its attempt. A reclaimed task counts once.
    ///
    ///    If the queue has [group limits](crate::types::DeclaredQueueLimits::groups), all tasks of a group share its
    ///    concurrency limit, rate limit and cooldown, and their task names are served round-robin so that none starves.
    ///    Otherwise each task name is counted separately.
    ///
    ///    For each priority, a claim skips or ends at most two [`BATCH`]es of each of the three kinds. A task that
    ///    had a group, a limit or a cooldown when it became ready is already parked, so passing over it does not count.
    /// 5. On Redis, removes duplicate stream entries, whose task is finished, unknown or queued under another entry.
    ///    They are never delivered. Event: `DuplicateAbsorbed`.
    ///
    /// Phase 1 also processes schedules. A due schedule is returned in `ClaimReply::due_schedules` and hidden from
    /// other claims for [`SCHEDULE_VISIBILITY_TIMEOUT`]. The worker that receives it computes the next run and calls
    /// [`ScheduleStore::run_schedules`]. A schedule in code that no worker has declared for [`DECLARATION_TTL`] is
    /// suspended, and deleted after [`UNDECLARED_RETENTION`].
    ///
    /// All of this describes [`ClaimKind::Tasks`]. [`ClaimKind::Resumptions`] lists the differences of the other kind.
    async fn claim(&self, claim: Claim) -> Result<ClaimReply>;

    /// Settles attempts, in one transition per queue and [`BATCH`]. Replies are in the order of `settlements`.
    ///
    /// If the lease is current, the store writes the record, the result and the event, and acknowledges last. If the
    /// lease is stale, nothing changes and the reply is [`SettleOutcome::Stale`]. The store then writes a
    /// `DuplicateAbsorbed` event, unless the same settlement was applied before.
    ///
    /// If a task has a successor and would fail or run again, here or after a reclaim, the successor replaces it. The
    /// task is cancelled with the error kind `superseded`. The successor gets the higher priority, the earlier due time
    /// and the later expiry of the two. It also inherits the crash count, and becomes a suspect from the second crash
    /// on. A successor that was enqueued for a specific time keeps that time and its own expiry.
    ///
    /// After [`Transition::Retry`], the successor becomes `retrying` with the replaced task's attempt, failure and
    /// delay. Different arguments may cut the delay, as in [`enqueue`](Self::enqueue).
    ///
    /// These tasks are not replaced:
    /// - A task that has reached `max_crashes`.
    /// - A workflow with a history.
    /// - A task that would run again, has a checkpoint, and has the same arguments as its successor. It continues with
    ///   the successor's payload, whose secrets may be newer.
    ///
    /// A producer that only has a task's declaration does not know whether it is a workflow, but the worker does. So
    /// when a [workflow fails](Settlement::is_workflow_failure), the store corrects its policy.
    async fn settle(&self, settlements: Vec<Settlement>) -> Result<Vec<SettleOutcome>>;

    /// Renews leases for a full lease time from now. Replies are in the order of the leases.
    async fn renew(&self, renewal: Renewal) -> Result<Vec<RenewOutcome>>;

    /// Returns how long it will be until each queue needs a claim: because a task may start, something is due, or
    /// leases must be checked. `None` means that nothing is pending. It only reads.
    ///
    /// This costs much less than a claim for each queue. The times may be too early.
    async fn next_work(&self, query: WorkQuery) -> Result<Vec<Option<Duration>>>;

    /// Waits until a task of one of the queues may be ready, a queue is resumed, or the timeout passes. Returns the
    /// queues to claim from, or none after the timeout. Later calls return the other queues with ready tasks. May
    /// return early. Changes no task.
    ///
    /// Dropping the future is safe. If the notified caller cannot use the notification, other workers check the
    /// queue after their own timeout at the latest.
    async fn wait(&self, wait: WaitRequest) -> Result<Vec<QueueName>>;

    /// Returns running tasks whose cancellation was requested since an earlier reply. Waits for the first one.
    ///
    /// The result is a hint and may include tasks that have ended or have no request. The next renewal of a lease
    /// returns the actual state.
    async fn cancellations(&self, query: CancellationQuery) -> Result<Cancellations>;

    /// Returns the record of a task, or `None` if the task never existed or its retention is over.
    async fn get(&self, id: &TaskId) -> Result<Option<Record>>;
}

/// The reply to one task of an enqueue call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EnqueueOutcome {
    /// The store made a task, with this id.
    New(TaskId),
    /// The store made no task: another one has the idempotency key or the unique key already.
    Existing {
        /// The id of that task.
        id: TaskId,
        /// True when its arguments differ from those of the call.
        other_arguments: bool,
        /// True if it has the idempotency key, and is unfinished.
        in_progress: bool,
    },
    /// The store made no task, and the call fails.
    Refused(Refusal),
}

impl EnqueueOutcome {
    /// Returns the reply for a call whose key belongs to the task `id`.
    pub const fn of_key(id: TaskId, other_arguments: bool, in_progress: bool, conflict: Option<KeyConflict>) -> Self {
        match conflict {
            Some(conflict) => Self::Refused(Refusal::Key { id, other_arguments, conflict }),
            None => Self::Existing { id, other_arguments, in_progress },
        }
    }

    /// Returns the task that has a key of the call, and whether it has other arguments.
    pub const fn key_owner(&self) -> Option<(&TaskId, bool)> {
        match self {
            Self::Existing { id, other_arguments, .. } | Self::Refused(Refusal::Key { id, other_arguments, .. }) => {
                Some((id, *other_arguments))
            }
            Self::New(_) | Self::Refused(Refusal::Full(_) | Refusal::WouldOvertake) => None,
        }
    }
}

/// Why the task that owns a key will not do what a call asks for.
///
/// The idempotency key of a call that merges has only the first of these conflicts, because later calls change and
/// replace its task.
///
/// A row of an outbox, a committed request and a detached task have no caller to refuse. So the store keeps such a call
/// as a dead letter, without its keys, order, delay, time to live and `on_failure` task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyConflict {
    /// The call has a [submitter](NewTask::submitter), and the task with the idempotency key has another one or none.
    OtherCaller,
    /// The task with the idempotency key has other arguments, and has succeeded or may still do so.
    OtherArguments,
    /// A task that is being cancelled has the idempotency key, or such a workflow has the unique key.
    BeingCancelled,
    /// The task with the idempotency key has ended with this status, which is no success.
    #[serde(untagged)]
    Ended(Status),
}

/// Why a task was not enqueued.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// A key belongs to a task that cannot stand for this call.
    Key {
        /// The id of that task.
        id: TaskId,
        /// True when its payload differs from the one in the call.
        other_arguments: bool,
        /// The reason.
        conflict: KeyConflict,
    },
    /// The queue is full.
    Full(QueueFull),
    /// On Postgres, a transaction has committed a call with the same key or ordered group, which is set aside.
    WouldOvertake,
}

/// A queue that has reached its depth limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueFull {
    /// The queue.
    pub queue: QueueName,
    /// The number of tasks in its backlog.
    pub depth: u64,
    /// The depth limit.
    pub limit: u32,
}

/// The tasks that a [`Claim`] delivers, or that a [`WaitRequest`] waits for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClaimKind {
    /// All tasks except those of [`Self::Resumptions`].
    #[default]
    Tasks,
    /// Workflows that have [started](super::WorkflowStore) and are ready again: first those whose cancellation was
    /// requested, then the others, oldest first. Priorities and limits do not apply to them, and they count towards no
    /// limit.
    ///
    /// The claim promotes and redelivers only such workflows. It reclaims nothing and ignores schedules. In a paused
    /// queue it delivers only workflows whose cancellation was requested, and none of their timers fires. A workflow
    /// whose name is in [`Claim::unknown`] moves to the end of its priority level, where ordinary claims find it. Those
    /// also deliver workflows that are suspects.
    Resumptions,
}

impl ClaimKind {
    /// Returns the name of the operation in errors and fail points.
    pub fn operation(self) -> &'static str {
        match self {
            Self::Tasks => "claim",
            Self::Resumptions => "claim_resumptions",
        }
    }
}

/// A request to claim tasks.
#[derive(Debug, Clone)]
pub struct Claim {
    /// The tasks to claim.
    pub kind: ClaimKind,
    /// The queue to claim from.
    pub queue: QueueName,
    /// The worker that claims.
    pub worker: WorkerId,
    /// The maximum number of tasks to return; the store returns at most [`super::BATCH`]. If `max` is zero and tasks
    /// are ready, the store notifies another waiting worker.
    pub max: usize,
    /// How long the leases last without renewal. Each lease expires by its own length, whichever worker reclaims.
    pub lease: Duration,
    /// The store's time until which the claim may reclaim tasks; `None` means that it reclaims none. A worker sets it
    /// once its heartbeats have reached the store without a gap for a while. Before that, other workers may
    /// still be recovering from the same outage.
    pub reclaim_until: Option<Timestamp>,
    /// True to look for tasks to reclaim now, even if the store did so recently.
    pub sweep: bool,
    /// All leases that the worker owns in this queue. Set if the reply to an earlier claim may have been lost.
    pub owned_leases: Option<Vec<Lease>>,
    /// True to settle the tasks that [`Self::owned_leases`] lacks with [`Transition::Release`], instead of redelivering
    /// them. A worker whose large replies keep getting lost sets this, with a `max` of zero.
    pub releases_unlisted: bool,
    /// Names of tasks that the worker cannot run. The claim skips them: they stay `queued` at their place and do not
    /// block other tasks.
    pub unknown: Vec<String>,
    /// True if the claim may deliver one [suspect](Delivery::suspect), before all other tasks.
    pub accepts_suspect: bool,
    /// Names that the claim skips once it has delivered a number of their tasks.
    pub quota: Option<Quota>,
    /// The hash of the worker's manifest; `None` unless it [has limits](super::QueueManifest::has_limits) in this
    /// queue. If the store lacks these limits, the claim only redelivers tasks, and sets
    /// [`ClaimReply::needs_manifest`].
    pub manifest: Option<String>,
}

impl Claim {
    /// Creates a claim of up to `max` tasks with any name. It reclaims none, and accepts no suspect.
    pub fn new(queue: QueueName, worker: WorkerId, max: usize, lease: Duration) -> Self {
        Self {
            kind: ClaimKind::Tasks,
            queue,
            worker,
            max,
            lease,
            reclaim_until: None,
            sweep: false,
            owned_leases: None,
            releases_unlisted: false,
            unknown: Vec::new(),
            accepts_suspect: false,
            quota: None,
            manifest: None,
        }
    }
}

/// How many tasks with certain names a [`Claim`] may deliver. It skips further ones, as it skips [`Claim::unknown`].
#[derive(Debug, Clone)]
pub struct Quota {
    /// The names that share the quota.
    pub names: Arc<[String]>,
    /// The maximum number of their tasks.
    pub max: usize,
}

/// The reply to a [`Claim`].
#[derive(Debug, Clone, Default)]
pub struct ClaimReply {
    /// Attempts to run now.
    pub deliveries: Vec<Delivery>,
    /// The histories of workflows among them. A store may include short ones, which saves a call for each.
    pub histories: HashMap<TaskId, ShortHistory>,
    /// True if the worker should claim again without waiting, usually because more tasks could start than were
    /// delivered. Suspects do not count.
    pub more: bool,
    /// True if [suspects](Delivery::suspect) are waiting in the queue.
    pub has_suspects: bool,
    /// Time until the next delayed or retrying task, or the next run of a schedule, of this queue is due, or until a
    /// rate permits the next start. A store may add a second while another idle worker waits for it.
    pub next_due: Option<Duration>,
    /// Time until the store needs another claim for its own work: to reclaim a task whose lease may expire,
    /// or to continue deleting expired records. `None` if there is no such work, or if enough other idle workers claim
    /// again then.
    pub next_upkeep: Option<Duration>,
    /// True if skipped tasks could start if [`Claim::quota`] were larger.
    pub over_quota: bool,
    /// True when the queue is paused.
    pub paused: bool,
    /// True if the worker must declare its limits and claim again.
    pub needs_manifest: bool,
    /// Schedules that are due.
    pub due_schedules: Vec<DueSchedule>,
    /// Attempts that this claim found lost. Their tasks are ready or finished now.
    pub lost: Vec<LostAttempt>,
}

/// An attempt that a claim found lost.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct LostAttempt {
    /// The id of the task.
    #[serde(rename = "id")]
    pub task: TaskId,
    /// The name of the task.
    pub name: String,
    /// The number of the lost attempt.
    pub attempt: u32,
    /// The new status of the task: `queued` if it runs again.
    pub status: Status,
    /// The worker of the attempt, if it is known.
    pub worker: Option<WorkerId>,
    /// The worker, and why the store considers it gone.
    pub reason: String,
    /// The metadata of the task.
    #[serde(default)]
    pub metadata: Metadata,
}

/// A request to settle one attempt.
#[derive(Debug, Clone)]
pub struct Settlement {
    /// The delivery to settle: its lease, and the data that the store needs to write the record.
    pub delivery: Delivery,
    /// How the attempt ended.
    pub transition: Transition,
}

impl Settlement {
    /// Returns true if a workflow's attempt has failed. A store records this, because a producer may not know that it
    /// is a workflow.
    pub fn is_workflow_failure(&self) -> bool {
        self.delivery.policy.workflow && self.transition.failure().is_some()
    }
}

/// The change of status with which an attempt ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transition {
    /// `running` to `succeeded`. The result is kept for the policy's retention; `None` is a unit result and is not
    /// stored.
    Succeeded {
        /// The encoded result.
        result: Option<Bytes>,
    },
    /// `running` to `retrying`. The task is due after `delay`; the attempt then increases by one. Event:
    /// `RetryScheduled`. A workflow is due at once if its cancellation was requested during the attempt, which may have
    /// missed it.
    Retry {
        /// Time until the next attempt.
        delay: Duration,
        /// Why the attempt failed.
        failure: Failure,
    },
    /// `running` to `delayed`. The task is due after `delay`, with the same attempt number. Event: `RetryScheduled`.
    Snooze {
        /// Time until the attempt is repeated.
        delay: Duration,
    },
    /// Like [`Transition::Snooze`], because this worker cannot run the task. The record keeps the failure.
    /// Of consecutive `missing_key` or `undecodable` failures, it keeps only the first and the latest.
    Postpone {
        /// Time until the attempt is repeated.
        delay: Duration,
        /// What the worker lacks.
        failure: Failure,
    },
    /// `running` to `queued`, with the same attempt number. The record keeps the failure. Until `delay` has passed, no
    /// task of the same group starts. Without a group, that is no task of the queue if only the queue has a rate, and
    /// otherwise no task with this name. A cooldown that is already running is never shortened. Afterwards, this task
    /// starts before the others of its group and priority, or before all others if it has no group. Event: `Released`.
    RateLimited {
        /// The length of the cooldown.
        delay: Duration,
        /// Why the attempt failed.
        failure: Failure,
    },
    /// A workflow waits until the given time, or until an entry of its history makes it ready. Its status meanwhile
    /// depends on the [`SuspensionKind`].
    Suspend(Suspension),
    /// `running` to `dead_lettered`, or to `failed` if the policy disables dead letters. The same transition enqueues
    /// the [`NewTask::on_failure`] task, even in a full queue.
    ///
    /// A workflow that may need an operator becomes a dead letter regardless of its policy:
    /// - A child workflow whose cancellation was requested.
    /// - A started workflow that the worker does not know, that is past its
    ///   [point of no return](super::Milestone::Committed), or that could not finish its compensations or final steps.
    Failed {
        /// Why the attempt failed.
        failure: Failure,
    },
    /// `running` to `cancelled`: the task cancelled itself, or a cancellation was requested.
    Cancelled {
        /// Why the task was cancelled.
        reason: String,
    },
    /// `running` to `cancelled`: the worker has not started a step, because it was claimed after its
    /// [deadline](crate::types::WorkflowStep::deadline). As with [`cancel_steps`](super::StepStore::cancel_steps), the
    /// task releases its idempotency key, and becomes `queued` instead if another caller has joined it meanwhile. Its
    /// effect is not in doubt.
    Dropped {
        /// Why the step did not start.
        reason: String,
    },
    /// `running` back to `queued`, with the same attempt number and a new fencing token. Event: `Released`.
    Release,
}

impl Transition {
    /// Returns why the attempt failed, if it did.
    pub const fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Retry { failure, .. }
            | Self::Postpone { failure, .. }
            | Self::RateLimited { failure, .. }
            | Self::Suspend(Suspension { kind: SuspensionKind::Backoff(Some(failure)), .. })
            | Self::Failed { failure } => Some(failure),
            Self::Succeeded { .. }
            | Self::Snooze { .. }
            | Self::Suspend(_)
            | Self::Cancelled { .. }
            | Self::Dropped { .. }
            | Self::Release => None,
        }
    }

    /// Returns the status that the task gets, unless its cancellation was requested.
    pub fn status(&self, dead_letter: bool) -> Status {
        match self {
            Self::Succeeded { .. } => Status::Succeeded,
            Self::Retry { .. } => Status::Retrying,
            Self::Snooze { .. } | Self::Postpone { .. } => Status::Delayed,
            Self::Suspend(suspension) => match suspension.kind {
                SuspensionKind::Idle => Status::Waiting,
                SuspensionKind::Backoff(_) => Status::Retrying,
                SuspensionKind::Yield { .. } => Status::Queued,
            },
            Self::Failed { .. } if dead_letter => Status::DeadLettered,
            Self::Failed { .. } => Status::Failed,
            Self::Cancelled { .. } | Self::Dropped { .. } => Status::Cancelled,
            Self::RateLimited { .. } | Self::Release => Status::Queued,
        }
    }
}

/// The reply to one settlement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettleOutcome {
    /// This call or an earlier copy of it was applied; the task has this status.
    Applied(Status),
    /// The lease was not current; nothing changed.
    Stale,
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
pub enum RenewOutcome {
    /// The lease was renewed.
    Renewed,
    /// The lease was renewed, and cancellation was requested for this reason.
    CancelRequested(String),
    /// The lease is not current: the task was reclaimed, settled or deleted.
    Lost,
}

/// A query for the queues that need a claim.
#[derive(Debug, Clone)]
pub struct WorkQuery {
    /// The kind of the claims.
    pub kind: ClaimKind,
    /// The queues to examine.
    pub queues: Vec<QueueName>,
    /// The names of the tasks that the claims would skip.
    pub unknown: Vec<String>,
}

/// A request to wait for ready tasks.
#[derive(Debug, Clone)]
pub struct WaitRequest {
    /// The kind of the following claims.
    pub kind: ClaimKind,
    /// The queues to watch; never empty.
    pub queues: Vec<QueueName>,
    /// The maximum time to wait.
    pub timeout: Duration,
    /// The names of the tasks that the following claims skip.
    pub unknown: Vec<String>,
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
