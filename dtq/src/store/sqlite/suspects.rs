//! Reclaimed tasks that may have crashed their worker, see [`Delivery::suspect`](crate::types::Delivery::suspect).
//!
//! A waiting suspect is queued, and has the key of a parked task. It is in no lane, so only this file starts it.

use super::deliveries::{Deliveries, limit};
use super::errors::Outcome;
use super::task_format::{Body, Head, OPEN, PARKED, StoredReports, TURN_MASK, head_and_body, status_code};
use super::task_limits::TaskLimits;
use super::transaction::Step;
use crate::store::BATCH;
use crate::types::Status;

/// The waiting suspects. [`parameters`] returns the parameters.
macro_rules! waiting {
    () => {
        " FROM tasks WHERE queue = ?1 AND status = ?2 AND key BETWEEN ?3 AND ?4 AND noted & ?5 ORDER BY key LIMIT ?6"
    };
}

fn parameters(step: &Step<'_>, count: usize) -> [i64; 6] {
    [step.queue.id, status_code(Status::Queued), PARKED, PARKED | TURN_MASK, StoredReports::SUSPECT, limit(count)]
}

/// Makes a running task a suspect that waits for this attempt.
pub(super) fn add(step: &mut Step<'_>, head: &Head, attempt: u32) -> Outcome<()> {
    let key = PARKED | step.queue.next_turn();
    step.reopen(head, Status::Queued, key, attempt, OPEN, step.now)?;
    step.note(head.seq, StoredReports::SUSPECT)
}

/// Delivers a suspect if the claim accepts one. Returns true if suspects are waiting afterwards.
pub(super) fn run(step: &mut Step<'_>, claimed: &mut Deliveries<'_>) -> Outcome<bool> {
    if !any_waiting(step)? {
        return Ok(false);
    }
    if !claimed.claim.accepts_suspect || claimed.free_slots() == 0 || claimed.has_reclaimed {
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
    Ok(step.prepare(concat!("SELECT 1", waiting!()))?.exists(parameters(step, 1))?)
}

/// Returns the first suspect that the worker can run and the limits permit. Examines up to [`BATCH`] of them.
fn first_permitted(
    step: &Step<'_>,
    limits: &TaskLimits,
    claimed: &mut Deliveries<'_>,
) -> Outcome<Option<(Head, Body)>> {
    let mut select = step.prepare(concat!("SELECT ", head_and_body!(), waiting!()))?;
    let mut rows = select.query(parameters(step, BATCH))?;
    while let Some(row) = rows.next()? {
        let body = Body::read(row)?;
        if claimed.claim.unknown.contains(&body.name) || claimed.lacks_thread(&body.name) {
            continue;
        }
        match limits.start_time_out_of_turn(step.conn, &body)? {
            Some(time) if time <= step.now => return Ok(Some((Head::read(row)?, body))),
            later => claimed.note_start(later),
        }
    }
    Ok(None)
}
