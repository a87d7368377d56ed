//! The history and the signals of workflows, and how they are suspended and resumed.

use std::time::Duration;

use dtq_core::internal::codec::json;
use dtq_core::store::{
    AdvanceRequest, History, HistoryCursor, HistoryEntry, MAX_UNREAD_SIGNALS, Replacement, SignalOutcome, Suspension,
};
use dtq_core::types::{EventKind, QueueName, Record, Status, TaskId, Timestamp};
use rusqlite::{Connection, OptionalExtension, Row, params};
use serde_json::value::RawValue;

use super::resumptions::TIMER_OF_CANCELLED;
use super::steps;
use super::transitions::BacklogState;
use crate::engine::reader::View;
use crate::engine::transaction::{QueueTxn, Txn};
use crate::errors::{JobError, JobResult};
use crate::task_format::{Head, LocalId, TaskFlags, optional_text_at, queue_name, sql_limit, status_code, text_at};

/// The counters in the row of a workflow. All are zero before the row exists.
#[derive(Default)]
struct Counters {
    writes: u64,
    wakes: u64,
    signals: u64,
    handled: u64,
    generation: u64,
}

impl Counters {
    fn read(conn: &Connection, workflow: i64) -> JobResult<Self> {
        let read = |row: &Row<'_>| {
            let count = |column| row.get(column).map(i64::unsigned_abs);
            Ok(Self {
                writes: count(0)?,
                wakes: count(1)?,
                signals: count(2)?,
                handled: count(3)?,
                generation: count(4)?,
            })
        };
        let sql = "SELECT writes, wakes, signals, handled, generation FROM workflows WHERE task = ?1";
        Ok(conn.prepare_cached(sql)?.query_row([workflow], read).optional()?.unwrap_or_default())
    }

    /// Returns the cursor at a position. This store loses no entries, so the generation identifies them.
    fn cursor(&self, position: usize) -> HistoryCursor {
        let fingerprint = if position == 0 { String::new() } else { self.generation.to_string() };
        HistoryCursor { position, fingerprint }
    }
}

/// Returns the entries of a history that follow a cursor.
pub(super) fn history(view: &View<'_>, workflow: &TaskId, after: &HistoryCursor) -> JobResult<History> {
    let seq = LocalId::of(workflow).seq;
    let counters = Counters::read(view.conn, seq)?;
    let start = if counters.cursor(after.position) == *after { after.position } else { 0 };
    let entries = entries_from(view.conn, seq, start)?;

    let end = counters.cursor(start + entries.len());
    let Counters { writes, wakes, signals, .. } = counters;
    Ok(History { entries, end, now: view.now, writes, wakes, signals })
}

fn entries_from(conn: &Connection, workflow: i64, start: usize) -> JobResult<Vec<(Timestamp, HistoryEntry)>> {
    let read = |row: &Row<'_>| Ok((Timestamp::from_millis(row.get(0)?), HistoryEntry::read(&text_at(row, 1)?)));
    let mut select = conn.prepare_cached("SELECT at, entry FROM history WHERE task = ?1 AND n >= ?2 ORDER BY n")?;
    Ok(select.query_map([workflow, sql_limit(start)], read)?.collect::<rusqlite::Result<_>>()?)
}

/// Returns what a suspended workflow waits for.
pub(super) fn waits_for(view: &View<'_>, head: &Head) -> JobResult<Option<String>> {
    if head.waits_for_group() {
        let earlier = if head.flags.merges_calls() { Record::WAITS_FOR_KEY } else { Record::WAITS_FOR_GROUP };
        return Ok(Some(earlier.to_owned()));
    }
    if !head.flags.is_suspended() {
        return Ok(None);
    }
    let sql = "SELECT waits FROM workflows WHERE task = ?1";
    Ok(view.conn.prepare_cached(sql)?.query_row([head.seq], |row| optional_text_at(row, 0)).optional()?.flatten())
}

/// Adds a worker's entry to a history, and enqueues tasks.
pub(super) fn advance(txn: &mut Txn<'_>, advance: &AdvanceRequest) -> JobResult<bool> {
    let lease = &advance.lease;
    let Some(queue_txn) = txn.queue(lease.task_id.queue())? else { return Ok(false) };
    let Some((head, _)) = queue_txn.find_lease(lease)?.filter(|(head, token)| head.held_by(lease, token)) else {
        return Ok(false);
    };

    let counters = Counters::read(queue_txn.conn, head.seq)?;
    if counters.writes > advance.writes {
        return Ok(true);
    }
    if counters.writes < advance.writes || counters.cursor(advance.read.position) != advance.read {
        return Ok(false);
    }
    if !head.flags.is_started_workflow() {
        if head.cancel_reason.is_some() {
            return Ok(false);
        }
        queue_txn.create_workflow(&head, TaskFlags::STARTED)?;
    }
    if advance.compensates {
        queue_txn.clear_flags(head.seq, TaskFlags::DROPPED)?;
    }

    let handled = i64::try_from(advance.handled_signals).unwrap_or(i64::MAX);
    let update = "UPDATE workflows SET writes = writes + 1, handled = ?2, unreadable = ?3 WHERE task = ?1";
    queue_txn.prepare(update)?.execute([head.seq, handled, advance.has_unreadable_signals.into()])?;
    let entry = HistoryEntry::Worker(advance.entry.clone());
    match &advance.replace {
        Some(replacement) => queue_txn.replace_history(head.seq, advance.read.position, &entry, replacement)?,
        None => {
            queue_txn.append(head.seq, &entry)?;
            advance.tasks.iter().try_for_each(|task| steps::enqueue(txn, task))?;
        }
    }
    Ok(true)
}

/// Returns unfinished workflows that have unreadable signals.
pub(super) fn with_unreadable_signals(view: &View<'_>, queue: &QueueName, limit: usize) -> JobResult<Vec<TaskId>> {
    let sql = "SELECT seq, priority, enqueued_at FROM workflows JOIN tasks ON seq = task
               WHERE workflows.queue = (SELECT id FROM queues WHERE name = ?1) AND unreadable
                   AND status IN (SELECT value FROM json_each(?2)) LIMIT ?3";
    let values = params![queue.as_str(), json(&Status::UNFINISHED.map(status_code)), sql_limit(limit)];
    let read = |row: &Row<'_>| Ok(LocalId::read(row, 0)?.in_queue(queue));
    Ok(view.conn.prepare_cached(sql)?.query_map(values, read)?.collect::<rusqlite::Result<_>>()?)
}

/// Sends a signal that counts from `age` ago. A call to this store has one reply, so it is never repeated.
pub(super) fn signal(
    txn: &mut Txn<'_>,
    workflow: &TaskId,
    name: &str,
    value: &RawValue,
    age: Duration,
) -> JobResult<SignalOutcome> {
    let Some(mut queue_txn) = txn.queue(workflow.queue())? else { return Ok(SignalOutcome::NotFound) };
    let Some(head) = queue_txn.find_task(workflow)? else { return Ok(SignalOutcome::NotFound) };
    if head.status.is_terminal() && (head.status != Status::DeadLettered || head.discarded) {
        return Ok(SignalOutcome::Finished(head.status));
    }
    let counters = Counters::read(queue_txn.conn, head.seq)?;
    if counters.signals.saturating_sub(counters.handled) >= MAX_UNREAD_SIGNALS {
        return Ok(SignalOutcome::TooMany);
    }

    queue_txn.create_workflow(&head, 0)?;
    queue_txn.prepare("UPDATE workflows SET signals = signals + 1 WHERE task = ?1")?.execute([head.seq])?;
    let entry = HistoryEntry::Signal { name: name.to_owned(), value: value.to_owned() };
    queue_txn.append_at(head.seq, queue_txn.now.minus(age), &entry)?;
    queue_txn.wake(head.seq)?;
    Ok(SignalOutcome::Stored)
}

impl QueueTxn<'_> {
    /// Creates the row of a workflow unless it exists, and sets further bits of [`TaskFlags`].
    fn create_workflow(&self, head: &Head, flags: i64) -> JobResult<()> {
        let insert = "INSERT OR IGNORE INTO workflows (task, queue) VALUES (?1, ?2)";
        self.prepare(insert)?.execute([head.seq, self.queue.id])?;
        self.set_flags(head.seq, TaskFlags::WORKFLOW | flags)
    }

    pub(super) fn has_unreadable_signals(&self, head: &Head) -> JobResult<bool> {
        Ok(self.prepare("SELECT 1 FROM workflows WHERE task = ?1 AND unreadable")?.exists([head.seq])?)
    }

    /// Adds an entry to the history of a workflow in any queue.
    pub(super) fn append(&self, workflow: i64, entry: &HistoryEntry) -> JobResult<()> {
        self.append_at(workflow, self.now, entry)
    }

    fn append_at(&self, workflow: i64, at: Timestamp, entry: &HistoryEntry) -> JobResult<()> {
        let entry = serde_json::to_string(entry).map_err(|error| JobError::Data(error.to_string()))?;
        let sql = "INSERT INTO history (task, n, at, entry)
                   VALUES (?1, (SELECT coalesce(max(n) + 1, 0) FROM history WHERE task = ?1), ?2, ?3)";
        self.prepare(sql)?.execute(params![workflow, at.as_millis(), entry])?;
        Ok(())
    }

    /// Replaces the first `count` entries of a history.
    fn replace_history(&self, workflow: i64, count: usize, first: &HistoryEntry, new: &Replacement) -> JobResult<()> {
        let later = entries_from(self.conn, workflow, count)?;
        self.prepare("DELETE FROM history WHERE task = ?1")?.execute([workflow])?;
        self.append(workflow, first)?;
        for (at, entry) in new.kept.iter().chain(&later) {
            self.append_at(workflow, *at, entry)?;
        }

        self.prepare("UPDATE workflows SET generation = generation + 1 WHERE task = ?1")?.execute([workflow])?;
        if let Some(payload) = &new.payload {
            self.prepare("UPDATE tasks SET payload = ?2 WHERE seq = ?1")?.execute(params![workflow, &payload[..]])?;
            self.set_flags(workflow, TaskFlags::CONTINUED)?;
        }
        Ok(())
    }

    /// Counts a reason to resume a workflow in any queue, and resumes it if it is suspended.
    pub(super) fn wake(&mut self, workflow: i64) -> JobResult<()> {
        self.prepare("UPDATE workflows SET wakes = wakes + 1 WHERE task = ?1")?.execute([workflow])?;
        let is_suspended = "SELECT 1 FROM tasks WHERE seq = ?1 AND flags & ?2";
        if self.prepare(is_suspended)?.exists([workflow, TaskFlags::SUSPENDED])? {
            self.resume(workflow)
        } else {
            Ok(())
        }
    }

    /// Makes a workflow in any queue due that waits for an entry, a retry or a time.
    pub(super) fn resume(&mut self, workflow: i64) -> JobResult<()> {
        let now = self.now.as_millis();
        let sql = "UPDATE tasks SET key = ?2, wait_ms = 0, flags = flags & ~?3 WHERE seq = ?1
                   RETURNING cancel_reason IS NOT NULL, (SELECT name FROM queues WHERE id = queue)";
        let read = |row: &Row<'_>| Ok((row.get(0)?, row.get(1)?));
        let (is_cancelled, queue): (bool, String) =
            self.prepare(sql)?.query_row([workflow, now, TaskFlags::SUSPENDED], read)?;

        let timer = if is_cancelled { TIMER_OF_CANCELLED } else { now };
        self.prepare("UPDATE workflows SET timer = ?2 WHERE task = ?1")?.execute([workflow, timer])?;
        self.changes.resumptions.push(queue_name(&queue)?);
        Ok(())
    }

    /// Suspends a workflow. It is due at once if it has not read all reasons to resume.
    pub(super) fn suspend(&mut self, head: &Head, suspension: &Suspension, settled: i64) -> JobResult<Status> {
        let counters = Counters::read(self.conn, head.seq)?;
        let waits = counters.wakes == suspension.wakes && counters.writes == suspension.writes;
        let due = if waits { suspension.until.unwrap_or(Timestamp::NEVER).min(Timestamp::NEVER) } else { self.now };
        let delay = (!waits).then_some(Duration::ZERO);

        // It has made progress, so the next failure is the first.
        let state =
            BacklogState { status: Status::Waiting, key: due.as_millis(), attempt: 1, settled, since: self.now, delay };
        self.move_to_backlog(head, &state)?;
        if waits {
            self.set_flags(head.seq, TaskFlags::SUSPENDED)?;
            let sql = "UPDATE workflows SET waits = ?2 WHERE task = ?1";
            self.prepare(sql)?.execute(params![head.seq, suspension.waits_for])?;
        }
        self.queue.event(EventKind::RetryScheduled, 1, head.id());
        Ok(Status::Waiting)
    }
}
