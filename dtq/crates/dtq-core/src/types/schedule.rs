//! The types of `dtq::types::schedule`.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::buildable;
use super::id::TaskId;
use super::keys::Unique;
use super::metadata::Metadata;
use super::name::{NameError, Priority, QueueName, check_schedule_name};
use super::on_failure::FailureHandler;
use super::options::{NewTask, OnDeadLetter, OwnOptions};
use super::period::Period;
use super::policy::Policy;
use super::timestamp::Timestamp;

/// The id of a schedule: a queue and a name within it. Its text is `queue:name`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ScheduleId {
    queue: QueueName,
    name: String,
}

impl ScheduleId {
    /// Creates an id. The name follows the rule for task names.
    ///
    /// # Errors
    /// Returns a [`NameError`] unless the name has 1 to 64 letters, digits, `_`, `-`, `.` or `:`, and starts with a
    /// letter, a digit or `_`.
    pub fn new(queue: QueueName, name: &str) -> Result<Self, NameError> {
        check_schedule_name(name)?;
        Ok(Self { queue, name: name.to_owned() })
    }

    /// Returns the queue that the schedule's tasks are enqueued in.
    pub fn queue(&self) -> &QueueName {
        &self.queue
    }

    /// Returns the name within the queue.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl fmt::Display for ScheduleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.queue, self.name)
    }
}

impl fmt::Debug for ScheduleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Parses `queue:name`. A name alone belongs to the queue `default`. A name that contains `:` needs its queue in front.
impl FromStr for ScheduleId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let (queue, name) = text.split_once(':').unwrap_or((QueueName::DEFAULT, text));
        Self::new(QueueName::new(queue)?, name)
    }
}

/// The unvalidated times of a schedule. [`Recurrence`](crate::schedule::Recurrence) parses and validates them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Timing {
    /// A cron expression with five fields, in a time zone.
    Cron {
        /// Minute, hour, day of the month, month, day of the week.
        expression: String,
        /// A name from the IANA time zone database, such as `Europe/Berlin`.
        zone: String,
    },
    /// A fixed interval. Runs are at its multiples since the start of 1970 (UTC).
    Every(#[serde(with = "super::timestamp::as_millis")] Duration),
}

impl Timing {
    /// The default time zone.
    pub const UTC: &'static str = "UTC";

    /// Returns the cron expression and its time zone, or the interval in milliseconds.
    #[doc(hidden)]
    pub fn parts(&self) -> (Option<String>, Option<String>, Option<u64>) {
        match self {
            Self::Cron { expression, zone } => (Some(expression.clone()), Some(zone.clone()), None),
            Self::Every(interval) => (None, None, Some(super::millis(*interval))),
        }
    }
}

/// What happens to scheduled runs that were missed because no worker was running. A function that takes a
/// [`Period`] gets every run with each of them.
///
/// A run is also missed if no worker serves its queue, the queue is paused, or the store is unavailable. A busy worker
/// does not miss runs, even when it has no free slot.
///
/// If the store's clock goes back past several runs, they are repeated. The exception is a `cron` schedule whose latest
/// run is at most five minutes after the new time. A jump back past only the latest run repeats nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum MissedRunPolicy {
    /// Missed runs are skipped. A run counts as missed when it is overdue by
    /// more than [`MissedRunPolicy::GRACE_PERIOD`], or when a later one is due. The time that a worker needs for the
    /// runs of other schedules does not count.
    Skip,
    /// One task is enqueued for all missed runs.
    #[default]
    Once,
    /// Each run gets its own task, even if it was due during a pause.
    ///
    /// Unless overlaps are allowed, the runs wait for each other in the ordered group `schedule:NAME`. Each keeps its
    /// retries, and a dead letter holds the later ones until it is requeued or discarded.
    All,
}

impl MissedRunPolicy {
    /// How late a run may be before it counts as missed: one minute.
    pub const GRACE_PERIOD: Duration = Duration::from_secs(60);
    /// The maximum number of missed runs that one transition enqueues. The others follow at once.
    pub const MAX_RUNS: usize = 100;

    /// All policies.
    #[doc(hidden)]
    pub const ALL: [Self; 3] = [Self::Skip, Self::Once, Self::All];

    /// Returns the name used in options, stores and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Skip => "skip",
            Self::Once => "once",
            Self::All => "all",
        }
    }
}

/// What happens when a run is due and the previous task of the schedule is not finished.
///
/// With a [`Period`] or [`MissedRunPolicy::All`], no run is skipped or replaced. The rest of this is about the other
/// schedules, the *pollers*.
///
/// A task that is waiting for a retry does not count, because the due run replaces it, unless it is `unique`. The
/// replaced task is *superseded*: it ends as `cancelled`, without a dead letter or an `on_failure` task. So a schedule
/// works again within one interval after an outage. But `max_attempts` failures in a row still end in a dead letter.
/// While a run waits for a limit or a cooldown, later ones are skipped.
///
/// A requeued run keeps all of its retries.
///
/// A workflow is never superseded, because its work may be half done. So its schedule cannot allow overlaps. When a run
/// is skipped because the previous workflow is unfinished, that workflow's failing steps (up to 1,024) are retried at
/// once. Such a retry cuts the backoff short, and counts as an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum OverlapPolicy {
    /// A new task starts anyway.
    Allow,
    /// The run is skipped. With a [`Period`] or [`MissedRunPolicy::All`], it waits instead.
    #[default]
    Skip,
}

impl OverlapPolicy {
    /// All policies.
    #[doc(hidden)]
    pub const ALL: [Self; 2] = [Self::Allow, Self::Skip];

    /// Returns the name used in options, stores and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Skip => "skip",
        }
    }
}

buildable!(
    /// The definition of a schedule.
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct ScheduleSpec {
        /// The schedule's id.
        pub id: ScheduleId,
        /// When the schedule runs.
        pub timing: Timing,
        /// What happens to missed runs.
        pub missed: MissedRunPolicy,
        /// What happens when the previous task is not finished.
        pub overlap: OverlapPolicy,
        /// The name of the task to enqueue.
        pub task: String,
        /// The encoded arguments of the task.
        pub payload: Bytes,
        /// The argument in which each run gets its [`Period`], if the task has one.
        pub period_argument: Option<String>,
        /// The unique key of the task. A run is skipped or merged if another task has it.
        pub unique: Option<Unique>,
        /// The priority of the task.
        pub priority: Priority,
        /// The group of the task.
        pub group: Option<String>,
        /// The options that are stored with each task.
        pub policy: Policy,
        /// If this is set, each run takes the other options from the current definition of the task.
        #[doc(hidden)]
        pub own_options: Option<OwnOptions>,
        /// The task to enqueue if a task of the schedule fails permanently.
        pub on_failure: Option<Arc<FailureHandler>>,
        /// The metadata of each task.
        pub metadata: Metadata,
    }
);

impl ScheduleSpec {
    /// Creates the schedule of a task, which has no delay and no idempotency key. It belongs to the task's queue.
    ///
    /// # Errors
    /// Returns a [`NameError`] unless the name has 1 to 64 letters, digits, `_`, `-`, `.` or `:`, and starts with a
    /// letter, a digit or `_`.
    #[doc(hidden)]
    pub fn new(name: &str, timing: Timing, task: NewTask) -> Result<Self, NameError> {
        Ok(Self {
            id: ScheduleId::new(task.queue, name)?,
            timing,
            missed: MissedRunPolicy::default(),
            overlap: OverlapPolicy::default(),
            task: task.task,
            payload: task.payload,
            period_argument: None,
            unique: task.unique,
            priority: task.priority,
            group: task.group,
            policy: task.policy,
            own_options: task.own_options,
            on_failure: task.on_failure,
            metadata: task.metadata,
        })
    }

    /// Returns the call that the schedule makes.
    #[doc(hidden)]
    pub fn new_task(&self) -> NewTask {
        NewTask {
            unique: self.unique.clone(),
            priority: self.priority,
            group: self.group.clone(),
            policy: self.policy,
            own_options: self.own_options,
            on_failure: self.on_failure.clone(),
            metadata: self.metadata.clone(),
            ..NewTask::new(self.id.queue.clone(), self.task.as_str(), self.payload.clone())
        }
    }

    /// Returns true if each run gets a task, and false for a poller.
    #[doc(hidden)]
    pub fn keeps_every_run(&self) -> bool {
        self.period_argument.is_some() || self.missed == MissedRunPolicy::All
    }

    /// Returns the task for a run. `interval` is the time until the next one.
    #[doc(hidden)]
    pub fn run(&self, period: Period, interval: Duration) -> NewTask {
        self.task_for(period, interval, self.missed == MissedRunPolicy::All)
    }

    /// Returns the task for a past period. It never holds up the others.
    #[doc(hidden)]
    pub fn backfill(&self, period: Period) -> NewTask {
        let mut task = self.task_for(period, period.duration(), false);
        if task.ordered.is_none() {
            // Without an order, only this lets regular runs go first.
            task.priority = Priority::new(task.priority.level().saturating_sub(1)).unwrap_or_default();
        }
        task
    }

    /// `is_strict`: later runs wait for the retries and the dead letter of the task.
    fn task_for(&self, period: Period, interval: Duration, is_strict: bool) -> NewTask {
        let mut task = self.new_task();
        // The default retention is extended, so that the result of the latest run, or of ten periods, stays available.
        let (mut retention, mut max_days) = (interval, 7);
        if let Some(argument) = &self.period_argument {
            task.payload = period.insert_into(&task.payload, argument);
            // The function or its queue may have one for other calls. It must not drop a period.
            task.policy.ttl = None;
            (retention, max_days) = (interval.saturating_mul(10), 100);
        }
        if task.policy.retention == Policy::DEFAULT.retention && !self.own_options.is_some_and(|own| own.retention) {
            task.policy.retention = retention.clamp(Policy::DEFAULT.retention, Duration::from_hours(24 * max_days));
        }

        let is_ordered = self.keeps_every_run() && self.overlap == OverlapPolicy::Skip;
        if is_ordered {
            let holds = is_strict && task.policy.dead_letter;
            task.ordered = Some(if holds { OnDeadLetter::Hold } else { OnDeadLetter::Release });
            task.group.get_or_insert_with(|| format!("schedule:{}", self.id.name));
        }
        if self.keeps_every_run() {
            // A deployment may have given the task a period. Its key must not drop one.
            task.unique = None;
        }
        let gives_way = if self.keeps_every_run() { is_ordered && !is_strict } else { task.unique.is_none() };
        task.schedule = gives_way.then(|| self.id.name().to_owned());
        task
    }
}

/// Where a schedule was declared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScheduleOrigin {
    /// In the code of a task. Its workers declare the schedule.
    Code,
    /// At run time, by a client.
    Client,
}

impl ScheduleOrigin {
    /// Returns the name, as in the HTTP API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Code => "code",
            Self::Client => "client",
        }
    }
}

buildable!(
    /// A stored schedule.
    #[derive(Debug, Clone, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct Schedule {
        /// The definition.
        pub spec: ScheduleSpec,
        /// Where the schedule was declared.
        pub origin: ScheduleOrigin,
        /// The revision, which increases with each change and each run by hand, and when the store's clock is set
        /// back.
        pub revision: u64,
        /// True while the schedule is paused. It enqueues no tasks until it is resumed.
        pub paused: bool,
        /// False for a schedule in code that no worker declares any more. It enqueues no tasks until a worker declares
        /// it again.
        pub declared: bool,
        /// When the schedule was created, changed or resumed. The first run comes after this time, so a change while a
        /// run is due sets it to just before that run.
        pub since: Timestamp,
        /// The next run; `None` until a worker has computed it.
        pub next_run_at: Option<Timestamp>,
        /// The time of the latest run that enqueued a task.
        pub last_run_at: Option<Timestamp>,
        /// Which periods have a task. Only [`Periods`](crate::schedule::Periods) reads and writes it.
        #[doc(hidden)]
        pub progress: Option<String>,
        /// The times that it was given since `progress` was last stored. Each line has the store's time in
        /// milliseconds, a space, and a [`Timing`] as JSON. Equal times in a row have one line.
        #[doc(hidden)]
        pub edits: String,
        /// The id of the latest task, apart from those of backfills.
        pub last_task_id: Option<TaskId>,
        /// The ids of up to 20 of the latest tasks, the newest first.
        pub recent_task_ids: Vec<TaskId>,
        /// The number of tasks that were enqueued.
        pub enqueued: u64,
        /// The number of runs that were skipped, because no worker was running in time or the previous task was not
        /// finished.
        pub skipped: u64,
    }
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_text_and_back() {
        let id: ScheduleId = "high:nightly".parse().unwrap();
        assert_eq!((id.queue().as_str(), id.name(), id.to_string().as_str()), ("high", "nightly", "high:nightly"));
        let id: ScheduleId = "nightly".parse().unwrap();
        assert_eq!(id.to_string(), "default:nightly");
        let id: ScheduleId = "high:billing::close".parse().unwrap();
        assert_eq!(id.name(), "billing::close");
    }

    #[test]
    fn ids_that_would_break_a_key_are_refused() {
        for bad in ["", "high:", ":a", "high:@a", "a b", "high:a\nb"] {
            assert!(bad.parse::<ScheduleId>().is_err(), "{bad:?}");
        }
    }
}
