//! `may_start`: checks whether tasks that waited after their claim may still start.

use dtq_core::store::override_text;
use dtq_core::types::{Delivery, GroupLimits, Lease, Timestamp};

use crate::engine::connection::Connection;
use crate::engine::transaction::View;
use crate::engine::values::params;
use crate::errors::JobResult;
use crate::lease_token::Token;
use crate::task_format::{Head, LocalId, head};

/// Selects a task if its queue is neither paused nor limited to zero.
const TASK: &str = concat!(
    "SELECT ",
    head!(),
    " FROM tasks WHERE seq = ?1
      AND ?2 = (SELECT name FROM queues WHERE id = queue AND paused_at IS NULL AND concurrency IS DISTINCT FROM 0)"
);

/// Selects the name of a task, whether it has a concurrency limit of zero or a hold, and the override of its group.
const LIMITS: &str = "SELECT name,
        EXISTS (SELECT 1 FROM limits WHERE queue = tasks.queue AND name = tasks.name AND (setting = 0 OR held_until > ?2))
        OR EXISTS (SELECT 1 FROM group_holds WHERE queue = tasks.queue AND grp = tasks.grp AND name = tasks.name AND held_until > ?2),
        (SELECT json FROM group_overrides WHERE queue = tasks.queue AND grp = tasks.grp)
    FROM tasks WHERE seq = ?1";

pub(super) fn run(view: &View<'_>, deliveries: &[Delivery]) -> JobResult<Vec<bool>> {
    view.conn.read_each(deliveries, |delivery| may_start(view, &delivery.lease))
}

fn may_start(view: &View<'_>, lease: &Lease) -> JobResult<bool> {
    let Ok(token) = lease.token.parse::<Token>() else { return Ok(false) };
    let task = params![token.row, lease.task_id.queue().as_str()];
    let Some(head) = view.conn.query_optional(TASK, task, Head::read)? else { return Ok(false) };

    let is_current = head.id() == LocalId::of(&lease.task_id) && head.held_by(lease, &token);
    if !is_current || head.cancel_reason.is_some() || head.expired(view.now) {
        return Ok(false);
    }
    Ok(!is_stopped(view.conn, view.now, &head)?)
}

/// Returns true if the name or the group of a task is held, paused or limited to zero.
pub(super) fn is_stopped(conn: &Connection, now: Timestamp, head: &Head) -> JobResult<bool> {
    conn.query_one(LIMITS, [head.seq, now.as_millis()], |row| {
        let (name, is_stopped): (String, bool) = (row.get(0)?, row.get(1)?);
        let own = row.get::<Option<String>>(2)?.map(|json| override_text::read(String::new(), &json));
        let is_paused = own.is_some_and(|own| own.limits_of(&name, GroupLimits::default()).concurrency == Some(0));
        Ok(is_stopped || is_paused)
    })
}
