//! Changes the options of a task in the backlog. `TaskAction::Change` states the rules.

use dtq_core::store::{ActionOutcome, ChangeRefusal, CheckedChanges};
use dtq_core::types::{Policy, Status, Timestamp};
use rusqlite::params;

use super::claim::promote_task;
use crate::errors::JobResult;
use crate::task_format::{Head, millis};
use crate::transaction::QueueTxn;

pub(super) fn refusal_of_change(head: &Head, changes: &CheckedChanges, now: Timestamp) -> Option<ActionOutcome> {
    if !Status::BACKLOG.contains(&head.status) {
        return Some(ActionOutcome::InvalidStatus(head.status));
    }
    let changed = Head { policy: changes.apply_to(head.policy), ..head.clone() };
    // The next claim records the expiry.
    if changed.expired(now) {
        return Some(ActionOutcome::InvalidStatus(Status::Expired));
    }

    let due = changes.due_at(now);
    let used_attempts = head.used_attempts();
    let concerns_start = changes.priority.is_some() || due.is_some() || changes.max_attempts.is_some();
    let refusal = if head.flags.is_started_workflow() && concerns_start {
        ChangeRefusal::StartedWorkflow
    } else if head.flags.was_reclaimed() {
        ChangeRefusal::Reclaimed
    } else if changes.max_attempts.or(changes.max_crashes).is_some() && head.policy.workflow {
        ChangeRefusal::WorkflowAttempts
    } else if changes.max_attempts.is_some_and(|limit| limit <= used_attempts) {
        ChangeRefusal::NoAttemptLeft
    } else if due.is_some() && head.flags.is_ordered() && !head.flags.merges_calls() {
        ChangeRefusal::Ordered
    } else if changed.policy.dead_letter != head.policy.dead_letter && head.flags.is_step() {
        ChangeRefusal::StepDeadLetter
    } else if let Some(due) = due
        && changed.expires_at().is_some_and(|expiry| due >= expiry)
    {
        ChangeRefusal::WouldExpire
    } else {
        return None;
    };
    Some(ActionOutcome::Unchangeable(refusal))
}

pub(super) fn change_task(txn: &mut QueueTxn<'_>, mut head: Head, changes: &CheckedChanges) -> JobResult<()> {
    let priority = changes.priority.unwrap_or(head.priority);
    let policy = changes.apply_to(head.policy);
    // A task that expires before it is due is indexed by its expiry, which may change.
    let is_indexed_by_expiry = head.expires_at().is_some_and(|expiry| head.due_at() == Some(expiry));
    let has_new_options = priority != head.priority || policy != head.policy;
    if has_new_options {
        head.priority = priority;
        head.policy = policy;
        let Policy { max_attempts, max_crashes, ttl, retention, dead_letter, .. } = policy;
        let (ttl, retention) = (ttl.map(millis), millis(retention));
        let sql = "UPDATE tasks SET new_priority = ?2, max_attempts = ?3, max_crashes = ?4, ttl_ms = ?5,
                       retention_ms = ?6, dead_letter = ?7
                   WHERE seq = ?1";
        txn.conn.execute(
            sql,
            params![head.seq, priority.level(), max_attempts, max_crashes, ttl, retention, dead_letter],
        )?;
    }

    match (changes.due_at(txn.now), head.status) {
        // A transition would count as a further retry.
        (Some(due), Status::Retrying) if due > txn.now => {
            let sql = "UPDATE tasks SET started_at = ?2, wait_ms = ?3 WHERE seq = ?1";
            txn.conn.execute(sql, params![head.seq, txn.now.as_millis(), changes.due.duration().map(millis)])?;
            txn.set_due(&head, due)
        }
        (Some(due), _) if due > txn.now => txn.reschedule(&head, Status::Delayed, due, changes.due.duration()),
        (Some(_), Status::Delayed | Status::Retrying) => promote_task(txn, &head),
        (_, Status::Queued) if has_new_options => txn.make_ready(&head, head.attempt, head.settled, head.started_at),
        _ if head.waits_for_group() => {
            txn.set_due(&head, Timestamp::NEVER)?;
            // If its time to live had ended when it became the first, it was not made ready then.
            txn.start_if_first(head.seq)
        }
        _ if is_indexed_by_expiry => {
            let sql = "SELECT started_at + min(wait_ms, ?2) FROM tasks WHERE seq = ?1";
            let due: Option<i64> =
                txn.conn.query_one(sql, [head.seq, Timestamp::NEVER.as_millis()], |row| row.get(0))?;
            txn.set_due(&head, due.map_or(Timestamp::NEVER, Timestamp::from_millis))
        }
        _ => Ok(()),
    }
}
