//! Rows of the table `tasks`, and conversions to and from them.
//!
//! A row is read in two parts. Every transition needs the [`Head`]; a delivery also needs the [`Body`].
//!
//! A *grant* is one lease of a task. The column `token` has the number of the latest one, see `lease_token.rs`.
//!
//! # The column `key`
//!
//! One index on `(queue, status, key)` finds the next task of any status, so the meaning of `key` depends on the
//! status:
//!
//! | status | key |
//! |---|---|
//! | delayed, retrying, waiting | the due time or the end of the time to live, whichever is earlier |
//! | running | the end of the lease |
//! | finished | the end of the retention, which is [`Timestamp::NEVER`] for a dead letter that does not expire |
//! | queued | the task's *place* in the order of starts, possibly with the [`PARKED`] bit |
//!
//! A place is `rank << SEQUENCE_BITS | sequence`, where `sequence` is a counter of the queue. Lower places start first,
//! except that those with the [`BEGUN`] bit share the starts with the rest of their rank.
//!
//! | rank | queued tasks |
//! |---|---|
//! | 0 | reclaimed and rate-limited tasks, unless parked in the lane of a group; suspects |
//! | 1 to 10 | priorities 9 to 0 |
//! | 11, 12 | resumptions: see [`CANCELLED`] and [`RESUMED`] |
//!
//! # Damaged rows
//!
//! The tables reject values of the wrong type, but another program can still store text that is not UTF-8, or a number
//! that is out of range. Such a value is read as the nearest valid one, so that it does not fail a call for the other
//! tasks.

use std::time::Duration;

use bytes::Bytes;
use dtq_core::build;
use dtq_core::internal::codec::json;
use dtq_core::store::{ActionOutcome, Report, Transition};
use dtq_core::types::{
    Delivery, ErrorKind, Lease, Metadata, NewTask, Policy, Priority, QueueName, Status, StepKind, TaskId, Timestamp,
    WorkerId, WorkflowStep,
};

use super::errors::{JobError, JobResult};
use super::lease_token::Token;
use crate::database::columns::{insert_row, position_in};
use crate::database::connection::Connection;
use crate::database::row::{Column, Row};

/// The columns of a [`Head`], in order, as text for `concat!`.
macro_rules! head {
    () => {
        "seq, status, key, token, settled, attempt, priority, started_at, enqueued_at, max_attempts, timeout_ms,
         retention_ms, dead_letter, ttl_ms, cancel_reason, worker, keyed, flags, requeued_at, ttl_from, max_crashes,
         new_priority, crashes, length(payload) AS payload_len, coalesce(length(result), 0) AS result_len, prunable,
         coalesce(length(meta), 0) + coalesce(length(on_failure), 0) AS options_len"
    };
}
/// The columns of a [`Head`] and a [`Body`]. A large payload is left out, because a claim may read many more rows
/// than it delivers.
macro_rules! head_and_body {
    () => {
        concat!(
            $crate::task_format::head!(),
            ", name, CASE WHEN length(payload) <= 65536 THEN payload END AS small_payload, grp, meta, deadline"
        )
    };
}
pub(crate) use head;
pub(crate) use head_and_body;

/// Returns the position of a column in `head_and_body!`.
macro_rules! col {
    ($name:literal) => {
        const { position_in(head_and_body!(), $name) }
    };
}

/// A bit in the key of a queued task that waits in a lane. It is higher than all other bits, so parked tasks sort last.
pub(crate) const PARKED: i64 = 1 << 46;

/// The value of the column `worker` until the first claim. It must match the default in `schema.sql`.
pub(crate) const NO_WORKER: i64 = 1 << 31;

/// The id of a task without its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LocalId {
    pub(crate) seq: i64,
    pub(crate) priority: Priority,
    pub(crate) enqueued_at: Timestamp,
}

impl LocalId {
    pub(crate) fn of(id: &TaskId) -> Self {
        // Larger numbers match no row.
        let number = |number| i64::try_from(number).unwrap_or(i64::MAX);
        let enqueued_at = Timestamp::from_millis(number(id.time()));
        Self { seq: number(id.number()), priority: id.priority(), enqueued_at }
    }

    /// Reads the columns seq, priority and enqueued_at, starting at column `first`.
    pub(crate) fn read(row: &Row<'_>, first: usize) -> JobResult<Self> {
        Ok(Self {
            seq: row.get(first)?,
            priority: priority_at(row, first + 1)?,
            enqueued_at: Timestamp::from_millis(row.get(first + 2)?),
        })
    }

    pub(crate) fn in_queue(self, queue: &QueueName) -> TaskId {
        let number = |number| u64::try_from(number).unwrap_or(0);
        TaskId::new(queue.clone(), self.priority, number(self.enqueued_at.as_millis()), number(self.seq))
    }
}

bitflags::bitflags! {
    /// The bits in the column `flags`. Most state which rows the task has in other tables, so that others need no
    /// query.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) struct TaskFlags: i64 {
        /// The task has a row in `reports`.
        const REPORTS = 1;
        /// The task has rows in `log`.
        const LOG = 1 << 1;
        /// The task's row in `reports` has a checkpoint.
        const CHECKPOINT = 1 << 2;
        /// The task is a workflow with rows in `workflows` and `history`.
        const WORKFLOW = 1 << 3;
        /// The workflow is suspended: a new entry of its history resumes it.
        const SUSPENDED = 1 << 4;
        /// The task was created by a step of a workflow, and has a row in `parents`.
        const STEP = 1 << 5;

        /// The task has rows in `attempts`, although its attempt number may not have increased, as after a rate limit.
        const HAS_FAILURES = 1 << 6;
        /// The last worker was lost. This is cleared when the attempt ends.
        const RECLAIMED = 1 << 7;
        /// The reclaimed task is a suspect, see `suspects.rs`. This is cleared with [`Self::RECLAIMED`].
        const SUSPECT = 1 << 8;
        /// The workflow has started.
        const STARTED = 1 << 9;
        /// The running task was claimed as a resumption, so it counts towards no limit.
        const RESUMING = 1 << 10;
        /// A step that did not create the task has waited for it, or has received its failure.
        const SHARED = 1 << 11;
        /// The cancellation of the workflow was requested during this attempt, so a retry has no delay.
        const INTERRUPTED = 1 << 12;
        /// The task has rows in `group_order`.
        const ORDERED = 1 << 14;
        /// The ordered task holds its group while it is a dead letter.
        const HOLDS_GROUP = 1 << 15;
        /// The task has a value in the column `on_failure`.
        const ON_FAILURE = 1 << 16;
        /// Only steps need the task: no other caller has enqueued or requeued it.
        const ONLY_FOR_STEPS = 1 << 17;
        /// The task is being cancelled only because its last step has dropped it.
        const DROPPED = 1 << 18;
        /// The caller or a worker has said that the task is a workflow.
        const KNOWN_AS_WORKFLOW = 1 << 19;
        /// The ordered task has a unique key that merges calls.
        const MERGES = 1 << 20;
        /// The task has a row in `failing`.
        const FAILING = 1 << 21;
        /// The task has a value in the column `grp`.
        const GROUPED = 1 << 22;
        /// The task has a value in the column `schedule`.
        const SCHEDULED = 1 << 23;
        /// These three are the [`StepKind`] of the step that created the task.
        const UNDOABLE = 1 << 24;
        const PIVOT = 1 << 25;
        const CLEANUP = 1 << 26;
        /// The workflow has [committed](dtq_core::store::Milestone::Committed).
        const COMMITTED = 1 << 27;
        /// See [`WorkflowStep::inherits_protection`].
        const INHERITS_PROTECTION = 1 << 28;
        /// The cancellation of the workflow was forced.
        const FORCED = 1 << 29;
        /// See [`Policy::keeps_record`].
        const KEEPS_RECORD = 1 << 30;
        /// The bits that apply to one attempt.
        const OF_ATTEMPT =
            Self::RECLAIMED.bits() | Self::SUSPECT.bits() | Self::RESUMING.bits() | Self::INTERRUPTED.bits();
    }
}

impl TaskFlags {
    /// Returns the bits of a new task.
    pub(crate) fn of(task: &NewTask) -> Self {
        let mut flags = match task.ordered {
            Some(ordered) if ordered.holds_group() => Self::ORDERED | Self::HOLDS_GROUP,
            Some(_) => Self::ORDERED,
            None if task.merge_key().is_some() => Self::ORDERED | Self::MERGES,
            None => Self::empty(),
        };
        flags.set(Self::KNOWN_AS_WORKFLOW, task.policy.workflow);
        flags.set(Self::KEEPS_RECORD, task.policy.keeps_record);
        flags.set(Self::GROUPED, task.group.is_some());
        flags.set(Self::SCHEDULED, task.schedule.is_some());
        flags.set(Self::ON_FAILURE, task.on_failure.is_some());
        flags
    }

    /// Returns the bits of a task that a step creates.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn of_step(step: &WorkflowStep) -> Self {
        let kind = match step.kind {
            StepKind::Undoable => Self::UNDOABLE,
            StepKind::Pivot => Self::PIVOT,
            StepKind::Cleanup => Self::CLEANUP,
            StepKind::Run | StepKind::Detached => Self::empty(),
            _ => unreachable!("clippy checks that every variant is named"),
        };
        let mut flags = Self::STEP | Self::ONLY_FOR_STEPS | kind;
        flags.set(Self::INHERITS_PROTECTION, step.inherits_protection);
        flags
    }

    /// Returns the part that the task plays in a saga.
    pub(crate) fn step_kind(self) -> Option<StepKind> {
        if self.contains(Self::UNDOABLE) {
            Some(StepKind::Undoable)
        } else if self.contains(Self::PIVOT) {
            Some(StepKind::Pivot)
        } else if self.contains(Self::CLEANUP) {
            Some(StepKind::Cleanup)
        } else {
            None
        }
    }

    pub(crate) const fn is_undoable(self) -> bool {
        self.contains(Self::UNDOABLE)
    }

    pub(crate) const fn was_forced(self) -> bool {
        self.contains(Self::FORCED)
    }

    pub(crate) const fn has_committed(self) -> bool {
        self.contains(Self::COMMITTED)
    }

    pub(crate) const fn has_group(self) -> bool {
        self.contains(Self::GROUPED)
    }

    pub(crate) const fn is_ordered(self) -> bool {
        self.contains(Self::ORDERED)
    }

    pub(crate) const fn merges_calls(self) -> bool {
        self.contains(Self::MERGES)
    }

    pub(crate) const fn is_failing(self) -> bool {
        self.contains(Self::FAILING)
    }

    pub(crate) const fn holds_group(self) -> bool {
        self.contains(Self::HOLDS_GROUP)
    }

    pub(crate) const fn has_failure_handler(self) -> bool {
        self.contains(Self::ON_FAILURE)
    }

    pub(crate) const fn has_checkpoint(self) -> bool {
        self.contains(Self::CHECKPOINT)
    }

    pub(crate) const fn is_workflow(self) -> bool {
        self.contains(Self::WORKFLOW)
    }

    pub(crate) const fn is_started_workflow(self) -> bool {
        self.contains(Self::STARTED)
    }

    pub(crate) const fn is_interrupted(self) -> bool {
        self.contains(Self::INTERRUPTED)
    }

    pub(crate) const fn is_resuming(self) -> bool {
        self.contains(Self::RESUMING)
    }

    /// Returns true if the task may have rows in `steps`.
    pub(crate) const fn is_awaited(self) -> bool {
        self.is_step() || self.is_shared()
    }

    pub(crate) const fn is_suspended(self) -> bool {
        self.contains(Self::SUSPENDED)
    }

    pub(crate) const fn is_shared(self) -> bool {
        self.contains(Self::SHARED)
    }

    pub(crate) const fn is_step(self) -> bool {
        self.contains(Self::STEP)
    }

    pub(crate) const fn is_only_for_steps(self) -> bool {
        self.contains(Self::ONLY_FOR_STEPS)
    }

    pub(crate) const fn is_dropped(self) -> bool {
        self.contains(Self::DROPPED)
    }

    pub(crate) const fn has_failures(self) -> bool {
        self.contains(Self::HAS_FAILURES)
    }

    pub(crate) const fn was_reclaimed(self) -> bool {
        self.contains(Self::RECLAIMED)
    }

    pub(crate) const fn is_suspect(self) -> bool {
        self.contains(Self::SUSPECT)
    }

    pub(crate) const fn has_reports(self) -> bool {
        self.contains(Self::REPORTS)
    }

    pub(crate) const fn has_log(self) -> bool {
        self.contains(Self::LOG)
    }

    /// Returns the flags after a report has been stored.
    pub(crate) fn with(self, report: &Report) -> Self {
        // A log also needs the row in `reports`, which has its end.
        let mut flags = self | Self::REPORTS;
        if !report.lines.is_empty() {
            flags.insert(Self::LOG);
        }
        if report.checkpoint.is_some() {
            flags.insert(Self::CHECKPOINT);
        }
        flags
    }
}

/// The status of a task, and its policy.
#[derive(Debug, Clone)]
pub(crate) struct Head {
    pub(crate) seq: i64,
    pub(crate) status: Status,
    /// True for a discarded dead letter.
    pub(crate) discarded: bool,
    /// A place or an instant, depending on the status: see the module comment.
    pub(crate) key: i64,
    /// The number of the latest grant.
    pub(crate) token: i64,
    /// The [`transition_code`] with which that grant was settled, or [`OPEN`].
    pub(crate) settled: i64,
    pub(crate) attempt: u32,
    pub(crate) priority: Priority,
    /// The priority in its id. A merged call or a change may have replaced it since.
    pub(crate) first_priority: Priority,
    /// When the latest attempt began. For a task in the backlog, when it got its status.
    pub(crate) started_at: Timestamp,
    pub(crate) enqueued_at: Timestamp,
    pub(crate) policy: Policy,
    pub(crate) cancel_reason: Option<String>,
    /// The worker of the latest grant.
    pub(crate) worker: i64,
    /// True if the task may have rows in `keys`.
    pub(crate) keyed: bool,
    pub(crate) flags: TaskFlags,
    /// When the task was last requeued by hand; the epoch if never.
    pub(crate) requeued_at: Timestamp,
    /// When the time to live began, if at a merged call or in an outbox. A requeue clears it.
    pub(crate) ttl_from: Option<Timestamp>,
    /// How many attempts were lost with their worker.
    pub(crate) crashes: u32,
    pub(crate) payload_len: u64,
    pub(crate) result_len: u64,
    /// The length of its metadata and its `on_failure` task.
    pub(crate) options_len: u64,
    /// The bytes that pruning its record frees, or 0.
    pub(crate) prunable: u64,
}

/// The name, payload, group, metadata and deadline of a task.
pub(crate) struct Body {
    pub(crate) name: String,
    /// `None` if it is large.
    payload: Option<Bytes>,
    pub(crate) group: Option<String>,
    pub(crate) metadata: Metadata,
    pub(crate) deadline: Option<Timestamp>,
    /// The part that is damaged, if any. Such a task does not start.
    pub(crate) damaged: Option<&'static str>,
}

impl Head {
    /// Returns the size of the payload and the result, which SQLite copies whenever the row changes.
    pub(crate) fn size(&self) -> usize {
        usize::try_from(self.payload_len + self.result_len).unwrap_or(usize::MAX)
    }

    /// Returns true if the task may have rows in `attempts`.
    pub(crate) fn may_have_attempts(&self) -> bool {
        // Only failed attempts are recorded. After one, the attempt number has increased or the task is retrying,
        // unless a service refused a call, or a workflow has made progress since.
        self.attempt > 1
            || self.status == Status::Retrying
            || self.was_requeued()
            || self.flags.has_failures()
            || self.flags.is_started_workflow()
    }

    /// Reads the columns of [`head!`].
    pub(crate) fn read(row: &Row<'_>) -> JobResult<Self> {
        let flags = TaskFlags::from_bits_retain(row.get(col!("flags"))?);
        let has_new_priority = row.get::<Option<i64>>(col!("new_priority"))?.is_some();
        Ok(Self {
            seq: row.get(col!("seq"))?,
            status: status_of(row.get(col!("status"))?)?,
            discarded: row.get::<i64>(col!("status"))? == DISCARDED,
            key: row.get(col!("key"))?,
            token: row.get(col!("token"))?,
            settled: row.get(col!("settled"))?,
            attempt: count_at(row, col!("attempt"))?.max(1),
            priority: priority_at(row, if has_new_priority { col!("new_priority") } else { col!("priority") })?,
            first_priority: priority_at(row, col!("priority"))?,
            started_at: Timestamp::from_millis(row.get(col!("started_at"))?),
            enqueued_at: Timestamp::from_millis(row.get(col!("enqueued_at"))?),
            policy: read_policy(row, flags)?,
            cancel_reason: row.get(col!("cancel_reason"))?,
            worker: row.get(col!("worker"))?,
            keyed: row.get(col!("keyed"))?,
            flags,
            requeued_at: Timestamp::from_millis(row.get(col!("requeued_at"))?),
            ttl_from: row.get::<Option<i64>>(col!("ttl_from"))?.map(Timestamp::from_millis),
            crashes: count_at(row, col!("crashes"))?,
            payload_len: row.get(col!("payload_len"))?,
            result_len: row.get(col!("result_len"))?,
            options_len: row.get(col!("options_len"))?,
            prunable: u64::try_from(row.get::<i64>(col!("prunable"))?).unwrap_or(0),
        })
    }

    pub(crate) fn id(&self) -> LocalId {
        LocalId { seq: self.seq, priority: self.first_priority, enqueued_at: self.enqueued_at }
    }

    /// Returns the place at the end of the task's priority, or of the begun work there.
    pub(crate) fn last_place(&self, sequence: i64) -> i64 {
        let is_begun = self.flags.intersects(TaskFlags::STEP | TaskFlags::STARTED) && !self.flags.has_group();
        place(self.priority, if is_begun { BEGUN | sequence } else { sequence })
    }

    /// Returns the key with which the task becomes ready again, behind all tasks of its kind.
    pub(crate) fn ready_key(&self, sequence: i64) -> i64 {
        if !self.flags.is_started_workflow() {
            self.last_place(sequence)
        } else if self.cancel_reason.is_some() {
            CANCELLED | sequence
        } else {
            RESUMED | sequence
        }
    }

    /// Returns true if the task waits for the earlier ones of its ordered group.
    pub(crate) fn waits_for_group(&self) -> bool {
        self.status == Status::Waiting && self.flags.is_ordered() && !self.flags.is_started_workflow()
    }

    /// Returns when the task is due, unless it has no due time or waits without a timer.
    pub(crate) fn due_at(&self) -> Option<Timestamp> {
        let due = Timestamp::from_millis(self.key);
        let is_indefinite = (self.flags.is_suspended() || self.waits_for_group()) && due >= Timestamp::NEVER;
        if self.status.has_due_time() && !is_indefinite { Some(due) } else { None }
    }

    /// Returns when the time to live ends. A merged call starts it again.
    pub(crate) fn expires_at(&self) -> Option<Timestamp> {
        let began = self.ttl_from.unwrap_or(self.enqueued_at);
        if self.flags.is_started_workflow() {
            return None;
        }
        self.policy.ttl.map(|ttl| began.plus(ttl))
    }

    /// Returns true if the time to live has ended. A reclaimed task does not expire.
    pub(crate) fn expired(&self, now: Timestamp) -> bool {
        !self.flags.was_reclaimed() && self.expires_at().is_some_and(|end| end <= now)
    }

    /// Returns true if a later run of the task's schedule supersedes its retries.
    pub(crate) fn yields_to_later_runs(&self) -> bool {
        self.gives_way() && !self.flags.is_ordered() && !self.was_requeued()
    }

    /// Returns true if it leaves its ordered group while it snoozes or waits for a retry.
    pub(crate) fn steps_aside(&self) -> bool {
        self.gives_way() && self.flags.is_ordered()
    }

    fn gives_way(&self) -> bool {
        self.flags.contains(TaskFlags::SCHEDULED) && !self.flags.is_started_workflow()
    }

    /// Returns true if a worker has ever claimed the task.
    pub(crate) fn has_started(&self) -> bool {
        self.worker != NO_WORKER
    }

    /// Returns true for a workflow that may not have finished its cleanups if it ends with this error.
    pub(crate) fn may_owe_cleanups(&self, error: ErrorKind) -> bool {
        self.flags.is_started_workflow() && matches!(error, ErrorKind::Cleanup | ErrorKind::UnknownTask)
    }

    /// Returns true for a cleanup, and for a pivot that has started.
    pub(crate) fn is_protected(&self) -> bool {
        let kind = self.flags.step_kind();
        kind == Some(StepKind::Cleanup) || kind == Some(StepKind::Pivot) && self.has_started()
    }

    /// Returns why a cancellation of the task needs force, or `None` if it does not.
    pub(crate) fn protection(&self) -> Option<ActionOutcome> {
        if self.flags.has_committed() {
            Some(ActionOutcome::TooLate)
        } else if self.is_protected() || self.flags.contains(TaskFlags::INHERITS_PROTECTION) {
            Some(ActionOutcome::Protected)
        } else {
            None
        }
    }

    /// Returns true if the task was requeued by hand.
    pub(crate) fn was_requeued(&self) -> bool {
        self.requeued_at != Timestamp::default()
    }

    /// Returns true if the task is queued with the [`PARKED`] bit. That includes suspects and resumptions.
    pub(crate) fn is_parked(&self) -> bool {
        self.status == Status::Queued && self.key >= PARKED
    }

    /// Returns the key, without the [`PARKED`] bit.
    pub(crate) fn place(&self) -> i64 {
        if self.status == Status::Queued { self.key & !PARKED } else { self.key }
    }

    /// Returns true if the task is finished and its retention is over. Callers then treat it as deleted.
    pub(crate) fn is_past_retention(&self, now: Timestamp) -> bool {
        self.status.is_terminal() && self.key <= now.as_millis()
    }

    /// Returns how many attempts a task in the backlog has used.
    pub(crate) fn used_attempts(&self) -> u32 {
        if self.status == Status::Retrying { self.attempt } else { self.attempt - 1 }
    }

    /// Returns true if the lease is the task's current lease.
    pub(crate) fn has_lease(&self, lease: &Lease, token: &Token) -> bool {
        self.status == Status::Running && self.attempt == lease.attempt && self.token == token.grant
    }
}

/// The row of a new task.
pub(crate) struct NewRow<'a> {
    pub(crate) task: &'a NewTask,
    pub(crate) queue: i64,
    pub(crate) status: Status,
    pub(crate) key: i64,
    pub(crate) sequence: i64,
    pub(crate) now: Timestamp,
    /// The length of its delay, unless it is ready or waits for an instant.
    pub(crate) wait: Option<Duration>,
}

impl NewRow<'_> {
    /// Inserts the row, and returns its number.
    pub(crate) fn insert(self, conn: &Connection) -> JobResult<i64> {
        let Self { task, queue, status, key, sequence, now, wait } = self;
        let policy = &task.policy;
        let ttl_began_earlier = policy.ttl.is_some() && !task.age().is_zero();
        insert_row!(conn, "INSERT INTO tasks", {
            queue: queue,
            status: status_code(status),
            key: key,
            token: sequence, // a placeholder of the same stored width; no grant yet
            settled: OPEN,
            priority: task.priority.level(),
            attempt: 1,
            enqueued_at: now.as_millis(),
            started_at: now.as_millis(),
            finished_at: now.as_millis(), // also a placeholder
            max_attempts: policy.max_attempts,
            timeout_ms: policy.timeout.map(millis),
            retention_ms: millis(policy.retention),
            dead_letter: policy.dead_letter,
            ttl_ms: policy.ttl.map(millis),
            name: task.task,
            payload: &task.payload[..],
            keyed: task.has_keys(),
            grp: task.group,
            meta: stored_metadata(task),
            wait_ms: wait.map(millis),
            flags: TaskFlags::of(task).bits(),
            on_failure: task.on_failure.as_deref().map(json),
            ttl_from: if ttl_began_earlier { Some(now.minus(task.age()).as_millis()) } else { None },
            max_crashes: policy.max_crashes,
            schedule: task.schedule.as_deref(),
            payload_hash: task.has_keys().then(|| task.payload_hashes().own.cast_signed()),
            submitter: task.submitter.as_deref(),
        })?;
        Ok(conn.raw.last_insert_rowid())
    }
}

/// The columns `name`, `grp` and `is_key` of a row of `group_order`.
#[derive(PartialEq, Eq)]
pub(crate) struct OrderedGroup {
    pub(crate) name: String,
    pub(crate) group: String,
    pub(crate) is_key: bool,
}

impl OrderedGroup {
    /// Returns the group that a new task would join.
    pub(crate) fn of(task: &NewTask) -> Self {
        let group = task.merge_key().or(task.group.as_deref()).unwrap_or_default();
        let name = task.order_name().unwrap_or(&task.task).to_owned();
        Self { name, group: group.to_owned(), is_key: task.merge_key().is_some() }
    }
}

pub(crate) fn stored_metadata(task: &NewTask) -> Option<String> {
    if task.metadata.is_empty() { None } else { Some(json(&task.metadata)) }
}

fn read_policy(row: &Row<'_>, flags: TaskFlags) -> JobResult<Policy> {
    let has_attempt_limit = row.get::<Option<i64>>(col!("max_attempts"))?.is_some();
    let policy = build!(Policy {
        max_attempts: if has_attempt_limit { Some(count_at(row, col!("max_attempts"))?) } else { None },
        max_crashes: count_at(row, col!("max_crashes"))?,
        workflow: flags.contains(TaskFlags::KNOWN_AS_WORKFLOW),
        timeout: row.get::<Option<i64>>(col!("timeout_ms"))?.map(duration),
        retention: duration(row.get(col!("retention_ms"))?),
        keeps_record: flags.contains(TaskFlags::KEEPS_RECORD),
        dead_letter: row.get(col!("dead_letter"))?,
        ttl: row.get::<Option<i64>>(col!("ttl_ms"))?.map(duration),
    });
    Ok(if policy.workflow || flags.is_started_workflow() { policy.for_workflow() } else { policy })
}

impl Body {
    /// Returns the payload. A large one needs another query.
    pub(crate) fn payload(&self, conn: &Connection, head: &Head) -> JobResult<Bytes> {
        match &self.payload {
            Some(payload) => Ok(payload.clone()),
            None => conn.query_one("SELECT payload FROM tasks WHERE seq = ?1", [head.seq], |row| row.get(0)),
        }
    }

    /// Reads the columns after [`head!`].
    pub(crate) fn read(row: &Row<'_>) -> JobResult<Self> {
        let payload = row.get(col!("small_payload"))?;
        let metadata = valid_metadata_at(row, col!("meta"))?;
        let damaged = if row.is_invalid_text(col!("name")) {
            Some("name")
        } else if row.is_invalid_text(col!("grp")) {
            Some("group")
        } else if metadata.is_none() {
            Some("metadata")
        } else {
            None
        };
        Ok(Self {
            name: row.get(col!("name"))?,
            payload,
            group: row.get(col!("grp"))?,
            metadata: metadata.unwrap_or_default(),
            deadline: row.get::<Option<i64>>(col!("deadline"))?.map(Timestamp::from_millis),
            damaged,
        })
    }
}

/// Reads the column `meta`. Damaged metadata is empty.
pub(crate) fn metadata_at(row: &Row<'_>, column: impl Column) -> JobResult<Metadata> {
    Ok(valid_metadata_at(row, column)?.unwrap_or_default())
}

fn valid_metadata_at(row: &Row<'_>, column: impl Column) -> JobResult<Option<Metadata>> {
    let Some(text) = row.get::<Option<String>>(column)? else { return Ok(Some(Metadata::default())) };
    if row.is_invalid_text(column) {
        return Ok(None);
    }
    Ok(serde_json::from_str(&text).ok())
}

/// A grant of one task to one worker.
pub(crate) struct Grant<'a> {
    pub(crate) worker: &'a WorkerId,
    pub(crate) number: i64,
    pub(crate) at: Timestamp,
}

/// Returns the delivery of a claimed task.
pub(crate) fn delivery(id: TaskId, head: &Head, body: Body, payload: Bytes, grant: &Grant<'_>) -> Delivery {
    let token = Token::new(head.seq, grant.number, grant.worker);
    let reclaimed = head.flags.was_reclaimed();
    Delivery {
        lease: Lease::new(id, head.attempt, token.to_string(), (token.row, token.grant)),
        task: body.name,
        payload,
        priority: head.priority,
        policy: head.policy,
        enqueued_at: head.enqueued_at,
        expires_at: head.expires_at(),
        ready_at: if reclaimed { grant.at } else { head.started_at },
        claimed_at: grant.at,
        reclaimed,
        suspect: head.flags.is_suspect(),
        crashes: head.crashes,
        resumes: head.flags.has_checkpoint(),
        protects_steps: head.flags.intersects(TaskFlags::CLEANUP | TaskFlags::PIVOT | TaskFlags::INHERITS_PROTECTION),
        step_deadline: body.deadline,
        metadata: body.metadata,
    }
}

/// The width of the number in a place.
pub(crate) const SEQUENCE_BITS: u32 = 42;

/// The highest bit of that number. It marks begun work, see `TaskStore::claim`.
pub(crate) const BEGUN: i64 = 1 << (SEQUENCE_BITS - 1);

/// The rank of priority 0. Higher priorities have lower ranks.
const LOWEST_PRIORITY_RANK: u8 = 10;

/// Returns the key of a ready task, which sorts by priority and then by sequence number. That number is below
/// [`BEGUN`], so the key fits in six bytes.
pub(crate) fn place(priority: Priority, sequence: i64) -> i64 {
    let rank = i64::from(LOWEST_PRIORITY_RANK.saturating_sub(priority.level()));
    (rank << SEQUENCE_BITS) | sequence
}

/// Returns the priority of a place.
pub(crate) fn priority_of(place: i64) -> Priority {
    let level = i64::from(LOWEST_PRIORITY_RANK) - (place >> SEQUENCE_BITS);
    u8::try_from(level).ok().and_then(|level| Priority::new(level).ok()).unwrap_or_default()
}

/// The first key of ready resumptions whose cancellation was requested. The other resumptions follow from [`RESUMED`].
/// Like suspects, they have the keys of parked tasks and are in no lane, so that other claims do not find them.
pub(crate) const CANCELLED: i64 = PARKED | 11 << SEQUENCE_BITS;

/// The first key of the other ready resumptions.
pub(crate) const RESUMED: i64 = PARKED | 12 << SEQUENCE_BITS;

/// The bits of the number in a place.
pub(crate) const SEQUENCE_MASK: i64 = (1 << SEQUENCE_BITS) - 1;

/// Parses a stored queue name.
pub(crate) fn queue_name(name: &str) -> JobResult<QueueName> {
    QueueName::new(name).map_err(|error| JobError::Data(error.to_string()))
}

/// Converts a count or a position to an integer of SQLite. It saturates at `i64::MAX`.
pub(crate) fn sql_int(count: impl TryInto<i64>) -> i64 {
    count.try_into().unwrap_or(i64::MAX)
}

/// Converts to milliseconds, rounded up, so that a short duration does not become zero.
pub(crate) fn millis(duration: Duration) -> i64 {
    i64::try_from(dtq_core::types::millis(duration)).unwrap_or(i64::MAX)
}

fn duration(millis: i64) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

/// Returns the stored code of a status. Codes begin at 2, because SQLite stores 0 and 1 in another width.
pub(crate) const fn status_code(status: Status) -> i64 {
    match status {
        Status::Delayed => 2,
        Status::Queued => 3,
        Status::Running => 4,
        Status::Retrying => 5,
        Status::Succeeded => 6,
        Status::Failed => 7,
        Status::DeadLettered => 8,
        Status::Cancelled => 9,
        Status::Expired => 10,
        Status::Waiting => 11,
    }
}

/// The code of a discarded dead letter. Its status is still dead-lettered, but it is outside the index range of the
/// list.
pub(crate) const DISCARDED: i64 = 12;

pub(crate) fn status_of(code: i64) -> JobResult<Status> {
    let code = if code == DISCARDED { status_code(Status::DeadLettered) } else { code };
    let known = Status::ALL.into_iter().find(|&status| status_code(status) == code);
    known.ok_or_else(|| JobError::Data(format!("{code} is not a status")))
}

fn priority_at(row: &Row<'_>, column: impl Column) -> JobResult<Priority> {
    let level = u8::try_from(count_at(row, column)?).ok();
    Ok(level.and_then(|level| Priority::new(level).ok()).unwrap_or(Priority::HIGHEST))
}

/// Reads a number, and limits it to the range of its type.
pub(crate) fn count_at(row: &Row<'_>, column: impl Column) -> JobResult<u32> {
    Ok(u32::try_from(row.get::<i64>(column)?.max(0)).unwrap_or(u32::MAX))
}

/// The code of an unsettled grant.
pub(crate) const OPEN: i64 = 2;

/// Returns the stored code of a transition.
pub(crate) const fn transition_code(transition: &Transition) -> i64 {
    match transition {
        Transition::Succeeded { .. } => 3,
        Transition::Retry { .. } => 4,
        Transition::Snooze { .. } => 5,
        Transition::Failed { .. } => 6,
        Transition::Cancelled { .. } => 7,
        Transition::Release => 8,
        Transition::Suspend(_) => 9,
        Transition::RateLimited { .. } => 10,
        Transition::Postpone { .. } => 11,
        Transition::Dropped { .. } => 12,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_distinct_and_keep_their_width() {
        for status in Status::ALL {
            assert_eq!(status_of(status_code(status)).unwrap(), status);
            assert!((2..128).contains(&status_code(status)));
        }
        assert_eq!(status_of(DISCARDED).unwrap(), Status::DeadLettered);
        assert!(Status::ALL.into_iter().all(|status| status_code(status) != DISCARDED));
        assert!(status_of(1).is_err());
    }

    #[test]
    fn places_order_by_priority_then_sequence() {
        let at = |level, sequence| place(Priority::new(level).unwrap(), sequence);
        assert!(at(9, (1 << 42) - 1) < at(8, 1));
        assert!(at(5, 1) < at(5, 2));
        assert!(at(0, (1 << 42) - 1) < PARKED);
        assert!(at(0, (1 << 42) - 1) + PARKED < 1 << 47, "six bytes");
    }

    #[test]
    fn durations_round_up() {
        assert_eq!(millis(Duration::ZERO), 0);
        assert_eq!(millis(Duration::from_micros(1)), 1);
        assert_eq!(millis(Duration::MAX), i64::MAX);
    }
}
