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
    // The next claim records the expiry.
    if head.expired(now) {
        return Some(ActionOutcome::InvalidStatus(Status::Expired));
    }

    let due = changes.due_at(now);
    let used_attempts = head.used_attempts();
    let (old, new) = (head.policy, changes.apply_to(head.policy));
    let keeps_less = changes.ttl.is_some_and(|ttl| old.ttl.is_none_or(|old| ttl < old))
        || new.retention < old.retention
        || old.dead_letter && !new.dead_letter;
    // The key of such a task is its expiry, so its due time is lost.
    let expires_first = matches!(head.status, Status::Delayed | Status::Retrying) && head.due_at() == head.expires_at();
    let refusal = if head.flags.is_started_workflow() {
        ChangeRefusal::StartedWorkflow
    } else if head.flags.was_reclaimed() {
        ChangeRefusal::Reclaimed
    } else if changes.max_attempts.or(changes.max_crashes).is_some() && old.workflow {
        ChangeRefusal::WorkflowAttempts
    } else if changes.max_attempts.is_some_and(|limit| limit <= used_attempts) {
        ChangeRefusal::NoAttemptLeft
    } else if due.is_some() && head.flags.is_ordered() && !head.flags.merges_calls() {
        ChangeRefusal::Ordered
    } else if keeps_less {
        ChangeRefusal::WouldKeepLess
    } else if new.dead_letter != old.dead_letter && head.flags.is_step() {
        ChangeRefusal::StepDeadLetter
    } else if new.ttl != old.ttl && expires_first && due.is_none() {
        ChangeRefusal::NeedsDueTime
    } else if let Some(due) = due
        && (Head { policy: new, ..head.clone() }).expires_at().is_some_and(|expiry| due >= expiry)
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
        // Its key is its expiry.
        (_, Status::Waiting) => txn.set_due(&head, Timestamp::NEVER),
        _ => Ok(()),
    }
}
