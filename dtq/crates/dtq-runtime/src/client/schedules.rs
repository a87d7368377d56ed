//! Management of schedules at run time: add, change, set, pause, resume, remove, list.

use std::fmt;

use dtq_core::schedule::{Periods, Recurrence, RecurrenceError};
use dtq_core::store::{ScheduleAction, ScheduleOutcome, ScheduleQuery, ScheduleRequest, StoreError};
use dtq_core::types::{
    Delay, MissedRunPolicy, NameError, NewTask, OverlapPolicy, Period, Schedule, ScheduleId, ScheduleSpec, TaskId,
    Timestamp, UniqueMode, stored_secrets,
};

use super::{Call, Client, EnqueueError, current_options};
use crate::secret::{KEY_RING, KeyRing};
use crate::task::definition::Task;

/// The maximum number of attempts to run or set a schedule, when other changes interfere.
pub(super) const MAX_TRIES: usize = 10;

/// The error returned when a schedule cannot be created, changed or run.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ScheduleError {
    /// The schedule's name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The schedule's times are invalid, or it would never run.
    #[error(transparent)]
    Recurrence(#[from] RecurrenceError),
    /// The schedule's call is invalid.
    #[error(transparent)]
    Enqueue(#[from] EnqueueError),
    /// There is no schedule with this name.
    #[error("schedule {0} does not exist")]
    NotFound(ScheduleId),
    /// There is another schedule with this name.
    #[error("schedule {0} already exists: change it, or choose another name")]
    Exists(ScheduleId),
    /// The schedule is declared in the code of a task.
    #[error(
        "schedule {0} is declared in code, so it can only be paused, resumed and run here: change it in the task's \
         attribute"
    )]
    DeclaredInCode(ScheduleId),
    /// The schedule changed during each attempt to run or set it.
    #[error("schedule {0} kept changing during the call: try again")]
    Busy(ScheduleId),
    /// A run by hand would overlap the schedule's last task.
    #[error("schedule {id} runs one task at a time, and {task} has not finished: wait for that task, or cancel it")]
    #[non_exhaustive]
    Unfinished {
        /// The schedule.
        id: ScheduleId,
        /// Its last task.
        task: TaskId,
    },
    /// A run by hand would overlap another task with its unique key.
    #[error("schedule {0} has enqueued nothing, because another task has its unique key: wait for that task")]
    KeyInUse(ScheduleId),
    /// The period of a run by hand has already had a task.
    #[error("schedule {id} has already run the period up to {local_end}: to repeat it, add `--again` or set `again`")]
    #[non_exhaustive]
    HasRun {
        /// The schedule.
        id: ScheduleId,
        /// Its last complete period.
        period: Period,
        /// The end of that period, in the schedule's zone.
        local_end: String,
    },
    /// A backfill needs a task with a period.
    #[error("schedule {0} has no periods to backfill: give its function a parameter `period: Period`")]
    NoPeriods(ScheduleId),
    /// The range of a backfill has no past run, or too many.
    #[error(
        "schedule {id}: a backfill needs 1 to {} periods, and this range has {}",
        Schedules::MAX_BACKFILL,
        if *.is_empty { "none that has ended: begin earlier, or swap its start and its end" } else { "more: split it" }
    )]
    #[non_exhaustive]
    Range {
        /// The schedule.
        id: ScheduleId,
        /// True if there is no run in the range.
        is_empty: bool,
    },
    /// The store failed. The action may have been applied; it is safe to repeat.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A schedule to add: its name, its times, and the call that each run makes.
///
/// The name must be unique within the call's queue, and the schedule's id is `queue:name`. The number of schedules has
/// no limit. If many are due together, give them their own queue or a low priority. Keep the default for
/// [`missed`](Self::missed) too, because the last of them may start more than a minute late.
///
/// ```no_run
/// use dtq::prelude::*;
/// use dtq::types::schedule::MissedRunPolicy;
/// use dtq::{NewSchedule, Recurrence};
///
/// #[dtq::task]
/// async fn report(customer: u64) {}
///
/// # async fn example(client: &Client) -> Result<(), Box<dyn std::error::Error>> {
/// let nightly = Recurrence::cron("30 2 * * *", "Europe/Berlin")?;
/// let schedule = NewSchedule::new("report-17", nightly, &report::enqueue(17))?.missed(MissedRunPolicy::Skip);
/// let id = client.schedules().add(schedule).await?;
/// client.schedules().reason("the rates are wrong").pause(&id).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct NewSchedule {
    spec: ScheduleSpec,
}

/// Refuses the task of a schedule unless it is in the queue of its definition.
pub(crate) fn check_queue(task: &NewTask, own_queue: &str) -> Result<(), EnqueueError> {
    if task.queue.as_str() == own_queue {
        return Ok(());
    }
    let rule = "the same name in another queue would be a second schedule: leave out this option, and let the task \
                enqueue its work in the other queue";
    Err(EnqueueError::Invalid { task: task.task.clone(), option: "queue", rule })
}

impl NewSchedule {
    /// Creates a schedule that enqueues `call` at each run.
    ///
    /// The call's own options apply to each of its tasks. The others are those that the task has at each run. If the
    /// task takes a [`Period`], pass [`Period::EACH`].
    ///
    /// # Errors
    /// Returns [`ScheduleError::Name`] if the name is invalid. Returns [`ScheduleError::Enqueue`] if the call cannot be
    /// encoded, is `ordered`, or has another queue, a delay, a deadline, a secret, or a key other than `unique`.
    pub fn new<T: Task>(name: &str, recurrence: Recurrence, call: &Call<T>) -> Result<Self, ScheduleError> {
        let encode: &dyn Fn() -> _ = &|| call.new_task(usize::MAX);
        // No key is needed, because a task with a secret is rejected.
        let task = KEY_RING.sync_scope(KeyRing::unencrypted(), encode)?;
        check_queue(&task, T::DEF.queue)?;
        if call.options.deadline.is_some() {
            let rule = "the runs of a schedule come after this deadline: remove it, or set a `ttl`";
            return Err(EnqueueError::Invalid { task: task.task, option: "within", rule }.into());
        }
        Ok(Self::from_task(name, recurrence, task)?.period_argument(T::DEF.period_argument().map(Into::into)))
    }

    /// Creates a schedule from a task name and encoded arguments, without the task's Rust type.
    ///
    /// # Errors
    /// Returns [`ScheduleError::Name`] if the name is invalid. Returns [`ScheduleError::Enqueue`] if the task is
    /// ordered, or has a delay, a secret, or a key other than `unique`.
    pub fn from_task(name: &str, recurrence: Recurrence, task: NewTask) -> Result<Self, ScheduleError> {
        if task.delay != Delay::None {
            let rule = "the schedule determines when its tasks are enqueued";
            return Err(EnqueueError::Invalid { task: task.task, option: "delay", rule }.into());
        }
        let is_debounced = task.unique.as_ref().is_some_and(|key| matches!(key.mode, UniqueMode::Debounce { .. }));
        for (option, is_given) in [("debounce", is_debounced), ("idempotency_key", task.idempotency.is_some())] {
            if is_given {
                let rule = "it would drop or delay the runs of a schedule: remove it";
                return Err(EnqueueError::Invalid { task: task.task, option, rule }.into());
            }
        }
        if task.ordered.is_some() {
            let rule = "a scheduled task cannot be ordered: schedule a task that enqueues this one";
            return Err(EnqueueError::Invalid { task: task.task, option: "ordered", rule }.into());
        }
        if stored_secrets::any(&task.payload) {
            let rule =
                "a schedule would keep a secret under one encryption key forever: pass an id, and look the secret up";
            return Err(EnqueueError::Invalid { task: task.task, option: "arguments", rule }.into());
        }
        Ok(Self { spec: ScheduleSpec::new(name, recurrence.timing().clone(), task)? })
    }

    /// Names the argument in which each run gets its period.
    #[doc(hidden)]
    #[must_use]
    pub fn period_argument(mut self, name: Option<String>) -> Self {
        self.spec.period_argument = name;
        self
    }

    /// Keeps the options that the call of an `earlier` schedule has set, unless this one's call sets them too.
    #[doc(hidden)]
    #[must_use]
    pub fn keeping_options_of(mut self, earlier: &ScheduleSpec) -> Self {
        if self.spec.task == earlier.task {
            current_options::keep_options_of_call(&mut self.spec, earlier);
        }
        self
    }

    /// Sets what happens to runs that were missed because no worker was running. The default is one task for all of
    /// them, unless the task takes a [`Period`].
    #[must_use]
    pub fn missed(mut self, missed: MissedRunPolicy) -> Self {
        self.spec.missed = missed;
        self
    }

    /// Sets what happens if a run is due while the previous task is unfinished. By default the run is
    /// skipped.
    #[must_use]
    pub fn overlap(mut self, overlap: OverlapPolicy) -> Self {
        self.spec.overlap = overlap;
        self
    }

    /// Returns the schedule's id.
    pub fn id(&self) -> &ScheduleId {
        &self.spec.id
    }
}

/// A schedule with its next run.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScheduleInfo {
    /// The stored schedule.
    pub schedule: Schedule,
    /// When the schedule runs, such as `every 5m` or `30 2 * * * (UTC)`.
    pub description: String,
    /// The next run; `None` while the schedule is paused or no worker declares it.
    pub next: Option<Timestamp>,
}

/// Some schedules of a queue, ordered by name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SchedulePage {
    /// Up to 100 schedules.
    pub schedules: Vec<ScheduleInfo>,
    /// Pass this as `after` to get the next page; `None` on the last page.
    pub next: Option<String>,
}

impl ScheduleInfo {
    /// Formats a time in the schedule's zone.
    #[doc(hidden)]
    pub fn local_time(&self, at: Timestamp) -> String {
        Recurrence::from_timing(&self.schedule.spec.timing).map_or_else(|_| at.to_string(), |own| own.local_time(at))
    }

    /// Describes a stored schedule.
    #[doc(hidden)]
    pub fn of(schedule: Schedule) -> Self {
        let recurrence = Recurrence::from_timing(&schedule.spec.timing);
        let is_active = schedule.declared && !schedule.paused;
        let next = if is_active && let Ok(recurrence) = &recurrence {
            schedule.next_run_at.or_else(|| {
                let period = || Some(Periods::of(&schedule, Timestamp::MAX).ok()?.peek()?.end);
                if schedule.spec.keeps_every_run() { period() } else { recurrence.next_after(schedule.since) }
            })
        } else {
            None
        };
        // The schedule may be from a program with more features, or from a newer version.
        let description = recurrence.map_or_else(|error| error.to_string(), |recurrence| recurrence.to_string());
        Self { schedule, description, next }
    }
}

/// `default:nightly: report, 30 2 * * * (Europe/Berlin); next 2026-05-01T00:30:00.000Z`.
impl fmt::Display for ScheduleInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Schedule { spec, paused, declared, .. } = &self.schedule;
        write!(f, "{}: {}, {}; ", spec.id, spec.task, self.description)?;
        if *paused {
            return f.write_str("paused");
        }
        if !declared {
            return f.write_str("no worker declares it any more");
        }
        match self.next {
            Some(next) => write!(f, "next {next}"),
            None => f.write_str("no next run"),
        }
    }
}

/// Adds, changes and inspects schedules at run time. [`Client::schedules`] returns it.
///
/// Schedules that are declared with a task's `cron` or `every` option can be paused, resumed and run here, but only
/// their code can change or remove them. [`NewSchedule`] has an example.
#[derive(Debug, Clone)]
pub struct Schedules {
    pub(super) client: Client,
    /// The reason in the audit log.
    pub(super) reason: String,
    pub(super) again: bool,
    pub(super) skip_owed: bool,
    pub(super) request_id: Option<String>,
}

impl Client {
    /// Returns a handle for managing schedules at run time.
    pub fn schedules(&self) -> Schedules {
        Schedules { client: self.clone(), reason: String::new(), again: false, skip_owed: false, request_id: None }
    }
}

impl Schedules {
    /// Sets the reason that the audit log records for the following calls. It is empty by default.
    #[must_use]
    pub fn reason(mut self, reason: impl Into<String>) -> Self {
        self.reason = reason.into();
        self
    }

    /// Adds a schedule and returns its id. This is idempotent: adding an identical schedule again changes nothing.
    ///
    /// # Errors
    /// Returns [`ScheduleError::Exists`] if a different schedule has this name, [`ScheduleError::Enqueue`] if the
    /// call exceeds the client's limits, or
    /// [`ScheduleError::Store`] if the store fails.
    pub async fn add(&self, schedule: NewSchedule) -> Result<ScheduleId, ScheduleError> {
        let id = schedule.spec.id.clone();
        self.check(&schedule.spec)?;
        self.act(&id, ScheduleAction::Add(schedule.spec)).await?;
        Ok(id)
    }

    /// Replaces the times, the task or the options of a schedule that was added at run time.
    ///
    /// This replaces the whole schedule, whereas `app schedule change` keeps the options that you leave out. If the
    /// times are the same, the schedule keeps its next run. A run that is already due is kept in any case, and gets the
    /// new arguments and options. New times apply from now on, after one bridging [`Period`]. A paused schedule stays
    /// paused. Runs wait only for earlier ones of the same group, so change the group while none is unfinished.
    ///
    /// # Errors
    /// Returns [`ScheduleError::NotFound`] if there is no such schedule, [`ScheduleError::DeclaredInCode`] if a task
    /// declares it, [`ScheduleError::Enqueue`] if the call exceeds the client's limits, or [`ScheduleError::Store`] if
    /// the store fails.
    pub async fn change(&self, schedule: NewSchedule) -> Result<(), ScheduleError> {
        let id = schedule.spec.id.clone();
        self.check(&schedule.spec)?;
        self.act(&id, ScheduleAction::Change(schedule.spec)).await
    }

    /// Adds a schedule, or [changes](Schedules::change) the one with its name and queue. Returns its id.
    ///
    /// Call this at every start for a schedule from your configuration. Any number of processes can do so at once, and
    /// the last call wins.
    ///
    /// # Errors
    /// Returns [`ScheduleError::DeclaredInCode`] if a task declares a schedule with this name,
    /// [`ScheduleError::Enqueue`] if the call exceeds the client's limits, [`ScheduleError::Busy`] if
    /// other processes keep adding and removing it, or [`ScheduleError::Store`] if the store fails.
    pub async fn set(&self, schedule: NewSchedule) -> Result<ScheduleId, ScheduleError> {
        // Only the call that succeeds changes anything, so this is still one transition.
        for _ in 0..MAX_TRIES {
            match self.change(schedule.clone()).await {
                Err(ScheduleError::NotFound(_)) => {}
                result => return result.map(|()| schedule.spec.id),
            }
            match self.add(schedule.clone()).await {
                Err(ScheduleError::Exists(_)) => {}
                result => return result,
            }
        }
        Err(ScheduleError::Busy(schedule.spec.id))
    }

    fn check(&self, spec: &ScheduleSpec) -> Result<(), EnqueueError> {
        let invalid = |option, rule| Err(EnqueueError::Invalid { task: spec.task.clone(), option, rule });
        if spec.period_argument.is_some() && spec.missed == MissedRunPolicy::Skip {
            return invalid("missed", "a function that takes a `Period` gets every one: leave out this option");
        }
        if spec.period_argument.is_some() && spec.own_options.is_some_and(|own| own.ttl) && spec.policy.ttl.is_some() {
            return invalid("ttl", "a function that takes a `Period` gets every one: leave out this option");
        }
        if spec.keeps_every_run() && spec.unique.is_some() {
            return invalid(
                "unique",
                "this key could drop a run: remove it, because the schedule's runs do not overlap",
            );
        }
        if spec.policy.workflow && !spec.keeps_every_run() && spec.overlap != OverlapPolicy::Skip {
            let rule = "the runs of a workflow would pile up while a step fails: write `.overlap(OverlapPolicy::Skip)` \
                        or `--overlap skip`, or set `missed` to all if every run counts";
            return invalid("overlap", rule);
        }
        self.client.limits().check(&spec.new_task())
    }

    /// Pauses a schedule until it is resumed. A schedule that is declared in code stays paused when its workers
    /// restart. Tasks that are already enqueued are not affected.
    ///
    /// # Errors
    /// Returns [`ScheduleError::NotFound`] if there is no such schedule, or [`ScheduleError::Store`] if the store
    /// fails.
    pub async fn pause(&self, id: &ScheduleId) -> Result<(), ScheduleError> {
        self.act(id, ScheduleAction::Pause).await
    }

    /// Resumes a paused schedule. With a [`Period`] or [`MissedRunPolicy::All`], each run that it
    /// [owes](Self::owed) starts, unless you set [`skip_owed`](Self::skip_owed).
    ///
    /// # Errors
    /// Returns [`ScheduleError::NotFound`] if there is no such schedule, or [`ScheduleError::Store`] if the store
    /// fails. Skipping can also fail with [`ScheduleError::Busy`] or [`ScheduleError::Unfinished`].
    pub async fn resume(&self, id: &ScheduleId) -> Result<(), ScheduleError> {
        if self.skip_owed {
            self.pass_owed(id).await?;
        }
        self.act(id, ScheduleAction::Resume).await
    }

    /// Removes a schedule that was added at run time. Tasks that are already enqueued are not affected.
    ///
    /// # Errors
    /// Returns [`ScheduleError::NotFound`] if there is no such schedule, [`ScheduleError::DeclaredInCode`] if a task
    /// declares it, or [`ScheduleError::Store`] if the store fails.
    pub async fn remove(&self, id: &ScheduleId) -> Result<(), ScheduleError> {
        self.act(id, ScheduleAction::Remove).await
    }

    /// Returns all schedules, ordered by queue and name. For many, see
    /// [`Queue::schedule_page`](super::Queue::schedule_page).
    ///
    /// # Errors
    /// Returns a [`StoreError`] if the store fails.
    pub async fn list(&self) -> Result<Vec<ScheduleInfo>, StoreError> {
        let mut all = Vec::new();
        for queue in self.client.queues().await? {
            all.extend(self.client.queue(queue).schedules().await?);
        }
        Ok(all)
    }

    /// Returns one schedule; `None` when there is no such schedule.
    ///
    /// # Errors
    /// Returns a [`StoreError`] if the store fails.
    pub async fn get(&self, id: &ScheduleId) -> Result<Option<ScheduleInfo>, StoreError> {
        let mut found = self.client.store().schedules(id.queue(), ScheduleQuery::Named(id.name().to_owned())).await?;
        Ok(found.schedules.pop().map(ScheduleInfo::of))
    }

    async fn act(&self, id: &ScheduleId, action: ScheduleAction) -> Result<(), ScheduleError> {
        let actor = self.client.actor(&*self.reason);
        match self.client.store().change_schedule(ScheduleRequest { id: id.clone(), action, actor }).await? {
            ScheduleOutcome::Done => Ok(()),
            ScheduleOutcome::NotFound => Err(ScheduleError::NotFound(id.clone())),
            ScheduleOutcome::Exists => Err(ScheduleError::Exists(id.clone())),
            ScheduleOutcome::InCode => Err(ScheduleError::DeclaredInCode(id.clone())),
        }
    }
}
