//! `act`: manual actions on many tasks in one transition.

use std::time::Duration;

use dtq_core::build;
use dtq_core::internal::canonical;
use dtq_core::store::{ActionOutcome, ActionRequest, HistoryEntry, RequeueFrom, RequeueMode, Target, TaskAction};
use dtq_core::types::{AuditAction, ErrorKind, EventKind, Failure, Policy, Status, Timestamp};
use rusqlite::{named_params, params};

use super::cancellations;
use super::change::{change_task, refusal_of_change};
use super::claim::promote_task;
use super::transitions::TaskEnd;
use crate::errors::JobResult;
use crate::task_format::{DISCARDED, Head, OPEN, RESUMED, TaskFlags, status_code};
use crate::transaction::{QueueTxn, Shared, Txn, View};

/// The reply for one task, and whether the task changed.
pub(super) struct Reply {
    outcome: ActionOutcome,
    has_changed: bool,
}

/// Applies the action to the targets in order and writes one audit entry.
pub(super) fn act(txn: &mut Txn<'_>, request: &ActionRequest, targets: &[Target]) -> JobResult<Vec<ActionOutcome>> {
    let Some(mut queue_txn) = txn.queue(&request.queue)? else {
        return Ok(vec![ActionOutcome::NotFound; targets.len()]);
    };
    let replies =
        targets.iter().map(|target| act_on_task(&mut queue_txn, request, target)).collect::<JobResult<Vec<_>>>()?;
    let changed_tasks = replies.iter().filter(|reply| reply.has_changed).count();
    let discarded = replies.iter().filter(|reply| discards(&reply.outcome)).count();
    for (action, count) in [(AuditAction::Discard, discarded), (request.action.audited_as(), changed_tasks)] {
        // An action without an actor is not audited.
        if count > 0 && !request.actor.name.is_empty() {
            queue_txn.audit(action, &request.description, count, &request.actor)?;
        }
    }
    Ok(replies.into_iter().map(|reply| reply.outcome).collect())
}

/// Returns the outcome that the action would have for each target alone.
pub(super) fn dry_run(view: &View<'_>, shared: &Shared, request: &ActionRequest) -> JobResult<Vec<ActionOutcome>> {
    let outcomes = view.inspect(shared, &request.queue, |txn| {
        let outcome = |target: &Target| {
            let Some(head) = txn.find_task(&target.id)? else { return Ok(ActionOutcome::NotFound) };
            Ok(refusal(txn, &head, &request.action, target)?.unwrap_or(ActionOutcome::Done))
        };
        request.targets.iter().map(outcome).collect()
    })?;
    Ok(outcomes.unwrap_or_else(|| vec![ActionOutcome::NotFound; request.targets.len()]))
}

/// Returns true if a requeue discards a dead letter instead.
fn discards(outcome: &ActionOutcome) -> bool {
    matches!(outcome, ActionOutcome::Superseded { discarded: true, .. })
}

fn act_on_task(txn: &mut QueueTxn<'_>, request: &ActionRequest, target: &Target) -> JobResult<Reply> {
    let Some(mut head) = txn.find_task(&target.id)? else {
        return Ok(Reply { outcome: ActionOutcome::NotFound, has_changed: false });
    };
    if let Some(refusal) = refusal(txn, &head, &request.action, target)? {
        if discards(&refusal) {
            discard(txn, &head)?;
        }
        return Ok(Reply { outcome: refusal, has_changed: false });
    }

    // No later call revives a task that an operator has cancelled.
    if head.flags.is_dropped() && matches!(request.action, TaskAction::Cancel { .. } | TaskAction::PurgeBacklog { .. })
    {
        txn.clear_flags(head.seq, TaskFlags::DROPPED)?;
        head.flags.remove(TaskFlags::DROPPED);
    }

    let reason = &request.actor.reason;
    let force = matches!(request.action, TaskAction::Cancel { force: true, .. });
    match &request.action {
        TaskAction::Cancel { .. } => return cancel(txn, head, reason, force),
        TaskAction::PurgeBacklog { .. } => {
            // This deletes a task that ends now. A started workflow ends later, with the retention in its row.
            head.policy.retention = Duration::ZERO;
            return cancel(txn, head, reason, force);
        }
        TaskAction::RunNow if head.status == Status::Waiting => txn.wake(head.seq)?,
        TaskAction::RunNow => {
            if head.flags.is_started_workflow() {
                txn.append(head.seq, &HistoryEntry::RunNow)?;
            }
            promote_task(txn, &head)?;
        }
        TaskAction::Change(changes) => change_task(txn, head, changes)?,
        TaskAction::DropSignals(name) => {
            txn.append(head.seq, &name.clone().map_or(HistoryEntry::DropSignals, HistoryEntry::DropSignalsNamed))?;
            txn.wake(head.seq)?;
        }
        TaskAction::Requeue { payload, payload_hash, mode, .. } => {
            let hash = |payload| payload_hash.unwrap_or_else(|| canonical::payload_hash(payload));
            requeue(txn, &head, payload.as_deref().map(|payload| (payload, hash(payload))), *mode)?;
            if *mode == RequeueMode::Cancel
                && let Some(head) = txn.by_row(head.seq)?
            {
                cancel(txn, head, reason, force)?;
            }
        }
        TaskAction::Purge => purge(txn, &head)?,
        TaskAction::Discard => discard(txn, &head)?,
    }
    Ok(Reply { outcome: ActionOutcome::Done, has_changed: true })
}

/// Cancels an unfinished task, or requests the cancellation of a running task or a workflow. The record keeps the first
/// reason.
/// `force`: a workflow ends without compensation.
pub(super) fn cancel(txn: &mut QueueTxn<'_>, mut head: Head, reason: &str, force: bool) -> JobResult<Reply> {
    let reason = Failure::new(ErrorKind::Cancelled, reason);
    if head.status != Status::Running && !head.flags.is_started_workflow() {
        txn.finish(&head, &TaskEnd::by_store(&head, Status::Cancelled, Some(reason)))?;
        return Ok(Reply { outcome: ActionOutcome::Done, has_changed: true });
    }

    let is_first_request = head.cancel_reason.is_none();
    let reason = head.cancel_reason.get_or_insert(reason.message).clone();
    txn.conn.execute("UPDATE tasks SET cancel_reason = ?2 WHERE seq = ?1", params![head.seq, reason])?;
    if head.status == Status::Running {
        cancellations::add(txn, &head)?;
    }
    if !head.flags.is_started_workflow() {
        return Ok(Reply { outcome: ActionOutcome::Requested, has_changed: is_first_request });
    }

    if force {
        txn.set_flags(head.seq, TaskFlags::FORCED)?;
        head.flags.insert(TaskFlags::FORCED);
    }
    if force && head.status != Status::Running && !txn.has_steps(head.seq)? {
        // This needs no worker, so it also ends a workflow whose function no longer exists.
        txn.append(head.seq, &HistoryEntry::Cancel { reason: reason.clone(), force })?;
        txn.set_timer(&head, None)?;
        txn.clear_flags(head.seq, TaskFlags::SUSPENDED)?;
        txn.finish(
            &head,
            &TaskEnd::by_store(&head, Status::Cancelled, Some(Failure::new(ErrorKind::Cancelled, reason))),
        )?;
        return Ok(Reply { outcome: ActionOutcome::Done, has_changed: true });
    }

    // A workflow learns of the request from its history. It cancels its steps, and may compensate.
    if head.status.has_due_time() {
        promote_task(txn, &head)?;
    } else if head.status == Status::Running {
        txn.set_flags(head.seq, TaskFlags::INTERRUPTED)?;
    } else if is_first_request || force {
        // It is already queued. This gives it a key from `CANCELLED` on, which is claimed even while the queue is
        // paused.
        txn.make_ready(&head, head.attempt, head.settled, txn.now)?;
    }
    if is_first_request || force {
        txn.append(head.seq, &HistoryEntry::Cancel { reason, force })?;
        txn.wake(head.seq)?;
    }
    Ok(Reply { outcome: ActionOutcome::Requested, has_changed: is_first_request || force })
}

/// Returns why the action does not apply to this task, or `None` if it applies.
fn refusal(txn: &QueueTxn<'_>, head: &Head, action: &TaskAction, target: &Target) -> JobResult<Option<ActionOutcome>> {
    let invalid_status = Some(ActionOutcome::InvalidStatus(head.status));
    Ok(match action {
        TaskAction::Cancel { statuses, .. } | TaskAction::PurgeBacklog { statuses } => {
            let is_selected = statuses.is_empty() || statuses.contains(&head.status);
            if head.status.is_terminal() || !is_selected {
                invalid_status
            } else if matches!(action, TaskAction::Cancel { force: true, .. }) {
                None
            } else {
                head.protection()
            }
        }
        TaskAction::Change(changes) => refusal_of_change(head, changes, txn.now),
        TaskAction::DropSignals(name) => {
            if head.status.is_terminal() {
                invalid_status
            } else if name.is_some() && txn.has_unread_signals(head)? || txn.has_unreadable_signals(head)? {
                None
            } else {
                Some(ActionOutcome::NoUnreadableSignals)
            }
        }
        TaskAction::RunNow => match head.status {
            Status::Waiting if txn.has_unreadable_signals(head)? => None,
            // The next claim records the expiry.
            Status::Delayed | Status::Retrying if head.expired(txn.now) => {
                Some(ActionOutcome::InvalidStatus(Status::Expired))
            }
            Status::Delayed | Status::Retrying => None,
            _ => invalid_status,
        },
        TaskAction::Requeue { .. } | TaskAction::Purge | TaskAction::Discard => {
            if head.status.is_terminal() {
                refusal_of_finished(txn, head, action, target)?
            } else {
                invalid_status
            }
        }
    })
}

fn refusal_of_finished(
    txn: &QueueTxn<'_>,
    head: &Head,
    action: &TaskAction,
    target: &Target,
) -> JobResult<Option<ActionOutcome>> {
    if let Some(seen) = target.finished_at
        && finished_at(txn, head)? != seen
    {
        return Ok(Some(ActionOutcome::Changed));
    }
    // A purge and a discard apply to the same tasks as a requeue of dead letters.
    let from = if let TaskAction::Requeue { from, .. } = action { *from } else { RequeueFrom::DeadLetters };
    if !from.allows(head.status, head.discarded) {
        return Ok(Some(if head.discarded {
            ActionOutcome::Discarded
        } else {
            ActionOutcome::InvalidStatus(head.status)
        }));
    }
    let TaskAction::Requeue { mode, payload, .. } = action else { return Ok(None) };
    if mode.goes_forward()
        && let Some(by) = txn.later_call(head)?
    {
        let is_dead_letter = head.status == Status::DeadLettered && !head.discarded;
        let discarded = is_dead_letter && payload.is_none() && !head.flags.is_started_workflow();
        return Ok(Some(ActionOutcome::Superseded { by, discarded }));
    }
    if txn.is_pruned(head.seq)? {
        return Ok(Some(ActionOutcome::Pruned));
    }
    if head.flags.is_started_workflow() && txn.has_steps(head.seq)? {
        return Ok(Some(ActionOutcome::HasSteps));
    }
    let owner = txn.key_conflict(head)?;
    Ok(owner.map(|id| ActionOutcome::KeyConflict(id.in_queue(target.id.queue()))))
}

pub(super) fn finished_at(txn: &QueueTxn<'_>, head: &Head) -> JobResult<Timestamp> {
    let sql = "SELECT finished_at FROM tasks WHERE seq = ?1";
    txn.conn.query_one(sql, [head.seq], |row| row.get(0).map(Timestamp::from_millis))
}

/// Returns a finished task to the end of its priority level. The record of its attempts is kept. A new payload
/// comes with its hash.
pub(super) fn requeue(
    txn: &mut QueueTxn<'_>,
    head: &Head,
    payload: Option<(&[u8], u64)>,
    mode: RequeueMode,
) -> JobResult<()> {
    txn.uncount_record(head);
    txn.reassign_keys(head)?;
    let must_wait = head.flags.is_ordered() && txn.rejoin_order(head.seq)?;
    let sequence = txn.queue.next_sequence();
    let key = if head.flags.is_started_workflow() { RESUMED | sequence } else { head.last_place(sequence) };
    let key = if must_wait { key } else { txn.park_if_needed(head, key)? };
    let sql = "UPDATE tasks SET status = :queued, key = :key, settled = :open, attempt = 1, requeues = requeues + 1,
                   earlier = earlier + attempt, requeued_at = :now, started_at = :now, discarded_at = NULL,
                   cancel_reason = NULL, result = NULL, crashes = 0,
                   flags = flags & ~:cleared, wait_ms = NULL, ttl_from = NULL, ttl_ms = NULL
               WHERE seq = :seq";
    let now = txn.now.as_millis();
    let restart = mode == RequeueMode::Restart || head.status == Status::Succeeded;
    let committed = if restart { TaskFlags::COMMITTED } else { TaskFlags::empty() };
    let cleared = TaskFlags::OF_ATTEMPT
        | TaskFlags::ONLY_FOR_STEPS
        | TaskFlags::DROPPED
        | TaskFlags::FORCED
        | TaskFlags::INHERITS_PROTECTION
        | committed;
    let params = named_params! {
        ":seq": head.seq,
        ":queued": status_code(Status::Queued),
        ":key": key,
        ":open": OPEN,
        ":now": now,
        ":cleared": cleared.bits(),
    };
    txn.conn.execute(sql, params)?;
    if let Some((payload, hash)) = payload {
        txn.set_call(head.seq, payload, hash)?;
    }
    if restart || payload.is_some() {
        txn.drop_checkpoint(head)?;
    }
    if head.flags.is_step() {
        txn.check_step_at(head.seq, None)?;
    }
    uncount_dead_letter(txn, head);
    if head.flags.is_started_workflow() {
        txn.reopen_workflow(head.seq, restart, mode == RequeueMode::SkipFailed)?;
        txn.notify_resumptions();
    }
    txn.queue.count_transition(None, Status::Queued);
    txn.queue.event(EventKind::Requeued, 1, head.id());
    if must_wait {
        let requeued = Head {
            status: Status::Queued,
            key,
            attempt: 1,
            cancel_reason: None,
            flags: head.flags.difference(cleared),
            requeued_at: txn.now,
            ttl_from: None,
            policy: build!(Policy { ttl: None, ..head.policy }),
            ..head.clone()
        };
        txn.delay(&requeued, Status::Waiting, Timestamp::NEVER, None, OPEN)?;
    }
    Ok(())
}

/// Updates the number of dead letters for a finished task that may leave their list.
fn uncount_dead_letter(txn: &mut QueueTxn<'_>, head: &Head) {
    if head.status == Status::DeadLettered && !head.discarded {
        txn.queue.dead_letter_removed();
    }
}

pub(super) fn purge(txn: &mut QueueTxn<'_>, head: &Head) -> JobResult<()> {
    uncount_dead_letter(txn, head);
    if head.status == Status::DeadLettered && head.flags.holds_group() {
        txn.leave_order(head.seq)?;
    }
    txn.delete(head)
}

pub(super) fn discard(txn: &mut QueueTxn<'_>, head: &Head) -> JobResult<()> {
    uncount_dead_letter(txn, head);
    let sql = "UPDATE tasks SET status = ?2, discarded_at = ?3, key = max(dead_place, ?4) WHERE seq = ?1";
    let retention_end = finished_at(txn, head)?.plus(head.policy.retention).as_millis();
    txn.conn.execute(sql, params![head.seq, DISCARDED, txn.now.as_millis(), retention_end])?;
    if head.flags.is_ordered() { txn.leave_order(head.seq) } else { Ok(()) }
}
