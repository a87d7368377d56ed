//! Unique keys that merge calls. Their tasks form an ordered group (see `order.rs`) of at most two: one that has
//! started, and its *successor*. `TaskStore::enqueue` and `TaskStore::settle` state the rules.

use std::time::Duration;

use bytes::Bytes;
use dtq_core::internal::codec::json;
use dtq_core::store::{EnqueueOutcome, Transition};
use dtq_core::types::PayloadHashes;
use dtq_core::types::{
    ErrorKind, EventKind, NewTask, Priority, Status, Timestamp, UniqueMode, attempt_limit, stored_secrets,
};
use rusqlite::params;

use super::enqueue::{delay, due, has_other_group, insert};
use super::suspects;
use super::transitions::TaskEnd;
use crate::errors::JobResult;
use crate::task_format::{Head, OrderedGroup, TaskFlags, millis, stored_metadata};
use crate::transaction::QueueTxn;

/// The longest backoff of a task whose arguments have changed since it failed.
const MAX_CHANGED_BACKOFF: Duration = Duration::from_secs(60);

impl QueueTxn<'_> {
    /// Merges a call into the tasks that wait with its key. Returns `None` if there are none.
    pub(super) fn merge(&mut self, call: &NewTask) -> JobResult<Option<EnqueueOutcome>> {
        let Some(last) = self.last_in_order(&OrderedGroup::of(call))?.filter(is_changeable) else { return Ok(None) };
        if let Some(first) = self.predecessor(&last, call)? {
            self.merge_into(first, call)?;
        }
        let id = last.id();
        if self.merge_into(last, call)? {
            return Ok(Some(EnqueueOutcome::New(insert(self, call)?)));
        }
        self.assign_merged_key(id, call)?;
        self.set_latest_call(id, call)?;
        Ok(Some(EnqueueOutcome::Existing { id: id.in_queue(&call.queue), other_arguments: false, in_progress: false }))
    }

    /// Returns the task that a successor waits for, if a call may change it.
    fn predecessor(&self, last: &Head, call: &NewTask) -> JobResult<Option<Head>> {
        if !matches!(last.status, Status::Waiting | Status::Delayed) {
            return Ok(None);
        }
        let first = self.first_in_order(&OrderedGroup::of(call))?;
        Ok(first.filter(|first| first.seq != last.seq && is_changeable(first) && !first.flags.is_workflow()))
    }

    /// Merges a call into one task. Returns true if the task continues from its checkpoint, so that the call needs a
    /// successor.
    fn merge_into(&mut self, mut head: Head, call: &NewTask) -> JobResult<bool> {
        let continues = self.continues(&head, &call.payload)?;
        let due = if continues { None } else { self.merged_due_time(&head, call) };
        let changes_group = has_other_group(self, &head, call)?;
        let changes_lane = changes_group || call.priority > head.priority;
        let own_due = self.update_backoff(&head, call)?;
        self.adopt_options(&mut head, call)?;
        if changes_group {
            self.change_group(&mut head, call.group.as_deref())?;
        }
        match (due, head.status) {
            (Some(due), _) => {
                if self.fixed_time(call).is_some() {
                    self.unmark_failing(&head)?;
                }
                self.reschedule(&head, Status::Delayed, due, delay(call.effective_delay()))?;
            }
            (None, Status::Queued) if changes_lane && !head.flags.is_suspect() => {
                self.make_ready(&head, head.attempt, head.settled, self.now)?;
            }
            (None, Status::Queued) => {}
            (None, Status::Waiting) => {
                self.set_due(&head, Timestamp::NEVER)?;
                // If its time to live had ended when it became the first, it was not made ready then.
                self.start_if_first(head.seq)?;
            }
            (None, _) => self.set_due(&head, own_due)?,
        }

        let sql = "UPDATE tasks SET payload = ?2, meta = ?3, payload_hash = ?4 WHERE seq = ?1";
        let hash = call.payload_hashes().own.cast_signed();
        self.conn.execute(sql, params![head.seq, &call.payload[..], stored_metadata(call), hash])?;
        if !continues {
            self.drop_checkpoint(&head)?;
        }
        Ok(continues)
    }

    /// Returns true if a task has a checkpoint that is valid for these arguments.
    fn continues(&self, head: &Head, payload: &[u8]) -> JobResult<bool> {
        Ok(head.flags.has_checkpoint() && !self.differs(head.id(), &PayloadHashes::of(payload))?)
    }

    /// Returns true if a task has a checkpoint and the same arguments as its successor, and so is not superseded. It
    /// then gets the successor's payload, whose secrets are newer.
    pub(super) fn continue_before(&self, head: &Head, successor: &Head) -> JobResult<bool> {
        if !head.flags.has_checkpoint() {
            return Ok(false);
        }
        let payload = self.arguments_of(successor)?;
        let continues = self.continues(head, &payload)?;
        if continues {
            self.set_payload(head.seq, &payload)?;
        }
        Ok(continues)
    }

    pub(super) fn arguments_of(&self, head: &Head) -> JobResult<Bytes> {
        self.conn.query_one("SELECT payload FROM tasks WHERE seq = ?1", [head.seq], |row| row.get(0))
    }

    /// Returns the longest backoff after the failed attempt of a task, or `None` if `payload` has the same arguments.
    fn max_backoff(&self, failed: &Head, payload: &[u8]) -> JobResult<Option<Duration>> {
        let may_differ = stored_secrets::any(payload) || self.differs(failed.id(), &PayloadHashes::of(payload))?;
        let backoff = Duration::from_secs(2_u64.saturating_pow(failed.attempt.saturating_sub(1)));
        Ok(if may_differ { Some(backoff.min(MAX_CHANGED_BACKOFF)) } else { None })
    }

    /// Gives a task another group. If it is ready, it leaves its lane, and the caller gives it a new place.
    fn change_group(&mut self, head: &mut Head, group: Option<&str>) -> JobResult<()> {
        self.unpark(head)?;
        let grouped = if group.is_some() { TaskFlags::GROUPED.bits() } else { 0 };
        head.key = head.place();
        head.flags.set(TaskFlags::GROUPED, group.is_some());
        let sql = "UPDATE tasks SET grp = ?2, flags = flags & ~?3 | ?4 WHERE seq = ?1";
        self.conn.execute(sql, params![head.seq, group, TaskFlags::GROUPED.bits(), grouped])
    }

    /// Returns the task that supersedes a running one if its attempt does not succeed. If the time to live of that task
    /// has ended, it expires now, so that no call revives it while the earlier one waits, too.
    pub(super) fn successor(&mut self, head: &Head) -> JobResult<Option<Head>> {
        if !head.flags.merges_calls() || head.flags.is_workflow() || head.cancel_reason.is_some() {
            return Ok(None);
        }
        let Some(last) = self.last_in_order_of(head)? else { return Ok(None) };
        if !is_changeable(&last) || !last.status.has_due_time() {
            return Ok(None);
        }
        if last.expired(self.now) {
            self.finish(&last, &TaskEnd::by_store(&last, Status::Expired, None))?;
            return Ok(None);
        }
        Ok(Some(last))
    }

    /// Ends a running task, and lets its successor take over. `transition` is how the attempt has ended.
    ///
    /// The successor inherits the failure, the crash count, a higher priority and a later expiry. If the task would
    /// have been retried, the successor also continues its attempt numbers and its backoff.
    pub(super) fn supersede(
        &mut self,
        head: &Head,
        mut successor: Head,
        transition: &Transition,
        settled: i64,
    ) -> JobResult<Status> {
        let own_due = self.own_due_time(&successor);
        let waits_for_instant = "SELECT 1 FROM tasks WHERE seq = ?1 AND wait_ms IS NULL";
        let keeps_time = own_due > self.now && self.conn.exists(waits_for_instant, [successor.seq])?;
        self.raise_priority(&mut successor, head.priority)?;
        let ttl = match (head.policy.ttl, head.expires_at()) {
            (Some(ttl), Some(end)) => Some((ttl, end.minus(ttl))),
            _ => None,
        };
        let is_extended = !keeps_time && self.extend_ttl(&mut successor, ttl)?;
        let mut head = head.clone();
        if let Some(failure) = transition.failure() {
            self.add_attempt(&head, failure)?;
            self.add_attempt(&Head { seq: successor.seq, ..head.clone() }, failure)?;
            head.flags.insert(TaskFlags::HAS_FAILURES);
            self.set_flags(successor.seq, TaskFlags::HAS_FAILURES)?;
        }
        let is_failing =
            transition.failure().is_some() || *transition == Transition::Release && head.flags.is_failing();
        if is_failing && !keeps_time {
            self.mark_failing(&head, &successor)?;
        }
        self.set_crashes(successor.seq, head.crashes)?;
        let successor_id = successor.id().in_queue(&self.queue.name);
        if keeps_time {
            return self.finish_as_superseded(&head, &successor_id, settled);
        }
        let is_lost = transition.failure().is_some_and(|failure| failure.kind == ErrorKind::WorkerLost);

        let delay = match transition {
            Transition::Retry { delay, .. } | Transition::Snooze { delay } | Transition::Postpone { delay, .. } => {
                *delay
            }
            _ => Duration::ZERO,
        };
        let due = self.now.plus(delay);
        // After repeated crashes, the successor becomes a suspect in the task's place.
        if is_lost && head.crashes > 1 {
            suspects::add(self, &successor, successor.attempt, successor.settled, self.now)?;
            self.queue.event(EventKind::Queued, successor.attempt, successor.id());
        } else if let Transition::Retry { .. } = transition {
            successor.attempt = head.attempt;
            self.allow_attempts(&successor, head.attempt, successor.policy.max_attempts)?;
            let limit = self.max_backoff(&head, &self.arguments_of(&successor)?)?;
            let delay = limit.map_or(delay, |limit| delay.min(limit.max(own_due.since(self.now))));
            self.reschedule(&successor, Status::Retrying, self.now.plus(delay), Some(delay))?;
        } else if due < own_due {
            self.reschedule(&successor, Status::Delayed, due, Some(delay))?;
        } else if is_extended && successor.status == Status::Waiting {
            self.set_due(&successor, Timestamp::NEVER)?;
        }

        self.finish_as_superseded(&head, &successor_id, settled)
    }

    /// Cuts the backoff of a retrying task if a call changes its arguments. Returns the due time of the task, whatever
    /// its expiry.
    fn update_backoff(&self, head: &Head, call: &NewTask) -> JobResult<Timestamp> {
        let own = self.full_due_time(head)?;
        if head.status == Status::Retrying
            && let Some(limit) = self.max_backoff(head, &call.payload)?
        {
            let failed_at = head.started_at.min(self.now);
            let due = failed_at.plus(limit).max(due(call.effective_delay(), self.now).unwrap_or(self.now));
            if due < own {
                self.conn.execute(
                    "UPDATE tasks SET wait_ms = ?2 WHERE seq = ?1",
                    [head.seq, millis(due.since(failed_at))],
                )?;
                return Ok(due);
            }
        }
        Ok(own)
    }

    /// Returns the due time of a task, even if it is a retry that would have expired first. A call may extend its time
    /// to live.
    fn full_due_time(&self, head: &Head) -> JobResult<Timestamp> {
        let due = Timestamp::from_millis(head.key);
        if head.status != Status::Retrying || head.expires_at() != Some(due) {
            return Ok(due);
        }
        let sql = "SELECT coalesce(wait_ms, 0) FROM tasks WHERE seq = ?1";
        Ok(head.started_at.plus(Duration::from_millis(self.conn.query_one(sql, [head.seq], |row| row.get(0))?)))
    }

    /// Returns when a task that is not retrying is due. If it expires first, its key has only the expiry, and this
    /// returns `MAX`.
    fn own_due_time(&self, head: &Head) -> Timestamp {
        let due = Timestamp::from_millis(head.key);
        match head.status {
            Status::Delayed if head.expires_at() == Some(due) => Timestamp::MAX,
            Status::Delayed => due.max(self.now),
            _ => self.now,
        }
    }

    fn fixed_time(&self, call: &NewTask) -> Option<Timestamp> {
        call.delay.instant().filter(|time| *time > self.now)
    }

    /// Returns the new due time of a task into which a call is merged, or `None` if it keeps its own.
    fn merged_due_time(&self, head: &Head, call: &NewTask) -> Option<Timestamp> {
        if let Some(time) = self.fixed_time(call) {
            return Some(time);
        }
        let own = self.own_due_time(head);
        let latest = match call.unique.as_ref()?.mode {
            UniqueMode::Debounce { max_wait, .. } => head.enqueued_at.plus(max_wait),
            _ => own,
        };
        let due = due(call.effective_delay(), self.now).unwrap_or(self.now).min(latest).max(self.now);
        let keeps_own = head.status == Status::Retrying || head.flags.is_suspect() || due == own;
        if keeps_own { None } else { Some(due) }
    }

    pub(super) fn reschedule(
        &mut self,
        head: &Head,
        status: Status,
        due: Timestamp,
        delay: Option<Duration>,
    ) -> JobResult<()> {
        self.delay(head, status, due, if due == self.now { Some(Duration::ZERO) } else { delay }, head.settled)?;
        if status != head.status {
            self.queue.event(EventKind::RetryScheduled, head.attempt, head.id());
        }
        Ok(())
    }

    /// Replaces a task's time to live unless the new one ends earlier, and returns whether it did. `ttl` is a length
    /// and a start, or `None` for no expiry.
    fn extend_ttl(&self, head: &mut Head, ttl: Option<(Duration, Timestamp)>) -> JobResult<bool> {
        let is_later = head.expires_at().is_some_and(|own| ttl.is_none_or(|(ttl, from)| from.plus(ttl) >= own));
        if is_later {
            (head.policy.ttl, head.ttl_from) = ttl.unzip();
            let sql = "UPDATE tasks SET ttl_ms = ?2, ttl_from = ?3 WHERE seq = ?1";
            self.conn.execute(
                sql,
                params![head.seq, head.policy.ttl.map(millis), head.ttl_from.map(Timestamp::as_millis)],
            )?;
        }
        Ok(is_later)
    }

    fn adopt_options(&self, head: &mut Head, call: &NewTask) -> JobResult<()> {
        self.extend_ttl(head, call.policy.ttl.map(|ttl| (ttl, self.now.minus(call.age()))))?;
        let sql = "UPDATE tasks SET retention_ms = max(retention_ms, ?2), timeout_ms = ?3, max_crashes = ?4,
                       dead_letter = ?5,
                       on_failure = ?6, flags = flags & ~?7 | ?8 WHERE seq = ?1";
        self.conn.execute(
            sql,
            params![
                head.seq,
                millis(call.policy.retention),
                call.policy.timeout.map(millis),
                call.policy.max_crashes,
                call.policy.dead_letter,
                call.on_failure.as_deref().map(json),
                TaskFlags::ON_FAILURE.bits(),
                (TaskFlags::of(call) & TaskFlags::ON_FAILURE).bits(),
            ],
        )?;

        let used = head.used_attempts();
        self.allow_attempts(head, used, call.policy.max_attempts)?;
        self.raise_priority(head, call.priority)
    }

    /// Raises the limit of attempts, so that `count` are left after those that are used.
    pub(super) fn allow_attempts(&self, head: &Head, used: u32, count: Option<u32>) -> JobResult<()> {
        let limit = match (head.policy.max_attempts, count) {
            (Some(own), Some(count)) => attempt_limit(own.max(used.saturating_add(count))),
            // One of the two is unlimited.
            _ => None,
        };
        if limit != head.policy.max_attempts {
            self.conn.execute("UPDATE tasks SET max_attempts = ?2 WHERE seq = ?1", params![head.seq, limit])?;
        }
        Ok(())
    }

    fn raise_priority(&self, head: &mut Head, priority: Priority) -> JobResult<()> {
        if priority > head.priority {
            head.priority = priority;
            self.conn
                .execute("UPDATE tasks SET new_priority = ?2 WHERE seq = ?1", params![head.seq, priority.level()])?;
        }
        Ok(())
    }
}

fn is_changeable(head: &Head) -> bool {
    Status::BACKLOG.contains(&head.status) && !head.flags.is_started_workflow()
}
