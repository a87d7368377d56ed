//! Recurring tasks.

use std::time::Duration;

use async_trait::async_trait;

use super::errors::Result;
use crate::types::{
    Actor, AuditAction, NewTask, OverlapPolicy, QueueName, Schedule, ScheduleId, ScheduleSpec, TaskId, Timestamp,
};

/// The maximum number of due schedules that one claim returns. The claim loop waits while their runs start.
pub const SCHEDULES_PER_CLAIM: usize = 64;
/// The maximum number of schedules in the reply to a [`ScheduleQuery`].
pub const SCHEDULES_PER_PAGE: usize = 100;
/// The maximum length of [`Schedule::recent_task_ids`].
pub const RECENT_TASKS: usize = 20;
/// How long a schedule in code is kept after its declaration has expired, with its pause and its next run.
pub const UNDECLARED_RETENTION: Duration = Duration::from_secs(30 * 24 * 3600);
/// How long a due schedule is hidden from other claims after one worker received it. This only avoids duplicate work:
/// [`super::ScheduleStore::run_schedules`] makes sure that each run applies once.
pub const SCHEDULE_VISIBILITY_TIMEOUT: Duration = Duration::from_secs(2);

/// The operations that change, run and list schedules.
#[async_trait]
pub trait ScheduleStore: Send + Sync {
    /// Creates, changes, pauses, resumes or removes a schedule. A schedule declared in code can only be paused and
    /// resumed. The audit log records each call that changed something.
    async fn change_schedule(&self, request: ScheduleRequest) -> Result<ScheduleOutcome>;

    /// Enqueues the tasks of due runs and stores the next runs, in one transition. Returns an outcome for each
    /// schedule. They are all in `queue`, and have at most [`super::BATCH`] tasks together. Events: `Queued`.
    ///
    /// A run applies only if the schedule has not changed since the next run was computed, and its queue is not paused.
    /// So each run applies once, even if several workers compute it. With [`OverlapPolicy::Skip`] no task
    /// is enqueued while the previous one is unfinished. The audit log records runs that were requested by hand.
    ///
    /// It also counts as skipped if another task has its unique key, or absorbs it.
    ///
    /// The ordered tasks of a backfill have a place after all others. Another run waits only for the one among them
    /// that is already first in its group.
    ///
    /// A run also affects the schedule's previous task, unless that was requeued or is a started workflow. These rules
    /// apply only if both tasks have `NewTask::schedule` set, and are not ordered:
    ///
    /// - If the previous task is `retrying`, it is cancelled and the new task replaces it. The new task inherits the
    ///   attempt number and the time of the first failure, and gets at least one attempt.
    /// - If it is still running and this run is not skipped, it is cancelled instead of retried when it settles with
    ///   [`Transition::Retry`](super::Transition::Retry).
    /// - If it is `queued` behind a limit, a cooldown or a pause, the run is skipped, unless the schedule has changed
    ///   since that task was enqueued.
    async fn run_schedules(&self, queue: &QueueName, runs: Vec<ScheduleRun>) -> Result<Vec<RunOutcome>>;

    /// Returns some schedules of a queue.
    async fn schedules(&self, queue: &QueueName, query: ScheduleQuery) -> Result<Schedules>;
}

/// Selects up to [`SCHEDULES_PER_PAGE`] schedules of a queue.
#[derive(Debug, Clone, serde::Serialize)]
#[serde(rename_all = "snake_case", tag = "select", content = "name")]
pub enum ScheduleQuery {
    /// The one with this name.
    Named(String),
    /// Those whose names follow this one, in the order of their bytes. The empty name selects the first page.
    After(String),
    /// Those that are due soonest, in that order, without the paused ones.
    Soonest,
}

/// An action on a schedule.
#[derive(Debug, Clone)]
pub enum ScheduleAction {
    /// Creates the schedule.
    Add(ScheduleSpec),
    /// Changes a schedule that a client created. Its next run is computed again: from now, or from just before the
    /// stored next run if that is due. So with the same times, the next run stays. A changed declaration does the same.
    Change(ScheduleSpec),
    /// Pauses the schedule until it is resumed.
    Pause,
    /// Resumes the schedule. Its next run is computed from now.
    Resume,
    /// Removes the schedule.
    Remove,
}

impl ScheduleAction {
    /// Returns the action's name in the audit log.
    pub fn audited(&self) -> AuditAction {
        match self {
            Self::Add(_) => AuditAction::AddSchedule,
            Self::Change(_) => AuditAction::ChangeSchedule,
            Self::Pause => AuditAction::PauseSchedule,
            Self::Resume => AuditAction::ResumeSchedule,
            Self::Remove => AuditAction::RemoveSchedule,
        }
    }
}

/// A request to create or change a schedule.
#[derive(Debug, Clone)]
pub struct ScheduleRequest {
    /// The schedule.
    pub id: ScheduleId,
    /// The action.
    pub action: ScheduleAction,
    /// Who requests it, and why.
    pub actor: Actor,
}

/// The result of an action on a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScheduleOutcome {
    /// The action was applied, now or by an earlier copy of the call.
    Done,
    /// No such schedule.
    NotFound,
    /// Another schedule with this name exists.
    Exists,
    /// The schedule is declared in the code of a worker and must be changed there.
    InCode,
}

/// A schedule that is due, or whose next run must be computed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueSchedule {
    /// The stored schedule.
    pub schedule: Schedule,
    /// The store's time.
    pub now: Timestamp,
}

/// A request to enqueue the tasks of a schedule's due runs.
#[derive(Debug, Clone)]
pub struct ScheduleRun {
    /// The schedule.
    pub id: ScheduleId,
    /// [`Schedule::revision`] of the schedule from which the runs were computed.
    pub revision: u64,
    /// [`Schedule::next_run_at`] of the same schedule.
    pub from: Option<Timestamp>,
    /// The next run after these; `None` if there is none.
    pub next: Option<Timestamp>,
    /// The latest of these runs.
    pub latest: Option<Timestamp>,
    /// The number of earlier runs that are skipped, because no worker was running in time. It is added to
    /// [`Schedule::skipped`].
    pub missed: u32,
    /// One task for each run. They have no delay, and only a single one can have a unique key.
    pub tasks: Vec<NewTask>,
    /// The new [`Schedule::progress`], which empties [`Schedule::edits`]; `None` leaves both as they are.
    pub progress: Option<String>,
    /// True for past periods. They do not change [`Schedule::last_task_id`].
    pub is_backfill: bool,
    /// Whether the run is skipped while the last task is unfinished.
    pub overlap: OverlapPolicy,
    /// Who requested a run by hand, and why; `None` for a scheduled run. A requested run applies even if the schedule
    /// is paused or its last task is unfinished, and does not change `next`. It gives the schedule a
    /// new revision.
    pub requested_by: Option<Actor>,
}

impl ScheduleRun {
    /// Creates a run without tasks, for a schedule as it was read.
    pub fn new(schedule: &Schedule) -> Self {
        let spec = &schedule.spec;
        Self {
            id: spec.id.clone(),
            revision: schedule.revision,
            from: schedule.next_run_at,
            next: None,
            latest: None,
            missed: 0,
            tasks: Vec::new(),
            progress: None,
            is_backfill: false,
            // Such tasks wait for each other in an ordered group.
            overlap: if spec.keeps_every_run() { OverlapPolicy::Allow } else { spec.overlap },
            requested_by: None,
        }
    }
}

/// The reply to a [`ScheduleRun`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunOutcome {
    /// The tasks were enqueued, with these ids, in the order of [`ScheduleRun::tasks`].
    Applied(Vec<TaskId>),
    /// No task was enqueued, because the schedule's last task is unfinished. The next run was stored.
    Skipped,
    /// Nothing changed: the schedule was changed, run or removed since the runs were computed.
    Stale,
}

/// The reply to a [`ScheduleQuery`].
#[derive(Debug, Clone, Default)]
pub struct Schedules {
    /// The store's time.
    pub now: Timestamp,
    /// The schedules that can be read.
    pub schedules: Vec<Schedule>,
    /// If the page is full: the name of its last schedule, even if that one cannot be read.
    pub last: Option<String>,
}
