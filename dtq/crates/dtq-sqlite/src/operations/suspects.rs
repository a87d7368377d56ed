//! Reclaimed tasks that may have crashed their worker, see [`Delivery::suspect`](dtq_core::types::Delivery::suspect).
//!
//! A queued suspect has the key of a parked task. It is in no lane, so only this file starts it.

use dtq_core::store::BATCH;
use dtq_core::types::{Status, Timestamp};

use super::deliveries::Deliveries;
use super::transitions::TaskEnd;
use crate::database::connection::Connection;
use crate::errors::JobResult;
use crate::limits::eligible::TaskLimits;
use crate::limits::parked::Candidate;
use crate::task_format::{Head, PARKED, SEQUENCE_MASK, TaskFlags, head_and_body, sql_int, status_code};
use crate::transaction::QueueTxn;
use crate::transaction::queue_row::Queue;

/// The queued suspects. [`parameters`] returns the parameters.
macro_rules! queued {
    () => {
        " FROM tasks WHERE queue = ?1 AND status = ?2 AND key BETWEEN ?3 AND ?4 AND flags & ?5 <> 0 ORDER BY key"
    };
}

fn parameters(queue: i64) -> [i64; 5] {
    [queue, status_code(Status::Queued), PARKED, PARKED | SEQUENCE_MASK, TaskFlags::SUSPECT.bits()]
}

/// Makes a task a suspect that waits for this attempt. `since` is when it became ready.
pub(super) fn add(txn: &mut QueueTxn<'_>, head: &Head, attempt: u32, settled: i64, since: Timestamp) -> JobResult<()> {
    let key = PARKED | txn.queue.next_sequence();
    txn.make_ready_at(head, key, attempt, settled, since)?;
    txn.set_flags(head.seq, TaskFlags::SUSPECT | TaskFlags::RECLAIMED)
}

/// Delivers a suspect if the claim accepts one. Returns true if suspects are waiting afterwards.
pub(super) fn run(txn: &mut QueueTxn<'_>, claimed: &mut Deliveries<'_>) -> JobResult<bool> {
    if !any_queued(txn.conn, txn.queue)? {
        return Ok(false);
    }
    if !claimed.claim.accepts_suspect || claimed.free_slots() == 0 {
        return Ok(true);
    }

    let mut limits = TaskLimits::load(txn.conn, txn.now, txn.queue)?;
    let Some(Candidate { head, body }) = first_permitted(txn, &limits, claimed)? else { return Ok(true) };
    if let Some(end) = TaskEnd::of_damaged(&head, &body) {
        txn.finish(&head, &end)?;
    } else {
        limits.count_start(txn, &body, head.priority, &claimed.claim.worker)?;
        claimed.grant(txn, &head, body)?;
    }

    let has_more = any_queued(txn.conn, txn.queue)?;
    if has_more {
        // Another worker can run the next one.
        txn.queue.wakes.one();
    }
    Ok(has_more)
}

/// Returns true if a queue has a queued suspect.
pub(super) fn any_queued(conn: &Connection, queue: &Queue) -> JobResult<bool> {
    Ok(queue.state.counts.queued > 0 && conn.exists(concat!("SELECT 1", queued!()), parameters(queue.id))?)
}

struct Suspect {
    key: i64,
    seq: i64,
    name: String,
}

/// Returns the first suspect that the worker can run and the limits permit. Examines up to [`BATCH`] suspects. If none
/// of them may start, the next claim continues after them.
fn first_permitted(
    txn: &mut QueueTxn<'_>,
    limits: &TaskLimits,
    claimed: &mut Deliveries<'_>,
) -> JobResult<Option<Candidate>> {
    let [queue, status, first, last, flag] = parameters(txn.queue.id);
    let from = first.max(std::mem::take(&mut txn.queue.state.suspects_from));
    // Payloads are read one at a time, because they may be large.
    let sql = concat!("SELECT key, seq, name", queued!(), " LIMIT ?6");
    let suspects = txn.conn.query_all(sql, [queue, status, from, last, flag, sql_int(BATCH + 1)], |row| {
        Ok(Suspect { key: row.get(0)?, seq: row.get(1)?, name: row.get(2)? })
    })?;
    let next = suspects.get(BATCH).map_or(0, |suspect| suspect.key);
    for Suspect { seq, name, .. } in suspects.into_iter().take(BATCH) {
        if claimed.skips(&name) {
            continue;
        }
        let sql = concat!("SELECT ", head_and_body!(), " FROM tasks WHERE seq = ?1");
        let Candidate { head, body } = txn.conn.query_one(sql, [seq], Candidate::read)?;
        match limits.start_time(txn.conn, &body)? {
            Some(time) if time <= txn.now => return Ok(Some(Candidate { head, body })),
            later => claimed.record_next_start(later),
        }
    }
    txn.queue.state.suspects_from = next;
    Ok(None)
}
