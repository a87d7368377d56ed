//! `may_start`: checks whether tasks that waited after their claim may still start.

use dtq_core::types::{Delivery, Lease};
use rusqlite::params;

use crate::errors::JobResult;
use crate::lease_token::Token;
use crate::limits::eligible::is_stopped;
use crate::task_format::{Head, LocalId, head};
use crate::transaction::View;

/// Selects a task if its queue is neither paused nor limited to zero.
const TASK: &str = concat!(
    "SELECT ",
    head!(),
    " FROM tasks WHERE seq = ?1
      AND ?2 = (SELECT name FROM queues WHERE id = queue AND paused_at IS NULL AND concurrency IS NOT 0)"
);

pub(super) fn run(view: &View<'_>, deliveries: &[Delivery]) -> JobResult<Vec<bool>> {
    deliveries.iter().map(|delivery| may_start(view, &delivery.lease)).collect()
}

fn may_start(view: &View<'_>, lease: &Lease) -> JobResult<bool> {
    let Ok(token) = lease.token.parse::<Token>() else { return Ok(false) };
    let task = params![token.row, lease.task_id.queue().as_str()];
    let Some(head) = view.conn.query_optional(TASK, task, Head::read)? else { return Ok(false) };

    let is_current = head.id() == LocalId::of(&lease.task_id) && head.has_lease(lease, &token);
    if !is_current || head.cancel_reason.is_some() || head.expired(view.now) {
        return Ok(false);
    }
    Ok(!is_stopped(view.conn, view.now, &head)?)
}
