//! Rows of the table `tasks`, and conversions to and from them.
//!
//! The tables reject values of the wrong type, but another program can still store text that is not UTF-8, or a number that is
//! out of range. Such a value is read as the nearest valid one, so that it does not fail a call for the other tasks.

use dtq_core::internal::codec::json;
use rusqlite::params;
use std::time::Duration;

use bytes::Bytes;
use dtq_core::store::{ActionOutcome, Report, Transition};
use dtq_core::types::{
    Delivery, ErrorKind, Lease, Metadata, NewTask, NonExhaustive, OnDeadLetter, Policy, Priority, QueueName, Status,
    StepKind, TaskId, Timestamp, WorkerId, WorkflowStep,
};

use super::errors::{JobError, JobResult};
use super::lease_token::Token;
use crate::database::connection::Connection;
use crate::database::row::Row;

/// The columns of a [`Head`], in order, as text for `concat!`.
macro_rules! head {
    () => {
        "seq, status, key, token, settled, attempt, priority, started_at, enqueued_at, max_attempts, timeout_ms,
         retention_ms, dead_letter, ttl_ms, cancel_reason, worker, keyed, flags, requeued_at, ttl_from, max_crashes,
         new_priority, crashes, length(payload), coalesce(length(result), 0)"
    };
}
/// The columns of a [`Head`] and a [`Body`]. A large payload is left out, because a claim may read many more rows
/// than it delivers.
macro_rules! head_and_body {
    () => {
        concat!($crate::task_format::head!(), ", name, CASE WHEN length(payload) <= 65536 THEN payload END, grp, meta")
    };
}
pub(crate) use head;
pub(crate) use head_and_body;

/// The number of columns in [`head!`].
pub(crate) const HEAD: usize = 25;

/// The number of columns in [`head_and_body!`].
pub(crate) const HEAD_AND_BODY: usize = HEAD + 4;

/// A bit in the key of a queued task that waits in a lane. It is higher than all other bits, so parked tasks sort last.
pub(crate) const PARKED: i64 = 1 << 46;

/// The default of the column `worker`.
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

/// The bits in the column `flags`. Most state which rows the task has in other tables, so that others need no query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TaskFlags(pub(crate) i64);

impl TaskFlags {
    const REPORTS: i64 = 1;
    const LOG: i64 = 2;
    pub(crate) const CHECKPOINT: i64 = 4;
    /// The task is a workflow with rows in `workflows` and `history`.
    pub(crate) const WORKFLOW: i64 = 8;
    /// The workflow is suspended: a new entry of its history resumes it.
    pub(crate) const SUSPENDED: i64 = 16;
    /// The task was created by a step of a workflow, and has a row in `parents`.
    pub(crate) const STEP: i64 = 32;

    /// The task has rows in `attempts`, although its attempt number may not have increased, as after a rate limit.
    pub(crate) const HAS_FAILURES: i64 = 64;
    /// The last worker was lost. This is cleared when the attempt ends.
    pub(crate) const RECLAIMED: i64 = 128;
    /// The reclaimed task is a suspect, see `suspects.rs`. This is cleared with [`Self::RECLAIMED`].
    pub(crate) const SUSPECT: i64 = 256;
    /// The workflow has started.
    pub(crate) const STARTED: i64 = 512;
    /// The running task was claimed as a resumption, so it counts towards no limit.
    pub(crate) const RESUMING: i64 = 1024;
    /// Steps that did not create the task wait for it, or did so.
    pub(crate) const SHARED: i64 = 2048;
    /// The cancellation of the workflow was requested during this attempt, so a retry has no delay.
    pub(crate) const INTERRUPTED: i64 = 4096;
    /// The workflow has continued as new.
    pub(crate) const CONTINUED: i64 = 8192;
    /// The task has rows in `group_order`.
    pub(crate) const ORDERED: i64 = 16384;
    /// The ordered task holds its group while it is a dead letter.
    pub(crate) const HOLDS_GROUP: i64 = 32768;
    /// The task has a value in the column `on_failure`.
    pub(crate) const ON_FAILURE: i64 = 65536;
    /// Only steps need the task: no other caller has enqueued or requeued it.
    pub(crate) const ONLY_FOR_STEPS: i64 = 131_072;
    /// The task is being cancelled only because its last step has dropped it.
    pub(crate) const DROPPED: i64 = 262_144;
    /// The caller or a worker has said that the task is a workflow.
    pub(crate) const KNOWN_AS_WORKFLOW: i64 = 524_288;
    /// The ordered task has a unique key that merges calls.
    pub(crate) const MERGES: i64 = 1 << 20;
    /// The task has a row in `failing`.
    pub(crate) const FAILING: i64 = 1 << 21;
    /// The task has a value in the column `grp`.
    pub(crate) const GROUPED: i64 = 1 << 22;
    /// The task has a value in the column `schedule`.
    const SCHEDULED: i64 = 1 << 23;
    /// These three are the [`StepKind`] of the step that created the task.
    pub(crate) const UNDOABLE: i64 = 1 << 24;
    pub(crate) const PIVOT: i64 = 1 << 25;
    pub(crate) const CLEANUP: i64 = 1 << 26;
    /// The workflow has [committed](dtq_core::store::Milestone::Committed).
    pub(crate) const COMMITTED: i64 = 1 << 27;
    /// See [`WorkflowStep::inherits_protection`].
    pub(crate) const INHERITS_PROTECTION: i64 = 1 << 28;
    /// The cancellation of the workflow was forced.
    pub(crate) const FORCED: i64 = 1 << 29;
    /// The bits that apply to one attempt.
    pub(crate) const OF_ATTEMPT: i64 = Self::RECLAIMED | Self::SUSPECT | Self::RESUMING | Self::INTERRUPTED;

    /// Decodes the stored bits.
    pub(crate) const fn read(bits: i64) -> Self {
        Self(bits)
    }

    /// Returns the bits of a new task.
    pub(crate) fn of(task: &NewTask) -> Self {
        let order = match task.ordered {
            Some(OnDeadLetter::Hold) => Self::ORDERED | Self::HOLDS_GROUP,
            Some(OnDeadLetter::Release) => Self::ORDERED,
            None if task.merge_key().is_some() => Self::ORDERED | Self::MERGES,
            None => 0,
        };
        let workflow = if task.policy.workflow { Self::KNOWN_AS_WORKFLOW } else { 0 };
        let grouped = if task.group.is_some() { Self::GROUPED } else { 0 };
        let scheduled = if task.schedule.is_some() { Self::SCHEDULED } else { 0 };
        Self(order | workflow | grouped | scheduled | if task.on_failure.is_some() { Self::ON_FAILURE } else { 0 })
    }

    /// Returns the bits of a task that a step creates.
    pub(crate) const fn of_step(step: &WorkflowStep) -> i64 {
        let kind = match step.kind {
            StepKind::Undoable => Self::UNDOABLE,
            StepKind::Pivot => Self::PIVOT,
            StepKind::Cleanup => Self::CLEANUP,
            StepKind::Run | StepKind::Detached => 0,
        };
        Self::STEP | Self::ONLY_FOR_STEPS | kind | if step.inherits_protection { Self::INHERITS_PROTECTION } else { 0 }
    }

    /// Returns the part that the task plays in a saga.
    pub(crate) fn step_kind(self) -> Option<StepKind> {
        [(Self::UNDOABLE, StepKind::Undoable), (Self::PIVOT, StepKind::Pivot), (Self::CLEANUP, StepKind::Cleanup)]
            .into_iter()
            .find_map(|(bit, kind)| (self.0 & bit != 0).then_some(kind))
    }

    pub(crate) const fn is_undoable(self) -> bool {
        self.0 & Self::UNDOABLE != 0
    }

    pub(crate) const fn was_forced(self) -> bool {
        self.0 & Self::FORCED != 0
    }

    pub(crate) const fn has_committed(self) -> bool {
        self.0 & Self::COMMITTED != 0
    }

    pub(crate) const fn has_group(self) -> bool {
        self.0 & Self::GROUPED != 0
    }

    pub(crate) const fn is_ordered(self) -> bool {
        self.0 & Self::ORDERED != 0
    }

    pub(crate) const fn merges_calls(self) -> bool {
        self.0 & Self::MERGES != 0
    }

    pub(crate) const fn is_failing(self) -> bool {
        self.0 & Self::FAILING != 0
    }

    pub(crate) const fn holds_group(self) -> bool {
        self.0 & Self::HOLDS_GROUP != 0
    }

    pub(crate) const fn has_failure_handler(self) -> bool {
        self.0 & Self::ON_FAILURE != 0
    }

    pub(crate) const fn has_checkpoint(self) -> bool {
        self.0 & Self::CHECKPOINT != 0
    }

    pub(crate) const fn is_workflow(self) -> bool {
        self.0 & Self::WORKFLOW != 0
    }

    pub(crate) const fn is_started_workflow(self) -> bool {
        self.0 & Self::STARTED != 0
    }

    pub(crate) const fn is_interrupted(self) -> bool {
        self.0 & Self::INTERRUPTED != 0
    }

    pub(crate) const fn has_continued(self) -> bool {
        self.0 & Self::CONTINUED != 0
    }

    pub(crate) const fn is_resuming(self) -> bool {
        self.0 & Self::RESUMING != 0
    }

    /// Returns true if the task may have rows in `steps`.
    pub(crate) const fn is_awaited(self) -> bool {
        self.0 & (Self::STEP | Self::SHARED) != 0
    }

    pub(crate) const fn is_suspended(self) -> bool {
        self.0 & Self::SUSPENDED != 0
    }

    pub(crate) const fn is_shared(self) -> bool {
        self.0 & Self::SHARED != 0
    }

    pub(crate) const fn is_step(self) -> bool {
        self.0 & Self::STEP != 0
    }

    pub(crate) const fn is_only_for_steps(self) -> bool {
        self.0 & Self::ONLY_FOR_STEPS != 0
    }

    pub(crate) const fn is_dropped(self) -> bool {
        self.0 & Self::DROPPED != 0
    }

    pub(crate) const fn has_failures(self) -> bool {
        self.0 & Self::HAS_FAILURES != 0
    }

    pub(crate) const fn was_reclaimed(self) -> bool {
        self.0 & Self::RECLAIMED != 0
    }

    pub(crate) const fn is_suspect(self) -> bool {
        self.0 & Self::SUSPECT != 0
    }

    pub(crate) const fn has_reports(self) -> bool {
        self.0 & Self::REPORTS != 0
    }

    pub(crate) const fn has_log(self) -> bool {
        self.0 & Self::LOG != 0
    }

    pub(crate) fn with(self, report: &Report) -> Self {
        // The number of log lines is stored in `reports`.
        let log = if report.lines.is_empty() { 0 } else { Self::LOG };
        let checkpoint = if report.checkpoint.is_some() { Self::CHECKPOINT } else { 0 };
        Self(self.0 | Self::REPORTS | log | checkpoint)
    }
}

/// The status of a task, and its policy.
#[derive(Debug, Clone)]
pub(crate) struct Head {
    pub(crate) seq: i64,
    pub(crate) status: Status,
    /// True for a discarded dead letter.
    pub(crate) discarded: bool,
    pub(crate) key: i64,
    pub(crate) token: i64,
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
    /// When the latest call was merged into the task, unless it was requeued since.
    pub(crate) ttl_from: Option<Timestamp>,
    /// How many attempts were lost with their worker.
    pub(crate) crashes: u32,
    pub(crate) payload_len: u64,
    pub(crate) result_len: u64,
}

/// The name, payload, group and metadata of a task.
pub(crate) struct Body {
    pub(crate) name: String,
    /// `None` if it is large.
    payload: Option<Bytes>,
    pub(crate) group: Option<String>,
    pub(crate) metadata: Metadata,
    /// The part that is damaged, if any. Such a task does not start.
    pub(crate) damaged: Option<&'static str>,
}

impl Head {
    /// Reads the columns of [`head!`].
    pub(crate) fn read(row: &Row<'_>) -> JobResult<Self> {
        let flags = TaskFlags::read(row.get(17)?);
        Ok(Self {
            seq: row.get(0)?,
            status: status_of(row.get(1)?)?,
            discarded: row.get::<i64>(1)? == DISCARDED,
            key: row.get(2)?,
            token: row.get(3)?,
            settled: row.get(4)?,
            attempt: count_at(row, 5)?.max(1),
            priority: priority_at(row, if row.get::<Option<i64>>(21)?.is_none() { 6 } else { 21 })?,
            first_priority: priority_at(row, 6)?,
            started_at: Timestamp::from_millis(row.get(7)?),
            enqueued_at: Timestamp::from_millis(row.get(8)?),
            policy: read_policy(row, flags)?,
            cancel_reason: row.get(14)?,
            worker: row.get(15)?,
            keyed: row.get(16)?,
            flags,
            requeued_at: Timestamp::from_millis(row.get(18)?),
            ttl_from: row.get::<Option<i64>>(19)?.map(Timestamp::from_millis),
            crashes: count_at(row, 22)?,
            payload_len: row.get(23)?,
            result_len: row.get(24)?,
        })
    }

    pub(crate) fn id(&self) -> LocalId {
        LocalId { seq: self.seq, priority: self.first_priority, enqueued_at: self.enqueued_at }
    }

    /// Returns the key with which the task becomes ready again, behind all tasks of its kind.
    pub(crate) fn ready_key(&self, sequence: i64) -> i64 {
        match self.cancel_reason {
            _ if !self.flags.is_started_workflow() => place(self.priority, sequence),
            Some(_) => CANCELLED | sequence,
            None => RESUMED | sequence,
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
        (self.status.has_due_time() && !is_indefinite).then_some(due)
    }

    /// Returns when the time to live ends. A requeue or a merged call starts it again.
    pub(crate) fn expires_at(&self) -> Option<Timestamp> {
        let began = self.ttl_from.unwrap_or(self.enqueued_at.max(self.requeued_at));
        self.policy.ttl.filter(|_| !self.flags.is_started_workflow()).map(|ttl| began.plus(ttl))
    }

    /// Returns true if the time to live has ended. A reclaimed task does not expire.
    pub(crate) fn expired(&self, now: Timestamp) -> bool {
        !self.flags.was_reclaimed() && self.expires_at().is_some_and(|end| end <= now)
    }

    /// Returns true if a later run of the task's schedule supersedes its retries.
    pub(crate) fn yields_to_later_runs(&self) -> bool {
        self.flags.0 & TaskFlags::SCHEDULED != 0 && !self.was_requeued() && !self.flags.is_started_workflow()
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

    /// Returns why only force cancels the task, if that is so.
    pub(crate) fn protection(&self) -> Option<ActionOutcome> {
        if self.flags.has_committed() {
            Some(ActionOutcome::TooLate)
        } else {
            (self.is_protected() || self.flags.0 & TaskFlags::INHERITS_PROTECTION != 0)
                .then_some(ActionOutcome::Protected)
        }
    }

    /// Returns true if the task was requeued by hand.
    pub(crate) fn was_requeued(&self) -> bool {
        self.requeued_at != Timestamp::default()
    }

    /// Returns true if the task is queued and was skipped.
    pub(crate) fn is_parked(&self) -> bool {
        self.status == Status::Queued && self.key >= PARKED
    }

    /// Returns the key that determines the order; for a skipped task, the key that it had before.
    pub(crate) fn place(&self) -> i64 {
        if self.is_parked() { self.key & !PARKED } else { self.key }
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
    pub(crate) fn held_by(&self, lease: &Lease, token: &Token) -> bool {
        self.status == Status::Running && self.attempt == lease.attempt && self.token == token.grant
    }
}

const INSERT: &str =
    "INSERT INTO tasks (queue, status, key, token, settled, attempt, priority, started_at, finished_at,
        enqueued_at, max_attempts, timeout_ms, retention_ms, dead_letter, ttl_ms, name, payload, keyed, grp, meta,
        wait_ms, flags, on_failure, ttl_from, max_crashes, schedule)
    VALUES (?1, ?2, ?3, ?4, ?5, 1, ?6, ?7, ?7, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, ?16, ?17, ?18, ?19, ?20, ?21,
        ?22, ?23)";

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
        conn.execute(
            INSERT,
            params![
                queue,
                status_code(status),
                key,
                sequence, // a placeholder of the same stored width; no grant yet
                OPEN,
                task.priority.level(),
                now.as_millis(),
                policy.max_attempts,
                policy.timeout.map(millis),
                millis(policy.retention),
                policy.dead_letter,
                policy.ttl.map(millis),
                task.task,
                &task.payload[..],
                task.has_keys(),
                task.group,
                stored_metadata(task),
                wait.map(millis),
                TaskFlags::of(task).0,
                task.on_failure.as_deref().map(json),
                policy.ttl.filter(|_| !task.age.is_zero()).map(|_| now.minus(task.age).as_millis()),
                policy.max_crashes,
                task.schedule,
            ],
        )?;
        Ok(conn.raw.last_insert_rowid())
    }
}

pub(crate) fn stored_metadata(task: &NewTask) -> Option<String> {
    (!task.metadata.is_empty()).then(|| json(&task.metadata))
}

fn read_policy(row: &Row<'_>, flags: TaskFlags) -> JobResult<Policy> {
    let policy = Policy {
        max_attempts: row.get::<Option<i64>>(9)?.map(|_| count_at(row, 9)).transpose()?,
        max_crashes: count_at(row, 20)?,
        workflow: flags.0 & TaskFlags::KNOWN_AS_WORKFLOW != 0,
        timeout: row.get::<Option<i64>>(10)?.map(duration),
        retention: duration(row.get(11)?),
        dead_letter: row.get(12)?,
        ttl: row.get::<Option<i64>>(13)?.map(duration),
        _non_exhaustive: NonExhaustive,
    };
    Ok(if policy.workflow || flags.is_started_workflow() { policy.for_workflow() } else { policy })
}

impl Body {
    /// Returns the payload. A large one needs another query.
    pub(crate) fn payload(&self, conn: &Connection, head: &Head) -> JobResult<Bytes> {
        let read = || conn.query_one("SELECT payload FROM tasks WHERE seq = ?1", [head.seq], |row| row.get(0));
        self.payload.clone().map_or_else(read, Ok)
    }

    /// Reads the columns after [`head!`].
    pub(crate) fn read(row: &Row<'_>) -> JobResult<Self> {
        let payload = row.get(HEAD + 1)?;
        let metadata = valid_metadata_at(row, HEAD + 3)?;
        let parts = [
            ("name", row.is_invalid_text(HEAD)),
            ("group", row.is_invalid_text(HEAD + 2)),
            ("metadata", metadata.is_none()),
        ];
        Ok(Self {
            name: row.get(HEAD)?,
            payload,
            group: row.get(HEAD + 2)?,
            metadata: metadata.unwrap_or_default(),
            damaged: parts.into_iter().find_map(|(part, is_damaged)| is_damaged.then_some(part)),
        })
    }
}

/// Reads the column `meta`. Damaged metadata is empty.
pub(crate) fn metadata_at(row: &Row<'_>, column: usize) -> JobResult<Metadata> {
    Ok(valid_metadata_at(row, column)?.unwrap_or_default())
}

fn valid_metadata_at(row: &Row<'_>, column: usize) -> JobResult<Option<Metadata>> {
    let Some(text) = row.get::<Option<String>>(column)? else { return Ok(Some(Metadata::default())) };
    Ok(serde_json::from_str(&text).ok().filter(|_| !row.is_invalid_text(column)))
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
        last_chance: head.flags.is_suspect() && head.policy.is_last_chance(head.attempt, head.crashes),
        resumes: head.flags.has_checkpoint(),
        protects_steps: head.flags.0 & (TaskFlags::CLEANUP | TaskFlags::PIVOT | TaskFlags::INHERITS_PROTECTION) != 0,
        metadata: body.metadata,
    }
}

/// The width of the number in a place.
pub(crate) const SEQUENCE_BITS: u32 = 42;

/// Returns the key of a ready task, which sorts by priority and then by sequence number. It fits in six bytes while
/// these numbers are below 2^42.
pub(crate) fn place(priority: Priority, sequence: i64) -> i64 {
    let rank = i64::from(10_u8.saturating_sub(priority.level()));
    (rank << SEQUENCE_BITS) | sequence
}

/// Returns the priority of a place.
pub(crate) fn priority_of(place: i64) -> Priority {
    u8::try_from(10 - (place >> SEQUENCE_BITS)).ok().and_then(|level| Priority::new(level).ok()).unwrap_or_default()
}

/// The first key of ready resumptions whose cancellation was requested. The other resumptions follow from [`RESUMED`]. Like
/// suspects, they have the keys of parked tasks and are in no lane, so that other claims do not find them.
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

fn priority_at(row: &Row<'_>, column: usize) -> JobResult<Priority> {
    let level = u8::try_from(count_at(row, column)?).ok();
    Ok(level.and_then(|level| Priority::new(level).ok()).unwrap_or(Priority::HIGHEST))
}

/// Reads a number, and limits it to the range of its type.
pub(crate) fn count_at(row: &Row<'_>, column: usize) -> JobResult<u32> {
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
        Transition::Release | Transition::Rename(_) => 8,
        Transition::Suspend(_) => 9,
        Transition::RateLimited { .. } => 10,
        Transition::Postpone { .. } => 11,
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
