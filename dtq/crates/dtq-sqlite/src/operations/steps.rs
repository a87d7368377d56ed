//! Enqueues, cancels and ends the tasks of a workflow's steps.
//!
//! A [`Link`] connects a step to an unfinished task. When the task ends, each link becomes an entry in its workflow's
//! history. A step usually creates its task, but *shares* an existing one that has the same key.
//!
//! A cancelled step *leaves* a task that another caller needs, and the task continues. Otherwise the step *drops* the
//! task, which cancels it. If a new caller joins before that cancellation is complete, the task is *revived*.

use bytes::Bytes;
use dtq_core::store::{
    CancelMode, EnqueueOutcome, FailureStage, HistoryEntry, MAX_STEPS_PER_TASK, Refusal, RequeueMode, StepEnd,
};
use dtq_core::types::{
    ErrorKind, EventKind, Lease, NewTask, QueueName, Status, StepKind, TaskId, Timestamp, WorkflowStep,
};
use rusqlite::params;
use serde_json::value::{RawValue, to_raw_value};

use super::listing::last_failure;
use super::task_keys::Kind;
use super::transitions::TaskEnd;
use super::{actions, enqueue};
use crate::database::columns::{insert_row, position_in};
use crate::database::connection::Connection;
use crate::database::row::Row;
use crate::errors::{JobError, JobResult};
use crate::task_format::{Head, LocalId, TaskFlags, queue_name, status_of};
use crate::transaction::{EndedStep, QueueTxn, Txn, View};

/// Why a step gets no task. Each text continues "not enqueued, because task ID".
const OTHER_ARGUMENTS: &str = "has the same key but other arguments: use another key, or pass the same arguments";
const KEPT: &str = "has its key, and has other arguments or has not succeeded: the call is now a dead letter";
const NOT_SHAREABLE: &str =
    "has the same key, and a step with a compensation cannot be shared: give each call its own key";

macro_rules! link_columns {
    () => {
        "workflow, number, part, shared, queues.name AS origin, steps.seq AS seq, dropped, pivot"
    };
}

/// Returns the position of a column in `link_columns!`.
macro_rules! col {
    ($name:literal) => {
        const { position_in(link_columns!(), $name) }
    };
}

/// A row of the table `steps`, without its task.
#[derive(Clone)]
struct Link {
    /// Zero until it is stored.
    row: i64,
    has_dropped: bool,
    /// The queue of the workflow.
    origin: QueueName,
    workflow: i64,
    number: u32,
    part: Option<u32>,
    shared: bool,
    is_pivot: bool,
}

impl Link {
    /// Returns a link to a task that the step has created.
    fn new(step: &WorkflowStep) -> Self {
        Self {
            row: 0,
            has_dropped: false,
            origin: step.workflow.queue().clone(),
            workflow: LocalId::of(&step.workflow).seq,
            number: step.number,
            part: step.part,
            shared: false,
            is_pivot: step.kind == StepKind::Pivot,
        }
    }

    fn end(&self, task: TaskId, status: Status, value: Box<RawValue>) -> StepEnd {
        let &Self { number, part, shared, .. } = self;
        StepEnd { number, part, task: Some(task), shared, stage: None, status, value }
    }

    fn read(row: &Row<'_>) -> JobResult<Self> {
        Ok(Self {
            workflow: row.get(col!("workflow"))?,
            number: row.get(col!("number"))?,
            part: row.get(col!("part"))?,
            shared: row.get(col!("shared"))?,
            origin: queue_name(&row.get::<String>(col!("origin"))?)?,
            row: row.get(col!("seq"))?,
            has_dropped: row.get(col!("dropped"))?,
            is_pivot: row.get(col!("pivot"))?,
        })
    }
}

/// Enqueues a task of a workflow.
pub(super) fn enqueue(txn: &mut Txn<'_>, task: &NewTask) -> JobResult<()> {
    let Some(step) = task.awaited_step() else {
        return txn.queue_or_create(&task.queue)?.create_detached(task);
    };

    if let Some(previous) = &step.previous
        && let Some(mut queue_txn) = txn.queue(previous.queue())?
        && let Some(head) = queue_txn.find_task(previous)?
        && queue_txn.continue_previous(task, step, &head)?
    {
        return Ok(());
    }
    txn.queue_or_create(&task.queue)?.create_step(task, step)
}

/// Wakes the workflows that have a step whose last task has ended.
pub(super) fn wake_workflows(txn: &mut Txn<'_>) -> JobResult<()> {
    let conn = txn.conn;
    let steps = Vec::from_iter(std::mem::take(&mut txn.follow_ups.ended_steps));
    let has_tasks = |workflow: i64, number: u32| {
        conn.exists("SELECT 1 FROM steps WHERE workflow = ?1 AND number = ?2", params![workflow, number])
    };

    for of_workflow in steps.chunk_by(|one, other| one.workflow == other.workflow) {
        let EndedStep { queue, workflow, .. } = &of_workflow[0];
        let mut ended = 0;
        for step in of_workflow {
            if !has_tasks(*workflow, step.number)? {
                ended += 1;
            }
        }
        if ended > 0 {
            txn.queue_or_create(queue)?.wake_for(*workflow, ended)?;
        }
    }
    Ok(())
}

/// Returns the unfinished steps of a workflow.
pub(super) fn unfinished(view: &View<'_>, workflow: &TaskId) -> JobResult<Vec<(u32, TaskId)>> {
    let sql = "SELECT number, queues.name, tasks.seq, priority, enqueued_at FROM steps JOIN tasks ON tasks.seq = task
               JOIN queues ON queues.id = queue WHERE workflow = ?1 ORDER BY number, part";
    let read = |row: &Row<'_>| Ok((row.get(0)?, LocalId::read(row, 2)?.in_queue(&queue_name(&row.get::<String>(1)?)?)));
    view.conn.query_all(sql, [LocalId::of(workflow).seq], read)
}

/// An unfinished step to cancel.
pub(super) struct StepRow {
    /// Its row in `steps`.
    row: i64,
    task: TaskId,
    is_running: bool,
    /// The size of the task's payload.
    pub(super) size: usize,
}

/// Returns a workflow's unfinished steps with these numbers, or all. The running ones come last, so that no others
/// start in their slots.
pub(super) fn rows(view: &View<'_>, workflow: &TaskId, numbers: Option<&[u32]>) -> JobResult<Vec<StepRow>> {
    let workflow = LocalId::of(workflow).seq;
    let ranges =
        numbers.map_or(vec![(0, u32::MAX)], |numbers| numbers.iter().map(|&number| (number, number)).collect());
    let sql = "SELECT steps.seq, status, (SELECT name FROM queues WHERE id = queue), tasks.seq, priority, enqueued_at,
                      length(payload)
               FROM steps JOIN tasks ON tasks.seq = task WHERE workflow = ?1 AND number BETWEEN ?2 AND ?3";
    let read = |row: &Row<'_>| {
        let task = LocalId::read(row, 3)?.in_queue(&queue_name(&row.get::<String>(2)?)?);
        let is_running = status_of(row.get(1)?)? == Status::Running;
        Ok(StepRow { row: row.get(0)?, task, is_running, size: row.get(6)? })
    };
    let mut steps = Vec::new();
    for (first, last) in ranges {
        steps.extend(view.conn.query_all(sql, params![workflow, first, last], read)?);
    }
    steps.sort_by_key(|step| (step.is_running, step.row));
    Ok(steps)
}

/// Cancels steps, unless they have ended meanwhile or the lease of their workflow is not current.
pub(super) fn cancel(
    txn: &mut Txn<'_>,
    lease: &Lease,
    rows: &[StepRow],
    reason: &str,
    mode: CancelMode,
) -> JobResult<()> {
    let Some(queue_txn) = txn.queue(lease.task_id.queue())? else { return Ok(()) };
    if queue_txn.find_current_lease(lease)?.is_none() {
        return Ok(());
    }

    let workflow = LocalId::of(&lease.task_id).seq;
    let mut dropped = Vec::new();
    for StepRow { row, task, .. } in rows {
        let mut queue_txn = txn.queue_or_create(task.queue())?;
        let is_step = |link: &Link| (link.row, link.workflow) == (*row, workflow);
        if queue_txn.drop_step(LocalId::of(task).seq, is_step, reason, mode)? {
            dropped.push(task);
        }
    }

    let force = mode == CancelMode::Force;
    for task in dropped {
        txn.queue_or_create(task.queue())?.cancel_dropped(LocalId::of(task).seq, reason, force)?;
    }
    Ok(())
}

/// Returns the workflow and the number of the step that created a task.
pub(super) fn parent(conn: &Connection, head: &Head) -> JobResult<Option<(TaskId, u32)>> {
    if !head.flags.is_step() {
        return Ok(None);
    }
    let sql = "SELECT workflow, number FROM parents WHERE task = ?1";
    let found = conn.query_optional(sql, [head.seq], |row| Ok((row.get::<String>(0)?, row.get(1)?)))?;
    Ok(found.and_then(|(workflow, number)| Some((workflow.parse().ok()?, number))))
}

fn message_value(message: &str) -> JobResult<Box<RawValue>> {
    to_raw_value(message).map_err(|error| JobError::Data(error.to_string()))
}

/// Returns [`StepEnd::value`] for a task that has ended.
fn end_value(status: Status, result: Option<&[u8]>, message: Option<&str>) -> JobResult<Box<RawValue>> {
    if status != Status::Succeeded {
        return message_value(message.unwrap_or_default());
    }
    serde_json::from_slice(result.unwrap_or(b"null")).map_err(|error| JobError::Data(format!("a result: {error}")))
}

/// Returns [`StepEnd::stage`] for a task that ends with this status and error.
fn failure_stage(head: &Head, status: Status, error: Option<ErrorKind>) -> Option<FailureStage> {
    if status == Status::Succeeded {
        return None;
    }
    if head.flags.has_committed() {
        return Some(FailureStage::Committed);
    }
    if !head.has_started() {
        return Some(FailureStage::NeverStarted);
    }
    let is_in_doubt = if head.policy.workflow || head.flags.is_started_workflow() {
        head.flags.was_forced() || error.is_some_and(|error| head.may_owe_cleanups(error))
    } else {
        let cancels_itself =
            head.status == Status::Running && status == Status::Cancelled && head.cancel_reason.is_none();
        !cancels_itself && error != Some(ErrorKind::Permanent)
    };
    if is_in_doubt { Some(FailureStage::InDoubt) } else { None }
}

impl QueueTxn<'_> {
    /// Cancels one of the steps that wait for a task. The step drops the task, unless somebody else needs it or has
    /// already dropped it. Returns true if the caller must now cancel the task.
    fn drop_step(
        &mut self,
        task: i64,
        is_step: impl Fn(&Link) -> bool,
        reason: &str,
        mode: CancelMode,
    ) -> JobResult<bool> {
        let force = mode == CancelMode::Force;
        let links = self.links_of(task)?;
        let Some(head) = self.by_row(task)? else { return Ok(false) };
        let Some(link) = links.iter().find(|link| is_step(link)) else { return Ok(false) };
        let has_other_callers = links.len() > 1 || !head.flags.is_only_for_steps();
        if !link.has_dropped && (has_other_callers || head.flags.is_dropped()) {
            let must_await_task = link.is_pivot || head.flags.is_undoable();
            if force || !must_await_task {
                self.leave(link, &head, reason)?;
            }
            return Ok(false);
        }
        let needs_outcome = link.is_pivot || mode == CancelMode::UnlessStarted;
        if !force && (head.is_protected() || needs_outcome && head.has_started()) {
            return Ok(false);
        }
        // A workflow that has committed is never revived. The request applies once it continues as new.
        if head.cancel_reason.is_none() && !head.flags.has_committed() {
            self.conn.execute("UPDATE steps SET dropped = 1 WHERE seq = ?1", [link.row])?;
            self.set_flags(task, TaskFlags::DROPPED)?;
        }
        Ok(true)
    }

    /// Lets the step that created a running task drop it. See `Transition::Dropped`.
    pub(super) fn drop_by_creator(&self, head: &Head) -> JobResult<Head> {
        self.conn.execute("UPDATE steps SET dropped = 1 WHERE task = ?1 AND shared = 0", [head.seq])?;
        self.set_flags(head.seq, TaskFlags::DROPPED)?;
        Ok(Head { flags: head.flags | TaskFlags::DROPPED, ..head.clone() })
    }

    fn cancel_dropped(&mut self, task: i64, reason: &str, force: bool) -> JobResult<()> {
        if let Some(head) = self.by_row(task)?
            && !head.status.is_terminal()
        {
            actions::cancel(self, head, reason, force)?;
        }
        Ok(())
    }

    /// Ends a step as cancelled, while its task continues.
    fn leave(&mut self, link: &Link, head: &Head, reason: &str) -> JobResult<()> {
        self.conn.execute("DELETE FROM steps WHERE seq = ?1", [link.row])?;
        let end = link.end(head.id().in_queue(&self.queue.name), Status::Cancelled, message_value(reason)?);
        self.end_step(link, StepEnd { shared: true, ..end })
    }

    /// Records that a call outside of a step relies on the unfinished owner of its key.
    ///
    /// An undoable step stays under the control of its workflow, which may still cancel or compensate it.
    pub(super) fn join(&self, owner: &Head, call: &NewTask) -> JobResult<()> {
        if call.awaited_step().is_none() && owner.flags.is_step() && !owner.flags.is_undoable() {
            let sql = "UPDATE tasks SET flags = flags & ~?2, dead_letter = max(dead_letter, ?3) WHERE seq = ?1";
            self.conn.execute(sql, params![owner.seq, TaskFlags::ONLY_FOR_STEPS.bits(), call.policy.dead_letter])?;
        }
        Ok(())
    }

    /// Returns true if a call has joined a task since it was dropped.
    pub(super) fn is_needed_again(&self, head: &Head) -> JobResult<bool> {
        Ok(!head.flags.is_only_for_steps() || self.links_of(head.seq)?.iter().any(|link| !link.has_dropped))
    }

    /// Runs a dropped task again instead of ending it as cancelled. A workflow starts from the beginning.
    pub(super) fn revive(&mut self, head: &Head, settled: i64) -> JobResult<()> {
        if let Some(link) = self.links_of(head.seq)?.iter().find(|link| link.has_dropped) {
            self.leave(link, head, head.cancel_reason.as_deref().unwrap_or_default())?;
        }
        let sql = "UPDATE tasks SET cancel_reason = NULL, flags = flags & ~?2 WHERE seq = ?1";
        self.conn.execute(sql, [head.seq, (TaskFlags::DROPPED | TaskFlags::COMMITTED | TaskFlags::FORCED).bits()])?;
        if head.flags.is_started_workflow() {
            let (restart, skip_failed) = (true, false);
            self.reopen_workflow(head.seq, restart, skip_failed)?;
        }
        self.queue.event(EventKind::Released, head.attempt, head.id());
        self.make_ready(&Head { cancel_reason: None, ..head.clone() }, head.attempt, settled, self.now)
    }

    /// Continues a reopened step with its [previous](WorkflowStep::previous) task. Returns false if it needs a new
    /// task.
    fn continue_previous(&mut self, call: &NewTask, step: &WorkflowStep, head: &Head) -> JobResult<bool> {
        if !head.status.is_unsuccessful() {
            self.share(step, head)?;
        } else if !head.flags.is_started_workflow() || self.has_lost_key(head, call)? || self.is_pruned(head.seq)? {
            return Ok(false);
        } else if self.has_steps(head.seq)? {
            self.refuse(step, head.id(), "has steps that have not ended")?;
        } else if let Some(owner) = self.key_conflict(head)? {
            self.refuse(step, owner, "owns one of its keys")?;
        } else {
            actions::requeue(self, head, None, RequeueMode::Continue)?;
            self.own(step, head.seq)?;
        }
        Ok(true)
    }

    /// Returns true if a cancelled task has released the idempotency key of a call, and another task has taken it.
    fn has_lost_key(&self, head: &Head, call: &NewTask) -> JobResult<bool> {
        let Some(idempotency) = &call.idempotency else { return Ok(false) };
        if head.status != Status::Cancelled {
            return Ok(false);
        }
        Ok(self
            .owner_for(&call.task, Kind::Idempotency, &idempotency.key)?
            .is_some_and(|(owner, _)| owner.task != head.id()))
    }

    fn create_detached(&mut self, call: &NewTask) -> JobResult<()> {
        if let Some(message) = &call.refusal {
            return enqueue::keep_as_dead_letter(self, call, message.clone());
        }
        let EnqueueOutcome::Refused(Refusal::Key { id, .. }) = enqueue::within_depth(self, call, None)? else {
            return Ok(());
        };
        enqueue::keep_refused(self, call, &id)?;
        match call.step.as_ref().filter(|_| call.idempotency.is_some()) {
            Some(step) => self.refuse(step, LocalId::of(&id), KEPT),
            None => Ok(()),
        }
    }

    fn create_step(&mut self, call: &NewTask, step: &WorkflowStep) -> JobResult<()> {
        let outcome = enqueue::task_of_key(self, call)?;
        let Some((owner, other_arguments)) = outcome.as_ref().and_then(EnqueueOutcome::key_owner) else {
            let id = enqueue::insert(self, call)?;
            return self.own(step, LocalId::of(&id).seq);
        };

        let Some(head) = self.find_task(owner)? else {
            return self.refuse(step, LocalId::of(owner), "owns its unique key, and its record is deleted");
        };
        if self.gives_up_keys(&head, step)? && self.release_idempotency(&head)? {
            return self.create_step(call, step);
        }
        if other_arguments {
            self.refuse(step, head.id(), OTHER_ARGUMENTS)
        } else if step.kind == StepKind::Undoable || head.flags.is_undoable() {
            self.refuse(step, head.id(), NOT_SHAREABLE)
        } else {
            self.share(step, &head)
        }
    }

    /// Returns true if a step must run again, instead of sharing the outcome of the finished task that owns its key.
    /// See [`WorkflowStep::first_after_requeue`] and [`WorkflowStep::declared_at`].
    fn gives_up_keys(&self, head: &Head, step: &WorkflowStep) -> JobResult<bool> {
        if let Some(declared_at) = step.declared_at
            && head.status.is_terminal()
            && actions::finished_at(self, head)? < declared_at
        {
            return Ok(true);
        }
        let is_earlier = |(workflow, number)| workflow == step.workflow && number < step.first_after_requeue;
        let repeats_successes = matches!(step.kind, StepKind::Undoable | StepKind::Cleanup);
        let is_repeated = head.status.is_unsuccessful() || repeats_successes && head.status == Status::Succeeded;
        Ok(is_repeated && parent(self.conn, head)?.is_some_and(is_earlier))
    }

    /// Releases the idempotency key of a finished task. Returns false if the task did not own one.
    pub(super) fn release_idempotency(&self, head: &Head) -> JobResult<bool> {
        let sql = "UPDATE keys SET is_owner = 0 WHERE task = ?1 AND kind = ?2 AND is_owner = 1";
        Ok(head.keyed && self.conn.count_changes(sql, [head.seq, Kind::Idempotency as i64])? > 0)
    }

    /// Stores that a step has created a task.
    fn own(&self, step: &WorkflowStep, task: i64) -> JobResult<()> {
        let insert = "INSERT INTO parents (task, queue, workflow, number) VALUES (?1, ?2, ?3, ?4)
                      ON CONFLICT (task)
                      DO UPDATE SET workflow = excluded.workflow, number = excluded.number, check_at = NULL";
        self.conn.execute(insert, params![task, self.queue.id, step.workflow.to_string(), step.number])?;
        let update = "UPDATE tasks SET deadline = ?2, first_claimed = NULL WHERE seq = ?1 AND deadline IS NOT ?2";
        self.conn.execute(update, params![task, step.deadline.map(Timestamp::as_millis)])?;
        self.link(&Link::new(step), task, TaskFlags::of_step(step))
    }

    fn link(&self, link: &Link, task: i64, flags: TaskFlags) -> JobResult<()> {
        self.set_flags(task, flags)?;
        insert_row!(self.conn, "INSERT INTO steps", {
            task: task,
            workflow: link.workflow,
            number: link.number,
            part: link.part,
            shared: link.shared,
            pivot: link.is_pivot,
        })
    }

    /// Makes a step wait for a task that it did not create. If the task has finished, the step ends at once.
    fn share(&mut self, step: &WorkflowStep, head: &Head) -> JobResult<()> {
        let link = Link { shared: true, ..Link::new(step) };
        // A requeue of the task must know that a workflow has received its failure.
        if head.status.is_unsuccessful() {
            self.set_flags(head.seq, TaskFlags::SHARED)?;
        }
        if head.status.is_terminal() {
            let sql = "SELECT result, kind, message FROM tasks LEFT JOIN attempts ON task = seq
                       WHERE seq = ?1 ORDER BY n DESC LIMIT 1";
            let (result, kind, message): (Option<Bytes>, Option<String>, Option<String>) =
                self.conn.query_one(sql, [head.seq], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?;
            let value = end_value(head.status, result.as_deref(), message.as_deref())?;
            return self.end_with_task(&link, head, head.status, kind.and_then(|kind| kind.parse().ok()), value);
        }

        let count = "SELECT count(*) FROM steps WHERE task = ?1";
        let links = self.conn.query_one(count, [head.seq], |row| row.get::<u64>(0))?;
        if links >= MAX_STEPS_PER_TASK {
            let reason = format!("owns its key, and {MAX_STEPS_PER_TASK} steps already wait for that task");
            return self.refuse(step, head.id(), &reason);
        }
        self.link(&link, head.seq, TaskFlags::SHARED)
    }

    /// Fails a step that gets no task because of another one.
    fn refuse(&mut self, step: &WorkflowStep, other: LocalId, reason: &str) -> JobResult<()> {
        let link = Link { shared: true, ..Link::new(step) };
        let other = other.in_queue(&self.queue.name);
        let message = message_value(&format!("not enqueued, because task {other} {reason}"))?;
        self.end_step(
            &link,
            StepEnd { stage: Some(FailureStage::NeverStarted), ..link.end(other, Status::Failed, message) },
        )
    }

    /// Ends a step as its task has ended.
    fn end_with_task(
        &mut self,
        link: &Link,
        head: &Head,
        status: Status,
        error: Option<ErrorKind>,
        value: Box<RawValue>,
    ) -> JobResult<()> {
        let end = link.end(head.id().in_queue(&self.queue.name), status, value);
        self.end_step(link, StepEnd { stage: failure_stage(head, status, error), ..end })
    }

    /// Tells a workflow how a task of its step ended. The step has no row in `steps` for this task any more.
    fn end_step(&mut self, link: &Link, end: StepEnd) -> JobResult<()> {
        if link.is_pivot && end.commits() {
            self.set_flags(link.workflow, TaskFlags::COMMITTED)?;
        }
        self.append(link.workflow, &HistoryEntry::Step(end))?;
        self.follow_ups.ended_steps.insert(EndedStep {
            queue: link.origin.clone(),
            workflow: link.workflow,
            number: link.number,
        });
        Ok(())
    }

    /// Returns the steps that wait for a task.
    fn links_of(&self, task: i64) -> JobResult<Vec<Link>> {
        let sql = concat!(
            "SELECT ",
            link_columns!(),
            " FROM steps JOIN tasks ON tasks.seq = workflow JOIN queues ON queues.id = queue
              WHERE task = ?1 ORDER BY steps.seq"
        );
        self.conn.query_all(sql, [task], Link::read)
    }

    /// Ends the steps that wait for a task.
    pub(super) fn end_steps(&mut self, head: &Head, end: &TaskEnd<'_>) -> JobResult<()> {
        let links = self.links_of(head.seq)?;
        self.conn.execute("DELETE FROM steps WHERE task = ?1", [head.seq])?;
        let message = match &end.failure {
            Some(failure) => Some(failure.message.clone()),
            None if end.status == Status::Expired => last_failure(self.conn, head.seq)?.map(|failure| failure.message),
            None => None,
        };
        let error = end.failure.as_ref().map(|failure| failure.kind);
        for link in links {
            self.end_with_task(&link, head, end.status, error, end_value(end.status, end.result, message.as_deref())?)?;
        }
        Ok(())
    }

    /// Returns true if a workflow has unfinished steps.
    pub(super) fn has_steps(&self, workflow: i64) -> JobResult<bool> {
        self.conn.exists("SELECT 1 FROM steps WHERE workflow = ?1", [workflow])
    }
}
