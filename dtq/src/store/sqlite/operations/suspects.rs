//! Reclaimed tasks that may have crashed their worker, see [`Delivery::suspect`](crate::types::Delivery::suspect).
//!
//! A waiting suspect is queued, and has the key of a parked task. It is in no lane, so only this file starts it.

use std::time::Duration;

use super::deliveries::Deliveries;
use crate::store::sqlite::engine::transaction::Step;
use crate::store::sqlite::errors::Outcome;
use crate::store::sqlite::limits::TaskLimits;
use crate::store::sqlite::task_format::{Body, Head, PARKED, StoredReports, TURN_MASK, head_and_body, status_code};
use crate::types::{Status, Timestamp};

/// How long a reclaimed task that is no suspect keeps the suspects waiting for its start.
const PRECEDENCE: Duration = Duration::from_secs(60);

/// The waiting suspects. [`parameters`] returns the parameters.
macro_rules! waiting {
    () => {
        " FROM tasks WHERE queue = ?1 AND status = ?2 AND key BETWEEN ?3 AND ?4 AND noted & ?5 ORDER BY key"
    };
}

fn parameters(step: &Step<'_>) -> [i64; 5] {
    [step.queue.id, status_code(Status::Queued), PARKED, PARKED | TURN_MASK, StoredReports::SUSPECT]
}

/// Makes a running task a suspect that waits for this attempt. `since` is when it became ready.
pub(super) fn add(step: &mut Step<'_>, head: &Head, attempt: u32, settled: i64, since: Timestamp) -> Outcome<()> {
    let key = PARKED | step.queue.next_turn();
    step.reopen(head, Status::Queued, key, attempt, settled, since)?;
    step.note(head.seq, StoredReports::SUSPECT | StoredReports::RECLAIMED)
}

/// Delivers a suspect if the claim accepts one. Returns true if suspects are waiting afterwards.
pub(super) fn run(step: &mut Step<'_>, claimed: &mut Deliveries<'_>) -> Outcome<bool> {
    if !any_waiting(step)? {
        return Ok(false);
    }
    if !claimed.claim.accepts_suspect || claimed.free_slots() == 0 || others_start_first(step)? {
        return Ok(true);
    }

    let mut limits = TaskLimits::load(step.conn, step.now, step.queue.id, &claimed.claim.unknown)?;
    let Some((head, body)) = first_permitted(step, &limits, claimed)? else { return Ok(true) };
    limits.count_start(step, &body.name, body.group.as_deref())?;
    claimed.grant(step, &head, body)?;

    let has_more = any_waiting(step)?;
    if has_more {
        // Another worker can run the next one.
        step.queue.wakes.one();
    }
    Ok(has_more)
}

fn any_waiting(step: &Step<'_>) -> Outcome<bool> {
    Ok(step.prepare(concat!("SELECT 1", waiting!()))?.exists(parameters(step))?)
}

/// Returns true if other reclaimed tasks are waiting. One of them may have caused the crash, and must not join a suspect.
/// They count only for a while, because a limit may keep them waiting for long.
fn others_start_first(step: &Step<'_>) -> Outcome<bool> {
    let sql = "SELECT 1 FROM tasks WHERE queue = ?1 AND status = ?2 AND key BETWEEN ?3 AND ?3 | ?4
               AND noted & ?5 = ?6 AND started_at BETWEEN ?7 AND ?8";
    let (queued, bits, reclaimed) = (status_code(Status::Queued), StoredReports::OF_ATTEMPT, StoredReports::RECLAIMED);
    let (from, now) = (step.now.minus(PRECEDENCE).as_millis(), step.now.as_millis());
    let mut select = step.prepare(sql)?;
    let mut any_from =
        |first_key| select.exists([step.queue.id, queued, first_key, TURN_MASK, bits, reclaimed, from, now]);
    Ok(any_from(0)? || any_from(PARKED)?)
}

/// Returns the first suspect that the worker can run and the limits permit.
fn first_permitted(
    step: &Step<'_>,
    limits: &TaskLimits,
    claimed: &mut Deliveries<'_>,
) -> Outcome<Option<(Head, Body)>> {
    let mut select = step.prepare(concat!("SELECT ", head_and_body!(), waiting!()))?;
    let mut rows = select.query(parameters(step))?;
    while let Some(row) = rows.next()? {
        let body = Body::read(row)?;
        if claimed.claim.unknown.contains(&body.name) || claimed.lacks_thread(&body.name) {
            continue;
        }
        match limits.start_time_out_of_turn(step.conn, &body)? {
            Some(time) if time <= step.now => return Ok(Some((Head::read(row)?, body))),
            later => claimed.record_start(later),
        }
    }
    Ok(None)
}
