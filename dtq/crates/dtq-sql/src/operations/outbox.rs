//! The rows of outboxes with their receipts, and the reports of relays.

use std::collections::HashSet;
use std::time::Duration;

use dtq_core::store::{
    OutboxRow, RECEIPT_RETENTION, RELEASED_RECEIPT_RETENTION, RelayOutcome, RowAction, SignalOutcome, WorkflowRef,
};
use dtq_core::types::{QueueName, TaskId, Timestamp};
use rusqlite::{OptionalExtension, params};

use super::task_keys::Kind;
use super::{enqueue, workflows};
use crate::engine::transaction::{QueueTxn, Txn};
use crate::errors::JobResult;
use crate::task_format::sql_limit;

/// Applies the rows that have no receipt.
pub(super) fn relay(txn: &mut Txn<'_>, queue: &QueueName, rows: &[OutboxRow]) -> JobResult<Vec<RelayOutcome>> {
    let mut refused = HashSet::new();
    let mut outcomes = Vec::with_capacity(rows.len());
    for OutboxRow { token, action, order_key } in rows {
        let must_wait = order_key.as_ref().is_some_and(|key| refused.contains(key));
        let outcome = relay_row(txn, queue, token, if must_wait { &RowAction::Unknown } else { action })?;
        refused.extend(order_key.as_ref().filter(|_| outcome.is_refusal()));
        outcomes.push(outcome);
    }
    Ok(outcomes)
}

fn relay_row(txn: &mut Txn<'_>, queue: &QueueName, token: &str, action: &RowAction) -> JobResult<RelayOutcome> {
    if let Some(age) = receipt_age(txn, token)? {
        return Ok(RelayOutcome::Repeated { age });
    }

    let outcome = match action {
        RowAction::Enqueue(task) => {
            RelayOutcome::Enqueue(enqueue::within_depth(&mut txn.queue_or_create(queue)?, task, None)?)
        }
        RowAction::Signal { workflow, name, value, age } => RelayOutcome::Signal(match find(txn, queue, workflow)? {
            Some(id) => workflows::signal(txn, &id, name, value, *age)?,
            None => SignalOutcome::NotFound,
        }),
        RowAction::Unknown => RelayOutcome::NotApplied,
    };
    if !outcome.is_refusal() {
        let sql = "INSERT OR REPLACE INTO receipts (token, at, expires_at) VALUES (?1, ?2, ?3)";
        let expires_at = txn.now.plus(RECEIPT_RETENTION);
        txn.conn.prepare_cached(sql)?.execute(params![token, txn.now.as_millis(), expires_at.as_millis()])?;
    }
    Ok(outcome)
}

fn receipt_age(txn: &Txn<'_>, token: &str) -> JobResult<Option<Duration>> {
    let values = params![token, txn.now.as_millis()];
    let sql = "SELECT at FROM receipts WHERE token = ?1 AND expires_at > ?2";
    let at =
        txn.conn.prepare_cached(sql)?.query_row(values, |row| row.get(0).map(Timestamp::from_millis)).optional()?;
    if at.is_some_and(|at| at > txn.now) {
        // The clock was set back.
        txn.conn.prepare_cached("UPDATE receipts SET at = ?2 WHERE token = ?1")?.execute(values)?;
    }
    Ok(at.map(|at| txn.now.since(at)))
}

fn find(txn: &mut Txn<'_>, queue: &QueueName, workflow: &WorkflowRef) -> JobResult<Option<TaskId>> {
    let (names, key) = match workflow {
        WorkflowRef::Id(id) => return Ok(Some(id.clone())),
        WorkflowRef::Key { names, key } => (names, key),
    };
    let Some(txn) = txn.queue(queue)? else { return Ok(None) };
    Ok(txn.holder_among(names, Kind::Idempotency, key)?.map(|(holder, _)| holder.task.in_queue(queue)))
}

pub(super) fn release_receipts(txn: &mut Txn<'_>, tokens: &[String]) -> JobResult<()> {
    let expires_at = txn.now.plus(RELEASED_RECEIPT_RETENTION).as_millis();
    let mut update = txn.conn.prepare_cached("UPDATE receipts SET expires_at = ?2 WHERE token = ?1")?;
    for token in tokens {
        update.execute(params![token, expires_at])?;
    }
    Ok(())
}

/// Deletes up to `count` expired receipts of any queue. Returns their number.
pub(super) fn delete_expired(txn: &QueueTxn<'_>, count: usize) -> JobResult<usize> {
    let sql = "DELETE FROM receipts WHERE token IN
               (SELECT token FROM receipts WHERE expires_at <= ?1 ORDER BY expires_at LIMIT ?2)";
    Ok(txn.prepare(sql)?.execute([txn.now.as_millis(), sql_limit(count)])?)
}

/// Returns the id of the store, which is `proposed` if it had none.
pub(super) fn identity(txn: &mut Txn<'_>, proposed: &str) -> JobResult<String> {
    txn.conn
        .prepare_cached("INSERT INTO identity SELECT ?1 WHERE NOT EXISTS (SELECT 1 FROM identity)")?
        .execute([proposed])?;
    Ok(txn.conn.prepare_cached("SELECT id FROM identity")?.query_row((), |row| row.get(0))?)
}
