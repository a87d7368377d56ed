//! A schedule keeps its rhythm.

use std::collections::BTreeMap;

use dtq::Recurrence;
use dtq::types::schedule::{MissedRunPolicy, Schedule, ScheduleId};
use dtq::types::{Status, TaskId, TaskSummary, Timestamp};

use super::Promise;
use crate::ledger::Ledger;

/// Follows the schedules from one inspection to the next.
#[derive(Default)]
pub(crate) struct ScheduleMonitor {
    previous: Vec<Schedule>,
    /// The schedule and the revision of each task that was seen as a latest run.
    runs: BTreeMap<TaskId, (ScheduleId, u64)>,
}

impl ScheduleMonitor {
    /// `before` and `after` are the tasks at the previous inspection and at this one.
    pub(crate) fn check(
        &mut self,
        ledger: &mut Ledger,
        schedules: Vec<Schedule>,
        before: &[TaskSummary],
        after: &[TaskSummary],
    ) {
        for schedule in &schedules {
            if let Some(run) = self.previous.iter().find_map(|earlier| dropped_run(earlier, schedule)) {
                ledger.report(Promise::EditsKeepTheNextRun, format!("{} has lost its run at {run}", schedule.spec.id));
            }
        }
        for schedule in schedules.iter().filter(|schedule| !schedule.spec.keeps_every_run()) {
            let version = (schedule.spec.id.clone(), schedule.revision);
            let is_same = |earlier: &&Schedule| earlier.spec.id == version.0 && earlier.revision == version.1;
            let Some(earlier) = self.previous.iter().find(is_same) else { continue };
            if schedule.last_task_id != earlier.last_task_id {
                self.runs.extend(schedule.last_task_id.clone().map(|id| (id, version.clone())));
            }
            // With `missed = "skip"`, the count also includes runs that came too late.
            let has_skipped = schedule.spec.missed == MissedRunPolicy::Once && schedule.skipped > earlier.skipped;
            let is_retrying_run = |task: &&TaskSummary| {
                task.status == Status::Retrying
                    && !task.policy.workflow
                    && task.requeues == 0
                    && self.runs.get(&task.id) == Some(&version)
            };
            for task in after.iter().filter(is_retrying_run) {
                if schedule.last_task_id.as_ref() != Some(&task.id) {
                    ledger.report(Promise::RetriesDoNotPileUp, format!("{} retries after a later run", task.id));
                } else if has_skipped && before.contains(task) {
                    ledger.report(Promise::RetriesBlockNoRun, format!("a run was skipped while {} waited", task.id));
                }
            }
        }
        self.previous = schedules;
    }
}

/// Returns the next run of the `earlier` state of a schedule, if the `later` one has passed it without counting it.
fn dropped_run(earlier: &Schedule, later: &Schedule) -> Option<Timestamp> {
    let next_run = |schedule: &Schedule| {
        let recurrence = Recurrence::from_timing(&schedule.spec.timing).unwrap();
        schedule.next_run_at.or_else(|| recurrence.next_after(schedule.since))
    };
    let is_same =
        (&earlier.spec.id, &earlier.spec.timing, earlier.origin) == (&later.spec.id, &later.spec.timing, later.origin);
    let has_counted = (earlier.enqueued, earlier.skipped) != (later.enqueued, later.skipped);
    if !is_same || earlier.spec == later.spec || earlier.paused || has_counted {
        return None;
    }
    next_run(earlier).filter(|run| next_run(later) > Some(*run))
}
