//! The claim of started workflows, see [`ClaimKind::Resumptions`](dtq_core::store::ClaimKind::Resumptions).
//!
//! They have their own keys while they are ready ([`CANCELLED`], [`RESUMED`]) and their own index of due times
//! (`workflows.timer`), so that they never wait behind other tasks.

use dtq_core::store::{BATCH, Claim, ClaimReply};
use dtq_core::types::{Status, Timestamp};
use rusqlite::params;

use super::claim::promote_task;
use super::deliveries::{Deliveries, first_queued};
use super::redelivery;
use super::transitions::TaskEnd;
use crate::database::connection::Connection;
use crate::errors::JobResult;
use crate::limits::parked::Candidate;
use crate::task_format::{CANCELLED, Head, RESUMED, SEQUENCE_MASK, TaskFlags, sql_int, status_code};
use crate::transaction::QueueTxn;
use crate::transaction::queue_row::Queue;

/// The timer of a workflow that is due and whose cancellation was requested. A paused queue promotes only these.
pub(super) const TIMER_OF_CANCELLED: i64 = 0;

/// Claims resumptions of one queue.
pub(super) fn claim(txn: &mut QueueTxn<'_>, claim: &Claim) -> JobResult<ClaimReply> {
    let paused = txn.queue.paused;
    let mut claimed = Deliveries::new(txn, claim);
    redelivery::run(txn, &mut claimed)?;

    let mut next = next_work(txn.conn, txn.queue)?;
    if next.is_some_and(|next| next <= txn.now.as_millis()) {
        promote(txn)?;
        start(txn, &mut claimed)?;
        next = next_work(txn.conn, txn.queue)?;
    }

    let next = next.map(Timestamp::from_millis);
    let more = claimed.more || next.is_some_and(|next| next <= txn.now);
    let next_due = next.map(|next| next.since(txn.now));
    Ok(ClaimReply { deliveries: claimed.deliveries, more, next_due, paused: paused && !more, ..ClaimReply::default() })
}

/// Returns when the queue has the next resumption to claim. The time is 0 if one is ready.
pub(super) fn next_work(conn: &Connection, queue: &Queue) -> JobResult<Option<i64>> {
    if queue.depth() == 0 {
        return Ok(None);
    }
    let sql = "SELECT EXISTS (SELECT 1 FROM tasks WHERE queue = ?1 AND status = ?2 AND key BETWEEN ?3 AND ?4),
                      (SELECT min(timer) FROM workflows WHERE queue = ?1 AND timer <= ?5)";
    let last_timer = if queue.paused { TIMER_OF_CANCELLED } else { i64::MAX };
    let params = [queue.id, status_code(Status::Queued), CANCELLED, last_key(queue.paused), last_timer];
    let (has_ready, timer) = conn.query_one(sql, params, |row| Ok((row.get(0)?, row.get(1)?)))?;
    Ok(if has_ready { Some(0) } else { timer })
}

/// Returns the last key of the resumptions that may start.
fn last_key(paused: bool) -> i64 {
    SEQUENCE_MASK | if paused { CANCELLED } else { RESUMED }
}

fn promote(txn: &mut QueueTxn<'_>) -> JobResult<()> {
    let latest = if txn.queue.paused { TIMER_OF_CANCELLED } else { txn.now.as_millis() };
    let sql = "SELECT task, length(payload) FROM workflows JOIN tasks ON seq = task
               WHERE workflows.queue = ?1 AND timer <= ?2 ORDER BY timer, task LIMIT ?3";
    for seq in txn.conn.query_batch(sql, params![txn.queue.id, latest, sql_int(BATCH)])? {
        let Some(head) = txn.by_row(seq)? else { continue };
        if head.status == Status::Queued {
            // It has yielded, and now becomes a resumption.
            txn.make_ready(&head, head.attempt, head.settled, head.started_at)?;
        } else if !head.status.has_due_time() {
            txn.set_timer(&head, None)?;
        } else if head.key <= txn.now.as_millis() {
            promote_task(txn, &head)?;
        } else {
            // The clock was set back.
            txn.set_timer(&head, Some(head.key))?;
        }
    }
    Ok(())
}

fn start(txn: &mut QueueTxn<'_>, claimed: &mut Deliveries<'_>) -> JobResult<()> {
    let ready = first_queued(txn, CANCELLED..=last_key(txn.queue.paused), claimed.free_slots())?;
    for Candidate { head, body } in ready {
        if claimed.free_slots() == 0 {
            break;
        }
        if let Some(end) = TaskEnd::of_damaged(&head, &body) {
            txn.finish(&head, &end)?;
        } else if claimed.claim.unknown.contains(&body.name) {
            // This worker cannot run it. An ordinary place keeps it from blocking the other resumptions.
            let key = head.last_place(txn.queue.next_sequence());
            txn.make_ready_at(&head, key, head.attempt, head.settled, head.started_at)?;
        } else {
            claimed.grant(txn, &head, body)?;
            txn.set_flags(head.seq, TaskFlags::RESUMING)?;
            txn.queue.count_resumption(1);
        }
    }
    Ok(())
}

impl QueueTxn<'_> {
    /// Stores the due time of a started workflow, or that it has none. Wakes the calls that wait for resumptions.
    pub(super) fn set_timer(&mut self, head: &Head, due: Option<i64>) -> JobResult<()> {
        let timer = match due {
            Some(due) if due >= Timestamp::NEVER.as_millis() => None,
            Some(due) if head.cancel_reason.is_some() && due <= self.now.as_millis() => Some(TIMER_OF_CANCELLED),
            other => other,
        };
        self.conn.execute("UPDATE workflows SET timer = ?2 WHERE task = ?1", params![head.seq, timer])?;
        self.notify_resumptions();
        Ok(())
    }

    /// Wakes the calls that wait for resumptions of this queue.
    pub(super) fn notify_resumptions(&mut self) {
        if !self.changes.resumptions.contains(&self.queue.name) {
            self.changes.resumptions.push(self.queue.name.clone());
        }
    }
}
