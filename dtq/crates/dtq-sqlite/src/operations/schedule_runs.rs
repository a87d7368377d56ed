//! Finds due schedules, and starts their runs.

use dtq_core::store::{
    DueSchedule, EnqueueOutcome, RECENT_TASKS, RunOutcome, SCHEDULE_VISIBILITY_TIMEOUT, SCHEDULES_PER_CLAIM,
    ScheduleRun, UNDECLARED_RETENTION,
};
use dtq_core::types::{AuditAction, OverlapPolicy, QueueName, Status, TaskId, Timestamp};
use rusqlite::params;

use super::enqueue;
use crate::errors::JobResult;
use crate::task_format::{Head, LocalId, TaskFlags, millis};
use crate::transaction::{QueueTxn, Txn};

/// Returns the schedules to check now. Each is hidden from other claims for a while, so that one worker at a time
/// processes it.
pub(super) fn due(txn: &mut QueueTxn<'_>, queue: &QueueName) -> JobResult<Vec<DueSchedule>> {
    let now = txn.now.as_millis();
    if txn.queue.state.schedules_at.is_none_or(|schedules_at| schedules_at > now) {
        return Ok(Vec::new());
    }
    let mut due_schedules = Vec::new();
    for mut stored in txn.due_schedules(i64::try_from(SCHEDULES_PER_CLAIM).unwrap_or(i64::MAX))? {
        if stored.in_code && !stored.declared(txn.now) {
            if stored.undeclared_at.is_some() {
                txn.delete_schedule(&stored)?;
                continue;
            }
            stored.undeclared_at = Some(now);
            stored.check_at = Some(now.saturating_add(millis(UNDECLARED_RETENTION)));
        } else {
            due_schedules
                .extend(stored.schedule(queue, txn.now).map(|schedule| DueSchedule { schedule, now: txn.now }));
            stored.planned_at = now;
            stored.check_at = Some(now.saturating_add(millis(SCHEDULE_VISIBILITY_TIMEOUT)));
        }
        txn.save_schedule(&stored)?;
    }
    txn.update_next_check()?;
    Ok(due_schedules)
}

/// Enqueues the tasks of due runs, unless the schedule has changed since the runs were computed.
pub(super) fn run_schedule(txn: &mut Txn<'_>, run: &ScheduleRun) -> JobResult<RunOutcome> {
    let Some(mut queue_txn) = txn.queue(run.id.queue())? else { return Ok(RunOutcome::Stale) };
    let Some(mut stored) = queue_txn.stored_schedule(run.id.name())? else { return Ok(RunOutcome::Stale) };
    let is_inactive = queue_txn.queue.paused || stored.paused || stored.undeclared_at.is_some();
    let is_unchanged = stored.revision == i64::try_from(run.revision).unwrap_or(i64::MAX)
        && stored.next_at == run.from.map(Timestamp::as_millis);
    if !is_unchanged || (is_inactive && run.requested_by.is_none()) {
        return Ok(RunOutcome::Stale);
    }

    let mut previous = match &stored.last_task {
        Some(id) => unfinished(&queue_txn, id)?,
        None => None,
    };
    let supersedes = run.tasks.first().is_some_and(|task| task.schedule.is_some() && task.ordered.is_none());
    // The new run replaces a retrying one, which therefore does not count as an overlap.
    let retrying =
        previous.take_if(|head| supersedes && head.status == Status::Retrying && head.yields_to_later_runs());
    // While a limit keeps the previous run from starting, further runs would only queue up behind it.
    let would_pile_up = match &previous {
        Some(head) if supersedes && head.status == Status::Queued && head.yields_to_later_runs() => {
            // A task from before the schedule was last changed or resumed does not count.
            head.enqueued_at.as_millis() >= stored.since && queue_txn.is_throttled(head)?
        }
        _ => false,
    };
    let would_overlap = previous.is_some() && run.overlap == OverlapPolicy::Skip;
    let mut enqueued_ids = Vec::new();
    if run.requested_by.is_some() || !(would_overlap || would_pile_up) {
        for task in &run.tasks {
            if let EnqueueOutcome::New(id) = enqueue::within_depth(&mut queue_txn, task, None)? {
                if task.ordered.is_some() {
                    queue_txn.place_run(LocalId::of(&id).seq, task, run.is_backfill)?;
                }
                enqueued_ids.push(id);
            }
        }
    }
    let skipped = enqueued_ids.len() < run.tasks.len();
    stored.skipped += i64::from(run.missed);
    if run.progress.is_some() {
        (stored.progress, stored.edits) = (run.progress.clone(), None);
    }
    if skipped {
        stored.skipped += 1;
    } else {
        if let (Some(retrying), Some(id)) = (retrying, enqueued_ids.first()) {
            continue_attempts(&queue_txn, &retrying, id)?;
            supersede_run(&mut queue_txn, &retrying, id, retrying.settled)?;
        }
        stored.enqueued += i64::try_from(enqueued_ids.len()).unwrap_or(i64::MAX);
        stored.last_task = enqueued_ids.last().filter(|_| !run.is_backfill).cloned().or(stored.last_task);
        stored.last_at = run.latest.map(Timestamp::as_millis).or(stored.last_at);
        stored.recent_tasks.splice(..0, enqueued_ids.iter().rev().cloned());
        stored.recent_tasks.truncate(RECENT_TASKS);
    }

    match &run.requested_by {
        Some(by) => {
            // A worker may be computing a run from the earlier progress.
            stored.revision += 1;
            queue_txn.audit(AuditAction::RunSchedule, &run.id.to_string(), enqueued_ids.len(), by)?;
        }
        None => {
            stored.next_at = run.next.map(Timestamp::as_millis);
            stored.check_at = stored.next_at;
        }
    }
    queue_txn.save_schedule(&stored)?;
    Ok(if skipped { RunOutcome::Skipped } else { RunOutcome::Applied(enqueued_ids) })
}

fn unfinished(txn: &QueueTxn<'_>, id: &TaskId) -> JobResult<Option<Head>> {
    Ok(txn.find_task(id)?.filter(|head| !head.status.is_terminal()))
}

/// Lets a new run continue the attempt numbers of a retrying one, so that the backoff keeps growing during an outage.
fn continue_attempts(txn: &QueueTxn<'_>, retrying: &Head, new: &TaskId) -> JobResult<()> {
    let Some(new) = txn.find_task(new)? else { return Ok(()) };
    let sql = "UPDATE tasks SET attempt = ?2 WHERE seq = ?1";
    txn.conn.execute(sql, params![new.seq, retrying.attempt.saturating_add(1)])?;
    txn.allow_attempts(&new, retrying.attempt, Some(1))
}

/// Returns the later run of a task's schedule that supersedes the task's retries, if there is one.
pub(super) fn later_run(txn: &QueueTxn<'_>, head: &Head) -> JobResult<Option<TaskId>> {
    if !head.yields_to_later_runs() {
        return Ok(None);
    }
    let sql = "SELECT coalesce(schedule, '') FROM tasks WHERE seq = ?1";
    let name: String = txn.conn.query_one(sql, [head.seq], |row| row.get(0))?;
    Ok(txn.stored_schedule(&name)?.and_then(|stored| stored.last_task).filter(|id| LocalId::of(id) != head.id()))
}

/// Ends a run that has failed, because a later one replaces its retries.
pub(super) fn supersede_run(txn: &mut QueueTxn<'_>, head: &Head, later: &TaskId, settled: i64) -> JobResult<Status> {
    if let Some(later) = unfinished(txn, later)? {
        txn.mark_failing(head, &later)?;
    }
    let head = Head { flags: head.flags | TaskFlags::HAS_FAILURES, ..head.clone() };
    txn.finish_as_superseded(&head, later, settled)
}
