//! Manual actions on many tasks of one queue in one transition.

use std::fmt;

use bytes::Bytes;

use super::{ChangeRefusal, CheckedChanges, Result, Store};
use crate::types::{Actor, AuditAction, QueueName, Status, TaskId, Timestamp};

/// A request to act on tasks of one queue.
#[derive(Debug, Clone)]
pub struct ActionRequest {
    /// The queue.
    pub queue: QueueName,
    /// The tasks. The store changes at most [`super::BATCH`] in one transition.
    pub targets: Vec<Target>,
    /// The action.
    pub action: TaskAction,
    /// The target as the audit log shows it: a task id or a description of the filter.
    pub description: String,
    /// Who acts, and why. If the actor's name is empty, the action stays out of the audit log.
    pub actor: Actor,
    /// True to change nothing. The outcome is [`ActionOutcome::Done`] for each task to which the action would apply if
    /// it were the only target.
    pub dry_run: bool,
}

impl ActionRequest {
    /// Returns a request to cancel one task. `force`: a workflow ends without compensation.
    pub fn cancel(id: &TaskId, force: bool, actor: Actor) -> Self {
        Self {
            queue: id.queue().clone(),
            description: id.to_string(),
            targets: vec![id.clone().into()],
            action: TaskAction::Cancel { statuses: Vec::new(), force },
            actor,
            dry_run: false,
        }
    }

    /// Returns a worker's request to [run tasks now](TaskAction::RunNow). It stays out of the audit log.
    pub fn run_now(queue: QueueName, ids: Vec<TaskId>) -> Self {
        Self {
            queue,
            description: String::new(),
            targets: ids.into_iter().map(Target::from).collect(),
            action: TaskAction::RunNow,
            actor: Actor::new("", ""),
            dry_run: false,
        }
    }

    /// Sends a request with one target, and returns its outcome.
    pub async fn send_one(self, store: &dyn Store) -> Result<ActionOutcome> {
        Ok(store.act(self).await?.pop().unwrap_or(ActionOutcome::NotFound))
    }
}

/// A task to act on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The id of the task.
    pub id: TaskId,
    /// When the task finished, as the caller saw it. If the task has finished again since, the action does not apply.
    pub finished_at: Option<Timestamp>,
}

impl From<TaskId> for Target {
    fn from(id: TaskId) -> Self {
        Self { id, finished_at: None }
    }
}

/// A manual action on tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskAction {
    /// Returns finished tasks to the end of their priority level in the queue: `queued`, with attempt 1 and all
    /// attempts of the policy. The record of earlier attempts is kept. The task loses its time to live. The queue's
    /// depth limit does not apply.
    ///
    /// A task is not requeued while another task owns one of its keys: [`ActionOutcome::KeyConflict`]. If its key
    /// merges calls, only the task with the latest call is requeued: [`ActionOutcome::Superseded`]. A started workflow
    /// cannot wait for its turn, so it also has a conflict with another task at the front of its ordered group.
    Requeue {
        /// The finished tasks that may be requeued.
        from: RequeueFrom,
        /// A payload that replaces the stored one. The task then loses its checkpoint.
        payload: Option<Bytes>,
        /// The [hash](crate::types::NewTask::hashes) of that payload; `None` for its plain one.
        payload_hash: Option<u64>,
        /// Whether the tasks resume, restart or are cancelled.
        mode: RequeueMode,
        /// True if the client sends the request despite [`ActionOutcome::NeedsForce`]. The store ignores it.
        force: bool,
    },
    /// Promotes delayed and retrying tasks to `queued` now, as a claim does when they are due, with the same event. It
    /// does not apply to a task whose time to live has ended. It also resumes a waiting workflow that has unreadable
    /// signals.
    RunNow,
    /// Changes the options of tasks in the backlog. A task gets either all the new options or a [`ChangeRefusal`].
    ///
    /// - A longer time to live also applies if the old one has ended, as long as no claim has recorded that.
    /// - If the new due time is in the future, the task becomes `delayed`, unless it is retrying. If that changes its
    ///   status, the event is `RetryScheduled`.
    /// - If the new due time has passed, a delayed or retrying task is promoted, as by [`TaskAction::RunNow`].
    /// - A task that stays queued moves to the end of its priority if any option has changed. Its waiting time is not
    ///   reset.
    Change(CheckedChanges),
    /// Requests that unfinished workflows drop their unread signals with this name, or else their unreadable ones, and
    /// resumes them.
    DropSignals(Option<String>),
    /// Removes dead letters from the list. Their records are marked as discarded and kept for the rest of their
    /// retention.
    Discard,
    /// Deletes dead letters and their records.
    Purge,
    /// Cancels unfinished tasks. For a running task, this is a request to its worker.
    Cancel {
        /// Cancels only tasks with one of these statuses; empty for all unfinished tasks.
        statuses: Vec<Status>,
        /// True if a workflow ends without compensation.
        force: bool,
    },
    /// Cancels unfinished tasks like [`TaskAction::Cancel`]. Those that end at once are deleted, as with a retention of
    /// zero.
    PurgeBacklog {
        /// Applies only to tasks with one of these statuses; empty for all unfinished tasks.
        statuses: Vec<Status>,
    },
}

impl TaskAction {
    /// Returns a requeue without options.
    pub const fn requeue(from: RequeueFrom) -> Self {
        Self::Requeue { from, payload: None, payload_hash: None, mode: RequeueMode::Continue, force: false }
    }

    /// Returns the target for the audit log, given a description of the tasks.
    pub fn audited_target(&self, tasks: String) -> String {
        match self {
            Self::Change(changes) => format!("{tasks} ({changes})"),
            Self::Requeue { mode, force, .. } => {
                let mode = match mode {
                    RequeueMode::Continue => None,
                    RequeueMode::Restart => Some("restart"),
                    RequeueMode::Cancel => Some("cancel"),
                    RequeueMode::SkipFailed => Some("skip failed"),
                };
                let options = Vec::from_iter(mode.into_iter().chain(force.then_some("force")));
                if options.is_empty() { tasks } else { format!("{tasks} ({})", options.join(", ")) }
            }
            _ => tasks,
        }
    }

    /// Returns the action's name in the audit log.
    pub const fn audited_as(&self) -> AuditAction {
        match self {
            Self::Requeue { .. } => AuditAction::Requeue,
            Self::RunNow => AuditAction::RunNow,
            Self::Change(_) => AuditAction::Change,
            Self::DropSignals(_) => AuditAction::DropSignals,
            Self::Discard => AuditAction::Discard,
            Self::Purge => AuditAction::PurgeDeadLetters,
            Self::Cancel { .. } => AuditAction::Cancel,
            Self::PurgeBacklog { .. } => AuditAction::PurgeBacklog,
        }
    }
}

/// What a task does after a requeue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RequeueMode {
    /// A task resumes from its checkpoint, and a workflow from its last failure.
    Continue,
    /// A task discards its checkpoint, and a workflow its history. A task that had succeeded always restarts.
    Restart,
    /// The task is cancelled in the same transition. A workflow then compensates instead of repeating its failed steps.
    Cancel,
    /// A workflow skips its failed compensations and final steps, and runs the remaining ones. If none has failed, it
    /// assumes that the steps with an unknown outcome have had no effect.
    SkipFailed,
}

impl RequeueMode {
    /// Returns true if the task does its work again. Only such a requeue can be
    /// [superseded](ActionOutcome::Superseded).
    pub const fn goes_forward(self) -> bool {
        matches!(self, Self::Continue | Self::Restart)
    }
}

/// The finished tasks that may be requeued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequeueFrom {
    /// Dead letters that were not discarded.
    DeadLetters,
    /// All tasks that did not succeed, including discarded dead letters.
    Unsuccessful,
    /// All finished tasks. The result of a succeeded task is deleted.
    Finished,
}

impl RequeueFrom {
    /// Returns true if a task with this status may be requeued.
    pub fn allows(self, status: Status, discarded: bool) -> bool {
        match self {
            Self::DeadLetters => matches!(status, Status::DeadLettered) && !discarded,
            Self::Unsuccessful => status.is_unsuccessful(),
            Self::Finished => status.is_terminal(),
        }
    }
}

/// The result of an action on one task.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ActionOutcome {
    /// The action was applied.
    Done,
    /// The task is running, or is a workflow that has started. Its cancellation was requested.
    Requested,
    /// The workflow was not cancelled, because its pivot has succeeded or its function has already returned a result.
    TooLate,
    /// The step was not cancelled: it is a compensation, a final step, or a pivot that has started. Only force stops
    /// it.
    Protected,
    /// Nothing changed: the action does not apply to a task with this status.
    InvalidStatus(Status),
    /// Nothing changed: the task is a discarded dead letter.
    Discarded,
    /// Nothing changed: the task has finished again since it was selected.
    Changed,
    /// The task was not requeued: this other task owns one of its keys.
    KeyConflict(TaskId),
    /// The task was not requeued, because its arguments are outdated.
    Superseded {
        /// The task with the latest call for its unique key.
        by: TaskId,
        /// True if the action discards its dead letter. A workflow's dead letter stays, because it may need a
        /// compensation.
        /// A requeue with new arguments never discards.
        discarded: bool,
    },
    /// The workflow was not requeued: some of its steps have not ended.
    HasSteps,
    /// The task was not requeued, because a workflow or a schedule may have acted on its failure, for example with a
    /// refund. The text says what has happened. If the requeue is still safe, [force] it.
    ///
    /// [force]: https://docs.rs/dtq/latest/dtq/admin/struct.Requeue.html#method.force
    NeedsForce(String),
    /// The workflow was not requeued, because it could not continue, even with force. The text has the reason and the
    /// remedy.
    CannotContinue(String),
    /// Nothing changed: the task cannot have one of the new options.
    Unchangeable(ChangeRefusal),
    /// Nothing changed: the task has no unreadable signals.
    NoUnreadableSignals,
    /// The task was not requeued: its payload was [pruned].
    ///
    /// [pruned]: https://docs.rs/dtq/latest/dtq/struct.Queue.html#method.prune
    Pruned,
    /// Nothing changed: the task's name and arguments were lost with a damaged record.
    Damaged,
    /// No record of the task: it never existed, was purged, or its retention is over.
    NotFound,
}

impl ActionOutcome {
    /// Returns true if the action was applied or requested.
    pub const fn is_applied(&self) -> bool {
        matches!(self, Self::Done | Self::Requested)
    }
}

impl fmt::Display for ActionOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Requested => f.write_str("cancellation requested"),
            Self::TooLate => f.write_str(
                "not cancelled: it is too late, because the workflow has passed its pivot or has returned; it can only \
                 go forward, unless a forced cancellation stops it without undoing anything",
            ),
            Self::Protected => f.write_str(
                "not cancelled: it is a compensation, a final step or a started pivot of a workflow; only a forced \
                 cancellation stops it",
            ),
            Self::InvalidStatus(status) => write!(f, "nothing changed: its status is {status}"),
            Self::Discarded => f.write_str("nothing changed: its dead letter was discarded"),
            Self::Changed => f.write_str("nothing changed: it has since run and finished again"),
            Self::KeyConflict(owner) => {
                write!(
                    f,
                    "not requeued: task {owner} owns one of its keys; for a unique key, or the turn in a schedule, \
                     requeue after that task has finished; if it has the same idempotency key, or waits behind this \
                     dead letter in an ordered group, it replaces this task, so discard the dead letter"
                )
            }
            Self::Superseded { by, discarded } => {
                let fate = if *discarded { "discarded" } else { "not requeued" };
                write!(
                    f,
                    "{fate}: task {by} has a later call for its unique key; to run these arguments anyway, enqueue \
                     them again"
                )
            }
            Self::HasSteps => {
                f.write_str("not requeued: some of its steps have not finished; try again when they have")
            }
            Self::NeedsForce(reason) => {
                write!(f, "not requeued: {reason}; check the history, and add `--force` if the requeue is still safe")
            }
            Self::CannotContinue(reason) => write!(f, "not requeued: {reason}"),
            Self::Unchangeable(reason) => write!(f, "not changed: {reason}"),
            Self::NoUnreadableSignals => f.write_str("nothing changed: it has no unreadable signals"),
            Self::Pruned => f.write_str("not requeued: its arguments were pruned; enqueue a new task with another key"),
            Self::Damaged => {
                f.write_str("nothing changed: its record was damaged; enqueue a new task, and purge this one")
            }
            Self::NotFound => f.write_str("task not found: it never existed, or its retention period has ended"),
        }
    }
}

/// What an action did to one task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "see the variants of `ActionOutcome`")]
pub enum OutcomeName {
    Done,
    Requested,
    TooLate,
    Protected,
    InvalidStatus,
    Discarded,
    Changed,
    KeyConflict,
    Superseded,
    HasSteps,
    NeedsForce,
    CannotContinue,
    Unchangeable,
    NoUnreadableSignals,
    Pruned,
    Damaged,
    NotFound,
}

impl From<&ActionOutcome> for OutcomeName {
    fn from(outcome: &ActionOutcome) -> Self {
        match outcome {
            ActionOutcome::Done => Self::Done,
            ActionOutcome::Requested => Self::Requested,
            ActionOutcome::TooLate => Self::TooLate,
            ActionOutcome::Protected => Self::Protected,
            ActionOutcome::InvalidStatus(_) => Self::InvalidStatus,
            ActionOutcome::Discarded => Self::Discarded,
            ActionOutcome::Changed => Self::Changed,
            ActionOutcome::KeyConflict(_) => Self::KeyConflict,
            ActionOutcome::Superseded { .. } => Self::Superseded,
            ActionOutcome::HasSteps => Self::HasSteps,
            ActionOutcome::NeedsForce(_) => Self::NeedsForce,
            ActionOutcome::CannotContinue(_) => Self::CannotContinue,
            ActionOutcome::Unchangeable(_) => Self::Unchangeable,
            ActionOutcome::NoUnreadableSignals => Self::NoUnreadableSignals,
            ActionOutcome::Pruned => Self::Pruned,
            ActionOutcome::Damaged => Self::Damaged,
            ActionOutcome::NotFound => Self::NotFound,
        }
    }
}
