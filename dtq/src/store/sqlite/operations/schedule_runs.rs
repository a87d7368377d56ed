//! Finds due schedules, and `run_schedule`.

use super::enqueue;
use super::schedules::StoredSchedule;
use crate::store::sqlite::engine::transaction::{Step, Txn};
use crate::store::sqlite::errors::{Fault, Outcome};
use crate::store::sqlite::task_format::millis;
use crate::store::{
    BATCH, DueSchedule, RunOutcome, SCHEDULE_VISIBILITY_TIMEOUT, ScheduleRun, UNDECLARED_RETENTION, schedule_text,
};
use crate::types::{AuditAction, OverlapPolicy, QueueName, Timestamp};

/// Returns the schedules to check now. Each is hidden from other claims for a while, so that one worker at a time
/// processes it.
pub(super) fn due(step: &mut Step<'_>, queue: &QueueName) -> Outcome<Vec<DueSchedule>> {
    let now = step.now.as_millis();
    if step.queue.schedules_at().is_none_or(|schedules_at| schedules_at > now) {
        return Ok(Vec::new());
    }
    let mut due_schedules = Vec::new();
    for mut stored in step.due_schedules(i64::try_from(BATCH).unwrap_or(i64::MAX))? {
        if stored.in_code && !stored.declared(step.now) {
            if stored.left_at.is_some() {
                step.delete_schedule(&stored)?;
                continue;
            }
            stored.left_at = Some(now);
            stored.look_at = Some(now.saturating_add(millis(UNDECLARED_RETENTION)));
        } else {
            match stored.schedule(queue, step.now) {
                Ok(schedule) => due_schedules.push(DueSchedule { schedule, now: step.now }),
                // A newer version wrote it. Its workers run the schedule, and this claim continues without it.
                Err(Fault::Data(problem)) => {
                    tracing::error!(%queue, problem, "schedule ignored: this version cannot read it");
                }
                Err(fault) => return Err(fault),
            }
            stored.look_at = Some(now.saturating_add(millis(SCHEDULE_VISIBILITY_TIMEOUT)));
        }
        step.save_schedule(&stored)?;
    }
    Ok(due_schedules)
}

/// Enqueues the tasks of due runs, unless the schedule has changed since the runs were computed.
pub(super) fn run_schedule(txn: &mut Txn<'_>, run: &ScheduleRun) -> Outcome<RunOutcome> {
    let Some(mut step) = txn.step(run.id.queue())? else { return Ok(RunOutcome::Stale) };
    let Some(mut stored) = step.stored_schedule(run.id.name())? else { return Ok(RunOutcome::Stale) };
    let asleep = step.queue.paused || stored.paused || stored.left_at.is_some();
    let stands = stored.revision == i64::try_from(run.revision).unwrap_or(i64::MAX)
        && stored.next_at == run.from.map(Timestamp::as_millis);
    if !stands || (asleep && run.requested_by.is_none()) {
        return Ok(RunOutcome::Stale);
    }
    let skipped =
        !run.tasks.is_empty() && run.requested_by.is_none() && skips(&stored, run) && last_unfinished(&step, &stored)?;
    stored.skipped += i64::from(run.missed);
    let mut made = Vec::new();
    if skipped {
        stored.skipped += 1;
    } else {
        for task in &run.tasks {
            made.push(enqueue::insert(&mut step, task)?);
        }
        stored.enqueued += i64::try_from(made.len()).unwrap_or(i64::MAX);
        stored.last_task = made.last().cloned().or(stored.last_task);
        stored.last_at = run.latest.map(Timestamp::as_millis).or(stored.last_at);
    }
    match &run.requested_by {
        // A requested run does not change the next run, which another worker may be computing.
        Some(by) => step.audit(AuditAction::RunSchedule, &run.id.to_string(), run.tasks.len(), by)?,
        None => {
            stored.next_at = run.next.map(Timestamp::as_millis);
            stored.look_at = stored.next_at;
        }
    }
    step.save_schedule(&stored)?;
    Ok(if skipped { RunOutcome::Skipped } else { RunOutcome::Applied(made) })
}

fn skips(stored: &StoredSchedule, run: &ScheduleRun) -> bool {
    let spec = schedule_text::read(run.id.clone(), &stored.spec, stored.payload.clone());
    spec.is_some_and(|spec| spec.overlap == OverlapPolicy::Skip)
}

/// Returns true if the task of the previous run is unfinished.
fn last_unfinished(step: &Step<'_>, stored: &StoredSchedule) -> Outcome<bool> {
    let Some(id) = &stored.last_task else { return Ok(false) };
    Ok(step.known(id)?.is_some_and(|head| !head.status.is_terminal()))
}
