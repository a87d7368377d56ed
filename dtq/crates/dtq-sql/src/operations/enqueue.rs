//! `enqueue`: stores new tasks.

use std::time::Duration;

use dtq_core::store::{EnqueueOutcome, HistoryEntry, QueueFull, Refusal};
use dtq_core::types::{Delay, EventKind, Failure, FailureHandler, NewTask, OnConflict, Status, TaskId, Timestamp};
use rusqlite::{Row, params};

use super::task_keys::Kind;
use crate::engine::transaction::{QueueTxn, Txn};
use crate::errors::JobResult;
use crate::task_format::{Head, LocalId, NewRow, metadata_at, millis, optional_text_at, place, stored_metadata};

/// Stores tasks of any number of queues.
pub(crate) fn run(txn: &mut Txn<'_>, tasks: &[NewTask]) -> JobResult<Vec<EnqueueOutcome>> {
    tasks.iter().map(|task| enqueue(&mut txn.queue_or_create(&task.queue)?, task)).collect()
}

/// Stores a task, unless another task has one of its keys or the queue is full.
fn enqueue(txn: &mut QueueTxn<'_>, task: &NewTask) -> JobResult<EnqueueOutcome> {
    within_depth(txn, task, txn.queue.max_depth)
}

/// Like [`enqueue`], with this depth limit instead of that of the queue.
pub(super) fn within_depth(
    txn: &mut QueueTxn<'_>,
    task: &NewTask,
    max_depth: Option<u32>,
) -> JobResult<EnqueueOutcome> {
    txn.sweep_expired()?;
    if task.has_keys()
        && let Some(reply) = task_of_key(txn, task)?
    {
        return Ok(reply);
    }
    let depth = txn.queue.depth();
    match max_depth {
        Some(limit) if depth >= limit.into() => {
            let full = QueueFull { queue: task.queue.clone(), depth, limit };
            Ok(EnqueueOutcome::Refused(Refusal::Full(full)))
        }
        _ => Ok(EnqueueOutcome::New(insert(txn, task)?)),
    }
}

/// Returns the reply for a task if another task has one of its keys.
pub(super) fn task_of_key(txn: &mut QueueTxn<'_>, task: &NewTask) -> JobResult<Option<EnqueueOutcome>> {
    if let Some(idempotency) = &task.idempotency
        && let Some((holder, Some(head))) = txn.holder_for(task, Kind::Idempotency, &idempotency.key)?
    {
        let id = holder.task.in_queue(&task.queue);
        let other_arguments = txn.differs(holder.task, &task.payload)?;
        return Ok(Some(if head.status.is_terminal() {
            EnqueueOutcome::Existing { id, other_arguments }
        } else {
            txn.join(&head, task)?;
            EnqueueOutcome::Refused(Refusal::InProgress { id, other_arguments })
        }));
    }

    let Some(unique) = &task.unique else { return Ok(None) };
    let Some((holder, head)) = txn.holder_for(task, Kind::Unique, &unique.key)? else {
        return Ok(None);
    };
    let head = head.filter(|head| !head.status.is_terminal());
    if head.is_none() && !holder.has_period() {
        return Ok(None);
    }

    if let (OnConflict::Skip, Some(head)) = (unique.on_conflict, &head) {
        txn.join(head, task)?;
    }

    // A workflow that has begun is like a running task.
    let waiting = head.filter(|head| head.status != Status::Running && !head.flags.is_workflow());
    // A workflow must get the result of exactly the call that it made.
    let changeable = waiting.filter(|head| task.step.is_none() && !head.flags.is_awaited() && !head.flags.is_ordered());
    let id = holder.task.in_queue(&task.queue);
    match (unique.on_conflict, changeable) {
        (OnConflict::Skip, _) => {}
        (rule @ (OnConflict::Replace | OnConflict::Reschedule | OnConflict::Debounce { .. }), Some(head)) => {
            merge(txn, head, task, rule)?;
        }
        _ => return Ok(Some(EnqueueOutcome::Refused(Refusal::Unique(id)))),
    }
    Ok(Some(EnqueueOutcome::Existing { id, other_arguments: txn.differs(holder.task, &task.payload)? }))
}

/// Merges a call into the waiting task that holds its unique key.
fn merge(txn: &mut QueueTxn<'_>, mut head: Head, call: &NewTask, rule: OnConflict) -> JobResult<()> {
    let is_queued = head.status == Status::Queued;
    // A task that would expire before it is due has no due time to keep.
    let would_expire = !is_queued && head.expires_at() == Some(Timestamp::from_millis(head.key));
    let replaces = rule != OnConflict::Reschedule;
    let reschedules = rule != OnConflict::Replace || would_expire;
    let latest = match rule {
        OnConflict::Debounce { max_wait, .. } => head.enqueued_at.plus(max_wait),
        _ => Timestamp::MAX,
    };
    let due = due(call.delay(), txn.now).map(|due| due.min(latest)).filter(|due| *due > txn.now);

    // The group changes last, because a parked task is found by its group.
    merge_lifetime(txn, &mut head, call)?;
    if reschedules && (due.is_some() || !is_queued) {
        let length = if due.is_some() { delay(call.delay()) } else { Some(Duration::ZERO) };
        txn.reschedule(&head, due.unwrap_or(txn.now), length)?;
    } else if !is_queued {
        txn.set_due(&head, Timestamp::from_millis(head.key))?;
    } else if replaces && has_other_group(txn, &head, call)? {
        txn.make_ready(&head, head.attempt, head.settled, txn.now)?;
    }
    if replaces {
        let sql = "UPDATE tasks SET payload = ?2, grp = ?3, meta = ?4 WHERE seq = ?1";
        txn.prepare(sql)?.execute(params![head.seq, &call.payload[..], call.group, stored_metadata(call)])?;
    }
    txn.assign_merged_key(head.id(), call)
}

/// Gives a task the time to live of a call, from the time of that call, and the longer of their retentions.
fn merge_lifetime(txn: &QueueTxn<'_>, head: &mut Head, call: &NewTask) -> JobResult<()> {
    let ttl_from = txn.now.minus(call.age);
    head.policy.ttl = call.policy.ttl;
    head.ttl_from = Some(ttl_from);
    head.policy.retention = head.policy.retention.max(call.policy.retention);
    let sql = "UPDATE tasks SET ttl_ms = ?2, ttl_from = ?3, retention_ms = ?4 WHERE seq = ?1";
    let values = params![head.seq, call.policy.ttl.map(millis), ttl_from.as_millis(), millis(head.policy.retention)];
    txn.prepare(sql)?.execute(values)?;
    Ok(())
}

/// Returns true if a task is in another group than a call.
pub(super) fn has_other_group(txn: &QueueTxn<'_>, head: &Head, call: &NewTask) -> JobResult<bool> {
    let sql = "SELECT 1 FROM tasks WHERE seq = ?1 AND grp IS NOT ?2";
    Ok(txn.prepare(sql)?.exists(params![head.seq, call.group])?)
}

/// Stores a task and its keys.
pub(super) fn insert(txn: &mut QueueTxn<'_>, task: &NewTask) -> JobResult<TaskId> {
    let sequence = txn.queue.next_sequence();
    // A task that expires before it is due is checked at its expiry.
    let ttl_from = txn.now.minus(task.age);
    let limit = task.policy.ttl.map(|ttl| ttl_from.plus(ttl));
    let due = due(task.delay(), txn.now).map(|due| limit.map_or(due, |limit| limit.min(due)));
    let (status, key) = if task.ordered.is_some() && txn.has_predecessor(task)? {
        (Status::Waiting, limit.map_or(Timestamp::NEVER, |limit| limit.min(Timestamp::NEVER)).as_millis())
    } else if let Some(due) = due {
        (Status::Delayed, due.as_millis())
    } else {
        (Status::Queued, place(task.priority, sequence))
    };

    let wait = due.and(delay(task.delay()));
    let seq = NewRow { task, queue: txn.queue.id, status, key, sequence, now: txn.now, wait }.insert(txn.conn)?;

    let id = LocalId { seq, priority: task.priority, enqueued_at: txn.now };
    if task.has_keys() {
        txn.assign_keys(id, task)?;
    }
    if task.ordered.is_some() {
        txn.join_order(seq, task)?;
    }
    txn.queue.count_transition(None, status);
    txn.queue.event(EventKind::Queued, 1, id);
    if status != Status::Queued {
        txn.queue.wakes.due_at(key);
    }
    Ok(id.in_queue(&task.queue))
}

/// Enqueues the task that handles the permanent failure of another one.
pub(super) fn insert_failure_handler(txn: &mut QueueTxn<'_>, failed: &Head, failure: &Failure) -> JobResult<()> {
    let read = |row: &Row<'_>| Ok((optional_text_at(row, 0)?, row.get::<_, Vec<u8>>(1)?, metadata_at(row, 2)?));
    let sql = "SELECT on_failure, payload, meta FROM tasks WHERE seq = ?1";
    let (handler, payload, metadata) = txn.prepare(sql)?.query_row([failed.seq], read)?;
    let id = failed.id().in_queue(&txn.queue.name);
    let Some(handler) = handler.and_then(|text| serde_json::from_str::<FailureHandler>(&text).ok()) else {
        tracing::error!(task_id = %id, "on_failure task not enqueued: its stored form is damaged");
        return Ok(());
    };

    let task = handler.task_for(&id, &payload, failure);
    let task = insert(txn, &NewTask { metadata, ..task })?;
    if failed.flags.is_started_workflow() {
        txn.append(failed.seq, &HistoryEntry::OnFailure { name: handler.task, task })?;
    }
    Ok(())
}

/// Returns the length of the delay, or `None` if the task waits for an instant.
fn delay(delay: Delay) -> Option<Duration> {
    match delay {
        Delay::None => Some(Duration::ZERO),
        Delay::After(delay) => Some(delay),
        Delay::At(_) => None,
    }
}

/// Returns the time at which the task becomes ready, or `None` for immediately.
fn due(delay: Delay, now: Timestamp) -> Option<Timestamp> {
    let due = match delay {
        Delay::None => return None,
        Delay::After(delay) => Timestamp::from_millis(now.as_millis().saturating_add(millis(delay))),
        Delay::At(at) => at,
    };
    (due > now).then_some(due)
}
