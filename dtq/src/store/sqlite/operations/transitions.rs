//! Transitions between statuses that several operations share.

use std::time::Duration;

use rusqlite::{CachedStatement, OptionalExtension, params};

use super::pruning::pruned_payload;
use crate::store::sqlite::engine::transaction::Step;
use crate::store::sqlite::errors::Outcome;
use crate::store::sqlite::task_format::{Head, Keyed, LocalId, StoredReports, head, millis, place, status_code};
use crate::types::{Attempt, EventKind, Failure, Policy, Status, TaskId, Timestamp};

/// How a task ends.
pub(crate) struct TaskEnd<'a> {
    pub(crate) status: Status,
    /// Stored as the last entry of the task's attempts.
    pub(crate) failure: Option<Failure>,
    pub(crate) result: Option<&'a [u8]>,
    /// The code of the transition that ended the latest grant.
    pub(crate) settled: i64,
}

impl TaskEnd<'_> {
    /// An end that no worker settled. The code of the earlier settlement is kept, so that a repeated settlement is
    /// recognized.
    pub(crate) fn by_store(head: &Head, status: Status, failure: Option<Failure>) -> Self {
        Self { status, failure, result: None, settled: head.settled }
    }

    /// A permanent failure: `dead_lettered`, or `failed` if the policy disables dead letters.
    pub(crate) fn failed(policy: &Policy, failure: Failure, settled: i64) -> Self {
        let status = if policy.dead_letter { Status::DeadLettered } else { Status::Failed };
        Self { status, failure: Some(failure), result: None, settled }
    }

    fn event(&self) -> EventKind {
        match self.status {
            Status::Succeeded => EventKind::Succeeded,
            Status::DeadLettered => EventKind::DeadLettered,
            Status::Cancelled => EventKind::Cancelled,
            Status::Expired => EventKind::Expired,
            _ => EventKind::Failed,
        }
    }
}

/// Returns the key of a task that is due later: its due time or its expiry, whichever is earlier.
fn due_or_expiry(head: &Head, due: Timestamp) -> i64 {
    head.expires_at().map_or(due, |end| end.min(due)).as_millis()
}

impl<'t> Step<'t> {
    /// Returns a cached statement.
    pub(crate) fn prepare(&self, sql: &str) -> Outcome<CachedStatement<'t>> {
        Ok(self.conn.prepare_cached(sql)?)
    }

    /// Returns the task in a row, if it belongs to this queue.
    pub(crate) fn by_row(&self, seq: i64) -> Outcome<Option<Head>> {
        let sql = concat!("SELECT ", head!(), " FROM tasks WHERE seq = ?1 AND queue = ?2");
        Ok(self.prepare(sql)?.query_row([seq, self.queue.id], Head::read).optional()?)
    }

    /// Returns the task with an id, unless its retention is over.
    pub(crate) fn known(&self, id: &TaskId) -> Outcome<Option<Head>> {
        let id = LocalId::of(id);
        Ok(self.by_row(id.seq)?.filter(|head| head.id() == id && !head.is_forgotten(self.now)))
    }

    /// Moves a task to the end of its priority level. `since` is when it became ready.
    pub(crate) fn make_ready(&mut self, head: &Head, attempt: u32, settled: i64, since: Timestamp) -> Outcome<()> {
        let key = place(head.ready_priority(), self.queue.next_turn());
        self.reopen(head, Status::Queued, key, attempt, settled, since)
    }

    /// Makes a task ready before all others.
    pub(crate) fn reopen_first(&mut self, head: &Head, attempt: u32, settled: i64) -> Outcome<()> {
        let turn = self.queue.next_turn();
        self.reopen(head, Status::Queued, turn, attempt, settled, self.now)
    }

    /// Sets a bit of what is stored about the task in other tables.
    pub(crate) fn note(&self, seq: i64, bit: i64) -> Outcome<()> {
        self.prepare("UPDATE tasks SET noted = noted | ?2 WHERE seq = ?1")?.execute([seq, bit])?;
        Ok(())
    }

    /// Delays a task, which keeps its attempt.
    pub(crate) fn delay(&mut self, head: &Head, status: Status, due: Timestamp, settled: i64) -> Outcome<()> {
        self.reopen(head, status, due_or_expiry(head, due), head.attempt, settled, self.now)
    }

    /// Stores the length of a task's delay, or `None` if the task waits for an instant. See `clock_steps.rs`.
    pub(crate) fn record_delay(&self, seq: i64, delay: Option<Duration>) -> Outcome<()> {
        self.prepare("UPDATE tasks SET wait_ms = ?2 WHERE seq = ?1")?.execute(params![seq, delay.map(millis)])?;
        Ok(())
    }

    pub(crate) fn reopen(
        &mut self,
        head: &Head,
        status: Status,
        key: i64,
        attempt: u32,
        settled: i64,
        since: Timestamp,
    ) -> Outcome<()> {
        self.unpark(head)?;
        let sql = "UPDATE tasks SET status = ?2, key = ?3, attempt = ?4, settled = ?5, started_at = ?6,
                       noted = noted & ~?7, wait_ms = NULL WHERE seq = ?1";
        let cleared = StoredReports::OF_ATTEMPT;
        let values = [head.seq, status_code(status), key, i64::from(attempt), settled, since.as_millis(), cleared];
        self.prepare(sql)?.execute(values)?;
        self.queue.moved(Some(head.status), status);
        if status != Status::Queued {
            self.queue.wakes.due_at(key);
        }
        Ok(())
    }

    /// Ends a task: stores the record, the result and the event. The commit acknowledges it. A task without retention
    /// is deleted.
    pub(crate) fn finish(&mut self, head: &Head, ending: &TaskEnd<'_>) -> Outcome<()> {
        self.unpark(head)?;
        if head.cancel_reason.is_some() {
            self.prepare("DELETE FROM cancellations WHERE task = ?1")?.execute([head.seq])?;
        }
        self.release_at_end(head, ending.status)?;
        if head.noted.is_step() {
            self.end_step(head, ending)?;
        }
        match self.forget_at(head, ending.status) {
            None => self.remove(head)?,
            Some(forget_at) => self.keep_finished(head, ending, forget_at)?,
        }
        self.queue.moved(Some(head.status), ending.status);
        self.queue.event(ending.event(), head.attempt, head.id());
        Ok(())
    }

    /// Returns true if the task has a different payload, or had one before it was pruned.
    pub(crate) fn differs(&self, id: LocalId, payload: &[u8]) -> Outcome<bool> {
        let sql = "SELECT 1 FROM tasks WHERE seq = ?1 AND payload <> ?2";
        let differs_from = |payload: &[u8]| Outcome::Ok(self.prepare(sql)?.exists(params![id.seq, payload])?);
        Ok(differs_from(payload)? && differs_from(&pruned_payload(payload))?)
    }

    /// Changes the due time of a waiting task. A ready task becomes delayed again.
    pub(crate) fn reschedule(&mut self, head: &Head, due: Timestamp) -> Outcome<()> {
        if head.status == Status::Queued {
            self.delay(head, Status::Delayed, due, head.settled)?;
        } else {
            self.set_due(head, due)?;
        }
        self.queue.event(EventKind::RetryScheduled, head.attempt, head.id());
        Ok(())
    }

    /// Sets the due time of a delayed or retrying task.
    pub(crate) fn set_due(&mut self, head: &Head, due: Timestamp) -> Outcome<()> {
        let key = due_or_expiry(head, due);
        self.prepare("UPDATE tasks SET key = ?2 WHERE seq = ?1")?.execute([head.seq, key])?;
        self.queue.wakes.due_at(key);
        Ok(())
    }

    fn forget_at(&mut self, head: &Head, status: Status) -> Option<i64> {
        if status == Status::DeadLettered {
            return Some(self.queue.next_dead(self.now.plus(Policy::DEAD_LETTER_RETENTION).as_millis()));
        }
        let is_needed = head.was_requeued() || status != Status::Succeeded && head.noted.is_workflow();
        if head.noted.is_step() && is_needed {
            // A requeue of its workflow may continue it, or use its result.
            return Some(self.now.plus(Policy::DEAD_LETTER_RETENTION).as_millis());
        }
        let retention = head.policy.retention;
        (!retention.is_zero()).then(|| self.now.as_millis().saturating_add(millis(retention)))
    }

    fn keep_finished(&mut self, head: &Head, ending: &TaskEnd<'_>, forget_at: i64) -> Outcome<()> {
        if let Some(failure) = &ending.failure {
            // A task that was not running has no current attempt, so the recorded one starts now.
            let started_at = if head.status == Status::Running { head.started_at } else { self.now };
            self.add_attempt(head, started_at, failure)?;
        }
        let now = self.now.as_millis();
        let status = status_code(ending.status);
        // Two statements, because one that does not write the result leaves the row's width unchanged.
        match ending.result {
            None => {
                let sql = "UPDATE tasks SET status = ?2, key = ?3, settled = ?4, finished_at = ?5 WHERE seq = ?1";
                self.prepare(sql)?.execute(params![head.seq, status, forget_at, ending.settled, now])?;
            }
            Some(result) => {
                let sql = "UPDATE tasks SET status = ?2, key = ?3, settled = ?4, finished_at = ?5, result = ?6
                           WHERE seq = ?1";
                self.prepare(sql)?.execute(params![head.seq, status, forget_at, ending.settled, now, result])?;
            }
        }
        if ending.status == Status::Succeeded {
            self.count_record(head.seq, forget_at)?;
        }
        Ok(())
    }

    fn remove(&mut self, head: &Head) -> Outcome<()> {
        // Only failed attempts are recorded. After one, the attempt number has increased or the task is retrying, unless a
        // service refused a call.
        let may_have_attempts =
            head.attempt > 1 || head.status == Status::Retrying || head.was_requeued() || head.noted.was_refused();
        self.delete(head.seq, may_have_attempts, head.keyed, head.noted)
    }

    /// Deletes a task with its attempts, keys and reports.
    pub(crate) fn delete(&mut self, seq: i64, attempts: bool, keyed: Keyed, noted: StoredReports) -> Outcome<()> {
        if keyed != Keyed::No {
            self.forget_keys(seq)?;
        }
        if attempts {
            self.prepare("DELETE FROM attempts WHERE task = ?1")?.execute([seq])?;
        }
        self.forget_notes(seq, noted)?;
        self.prepare("DELETE FROM tasks WHERE seq = ?1")?.execute([seq])?;
        Ok(())
    }

    /// Records a failed attempt. The latest [`Attempt::MAX_KEPT`] are kept.
    pub(crate) fn add_attempt(&mut self, head: &Head, started_at: Timestamp, failure: &Failure) -> Outcome<()> {
        let count = "SELECT coalesce(max(n), 0) + 1 FROM attempts WHERE task = ?1";
        let n: i64 = self.prepare(count)?.query_row([head.seq], |row| row.get(0))?;
        let insert = "INSERT INTO attempts (task, n, number, started_at, ended_at, kind, message)
                      VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)";
        self.prepare(insert)?.execute(params![
            head.seq,
            n,
            head.attempt,
            started_at.as_millis(),
            self.now.as_millis(),
            failure.kind.as_str(),
            failure.message,
        ])?;
        let kept = i64::try_from(Attempt::MAX_KEPT).unwrap_or(i64::MAX);
        if n > kept {
            self.prepare("DELETE FROM attempts WHERE task = ?1 AND n <= ?2")?.execute([head.seq, n - kept])?;
        }
        Ok(())
    }
}
