//! Reclaims running tasks whose lease has expired or whose worker is gone.

use std::time::Duration;

use rusqlite::{OptionalExtension, params};

use super::deliveries::{Deliveries, agenda, limit, tasks};
use super::suspects;
use super::transitions::TaskEnd;
use crate::store::sqlite::engine::transaction::Step;
use crate::store::sqlite::errors::Outcome;
use crate::store::sqlite::task_format::{Body, Head, OPEN, StoredReports, head_and_body, status_code};
use crate::store::{BATCH, LostAttempt};
use crate::types::{ErrorKind, EventKind, Failure, Status};

/// How often a process checks one queue for workers that are gone. The check reads all running tasks of the queue.
const INTERVAL: Duration = Duration::from_millis(500);

/// Why a running task is reclaimed.
#[derive(Clone, Copy)]
enum Cause {
    LeaseExpired,
    HeartbeatTimeout,
}

/// Ends lost attempts, up to [`BATCH`]. Their tasks are ready or finished afterwards.
pub(super) fn run(step: &mut Step<'_>, claimed: &mut Deliveries<'_>) -> Outcome<()> {
    if claimed.claim.reclaim_until.is_none_or(|until| until < step.now) {
        return Ok(());
    }
    let lapsed = agenda(step, Status::Running, step.now.as_millis(), BATCH)?;
    let left = BATCH - lapsed.len();
    reclaim(step, claimed, lapsed, Cause::LeaseExpired)?;
    let due = step.sweeps.silent.get(&step.queue.id).is_none_or(|&next| step.now >= next);
    if claimed.claim.sweep || due {
        let silent = of_lost_workers(step, claimed, left)?;
        // If more tasks may be left, the next claim checks again.
        let pause = if silent.is_empty() { INTERVAL } else { Duration::ZERO };
        step.sweeps.silent.insert(step.queue.id, step.now.plus(pause));
        reclaim(step, claimed, silent, Cause::HeartbeatTimeout)?;
    }
    Ok(())
}

/// Returns running tasks of workers whose heartbeat timeout has passed. The claiming worker itself counts as alive,
/// whatever its heartbeats say.
fn of_lost_workers(step: &Step<'_>, claimed: &Deliveries<'_>, count: usize) -> Outcome<Vec<(Head, Body)>> {
    let sql = concat!(
        "SELECT ",
        head_and_body!(),
        " FROM tasks WHERE queue = ?1 AND status = ?2
          AND worker IN (SELECT seq FROM workers WHERE silent_at <= ?3 AND id <> ?4) ORDER BY key LIMIT ?5"
    );
    let (running, now) = (status_code(Status::Running), step.now.as_millis());
    let params = params![step.queue.id, running, now, claimed.claim.worker.as_str(), limit(count)];
    tasks(step, sql, params)
}

fn reclaim(step: &mut Step<'_>, claimed: &mut Deliveries<'_>, lost: Vec<(Head, Body)>, cause: Cause) -> Outcome<()> {
    for (head, body) in lost {
        let failure = failure(step, &head, cause)?;
        let mut lost = LostAttempt {
            task: head.id().in_queue(&claimed.claim.queue),
            name: body.name,
            attempt: head.attempt,
            status: Status::Queued,
            reason: failure.message.clone(),
        };
        if let Some(ending) = ending(&head, &failure, step.has_called(&head)?) {
            step.finish(&head, &ending)?;
            lost.status = ending.status;
        } else {
            step.add_attempt(&head, head.started_at, &failure)?;
            step.queue.event(EventKind::Reclaimed, head.attempt, head.id());
            let attempt = head.attempt.saturating_add(1);
            if head.noted.was_reclaimed() || attempt == head.policy.max_attempts {
                suspects::add(step, &head, attempt, OPEN, step.now)?;
            } else {
                step.reopen_first(&head, attempt, OPEN)?;
                step.note(head.seq, StoredReports::RECLAIMED)?;
            }
        }
        claimed.lost.push(lost);
    }
    Ok(())
}

/// Returns how a lost task ends, or `None` if it may run again.
fn ending(head: &Head, lost: &Failure, is_workflow: bool) -> Option<TaskEnd<'static>> {
    if let Some(reason) = &head.cancel_reason
        && !is_workflow
    {
        return Some(TaskEnd::by_store(head, Status::Cancelled, Some(Failure::new(ErrorKind::Cancelled, reason))));
    }
    (head.attempt >= head.policy.max_attempts).then(|| TaskEnd::failed(&head.policy, lost.clone(), OPEN))
}

fn failure(step: &Step<'_>, head: &Head, cause: Cause) -> Outcome<Failure> {
    let sql = "SELECT id FROM workers WHERE seq = ?1";
    let worker: Option<String> = step.prepare(sql)?.query_row([head.worker], |row| row.get(0)).optional()?;
    let worker = worker.unwrap_or_else(|| "of an unknown name".to_owned());
    let cause = match cause {
        Cause::LeaseExpired => "died or was paused longer than its lease",
        Cause::HeartbeatTimeout => "died or was cut off: its heartbeats stopped",
    };
    Ok(Failure::new(ErrorKind::WorkerLost, format!("worker {worker} {cause}")))
}
