//! `declare_schedules`, `change_schedule`: creates and changes schedules.

use super::schedules::StoredSchedule;
use crate::store::sqlite::engine::transaction::{Step, Txn};
use crate::store::sqlite::errors::Outcome;
use crate::store::sqlite::task_format::millis;
use crate::store::{
    DECLARATION_TTL, DeclareOutcome, DeclareReply, MAX_SCHEDULES, ScheduleAction, ScheduleDeclaration, ScheduleOutcome,
    ScheduleRequest, schedule_text,
};
use crate::types::ScheduleSpec;

/// Stores the schedules that a worker's code declares.
pub(super) fn declare(txn: &mut Txn<'_>, declaration: &ScheduleDeclaration) -> Outcome<DeclareReply> {
    let stamp = declaration.stamp.unwrap_or(txn.now);
    let declare = |spec: &ScheduleSpec| {
        let mut step = txn.step_or_new(spec.id.queue())?;
        declare_one(&mut step, spec, stamp.as_millis())
    };
    let outcomes = declaration.specs.iter().map(declare).collect::<Outcome<_>>()?;
    Ok(DeclareReply { stamp, outcomes })
}

fn declare_one(step: &mut Step<'_>, spec: &ScheduleSpec, stamp: i64) -> Outcome<DeclareOutcome> {
    let now = step.now;
    let known = step.stored_schedule(spec.id.name())?;
    let is_new = known.is_none();
    if is_new && full(step)? {
        return Ok(DeclareOutcome::Full);
    }
    let mut stored =
        known.unwrap_or_else(|| StoredSchedule { in_code: true, ..StoredSchedule::new(spec.id.name(), now) });
    if !stored.in_code {
        return Ok(DeclareOutcome::Taken);
    }
    let text = schedule_text::write(spec);
    let other = stored.spec != text || stored.payload != spec.payload;
    if !is_new && other && stamp <= stored.stamp && stored.declared(now) {
        return Ok(DeclareOutcome::Outdated);
    }
    if other {
        (stored.spec, stored.payload) = (text, spec.payload.clone());
        stored.restart(now);
    } else if stored.left_at.is_some() {
        // Runs since then were missed, as if no worker had been running.
        stored.look_at = (!stored.paused).then(|| stored.next_at.unwrap_or(now.as_millis()));
    }
    stored.left_at = None;
    stored.stamp = stored.stamp.max(stamp);
    stored.declared_until = stored.declared_until.max(now.as_millis() + millis(DECLARATION_TTL));
    step.save_schedule(&stored)?;
    Ok(DeclareOutcome::Stored)
}

/// Applies an action to a schedule.
pub(super) fn change(txn: &mut Txn<'_>, request: &ScheduleRequest) -> Outcome<ScheduleOutcome> {
    let ScheduleRequest { id, action, .. } = request;
    if let ScheduleAction::Add(spec) = action {
        return add(&mut txn.step_or_new(id.queue())?, spec, request);
    }
    let Some(mut step) = txn.step(id.queue())? else { return Ok(ScheduleOutcome::NotFound) };
    let Some(mut stored) = step.stored_schedule(id.name())? else { return Ok(ScheduleOutcome::NotFound) };
    let (now, in_code) = (step.now, stored.declared(step.now));
    match action {
        ScheduleAction::Change(_) | ScheduleAction::Remove if in_code => return Ok(ScheduleOutcome::InCode),
        ScheduleAction::Remove => {
            step.delete_schedule(&stored)?;
            return done(&mut step, request);
        }
        ScheduleAction::Change(spec) | ScheduleAction::Add(spec) => {
            if same(&stored, spec) {
                return Ok(ScheduleOutcome::Done);
            }
            (stored.in_code, stored.left_at) = (false, None);
            (stored.spec, stored.payload) = (schedule_text::write(spec), spec.payload.clone());
            stored.restart(now);
        }
        ScheduleAction::Pause if !stored.paused => {
            stored.paused = true;
            stored.revision += 1;
            // A suspended schedule keeps the time at which it is deleted.
            stored.look_at = stored.look_at.filter(|_| stored.left_at.is_some());
        }
        ScheduleAction::Resume if stored.paused => {
            stored.paused = false;
            if stored.left_at.is_none() {
                stored.restart(now);
            }
        }
        ScheduleAction::Pause | ScheduleAction::Resume => return Ok(ScheduleOutcome::Done),
    }
    step.save_schedule(&stored)?;
    done(&mut step, request)
}

/// Writes an audit entry for an action that changed something.
fn done(step: &mut Step<'_>, request: &ScheduleRequest) -> Outcome<ScheduleOutcome> {
    step.audit(request.action.audited(), &request.id.to_string(), 0, &request.by)?;
    Ok(ScheduleOutcome::Done)
}

fn add(step: &mut Step<'_>, spec: &ScheduleSpec, request: &ScheduleRequest) -> Outcome<ScheduleOutcome> {
    let id = &request.id;
    let known = step.stored_schedule(id.name())?;
    match &known {
        Some(stored) if !stored.in_code && same(stored, spec) => return Ok(ScheduleOutcome::Done),
        Some(stored) if !stored.in_code || stored.declared(step.now) => return Ok(ScheduleOutcome::Exists),
        None if full(step)? => return Ok(ScheduleOutcome::Full),
        _ => {}
    }
    let mut stored = StoredSchedule::new(id.name(), step.now);
    if let Some(known) = known {
        (stored.seq, stored.paused) = (known.seq, known.paused);
    }
    (stored.spec, stored.payload) = (schedule_text::write(spec), spec.payload.clone());
    stored.restart(step.now);
    step.save_schedule(&stored)?;
    done(step, request)
}

/// Returns true if a client created the schedule with the same definition.
fn same(stored: &StoredSchedule, spec: &ScheduleSpec) -> bool {
    !stored.in_code && stored.spec == schedule_text::write(spec) && stored.payload == spec.payload
}

fn full(step: &Step<'_>) -> Outcome<bool> {
    Ok(usize::try_from(step.count_schedules()?).unwrap_or(usize::MAX) >= MAX_SCHEDULES)
}
