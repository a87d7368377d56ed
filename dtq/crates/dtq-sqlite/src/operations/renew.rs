//! `renew`: renews leases.

use std::time::Duration;

use dtq_core::store::RenewOutcome;
use dtq_core::types::{Lease, WorkerId};
use rusqlite::params;

use crate::errors::JobResult;
use crate::task_format::millis;
use crate::transaction::Txn;

/// Renews the leases that the worker still owns. An expired lease counts as owned until the task is reclaimed.
pub(super) fn run(
    txn: &mut Txn<'_>,
    worker: &WorkerId,
    leases: &[Lease],
    duration: Duration,
) -> JobResult<Vec<RenewOutcome>> {
    leases.iter().map(|lease| renew(txn, worker, lease, duration)).collect()
}

fn renew(txn: &mut Txn<'_>, worker: &WorkerId, lease: &Lease, duration: Duration) -> JobResult<RenewOutcome> {
    let Some(queue_txn) = txn.queue(lease.task_id.queue())? else {
        return Ok(RenewOutcome::Lost);
    };
    let Some((head, token)) = queue_txn.find_current_lease(lease)? else { return Ok(RenewOutcome::Lost) };
    if !token.belongs_to(worker) {
        return Ok(RenewOutcome::Lost);
    }
    let until = queue_txn.now.as_millis().saturating_add(millis(duration));
    queue_txn.conn.execute(
        "UPDATE tasks SET key = ?2, wait_ms = ?3 WHERE seq = ?1",
        params![head.seq, until, millis(duration)],
    )?;
    Ok(head.cancel_reason.map_or(RenewOutcome::Renewed, RenewOutcome::CancelRequested))
}
