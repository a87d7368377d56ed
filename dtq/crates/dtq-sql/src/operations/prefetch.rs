//! The queries that transitions make for each task. An operation passes these functions to
//! [`Connection::prefetch`](crate::engine::connection::Connection), so that its round trips do not grow with the number of tasks.
//!
//! They change nothing, and their results are discarded. Independent queries are combined with `and`, which runs both.

use dtq_core::store::{Settlement, Transition};
use dtq_core::types::NewTask;

use super::enqueue::{failure_handler_of, has_other_group};
use super::task_keys::Kind;
use super::workflows::Counters;
use crate::engine::transaction::QueueTxn;
use crate::errors::JobResult;
use crate::task_format::Head;

/// Reads what an enqueue needs.
pub(super) fn new_task(txn: &QueueTxn<'_>, task: &NewTask) -> JobResult<()> {
    let holder = |kind, key: Option<&String>| {
        let found = key.map_or(Ok(None), |key| txn.holder_for(task, kind, key))?;
        found.map_or(Ok(false), |(holder, _)| txn.differs(holder.task, &task.payload))
    };
    let last_in_order = || match txn.last_in_order(task)? {
        Some(last) if task.merge_key().is_some() => {
            has_other_group(txn, &last, task).and(txn.predecessor(&last, task)).and(moves(txn, &last))
        }
        _ => Ok(()),
    };
    let unique = task.unique.as_ref().filter(|unique| !unique.mode.merges_calls());
    holder(Kind::Idempotency, task.idempotency.as_ref().map(|idempotency| &idempotency.key))
        .and(holder(Kind::Unique, unique.map(|unique| &unique.key)))
        .and(txn.prefetch_lane(&task.task, task.group.as_deref()))
        .and(txn.newer_call(task))
        .and(only_if(task.merge_key().is_some(), || txn.uses_outbox(task)))
        .and(only_if(task.ordered.is_some() || task.merge_key().is_some(), last_in_order))
}

/// Reads what a task needs to move to the backlog, or within it.
pub(super) fn moves(txn: &QueueTxn<'_>, head: &Head) -> JobResult<()> {
    txn.parked_in(head)
        .and(only_if(head.flags.has_group() || txn.queue.state.by_name, || {
            let lane = txn.lane_of(head)?;
            txn.prefetch_lane(&lane.name, lane.group.as_deref())
        }))
        .and(only_if(head.flags.is_ordered(), || txn.is_first(head.seq)))
}

/// Reads what a task needs to finish.
pub(super) fn ends(txn: &QueueTxn<'_>, head: &Head) -> JobResult<()> {
    txn.parked_in(head)
        .and(only_if(head.flags.is_ordered(), || txn.groups_of(head.seq)))
        .and(only_if(head.flags.is_awaited(), || txn.links_of(head.seq)))
        .and(only_if(head.flags.merges_calls(), || txn.last_in_order_of(head)))
}

/// Reads what a task needs for any transition.
pub(super) fn changes(txn: &QueueTxn<'_>, head: &Head) -> JobResult<()> {
    moves(txn, head)
        .and(ends(txn, head))
        .and(only_if(head.flags.is_workflow(), || Counters::read(txn.conn, head.seq)))
        .and(only_if(head.flags.has_failure_handler(), || failure_handler_of(txn, head)))
}

/// Reads what a finished task needs to be requeued, in addition to [`changes`].
pub(super) fn requeue(txn: &QueueTxn<'_>, head: &Head) -> JobResult<()> {
    txn.keys_to_retake(head)
        .and(txn.is_pruned(head.seq))
        .and(txn.key_conflict(head))
        .and(only_if(head.flags.is_ordered(), || txn.would_follow(head)))
}

/// Reads what a settlement needs.
pub(super) fn settlement(txn: &QueueTxn<'_>, settlement: &Settlement) -> JobResult<()> {
    let Some(head) = txn.find_task(&settlement.delivery.lease.task_id)? else { return Ok(()) };
    if let Transition::Succeeded { .. } = settlement.transition { ends(txn, &head) } else { changes(txn, &head) }
}

pub(super) fn only_if<T>(is_needed: bool, read: impl FnOnce() -> JobResult<T>) -> JobResult<()> {
    if is_needed { read().map(drop) } else { Ok(()) }
}
