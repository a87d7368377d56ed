//! `claim`: promotes due tasks, reclaims lost ones, then claims ready tasks.

use std::collections::HashMap;
use std::time::Duration;

use dtq_core::store::{BATCH, Claim, ClaimKind, ClaimReply};
use dtq_core::types::{EventKind, Status, Timestamp};

use super::deliveries::Deliveries;
use super::transitions::TaskEnd;
use super::{
    clock_changes, declared_limits, reclaim, redelivery, resumptions, schedule_runs, selection, steps, suspects,
};
use crate::database::job::within_budget;
use crate::errors::JobResult;
use crate::task_format::{Head, PARKED, SEQUENCE_MASK, TaskFlags, status_code};
use crate::transaction::expiry::{expires_at, from_expiring};
use crate::transaction::{QueueTxn, Txn};

/// How often a worker with free slots checks for lost tasks while tasks of the queue are running.
pub(super) const RECLAIM_INTERVAL: Duration = Duration::from_secs(1);

/// Claims tasks of one queue.
pub(super) fn run(txn: &mut Txn<'_>, claim: &Claim) -> JobResult<ClaimReply> {
    let Some(mut queue_txn) = txn.queue(&claim.queue)? else {
        return Ok(ClaimReply::default());
    };

    clock_changes::recover(&mut queue_txn)?;
    if claim.kind == ClaimKind::Resumptions {
        return resumptions::claim(&mut queue_txn, claim);
    }

    let next_deletion = queue_txn.sweep_expired()?;
    let mut claimed = Deliveries::new(&queue_txn, claim);
    let paused = queue_txn.queue.paused;
    if paused || !declared_limits::are_stored(&queue_txn, claim)? {
        redelivery::run(&mut queue_txn, &mut claimed)?;
        return Ok(ClaimReply {
            deliveries: claimed.deliveries,
            paused,
            needs_manifest: !paused,
            more: !paused,
            next_upkeep: next_deletion,
            ..ClaimReply::default()
        });
    }

    // The phases follow the order of `TaskStore::claim`. Whatever makes a task ready precedes `start_tasks`, so that
    // this claim can start it. Expiring and reclaiming can end steps, so their workflows are woken after each.
    let needs_upkeep = needs_upkeep(&queue_txn)?;
    if needs_upkeep {
        expire_ready(&mut queue_txn)?;
        queue_txn = wake_workflows(txn, claim)?;
    }
    if needs_upkeep {
        promote(&mut queue_txn)?;
    }
    let due_schedules = schedule_runs::due(&mut queue_txn, &claim.queue)?;
    redelivery::run(&mut queue_txn, &mut claimed)?;
    if needs_upkeep {
        reclaim::run(&mut queue_txn, &mut claimed)?;
        queue_txn = wake_workflows(txn, claim)?;
    }
    // Where a task has left its ordered group above, the next one becomes ready.
    queue_txn.start_followers()?;
    let has_suspects = start_tasks(&mut queue_txn, &mut claimed, needs_upkeep)?;

    let next_due = next_due(&queue_txn, claimed.next_start)?;
    // A check costs little, so the store does not compute when a lease expires.
    let will_wait = claimed.deliveries.is_empty() || claimed.free_slots() > 0;
    let next_reclaim = if will_wait && queue_txn.queue.running() > 0 { Some(RECLAIM_INTERVAL) } else { None };
    let next_upkeep = next_deletion.or(next_reclaim);
    // After a clock change, each claim restarts only some of the delays (see `clock_changes`).
    let has_delays_to_restart = queue_txn.queue.state.restart_after.is_some();
    let Deliveries { deliveries, more, over_quota, lost, .. } = claimed;
    Ok(ClaimReply {
        histories: HashMap::new(),
        deliveries,
        more: more || has_delays_to_restart,
        has_suspects,
        next_due,
        next_upkeep,
        over_quota,
        paused: false,
        needs_manifest: false,
        due_schedules,
        lost,
    })
}

/// Wakes the workflows of the steps that the claim has ended. They may be in other queues, so this borrows the claim's
/// queue again.
fn wake_workflows<'t>(txn: &'t mut Txn<'_>, claim: &Claim) -> JobResult<QueueTxn<'t>> {
    steps::wake_workflows(txn)?;
    txn.queue_or_create(&claim.queue)
}

/// Returns true if a ready task has expired, a task is due, a lease has expired, or a suspect is waiting. Most claims
/// find none of these, so one statement checks for all of them.
fn needs_upkeep(txn: &QueueTxn<'_>) -> JobResult<bool> {
    if txn.queue.state.counts.unfinished() == 0 {
        return Ok(false);
    }
    // `key` depends on the status: a due time (?3 to ?5), the end of a lease (?6), or a place in the queue (?7).
    let sql = concat!(
        "SELECT 1",
        from_expiring!(),
        " AND ",
        expires_at!(),
        " <= ?2
          UNION ALL SELECT 1 FROM tasks WHERE queue = ?1 AND status = ?3 AND key <= ?2
          UNION ALL SELECT 1 FROM tasks WHERE queue = ?1 AND status = ?4 AND key <= ?2
          UNION ALL SELECT 1 FROM tasks WHERE queue = ?1 AND status = ?5 AND key <= ?2
          UNION ALL SELECT 1 FROM tasks WHERE queue = ?1 AND status = ?6 AND key <= ?2
          UNION ALL SELECT 1 FROM tasks
          WHERE queue = ?1 AND status = ?7 AND key BETWEEN ?8 AND ?9 AND flags & ?10 <> 0"
    );
    let params = [
        txn.queue.id,                  // ?1
        txn.now.as_millis(),           // ?2
        status_code(Status::Delayed),  // ?3
        status_code(Status::Retrying), // ?4
        status_code(Status::Waiting),  // ?5
        status_code(Status::Running),  // ?6
        status_code(Status::Queued),   // ?7
        PARKED,                        // ?8
        PARKED | SEQUENCE_MASK,        // ?9
        TaskFlags::SUSPECT.bits(),     // ?10
    ];
    txn.conn.exists(sql, params)
}

/// Starts a suspect, then other ready tasks, as far as the limits of the queue permit. Returns true if suspects are
/// waiting.
fn start_tasks(txn: &mut QueueTxn<'_>, claimed: &mut Deliveries<'_>, may_have_suspects: bool) -> JobResult<bool> {
    let had_more = claimed.more;
    let redelivered = claimed.deliveries.len();
    let is_capped = claimed.limit_to(txn.queue.free_permits().into_iter().chain(txn.available_by_rate()?).min());

    let has_suspects = may_have_suspects && suspects::run(txn, claimed)?;
    selection::run(txn, claimed)?;
    txn.count_queue_starts(claimed.deliveries.len() - redelivered);

    // `claimed.claim.max` is what the worker asked for. `claimed.max` is what the limits leave of that.
    if is_capped && claimed.deliveries.len() == claimed.max {
        // A limit of the queue is reached. The end of a running task notifies a worker, so the caller need not claim
        // again before the rate permits the next start.
        if claimed.more || has_suspects {
            claimed.record_next_start(txn.queue.next_start_by_rate(txn.conn, txn.now)?);
        }
        claimed.more = had_more;
    }
    if claimed.claim.max == 0 && claimed.more {
        // This worker takes no task, but it may have received the notification for one. It passes the notification on.
        txn.queue.wakes.one();
    }
    Ok(has_suspects)
}

/// Ends a batch of the ready tasks whose time to live is over, wherever they wait.
fn expire_ready(txn: &mut QueueTxn<'_>) -> JobResult<()> {
    let expired = txn.queue.expired_tasks(txn.conn, txn.now)?;
    for head in &within_budget(expired, Head::size) {
        txn.finish(head, &TaskEnd::by_store(head, Status::Expired, None))?;
    }
    Ok(())
}

/// Promotes due tasks, earliest first. Takes a batch of each status, so that a retry does not wait for a backlog of
/// delayed tasks.
fn promote(txn: &mut QueueTxn<'_>) -> JobResult<()> {
    let mut due = Vec::new();
    let mut may_have_more = false;
    for status in txn.queue.statuses_with_due_time() {
        let batch = txn.overdue(status_code(status))?;
        may_have_more |= batch.len() == BATCH;
        due.extend(within_budget(batch, Head::size));
    }
    due.sort_by_key(|head| head.key);
    if may_have_more {
        for urgent in within_budget(txn.urgent_tasks()?, Head::size) {
            due.retain(|head| head.seq != urgent.seq);
            promote_task(txn, &urgent)?;
        }
    }
    due.iter().try_for_each(|head| promote_task(txn, head))
}

/// Makes a task ready, unless its time to live has ended or it must wait for an earlier task.
pub(super) fn promote_task(txn: &mut QueueTxn<'_>, head: &Head) -> JobResult<()> {
    if head.expired(txn.now) {
        return txn.finish(head, &TaskEnd::by_store(head, Status::Expired, None)).map(drop);
    }

    let may_be_successor =
        head.flags.merges_calls() && head.status == Status::Delayed && !head.flags.is_started_workflow();
    if may_be_successor && !txn.is_first(head.seq)? {
        return txn.delay(head, Status::Waiting, Timestamp::NEVER, None, head.settled);
    }

    let is_retry = head.status == Status::Retrying;
    let attempt = if is_retry { head.attempt.saturating_add(1) } else { head.attempt };
    if head.status != Status::Waiting && head.steps_aside() && txn.rejoin_order(head.seq)? {
        return txn.delay(&Head { attempt, ..head.clone() }, Status::Waiting, Timestamp::NEVER, None, head.settled);
    }
    txn.make_ready(head, attempt, head.settled, txn.now)?;
    txn.queue.event(if is_retry { EventKind::Retried } else { EventKind::Queued }, attempt, head.id());
    Ok(())
}

/// Returns the time until the next task, or the next run of a schedule, is due, or a task may start by
/// the rate of its name.
fn next_due(txn: &QueueTxn<'_>, next_start: Option<Timestamp>) -> JobResult<Option<Duration>> {
    let due = [txn.queue.first_due(txn.conn)?, txn.queue.state.schedules_at].into_iter().flatten().min();
    let due = due.map(Timestamp::from_millis).into_iter().chain(next_start).min().filter(|due| *due < Timestamp::NEVER);
    Ok(due.map(|due| due.since(txn.now)))
}
