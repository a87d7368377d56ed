//! Unique keys that merge calls. Their tasks form an ordered group (see `order.rs`) of at most two: one that runs, and its
//! *successor*. `TaskStore::enqueue` and `TaskStore::settle` state the rules.

use std::time::Duration;

use dtq_core::internal::codec::json;
use dtq_core::store::Transition;
use dtq_core::types::{ErrorKind, EventKind, Failure, NewTask, Policy, Priority, Status, Timestamp, UniqueMode};

use super::enqueue::{delay, due, has_other_group};
use super::suspects;
use super::transitions::TaskEnd;
use crate::engine::transaction::QueueTxn;
use crate::engine::values::params;
use crate::errors::JobResult;
use crate::task_format::{Head, LocalId, TaskFlags, millis, stored_metadata};

impl QueueTxn<'_> {
    /// Merges a call into the task that waits with its key, and returns that task. Returns `None` if the call needs a new one.
    pub(super) fn merge(&mut self, call: &NewTask) -> JobResult<Option<LocalId>> {
        let Some(mut head) = self.last_in_order(call)?.filter(is_changeable) else { return Ok(None) };
        let due = self.merged_due_time(&head, call);
        let changes_group = has_other_group(self, &head, call)?;
        let changes_lane = changes_group || call.priority > head.priority;
        let kept_due = self.full_due_time(&head)?;
        self.adopt_options(&mut head, call)?;
        if changes_group {
            self.change_group(&mut head, call.group.as_deref())?;
        }
        match (due, head.status) {
            (Some(due), _) => self.reschedule(&head, Status::Delayed, due, delay(call.delay()))?,
            (None, Status::Queued) if changes_lane && !head.flags.is_suspect() => {
                self.make_ready(&head, head.attempt, head.settled, self.now)?;
            }
            (None, Status::Queued) => {}
            (None, Status::Waiting) => {
                self.set_due(&head, Timestamp::NEVER)?;
                // It may have missed its turn, because its time to live had ended.
                self.start_if_first(head.seq)?;
            }
            (None, _) => self.set_due(&head, kept_due)?,
        }

        let sql = "UPDATE tasks SET payload = ?2, meta = ?3 WHERE seq = ?1";
        self.conn.execute(sql, params![head.seq, &call.payload[..], stored_metadata(call)])?;
        self.drop_checkpoint(&head)?;
        self.assign_merged_key(head.id(), call)?;
        self.set_latest_call(head.id(), call)?;
        Ok(Some(head.id()))
    }

    /// Gives a task another group. If it is ready, it leaves its lane, and the caller gives it a new place.
    fn change_group(&mut self, head: &mut Head, group: Option<&str>) -> JobResult<()> {
        self.unpark(head)?;
        let grouped = if group.is_some() { TaskFlags::GROUPED } else { 0 };
        head.key = head.place();
        head.flags.0 = head.flags.0 & !TaskFlags::GROUPED | grouped;
        let sql = "UPDATE tasks SET grp = ?2, flags = flags & ~?3 | ?4 WHERE seq = ?1";
        self.conn.execute(sql, params![head.seq, group, TaskFlags::GROUPED, grouped])
    }

    /// Returns the task that supersedes a running one if its attempt does not succeed. If the time to live of that task has
    /// ended, it expires now, so that no call revives it while the earlier one waits, too.
    pub(super) fn successor(&mut self, head: &Head) -> JobResult<Option<Head>> {
        if !head.flags.merges_calls() || head.flags.is_workflow() || head.cancel_reason.is_some() {
            return Ok(None);
        }
        let mut successor =
            self.last_in_order_of(head)?.filter(|last| is_changeable(last) && last.status.has_due_time());
        if let Some(expired) = successor.take_if(|successor| successor.expired(self.now)) {
            self.finish(&expired, &TaskEnd::by_store(&expired, Status::Expired, None))?;
        }
        Ok(successor)
    }

    /// Ends a running task, and lets its successor take over. `transition` is how the attempt has ended.
    pub(super) fn supersede(
        &mut self,
        head: &Head,
        mut successor: Head,
        transition: &Transition,
        settled: i64,
    ) -> JobResult<Status> {
        self.raise_priority(&mut successor, head.priority)?;
        let mut head = head.clone();
        if let Some(failure) = transition.failure() {
            self.add_attempt(&head, failure)?;
            self.add_attempt(&Head { seq: successor.seq, ..head.clone() }, failure)?;
            head.flags.0 |= TaskFlags::HAS_FAILURES;
            self.set_flags(successor.seq, TaskFlags::HAS_FAILURES)?;
        }
        if transition.failure().is_some() || *transition == Transition::Release && head.flags.is_failing() {
            self.mark_failing(&head, &successor)?;
        }
        self.set_crashes(successor.seq, head.crashes)?;
        let is_lost = transition.failure().is_some_and(|failure| failure.kind == ErrorKind::WorkerLost);

        let delay = match transition {
            Transition::Retry { delay, .. } | Transition::Snooze { delay } | Transition::Postpone { delay, .. } => {
                *delay
            }
            _ => Duration::ZERO,
        };
        let due = self.now.plus(delay);
        if is_lost && head.crashes > 1 {
            suspects::add(self, &successor, successor.attempt, successor.settled, self.now)?;
            self.queue.event(EventKind::Queued, successor.attempt, successor.id());
        } else if let Transition::Retry { .. } = transition {
            successor.attempt = head.attempt;
            self.allow_attempts(&successor, head.attempt, successor.policy.max_attempts)?;
            self.reschedule(&successor, Status::Retrying, due, Some(delay))?;
        } else if due < self.own_due_time(&successor) {
            self.reschedule(&successor, Status::Delayed, due, Some(delay))?;
        }

        let failure = Failure::superseded(&successor.id().in_queue(&self.queue.name));
        self.finish(&head, &TaskEnd { settled, ..TaskEnd::by_store(&head, Status::Cancelled, Some(failure)) })
    }

    /// Returns the due time of a task, even if it is a retry that would have expired first. A call may extend its time to live.
    fn full_due_time(&self, head: &Head) -> JobResult<Timestamp> {
        let due = Timestamp::from_millis(head.key);
        if head.status != Status::Retrying || head.expires_at() != Some(due) {
            return Ok(due);
        }
        let sql = "SELECT coalesce(wait_ms, 0) FROM tasks WHERE seq = ?1";
        Ok(head.started_at.plus(Duration::from_millis(self.conn.query_one(sql, [head.seq], |row| row.get(0))?)))
    }

    /// Returns when a task that is not retrying is due. That time is lost if the task expires earlier.
    fn own_due_time(&self, head: &Head) -> Timestamp {
        let due = Timestamp::from_millis(head.key);
        match head.status {
            Status::Delayed if head.expires_at() == Some(due) => Timestamp::MAX,
            Status::Delayed => due.max(self.now),
            _ => self.now,
        }
    }

    /// Returns the new due time of a task into which a call is merged, or `None` if it keeps its own.
    fn merged_due_time(&self, head: &Head, call: &NewTask) -> Option<Timestamp> {
        let own = self.own_due_time(head);
        let latest = match call.unique.as_ref()?.mode {
            UniqueMode::Debounce { max_wait, .. } => head.enqueued_at.plus(max_wait),
            _ => own,
        };
        let due = due(call.delay(), self.now).unwrap_or(self.now).min(latest).max(self.now);
        (head.status != Status::Retrying && !head.flags.is_suspect() && due != own).then_some(due)
    }

    fn reschedule(&mut self, head: &Head, status: Status, due: Timestamp, delay: Option<Duration>) -> JobResult<()> {
        self.delay(head, status, due, if due == self.now { Some(Duration::ZERO) } else { delay }, head.settled)?;
        if status != head.status {
            self.queue.event(EventKind::RetryScheduled, head.attempt, head.id());
        }
        Ok(())
    }

    fn adopt_options(&self, head: &mut Head, call: &NewTask) -> JobResult<()> {
        let ttl_from = self.now.minus(call.age);
        head.policy.ttl = call.policy.ttl;
        head.ttl_from = Some(ttl_from);
        let sql = "UPDATE tasks SET ttl_ms = ?2, ttl_from = ?3, retention_ms = max(retention_ms, ?4), timeout_ms = ?5,
                       max_crashes = ?6, dead_letter = ?7, on_failure = ?8, flags = flags & ~?9 | ?10 WHERE seq = ?1";
        self.conn.execute(
            sql,
            params![
                head.seq,
                call.policy.ttl.map(millis),
                ttl_from.as_millis(),
                millis(call.policy.retention),
                call.policy.timeout.map(millis),
                call.policy.max_crashes,
                call.policy.dead_letter,
                call.on_failure.as_deref().map(json),
                TaskFlags::ON_FAILURE,
                TaskFlags::of(call).0 & TaskFlags::ON_FAILURE,
            ],
        )?;

        let used = if head.status == Status::Retrying { head.attempt } else { head.attempt - 1 };
        self.allow_attempts(head, used, call.policy.max_attempts)?;
        self.raise_priority(head, call.priority)
    }

    /// Raises the limit of attempts, so that `count` are left after those that are used.
    pub(super) fn allow_attempts(&self, head: &Head, used: u32, count: Option<u32>) -> JobResult<()> {
        let limits = head.policy.max_attempts.zip(count);
        let limit = limits.and_then(|(own, count)| Policy::attempt_limit(own.max(used.saturating_add(count))));
        if limit != head.policy.max_attempts {
            self.conn.execute("UPDATE tasks SET max_attempts = ?2 WHERE seq = ?1", params![head.seq, limit])?;
        }
        Ok(())
    }

    fn raise_priority(&self, head: &mut Head, priority: Priority) -> JobResult<()> {
        if priority > head.priority {
            head.priority = priority;
            self.conn.execute("UPDATE tasks SET raised_to = ?2 WHERE seq = ?1", params![head.seq, priority.level()])?;
        }
        Ok(())
    }
}

fn is_changeable(head: &Head) -> bool {
    Status::BACKLOG.contains(&head.status) && !head.flags.is_started_workflow()
}
