//! `may_start`: checks whether tasks that waited after their claim may still start.

use super::settle::find;
use crate::store::sqlite::engine::transaction::Txn;
use crate::store::sqlite::errors::Outcome;
use crate::types::{Delivery, Lease};

/// Selects a task whose name or group is held, or whose name has a concurrency limit of zero.
const STOPPED: &str = "SELECT 1 FROM tasks JOIN limits ON limits.queue = tasks.queue AND limits.name = tasks.name
    LEFT JOIN turns ON turns.queue = tasks.queue AND turns.name = tasks.name AND turns.grp = tasks.grp
    WHERE tasks.seq = ?1
      AND (limits.setting = 0 OR limits.held_until > ?2 OR limits.groups IS NOT NULL AND turns.held_until > ?2)";

pub(super) fn run(txn: &mut Txn<'_>, deliveries: &[Delivery]) -> Outcome<Vec<bool>> {
    deliveries.iter().map(|delivery| may_start(txn, &delivery.lease)).collect()
}

fn may_start(txn: &mut Txn<'_>, lease: &Lease) -> Outcome<bool> {
    let Some(step) = txn.step(lease.task_id.queue())? else {
        return Ok(false);
    };
    if step.queue.paused || step.queue.concurrency == Some(0) {
        return Ok(false);
    }
    let Some((head, token)) = find(&step, lease)? else {
        return Ok(false);
    };
    if !head.held_by(lease, &token) || head.cancel_reason.is_some() || head.expired(step.now) {
        return Ok(false);
    }
    let is_stopped = step.prepare(STOPPED)?.exists([head.seq, step.now.as_millis()])?;
    Ok(!is_stopped)
}
