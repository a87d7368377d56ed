//! Unique keys that merge calls. Their tasks form an ordered group (see `order.rs`) of at most two: one that runs, and its
//! *successor*. `TaskStore::enqueue` and `TaskStore::settle` state the rules.

use std::time::Duration;

use dtq_core::store::Transition;
use dtq_core::types::{EventKind, Failure, NewTask, Policy, Priority, Status, Timestamp, UniqueMode};
use rusqlite::params;

use super::enqueue::{delay, due, has_other_group};
use super::transitions::TaskEnd;
use crate::engine::transaction::QueueTxn;
use crate::errors::JobResult;
use crate::task_format::{Head, LocalId, TaskFlags, millis, stored_metadata};

impl QueueTxn<'_> {
    /// Merges a call into the task that waits with its key, and returns that task. Returns `None` if the call needs a new one.
    pub(super) fn merge(&mut self, call: &NewTask) -> JobResult<Option<LocalId>> {
        let Some(mut head) = self.last_in_order(call)?.filter(is_changeable) else { return Ok(None) };
        let due = self.merged_due_time(&head, call);
        let changes_lane = call.priority > head.priority || has_other_group(self, &head, call)?;
        self.adopt_options(&mut head, call)?;
        match (due, head.status) {
            (Some(due), _) => self.reschedule(&head, Status::Delayed, due, delay(call.delay()))?,
            (None, Status::Queued) if changes_lane => self.make_ready(&head, head.attempt, head.settled, self.now)?,
            (None, Status::Queued) => {}
            (None, Status::Waiting) => {
                self.set_due(&head, Timestamp::NEVER)?;
                // It may have missed its turn, because its time to live had ended.
                self.start_if_first(head.seq)?;
            }
            (None, _) => self.set_due(&head, Timestamp::from_millis(head.key))?,
        }

        // The group changes last, because a parked task is found by its group.
        let sql = "UPDATE tasks SET payload = ?2, grp = ?3, meta = ?4 WHERE seq = ?1";
        self.prepare(sql)?.execute(params![head.seq, &call.payload[..], call.group, stored_metadata(call)])?;
        self.drop_checkpoint(&head)?;
        self.assign_merged_key(head.id(), call)?;
        self.set_latest_call(head.id(), call)?;
        Ok(Some(head.id()))
    }

    /// Returns the task that supersedes a running one if its attempt does not succeed.
    pub(super) fn successor(&self, head: &Head) -> JobResult<Option<Head>> {
        if !head.flags.merges_calls() || head.flags.is_workflow() || head.cancel_reason.is_some() {
            return Ok(None);
        }
        Ok(self
            .last_in_order_of(head)?
            .filter(|last| is_changeable(last) && last.status.has_due_time() && !last.expired(self.now)))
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
            self.mark_failing(&head, &successor)?;
        }

        let delay = match transition {
            Transition::Retry { delay, .. } | Transition::Snooze { delay } | Transition::Postpone { delay, .. } => {
                *delay
            }
            _ => Duration::ZERO,
        };
        let due = self.now.plus(delay);
        if let Transition::Retry { .. } = transition {
            successor.attempt = head.attempt;
            self.allow_attempts(&successor, head.attempt, successor.policy.max_attempts)?;
            self.reschedule(&successor, Status::Retrying, due, Some(delay))?;
        } else if due < self.own_due_time(&successor) {
            self.reschedule(&successor, Status::Delayed, due, Some(delay))?;
        }

        let failure = Failure::superseded(&successor.id().in_queue(&self.queue.name));
        self.finish(&head, &TaskEnd { settled, ..TaskEnd::by_store(&head, Status::Cancelled, Some(failure)) })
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
        (head.status != Status::Retrying && due != own).then_some(due)
    }

    fn reschedule(&mut self, head: &Head, status: Status, due: Timestamp, delay: Option<Duration>) -> JobResult<()> {
        self.delay(head, status, due, if due == self.now { Some(Duration::ZERO) } else { delay }, head.settled)?;
        self.queue.event(EventKind::RetryScheduled, head.attempt, head.id());
        Ok(())
    }

    fn adopt_options(&self, head: &mut Head, call: &NewTask) -> JobResult<()> {
        let ttl_from = self.now.minus(call.age);
        head.policy.ttl = call.policy.ttl;
        head.ttl_from = Some(ttl_from);
        let sql = "UPDATE tasks SET ttl_ms = ?2, ttl_from = ?3, retention_ms = max(retention_ms, ?4) WHERE seq = ?1";
        let values =
            params![head.seq, call.policy.ttl.map(millis), ttl_from.as_millis(), millis(call.policy.retention)];
        self.prepare(sql)?.execute(values)?;

        let used = if head.status == Status::Retrying { head.attempt } else { head.attempt - 1 };
        self.allow_attempts(head, used, call.policy.max_attempts)?;
        self.raise_priority(head, call.priority)
    }

    /// Raises the limit of attempts, so that `count` are left after those that are used.
    fn allow_attempts(&self, head: &Head, used: u32, count: Option<u32>) -> JobResult<()> {
        let limits = head.policy.max_attempts.zip(count);
        let limit = limits.and_then(|(own, count)| Policy::attempt_limit(own.max(used.saturating_add(count))));
        if limit != head.policy.max_attempts {
            self.prepare("UPDATE tasks SET max_attempts = ?2 WHERE seq = ?1")?.execute(params![head.seq, limit])?;
        }
        Ok(())
    }

    fn raise_priority(&self, head: &mut Head, priority: Priority) -> JobResult<()> {
        if priority > head.priority {
            head.priority = priority;
            self.prepare("UPDATE tasks SET raised_to = ?2 WHERE seq = ?1")?
                .execute(params![head.seq, priority.level()])?;
        }
        Ok(())
    }
}

fn is_changeable(head: &Head) -> bool {
    Status::BACKLOG.contains(&head.status) && !head.flags.is_started_workflow()
}
