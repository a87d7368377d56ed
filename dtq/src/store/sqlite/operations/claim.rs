//! `claim`: promotes due tasks, reclaims lost ones, then claims ready tasks.

use std::time::Duration;

use rusqlite::params;

use super::deliveries::{Deliveries, limit};
use super::transitions::TaskEnd;
use super::{clock_steps, reclaim, redelivery, schedule_runs, suspects};
use crate::store::sqlite::engine::notifications::first_due;
use crate::store::sqlite::engine::transaction::{Step, Txn};
use crate::store::sqlite::errors::Outcome;
use crate::store::sqlite::limits;
use crate::store::sqlite::task_format::{Head, head, status_code};
use crate::store::{BATCH, Claim, ClaimReply};
use crate::types::{EventKind, Status, Timestamp};

/// How often a worker with free slots checks for lost tasks while tasks of the queue are running.
const LOOK: Duration = Duration::from_secs(1);

/// Claims tasks of one queue.
pub(super) fn run(txn: &mut Txn<'_>, claim: &Claim) -> Outcome<ClaimReply> {
    clock_steps::recover(txn)?;
    let Some(mut step) = txn.step(&claim.queue)? else {
        return Ok(ClaimReply::default());
    };
    let next_sweep = step.sweep_expired()?;
    let mut claimed = Deliveries::new(&step, claim);
    if step.queue.paused {
        redelivery::run(&mut step, &mut claimed)?;
        return Ok(ClaimReply {
            deliveries: claimed.deliveries,
            paused: true,
            next_upkeep: next_sweep,
            ..ClaimReply::default()
        });
    }
    promote(&mut step)?;
    let due_schedules = schedule_runs::due(&mut step, &claim.queue)?;
    redelivery::run(&mut step, &mut claimed)?;
    reclaim::run(&mut step, &mut claimed)?;
    let (more, redelivered) = (claimed.more, claimed.deliveries.len());
    let permitted = step.queue.rate.map(|rate| rate.permitted(step.queue.used_until, step.now));
    let capped = claimed.limit_to(step.queue.left().into_iter().chain(permitted).min());
    let has_suspects = suspects::run(&mut step, &mut claimed)?;
    if step.queue.by_name || !claim.unknown.is_empty() {
        limits::take_ready(&mut step, &mut claimed)?;
    } else {
        claimed.take_ready(&mut step)?;
    }
    step.queue.count_starts(step.conn, step.now, claimed.deliveries.len() - redelivered)?;
    if capped && claimed.free_slots() == 0 {
        // A limit of the queue is reached. The end of a running task notifies a worker, so the caller need not claim
        // again before the rate permits the next start.
        let rate = step.queue.rate.filter(|_| claimed.more || has_suspects);
        let next = rate.map(|rate| rate.next_start(step.queue.used_until, step.now));
        claimed.record_start(next.filter(|next| *next > step.now));
        claimed.more = more;
    }
    if claim.max == 0 && claimed.more {
        // This worker takes no task, but it may have received the notification for one. It passes the notification on.
        step.queue.wakes.one();
    }
    let next_due = next_due(&step, claimed.next_start)?;
    // A check costs little without a server, so the store does not compute when a heartbeat expires.
    let waits = claimed.deliveries.is_empty() || claimed.free_slots() > 0;
    let next_upkeep = next_sweep.or((waits && step.queue.running() > 0).then_some(LOOK));
    // Every worker gets the next due time, because that puts no load on a server.
    let Deliveries { deliveries, more, needs_threads, lost, .. } = claimed;
    Ok(ClaimReply {
        deliveries,
        more,
        has_suspects,
        next_due,
        next_upkeep,
        needs_threads,
        paused: false,
        due_schedules,
        lost,
    })
}

/// Promotes due tasks, earliest first.
fn promote(step: &mut Step<'_>) -> Outcome<()> {
    for head in due(step)? {
        promote_task(step, &head)?;
    }
    Ok(())
}

/// Makes a task ready, or lets it expire if its time to live has ended. Returns true if it is ready.
pub(super) fn promote_task(step: &mut Step<'_>, head: &Head) -> Outcome<bool> {
    if head.expired(step.now) {
        step.finish(head, &TaskEnd::by_store(head, Status::Expired, None))?;
        return Ok(false);
    }

    if head.noted.is_suspended() {
        step.end_timer(head)?;
    }
    let is_retry = head.status == Status::Retrying;
    let attempt = if is_retry { head.attempt.saturating_add(1) } else { head.attempt };
    step.make_ready(head, attempt, head.settled, step.now)?;
    step.queue.event(if is_retry { EventKind::Retried } else { EventKind::Queued }, attempt, head.id());
    Ok(true)
}

fn due(step: &Step<'_>) -> Outcome<Vec<Head>> {
    // The index returns each part in order, so the merge stops at the limit.
    let sql = concat!(
        "SELECT ",
        head!(),
        " FROM tasks WHERE queue = ?1 AND status = ?2 AND key <= ?5 UNION ALL SELECT ",
        head!(),
        " FROM tasks WHERE queue = ?1 AND status = ?3 AND key <= ?5 UNION ALL SELECT ",
        head!(),
        " FROM tasks WHERE queue = ?1 AND status = ?4 AND key <= ?5 ORDER BY key LIMIT ?6"
    );
    let [delayed, retrying, waiting] = Status::WITH_DUE_TIME.map(status_code);
    let params = params![step.queue.id, delayed, retrying, waiting, step.now.as_millis(), limit(BATCH)];
    Ok(step.prepare(sql)?.query_map(params, Head::read)?.collect::<rusqlite::Result<_>>()?)
}

/// Returns the time until the next task, or the next run of a schedule, is due, or a task may start by
/// the rate of its name.
fn next_due(step: &Step<'_>, next_start: Option<Timestamp>) -> Outcome<Option<Duration>> {
    let due = [first_due(step.conn, step.queue.id)?, step.queue.schedules_at()].into_iter().flatten().min();
    let due = due.map(Timestamp::from_millis).into_iter().chain(next_start).min().filter(|due| *due < Timestamp::NEVER);
    Ok(due.map(|due| due.since(step.now)))
}
