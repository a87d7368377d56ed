//! Applies the rows of outboxes. A *receipt* records that the row with a token was applied, so that it is applied once.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use dtq_core::build;
use dtq_core::store::{
    EnqueueOutcome, OutboxRow, RECEIPT_RETENTION, RELEASED_RECEIPT_RETENTION, RelayOutcome, RowAction, SignalOutcome,
    SignalRequest, WorkflowRef,
};
use dtq_core::types::{NewTask, Policy, QueueName, Status, TaskId, Timestamp};
use rusqlite::params;

use super::latest_calls::LatestCall;
use super::task_keys::Kind;
use super::transitions::TaskEnd;
use super::{enqueue, workflows};
use crate::database::connection::Connection;
use crate::errors::JobResult;
use crate::transaction::{QueueTxn, Txn};

/// Applies the rows that have no receipt.
pub(super) fn relay(txn: &mut Txn<'_>, queue: &QueueName, rows: &[OutboxRow]) -> JobResult<Vec<RelayOutcome>> {
    let tasks: Vec<&NewTask> = rows
        .iter()
        .filter_map(|row| if let RowAction::Enqueue(task) = &row.action { Some(&**task) } else { None })
        .collect();
    enqueue::prepare(txn, tasks.iter().copied())?;

    if !tasks.is_empty() {
        txn.queue_or_create(queue)?.add_outbox_names(&tasks)?;
    }

    let mut refused = HashSet::new();
    let mut outcomes = Vec::with_capacity(rows.len());
    for OutboxRow { token, action, order_key } in rows {
        // A row must not overtake a refused one with the same order key. `Unknown` only checks its receipt.
        let must_wait = order_key.as_ref().is_some_and(|key| refused.contains(key));
        let outcome = relay_row(txn, queue, token, if must_wait { &RowAction::Unknown } else { action })?;
        if let Some(key) = order_key
            && outcome.is_refusal()
        {
            refused.insert(key);
        }
        outcomes.push(outcome);
    }
    Ok(outcomes)
}

fn relay_row(txn: &mut Txn<'_>, queue: &QueueName, token: &str, action: &RowAction) -> JobResult<RelayOutcome> {
    if let Some(age) = receipt_age(txn, token)? {
        return Ok(RelayOutcome::Repeated { age });
    }

    let outcome = match action {
        RowAction::Enqueue(task) => RelayOutcome::Enqueue(relay_task(&mut txn.queue_or_create(queue)?, task)?),
        RowAction::Signal { workflow, name, value, age } => RelayOutcome::Signal(match find(txn, queue, workflow)? {
            Some(id) => workflows::signal(txn, &id, name, value, *age)?,
            None => SignalOutcome::NotFound,
        }),
        RowAction::Unknown => RelayOutcome::NotApplied,
    };
    if !outcome.is_refusal() {
        add_receipt(txn, queue, token, RECEIPT_RETENTION)?;
    }
    Ok(outcome)
}

/// Enqueues the task of a row. The row is *outdated* if a newer call with its unique key has reached the store first. It
/// then repeats that call or is skipped, so that old arguments never replace newer ones.
fn relay_task(txn: &mut QueueTxn<'_>, task: &NewTask) -> JobResult<EnqueueOutcome> {
    let Some(mut newer) = txn.newer_call(task)? else { return add_task(txn, task) };
    if let Some(outcome) = enqueue::duplicate(txn, task)? {
        return Ok(outcome);
    }
    let Some(task) = with_newer_arguments(txn, task, &newer)? else {
        return Ok(EnqueueOutcome::Existing { id: newer.task, other_arguments: true });
    };
    let outcome = enqueue::within_depth(txn, &task, None)?;
    if !task.expires_on_arrival()
        && let EnqueueOutcome::New(id) | EnqueueOutcome::Existing { id, .. } = &outcome
    {
        newer.task = id.clone();
    }
    // The newer call remains the latest one.
    txn.write_latest_call(&task, &newer)?;
    expire_on_arrival(txn, &task, &outcome)?;
    Ok(outcome)
}

/// Returns the call that an outdated row makes instead of its own, or `None` if it is skipped.
fn with_newer_arguments(txn: &QueueTxn<'_>, row: &NewTask, newer: &LatestCall) -> JobResult<Option<NewTask>> {
    let own = if newer.has_arguments_of(row) { Some(row.clone()) } else { None };
    let Some(head) = txn.find_task(&newer.task)? else { return Ok(own) };
    let is_cancelled = head.status == Status::Cancelled || head.cancel_reason.is_some();
    // A workflow replaces its arguments when it continues as new.
    if is_cancelled || txn.is_pruned(head.seq)? || head.flags.has_continued() {
        return Ok(own);
    }
    let enqueue::StoredHandler { handler, payload, metadata } = enqueue::failure_handler_of(txn, &head)?;
    let Policy { timeout, max_crashes, dead_letter, .. } = head.policy;
    Ok(Some(build!(NewTask {
        payload,
        metadata,
        group: txn.lane_of(&head)?.group,
        on_failure: handler.and_then(|text| serde_json::from_str(&text).ok()).map(Arc::new),
        policy: build!(Policy { timeout, max_crashes, dead_letter, ..row.policy }),
        ..row.clone()
    })))
}

fn add_task(txn: &mut QueueTxn<'_>, task: &NewTask) -> JobResult<EnqueueOutcome> {
    let outcome = enqueue::within_depth(txn, task, None)?;
    expire_on_arrival(txn, task, &outcome)?;
    Ok(outcome)
}

/// Ends a new task if its time to live has ended in the outbox.
fn expire_on_arrival(txn: &mut QueueTxn<'_>, task: &NewTask, outcome: &EnqueueOutcome) -> JobResult<()> {
    if task.expires_on_arrival()
        && let EnqueueOutcome::New(id) = outcome
        && let Some(head) = txn.find_task(id)?
    {
        txn.finish(&head, &TaskEnd::by_store(&head, Status::Expired, None))?;
    }
    Ok(())
}

/// Sends a signal, unless an earlier copy of the call has done so.
pub(super) fn signal_once(txn: &mut Txn<'_>, signal: &SignalRequest) -> JobResult<SignalOutcome> {
    let token = format!("signal {} {}", signal.workflow, signal.id);
    if receipt_time(txn, &token)?.is_some() {
        return Ok(SignalOutcome::Stored);
    }
    let outcome = workflows::signal(txn, &signal.workflow, &signal.name, &signal.value, Duration::ZERO)?;
    if outcome == SignalOutcome::Stored {
        add_receipt(txn, signal.workflow.queue(), &token, RELEASED_RECEIPT_RETENTION)?;
    }
    Ok(outcome)
}

fn add_receipt(txn: &mut Txn<'_>, queue: &QueueName, token: &str, retention: Duration) -> JobResult<()> {
    let txn = txn.queue_or_create(queue)?;
    let sql = "INSERT INTO receipts (token, at, expires_at, queue) VALUES (?1, ?2, ?3, ?4)
               ON CONFLICT (token) DO UPDATE SET at = excluded.at, expires_at = excluded.expires_at";
    txn.conn.execute(sql, params![token, txn.now.as_millis(), txn.now.plus(retention).as_millis(), txn.queue.id])
}

fn receipt_time(txn: &Txn<'_>, token: &str) -> JobResult<Option<Timestamp>> {
    let sql = "SELECT at FROM receipts WHERE token = ?1 AND expires_at > ?2";
    txn.conn.query_optional(sql, params![token, txn.now.as_millis()], |row| row.get(0).map(Timestamp::from_millis))
}

fn receipt_age(txn: &Txn<'_>, token: &str) -> JobResult<Option<Duration>> {
    let at = receipt_time(txn, token)?;
    if at.is_some_and(|at| at > txn.now) {
        // The clock was set back.
        txn.conn.execute("UPDATE receipts SET at = ?2 WHERE token = ?1", params![token, txn.now.as_millis()])?;
    }
    Ok(at.map(|at| txn.now.since(at)))
}

fn find(txn: &mut Txn<'_>, queue: &QueueName, workflow: &WorkflowRef) -> JobResult<Option<TaskId>> {
    let (names, key) = match workflow {
        WorkflowRef::Id(id) => return Ok(Some(id.clone())),
        WorkflowRef::Key { names, key } => (names, key),
    };
    let Some(txn) = txn.queue(queue)? else { return Ok(None) };
    for kind in [Kind::Idempotency, Kind::Unique] {
        if let Some((owner, _)) = txn.owner_among(names, kind, key)? {
            return Ok(Some(owner.task.in_queue(queue)));
        }
    }
    // A successor must not take the signal that the running workflow waits for. `order.rs` explains the slash.
    let mut firsts = Vec::new();
    for name in names {
        firsts.extend(txn.first_in_order(&format!("{name}/"), key)?);
    }
    Ok(firsts.iter().min_by_key(|head| head.seq).map(|head| head.id().in_queue(queue)))
}

pub(super) fn release_receipts(txn: &mut Txn<'_>, tokens: &[String]) -> JobResult<()> {
    let expires_at = txn.now.plus(RELEASED_RECEIPT_RETENTION).as_millis();
    for token in tokens {
        txn.conn.execute("UPDATE receipts SET expires_at = ?2 WHERE token = ?1", params![token, expires_at])?;
    }
    Ok(())
}

/// Returns the id of the store, which is `proposed` if it had none.
pub(super) fn identity(conn: &Connection, proposed: Option<&str>) -> JobResult<Option<String>> {
    if let Some(id) = proposed {
        conn.execute("INSERT INTO identity (id) SELECT ?1 WHERE NOT EXISTS (SELECT 1 FROM identity)", [id])?;
    }
    conn.query_optional("SELECT id FROM identity", (), |row| row.get(0))
}
