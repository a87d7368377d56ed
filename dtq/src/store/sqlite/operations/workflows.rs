//! Workflows: their history, and their steps.

use std::time::Duration;

use bytes::Bytes;
use rusqlite::{OptionalExtension, Row, params};
use serde_json::value::RawValue;

use super::actions;
use super::enqueue;
use super::task_keys;
use super::transitions::{BacklogState, TaskEnd};
use crate::internal::codec;
use crate::store::sqlite::engine::reader::View;
use crate::store::sqlite::engine::transaction::{QueueTxn, Txn};
use crate::store::sqlite::engine::waiters::Wake;
use crate::store::sqlite::errors::{JobError, JobResult};
use crate::store::sqlite::task_format::{Head, LocalId, TaskFlags, status_code, status_of};
use crate::store::{AdvanceRequest, EnqueueOutcome, History, Message, Refusal, Signal, Suspension};
use crate::types::{EventKind, NewTask, QueueName, Status, TaskId, Timestamp, WorkflowStep};

/// Returns the history of a workflow.
pub(super) fn history(view: &View<'_>, workflow: &TaskId) -> JobResult<History> {
    let seq = LocalId::of(workflow).seq;
    let read = |row: &Row<'_>| Ok((row.get(0)?, row.get::<_, Option<i64>>(1)?));
    let sql = "SELECT cancel_reason, (SELECT wakes FROM workflows WHERE task = seq) FROM tasks WHERE seq = ?1";
    let Some((cancel, wakes)) = view.conn.prepare_cached(sql)?.query_row([seq], read).optional()? else {
        return Ok(History::default());
    };
    let entry = |row: &Row<'_>| Ok(Bytes::copy_from_slice(row.get_ref(0)?.as_blob()?));
    let mut entries = view.conn.prepare_cached("SELECT entry FROM entries WHERE task = ?1 ORDER BY n")?;
    let entries = entries.query_map([seq], entry)?.collect::<rusqlite::Result<_>>()?;
    let message = |row: &Row<'_>| {
        let message = serde_json::from_slice(row.get_ref(1)?.as_blob()?);
        let unreadable =
            |error| rusqlite::Error::FromSqlConversionFailure(1, rusqlite::types::Type::Blob, Box::new(error));
        Ok((Timestamp::from_millis(row.get(0)?), message.map_err(unreadable)?))
    };
    let mut messages = view.conn.prepare_cached("SELECT at, message FROM messages WHERE task = ?1 ORDER BY n")?;
    let messages = messages.query_map([seq], message)?.collect::<rusqlite::Result<_>>()?;
    Ok(History { cancel, entries, messages, wakes: number(wakes.unwrap_or(0)) })
}

/// Returns what a suspended workflow waits for.
pub(super) fn waits_for(view: &View<'_>, head: &Head) -> JobResult<Option<String>> {
    if !head.flags.is_suspended() {
        return Ok(None);
    }
    let sql = "SELECT waits FROM workflows WHERE task = ?1";
    Ok(view.conn.prepare_cached(sql)?.query_row([head.seq], |row| row.get(0)).optional()?.flatten())
}

fn number(stored: i64) -> u64 {
    u64::try_from(stored).unwrap_or(0)
}

/// Stores what an attempt has done, and enqueues the steps.
pub(super) fn advance(txn: &mut Txn<'_>, advance: &AdvanceRequest) -> JobResult<bool> {
    let Some(queue_txn) = txn.queue(advance.lease.task_id.queue())? else { return Ok(false) };
    let Some((head, _)) =
        queue_txn.find_lease(&advance.lease)?.filter(|(head, token)| head.held_by(&advance.lease, token))
    else {
        return Ok(false);
    };

    queue_txn.begin_workflow(&head)?;
    let count = "SELECT count(*) FROM entries WHERE task = ?1";
    let known: i64 = queue_txn.prepare(count)?.query_row([head.seq], |row| row.get(0))?;
    if known > i64::try_from(advance.known).unwrap_or(i64::MAX) {
        return Ok(true);
    }

    for (n, entry) in (known..).zip(&advance.entries) {
        let insert = "INSERT INTO entries (task, n, entry) VALUES (?1, ?2, ?3)";
        queue_txn.prepare(insert)?.execute(params![head.seq, n, &entry[..]])?;
    }
    for task in &advance.steps {
        enqueue_step(txn, &head, task)?;
    }
    Ok(true)
}

/// Enqueues a step, or runs a failed task again.
fn enqueue_step(txn: &mut Txn<'_>, workflow: &Head, task: &NewTask) -> JobResult<()> {
    if let Some(failed) = task.step.as_ref().and_then(|of| of.repeats.as_ref())
        && let Some(mut queue_txn) = txn.queue(failed.queue())?
        && let Some(head) = queue_txn.find_task(failed)?
        // A task with corrected arguments may have another key. A workflow keeps its history.
        && (!queue_txn.differs(head.id(), &task.payload)? || queue_txn.has_history(&head)? && accepts_arguments(&queue_txn, &head, task)?)
    {
        return run_again(&mut queue_txn, workflow, task, &head);
    }
    let mut queue_txn = txn.queue_or_create(&task.queue)?;
    let (id, why) = match enqueue::task_of_key(&mut queue_txn, task)? {
        Some(EnqueueOutcome::Existing { id, other_arguments }) => {
            (id, other_arguments.then_some("has its key and other arguments"))
        }
        Some(EnqueueOutcome::Refused(Refusal::InProgress { id, .. } | Refusal::Unique(id))) => (id, None),
        _ => {
            let seq = LocalId::of(&enqueue::insert(&mut queue_txn, task)?).seq;
            return queue_txn.begin_step(seq, workflow.seq, task.step.as_ref());
        }
    };
    match queue_txn.find_task(&id)?.filter(|head| task.step.is_some() && has_failed(head)) {
        Some(head) if accepts_arguments(&queue_txn, &head, task)? => run_again(&mut queue_txn, workflow, task, &head),
        _ => end_from_task(&mut queue_txn, workflow, task, id, why),
    }
}

/// Returns true if a task can run with the arguments of a call. Its group and its keys were built from its own arguments.
fn accepts_arguments(txn: &QueueTxn<'_>, head: &Head, call: &NewTask) -> JobResult<bool> {
    if !txn.differs(head.id(), &call.payload)? {
        return Ok(true);
    }
    let (idempotency, unique) = task_keys::of_task(&View { conn: txn.conn, now: txn.now }, head)?;
    Ok(idempotency.as_ref() == call.idempotency.as_ref().map(|idempotency| &idempotency.key)
        && unique.as_ref() == call.unique.as_ref().map(|unique| &unique.key)
        && !enqueue::has_other_group(txn, head, call)?)
}

/// Returns true if a task has ended without success.
fn has_failed(head: &Head) -> bool {
    head.status.is_terminal() && head.status != Status::Succeeded
}

/// Runs a failed task again as a step, unless it runs already.
fn run_again(txn: &mut QueueTxn<'_>, workflow: &Head, task: &NewTask, head: &Head) -> JobResult<()> {
    let queue = txn.queue.name.clone();
    let other = if has_failed(head) { txn.holder_of_unique(head)? } else { Some(head.id()) };
    if has_failed(head) && txn.has_steps(head.seq)? {
        return end_from_task(txn, workflow, task, head.id().in_queue(&queue), Some("has steps that have not ended"));
    }
    if let Some(other) = other {
        return end_from_task(txn, workflow, task, other.in_queue(&queue), None);
    }
    actions::requeue(txn, head, Some(&task.payload))?;
    txn.begin_step(head.seq, workflow.seq, task.step.as_ref())
}

/// Ends a step that another task does. `why`: why its end would not count.
fn end_from_task(
    txn: &mut QueueTxn<'_>,
    workflow: &Head,
    task: &NewTask,
    id: TaskId,
    why: Option<&str>,
) -> JobResult<()> {
    let Some(WorkflowStep { number, part, .. }) = &task.step else { return Ok(()) };
    let sql = "SELECT status, result, (SELECT message FROM attempts WHERE task = seq ORDER BY n DESC LIMIT 1)
               FROM tasks WHERE seq = ?1";
    let read = |row: &Row<'_>| Ok((status_of(row.get(0)?, 0)?, row.get(1)?, row.get::<_, Option<String>>(2)?));
    let found = txn.prepare(sql)?.query_row([LocalId::of(&id).seq], read).optional()?;
    let end = match (found.filter(|(status, ..)| status.is_terminal()), why) {
        (Some((status, result, message)), None) => {
            StepEnd { id, is_other: true, status, result, message: message.unwrap_or_default() }
        }
        (found, why) => {
            let why = found.and(why).unwrap_or("has not ended");
            let message = format!("not enqueued, because task {id} {why}");
            StepEnd { id, is_other: true, status: Status::Failed, result: None, message }
        }
    };
    txn.send(workflow.seq, &end.message(*number, part.map(|(part, _)| part))?, true)
}

/// Returns the unfinished steps of a workflow.
pub(super) fn unfinished_steps(view: &View<'_>, workflow: &TaskId) -> JobResult<Vec<(u32, TaskId)>> {
    let sql = "SELECT steps.number, queues.name, seq, priority, enqueued_at FROM steps JOIN tasks ON seq = task
               JOIN queues ON queues.id = queue WHERE workflow = ?1 ORDER BY number, part";
    let read = |row: &Row<'_>| Ok((row.get(0)?, row.get::<_, String>(1)?, LocalId::read(row, 2)?));
    let mut steps = view.conn.prepare_cached(sql)?;
    let steps = steps.query_map([LocalId::of(workflow).seq], read)?.collect::<rusqlite::Result<Vec<_>>>()?;
    // A stored name is valid.
    Ok(steps
        .into_iter()
        .filter_map(|(number, queue, id)| Some((number, id.in_queue(&QueueName::new(&queue).ok()?))))
        .collect())
}

/// Sends a signal. A call to this store has one reply, so it is never repeated.
pub(super) fn signal(txn: &mut Txn<'_>, signal: &Signal) -> JobResult<bool> {
    let Some(mut queue_txn) = txn.queue(signal.workflow.queue())? else { return Ok(false) };
    let Some(head) = queue_txn.find_task(&signal.workflow)?.filter(|head| !head.status.is_terminal()) else {
        return Ok(false);
    };
    queue_txn.begin_workflow(&head)?;
    queue_txn.send(head.seq, &signal.message, true)?;
    Ok(true)
}

/// How the task of a step ended.
struct StepEnd {
    id: TaskId,
    /// This is another task, which has a key of the step.
    is_other: bool,
    status: Status,
    /// JSON.
    result: Option<Vec<u8>>,
    /// The latest error message.
    message: String,
}

impl StepEnd {
    /// Returns the text of the [`Message`]. `part`: the position of one of many tasks.
    fn message(self, number: u32, part: Option<u32>) -> JobResult<Bytes> {
        let unreadable = |error: String| JobError::Data(format!("the result of {}: {error}", self.id));
        let message = if self.status == Status::Succeeded {
            let json = self.result.unwrap_or_else(|| b"null".to_vec());
            let json = codec::decode::<Box<RawValue>>(&json).map_err(unreadable)?;
            Message::Ended(number, part, json)
        } else {
            let kind = if self.is_other { Message::Refused } else { Message::Failed };
            kind(number, part, self.id.clone(), self.status.to_string(), self.message)
        };
        codec::encode(&message).map_err(JobError::Data)
    }
}

impl QueueTxn<'_> {
    /// Creates the rows of a workflow.
    pub(super) fn begin_workflow(&self, head: &Head) -> JobResult<()> {
        let new =
            self.prepare("INSERT OR IGNORE INTO workflows (task, wakes) VALUES (?1, 0)")?.execute([head.seq])? > 0;
        if new {
            self.set_flags(head.seq, TaskFlags::WORKFLOW)?;
        }
        Ok(())
    }

    /// Stores the step of a workflow that a task performs.
    fn begin_step(&self, seq: i64, workflow: i64, of: Option<&WorkflowStep>) -> JobResult<()> {
        let Some(WorkflowStep { number, part, .. }) = of else { return Ok(()) };
        let insert = "INSERT INTO steps (task, workflow, number, part) VALUES (?1, ?2, ?3, ?4)";
        self.prepare(insert)?.execute(params![seq, workflow, number, part.map(|(part, _)| part)])?;
        self.set_flags(seq, TaskFlags::STEP)
    }

    /// Returns true if a workflow has unfinished steps.
    pub(super) fn has_steps(&self, workflow: i64) -> JobResult<bool> {
        Ok(self.prepare("SELECT 1 FROM steps WHERE workflow = ?1")?.exists([workflow])?)
    }

    /// Suspends a workflow, unless a message came that it has not read, or its cancellation was requested.
    pub(super) fn suspend(&mut self, head: &Head, suspension: &Suspension, settled: i64) -> JobResult<Status> {
        let sql = "SELECT wakes FROM workflows WHERE task = ?1";
        let wakes: i64 = self.prepare(sql)?.query_row([head.seq], |row| row.get(0))?;
        let waits = number(wakes) == suspension.seen && head.cancel_reason.is_none();
        let due = if waits { suspension.until.unwrap_or(Timestamp::NEVER).min(Timestamp::NEVER) } else { self.now };
        let delay = (!waits).then_some(Duration::ZERO);

        // It has made progress, so the next failure is the first.
        let state =
            BacklogState { status: Status::Waiting, key: due.as_millis(), attempt: 1, settled, since: self.now, delay };
        self.move_to_backlog(head, &state)?;
        self.prepare("UPDATE tasks SET ttl_ms = NULL WHERE seq = ?1")?.execute([head.seq])?;
        if waits {
            self.set_flags(head.seq, TaskFlags::SUSPENDED)?;
            let sql = "UPDATE workflows SET waits = ?2 WHERE task = ?1";
            self.prepare(sql)?.execute(params![head.seq, suspension.waits_for])?;
        }
        self.queue.event(EventKind::RetryScheduled, 1, head.id());
        Ok(Status::Waiting)
    }

    /// Called when a suspended workflow is due: the time has come for which it waits.
    pub(super) fn end_timer(&mut self, head: &Head) -> JobResult<()> {
        self.send(head.seq, br#""timer""#, false)?;
        self.prepare("UPDATE tasks SET flags = flags & ~?2 WHERE seq = ?1")?
            .execute([head.seq, TaskFlags::SUSPENDED])?;
        Ok(())
    }

    /// Returns true for a workflow that may have steps. Any task may have messages.
    pub(super) fn has_history(&self, head: &Head) -> JobResult<bool> {
        Ok(head.flags.is_workflow() && self.prepare("SELECT 1 FROM entries WHERE task = ?1")?.exists([head.seq])?)
    }

    /// Makes a waiting workflow ready whose cancellation was requested, because it has to cancel its steps.
    pub(super) fn resume_to_cancel(&mut self, head: &Head) -> JobResult<()> {
        if head.status.has_due_time() {
            let sql = "UPDATE tasks SET key = ?2, wait_ms = 0, flags = flags & ~?3 WHERE seq = ?1";
            let now = self.now.as_millis();
            self.prepare(sql)?.execute([head.seq, now, TaskFlags::SUSPENDED])?;
            self.queue.wakes.due_at(now);
        }
        Ok(())
    }

    /// Makes a suspended workflow ready. Changes no other task.
    fn resume(&mut self, seq: i64) -> JobResult<()> {
        let sql = "UPDATE tasks SET key = ?2, wait_ms = 0, flags = flags & ~?3
                   WHERE seq = ?1 AND status = ?4 AND flags & ?3 <> 0 RETURNING queue";
        let now = self.now.as_millis();
        let resumed = self
            .prepare(sql)?
            .query_row(params![seq, now, TaskFlags::SUSPENDED, status_code(Status::Waiting)], |row| {
                row.get::<_, i64>(0)
            });
        match resumed.optional()? {
            Some(queue) if queue == self.queue.id => self.queue.wakes.due_at(now),
            Some(queue) => {
                let name = "SELECT name FROM queues WHERE id = ?1";
                let name: String = self.prepare(name)?.query_row([queue], |row| row.get(0))?;
                self.changes.queues.extend(QueueName::new(&name).map(|name| (name, Wake::All)));
            }
            None => {}
        }
        Ok(())
    }

    /// Sends a message to a workflow, unless its record is deleted. `resumes`: it is a reason to resume.
    pub(super) fn send(&mut self, workflow: i64, message: &[u8], resumes: bool) -> JobResult<()> {
        if !self.prepare("SELECT 1 FROM tasks WHERE seq = ?1")?.exists([workflow])? {
            return Ok(());
        }
        let sql = "INSERT INTO messages (task, n, at, message) SELECT ?1, coalesce(max(n), 0) + 1, ?2, ?3 FROM messages WHERE task = ?1";
        self.prepare(sql)?.execute(params![workflow, self.now.as_millis(), message])?;
        if resumes {
            self.prepare("UPDATE workflows SET wakes = wakes + 1 WHERE task = ?1")?.execute([workflow])?;
            self.resume(workflow)?;
        }
        Ok(())
    }

    /// Tells the workflow of a step how the step ended.
    pub(super) fn end_step(&mut self, head: &Head, end: &TaskEnd<'_>) -> JobResult<()> {
        let read = |row: &Row<'_>| Ok((row.get(0)?, row.get(1)?, row.get(2)?));
        let delete = "DELETE FROM steps WHERE task = ?1 RETURNING workflow, number, part";
        let txn: Option<(i64, u32, Option<u32>)> = self.prepare(delete)?.query_row([head.seq], read).optional()?;
        let Some((workflow, number, part)) = txn else { return Ok(()) };
        let end = StepEnd {
            id: head.id().in_queue(&self.queue.name),
            is_other: false,
            status: end.status,
            result: end.result.map(<[u8]>::to_vec),
            message: end.failure.as_ref().map(|failure| failure.message.clone()).unwrap_or_default(),
        };
        let others = "SELECT 1 FROM steps WHERE workflow = ?1 AND number = ?2";
        let is_last = !self.prepare(others)?.exists(params![workflow, number])?;
        self.send(workflow, &end.message(number, part)?, is_last)
    }
}
