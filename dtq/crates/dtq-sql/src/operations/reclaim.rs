//! Reclaims running tasks whose lease has expired or whose worker is gone.

use std::time::Duration;

use dtq_core::store::{BATCH, LostAttempt};
use dtq_core::types::{ErrorKind, EventKind, Failure, Status};
use rusqlite::{OptionalExtension, params};

use super::deliveries::{Deliveries, first_by_status, tasks};
use super::suspects;
use super::transitions::TaskEnd;
use crate::engine::transaction::QueueTxn;
use crate::errors::JobResult;
use crate::task_format::{Body, Head, OPEN, TaskFlags, head_and_body, sql_limit, status_code};

/// How often a process checks one queue for workers that are gone. The check reads all running tasks of the queue.
const INTERVAL: Duration = Duration::from_millis(500);

/// Why a running task is reclaimed.
#[derive(Clone, Copy)]
enum Cause {
    LeaseExpired,
    HeartbeatTimeout,
}

/// Ends lost attempts, up to [`BATCH`]. Their tasks are ready or finished afterwards.
pub(super) fn run(txn: &mut QueueTxn<'_>, claimed: &mut Deliveries<'_>) -> JobResult<()> {
    if claimed.claim.reclaim_until.is_none_or(|until| until < txn.now) {
        return Ok(());
    }
    let lapsed = first_by_status(txn, Status::Running, txn.now.as_millis(), BATCH)?;
    let left = BATCH - lapsed.len();
    reclaim(txn, claimed, lapsed, Cause::LeaseExpired)?;
    let due = txn.sweeps.next_reclaim.get(&txn.queue.id).is_none_or(|&next| txn.now >= next);
    if claimed.claim.sweep || due {
        let silent = of_timed_out_workers(txn, claimed, left)?;
        // If more tasks may be left, the next claim checks again.
        let pause = if silent.is_empty() { INTERVAL } else { Duration::ZERO };
        txn.sweeps.next_reclaim.insert(txn.queue.id, txn.now.plus(pause));
        reclaim(txn, claimed, silent, Cause::HeartbeatTimeout)?;
    }
    Ok(())
}

/// Returns running tasks of workers whose heartbeat timeout has passed. The claiming worker itself counts as alive,
/// whatever its heartbeats say.
fn of_timed_out_workers(txn: &QueueTxn<'_>, claimed: &Deliveries<'_>, count: usize) -> JobResult<Vec<(Head, Body)>> {
    let sql = concat!(
        "SELECT ",
        head_and_body!(),
        " FROM tasks WHERE queue = ?1 AND status = ?2
          AND worker IN (SELECT seq FROM workers WHERE timeout_at <= ?3 AND id <> ?4) ORDER BY key LIMIT ?5"
    );
    let running = status_code(Status::Running);
    let now = txn.now.as_millis();
    let params = params![txn.queue.id, running, now, claimed.claim.worker.as_str(), sql_limit(count)];
    tasks(txn, sql, params)
}

fn reclaim(
    txn: &mut QueueTxn<'_>,
    claimed: &mut Deliveries<'_>,
    lost: Vec<(Head, Body)>,
    cause: Cause,
) -> JobResult<()> {
    for (head, body) in lost {
        let failure = failure(txn, &head, cause)?;
        let mut lost = LostAttempt {
            task: head.id().in_queue(&claimed.claim.queue),
            name: body.name,
            attempt: head.attempt,
            status: Status::Queued,
            reason: failure.message.clone(),
            metadata: body.metadata,
        };
        if let Some(end) = task_end(&head, &failure) {
            lost.status = txn.finish(&head, &end)?;
        } else {
            txn.add_attempt(&head, &failure)?;
            txn.queue.event(EventKind::Reclaimed, head.attempt, head.id());
            let attempt = head.attempt.saturating_add(1);
            if head.flags.was_reclaimed() || head.policy.is_last_attempt(attempt) {
                suspects::add(txn, &head, attempt, OPEN, txn.now)?;
            } else {
                if head.flags.is_started_workflow() {
                    txn.make_ready(&head, attempt, OPEN, txn.now)?;
                } else {
                    txn.make_ready_first(&head, attempt, OPEN)?;
                }
                txn.set_flags(head.seq, TaskFlags::RECLAIMED)?;
            }
        }
        claimed.lost.push(lost);
    }
    Ok(())
}

/// Returns how a lost task ends, or `None` if it may run again.
fn task_end(head: &Head, lost: &Failure) -> Option<TaskEnd<'static>> {
    if let Some(reason) = &head.cancel_reason
        && !head.flags.is_started_workflow()
    {
        return Some(TaskEnd::by_store(head, Status::Cancelled, Some(Failure::new(ErrorKind::Cancelled, reason))));
    }
    head.policy.is_last_attempt(head.attempt).then(|| TaskEnd::failed(head, lost.clone(), OPEN))
}

fn failure(txn: &QueueTxn<'_>, head: &Head, cause: Cause) -> JobResult<Failure> {
    let sql = "SELECT id FROM workers WHERE seq = ?1";
    let worker: Option<String> = txn.prepare(sql)?.query_row([head.worker], |row| row.get(0)).optional()?;
    let worker = worker.unwrap_or_else(|| "of an unknown name".to_owned());
    let cause = match cause {
        Cause::LeaseExpired => "died or was paused longer than its lease",
        Cause::HeartbeatTimeout => "died or was cut off: its heartbeats stopped",
    };
    Ok(Failure::new(ErrorKind::WorkerLost, format!("worker {worker} {cause}")))
}
