//! Redelivers tasks that a worker owns but does not know of, because a reply was lost.

use std::collections::HashSet;

use dtq_core::store::{ClaimKind, Transition};
use dtq_core::types::Status;
use rusqlite::params;

use super::deliveries::Deliveries;
use super::settle;
use crate::errors::JobResult;
use crate::lease_token::Token;
use crate::limits::parked::Candidate;
use crate::task_format::{head_and_body, status_code};
use crate::transaction::QueueTxn;

/// Redelivers tasks that the worker owns in the store and does not list in its claim, up to its free slots, or releases
/// them.
pub(super) fn run(txn: &mut QueueTxn<'_>, claimed: &mut Deliveries<'_>) -> JobResult<()> {
    let Some(owned_leases) = &claimed.claim.owned_leases else { return Ok(()) };
    let tokens = owned_leases.iter().filter_map(|lease| lease.token.parse::<Token>().ok());
    let known: HashSet<_> = tokens.map(|token| (token.row, token.grant)).collect();
    for Candidate { head, body } in of_worker(txn, claimed)? {
        let is_other_kind = head.flags.is_resuming() != (claimed.claim.kind == ClaimKind::Resumptions);
        if is_other_kind || known.contains(&(head.seq, head.token)) {
            continue;
        }
        if claimed.claim.releases_unlisted {
            settle::apply(txn, &head, &Transition::Release, head.started_at)?;
            continue;
        }
        if claimed.free_slots() == 0 {
            claimed.more = true;
            break;
        }
        claimed.grant(txn, &head, body)?;
    }
    Ok(())
}

/// Returns all tasks that the worker owns in this queue. This reads all running tasks of the queue, so workers ask for
/// it only after a lost reply.
fn of_worker(txn: &QueueTxn<'_>, claimed: &Deliveries<'_>) -> JobResult<Vec<Candidate>> {
    let sql = concat!(
        "SELECT ",
        head_and_body!(),
        " FROM tasks WHERE queue = ?1 AND status = ?2
          AND worker = (SELECT seq FROM workers WHERE id = ?3) ORDER BY key, seq"
    );
    let params = params![txn.queue.id, status_code(Status::Running), claimed.claim.worker.as_str(),];
    txn.conn.query_all(sql, params, Candidate::read)
}
