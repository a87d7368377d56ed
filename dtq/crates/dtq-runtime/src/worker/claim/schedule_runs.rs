//! Starts the runs of schedules that are due, and computes the next run.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Display;
use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::{failpoint, join_boxed, lock};
use dtq_core::schedule::{Periods, Recurrence, RecurrenceError, first_run, last_run, runs_between};
use dtq_core::store::{
    ActionRequest, BATCH, BATCH_BYTES, DueSchedule, RunOutcome, SCHEDULES_PER_CLAIM, ScheduleRun, Store, StoreError,
};
use dtq_core::types::{MissedRunPolicy, Period, QueueName, ScheduleId, Status, StepKind, TaskId, Timestamp};

use crate::client::current_options::CurrentOptions;
use crate::client::requested_runs::migrate_progress;
use crate::registry::Registry;

/// How many unfinished steps of the previous run are checked when a run is skipped.
const MAX_CHECKED_STEPS: usize = 1024;

/// The maximum number of missed runs to count, which limits the cost after a long outage.
const MAX_COUNTED_RUNS: usize = 10_000;

/// What a worker remembers about schedules between its claims.
#[derive(Default)]
pub(crate) struct RunState {
    /// Schedules whose last run failed to start. The failure is logged once.
    failed: Mutex<HashSet<ScheduleId>>,
    /// For each queue, the first and the latest time of a series of claims that were full of due schedules.
    backlogs: Mutex<HashMap<QueueName, (Timestamp, Timestamp)>>,
}

impl RunState {
    /// Records a claim with `count` due schedules, and returns since when the worker has been starting the runs of that
    /// queue. A run is not missed just because it has waited for those of other schedules.
    fn busy_since(&self, queue: &QueueName, count: usize, now: Timestamp) -> Timestamp {
        let mut backlogs = lock(&self.backlogs);
        let since = match backlogs.get(queue) {
            Some(&(first, latest)) if now.since(latest) <= MissedRunPolicy::GRACE_PERIOD => first.min(now),
            _ => now,
        };
        if count == SCHEDULES_PER_CLAIM {
            backlogs.insert(queue.clone(), (since, now));
        }
        since
    }
}

/// Starts the due runs of the schedules that a claim has returned, and logs failures. A later claim of any worker
/// returns those schedules again.
pub(crate) async fn start(store: &dyn Store, registry: Option<&Registry>, all: &[DueSchedule], state: &RunState) {
    let mut ready = Vec::new();
    for mut due in with_current_options(store, registry, all.to_vec()).await {
        match migrate_progress(store, &mut due.schedule).await {
            Ok(None) => ready.push(due),
            Ok(Some(_)) => {}
            Err(error) => log_failure(&due, &error, state),
        }
    }
    let Some(DueSchedule { schedule, now }) = ready.first() else { return };
    let queue = schedule.spec.id.queue();
    let busy_since = state.busy_since(queue, all.len(), *now);
    let mut batches: Vec<Vec<(&DueSchedule, ScheduleRun)>> = Vec::new();
    for due in &ready {
        match (compute(due, busy_since), batches.last_mut()) {
            (Ok(run), Some(batch)) if fits(batch, &run) => batch.push((due, run)),
            (Ok(run), _) => batches.push(vec![(due, run)]),
            // This worker may be older than the worker that declared the schedule, or lack the `time-zones` feature.
            (Err(error), _) => log_failure(due, &error, state),
        }
    }
    while let Some(batch) = batches.pop() {
        failpoint::reach("run_schedules", "before");
        let runs = batch.iter().map(|(_, run)| run.clone()).collect();
        match store.run_schedules(queue, runs).await {
            Ok(outcomes) => {
                let mut follow_ups = Vec::new();
                for ((due, run), outcome) in batch.iter().zip(outcomes) {
                    lock(&state.failed).remove(&run.id);
                    follow_ups.push(follow_up(store, due, run.missed, outcome));
                }
                join_boxed(follow_ups).await;
            }
            // One schedule that the store rejects must not stop the others.
            Err(error) if batch.len() > 1 && !error.is_transient() => {
                batches.extend(batch.into_iter().map(|one| vec![one]));
            }
            Err(error) => batch.iter().for_each(|(due, _)| log_failure(due, &error, state)),
        }
    }
}

/// Gives schedules the options that their tasks have in this worker, or else in the worker that started last.
async fn with_current_options(
    store: &dyn Store,
    registry: Option<&Registry>,
    mut all: Vec<DueSchedule>,
) -> Vec<DueSchedule> {
    let mut by_task = HashMap::new();
    for spec in all.iter_mut().map(|due| &mut due.schedule.spec) {
        if spec.own_options.is_some() && !by_task.contains_key(&spec.task) {
            let current = match registry.and_then(|registry| registry.get(&spec.task)) {
                Some(task) => Some(CurrentOptions::of(&task.def)),
                // On a cluster, the outage of another node must not stop the runs. They then have the stored options.
                None => CurrentOptions::stored(store, &spec.task).await.unwrap_or_default(),
            };
            by_task.insert(spec.task.clone(), current);
        }
        if let Some(Some(current)) = by_task.get(&spec.task) {
            current.apply_to(spec);
        }
    }
    all
}

fn fits(batch: &[(&DueSchedule, ScheduleRun)], run: &ScheduleRun) -> bool {
    let tasks = batch.iter().flat_map(|(_, other)| &other.tasks).chain(&run.tasks);
    tasks.clone().count() <= BATCH && tasks.map(|task| task.payload.len()).sum::<usize>() <= BATCH_BYTES
}

fn log_failure(due: &DueSchedule, error: &dyn Display, state: &RunState) {
    let id = &due.schedule.spec.id;
    let is_first_failure = lock(&state.failed).insert(id.clone());
    if is_first_failure {
        tracing::warn!(schedule = %id, error = error.to_string(), "scheduled run could not be started; retrying");
    }
}

async fn follow_up(store: &dyn Store, due: &DueSchedule, missed: u32, outcome: RunOutcome) {
    let id = &due.schedule.spec.id;
    if missed > 0 && outcome != RunOutcome::Stale {
        tracing::warn!(schedule = %id, missed, "scheduled runs missed: no worker could start them in time");
    }
    match outcome {
        RunOutcome::Applied(tasks) if !tasks.is_empty() => {
            tracing::debug!(schedule = %id, count = tasks.len(), "scheduled run started");
        }
        RunOutcome::Skipped => {
            tracing::warn!(schedule = %id, "scheduled run skipped: the previous run has not finished");
            if let Some(previous) = due.schedule.last_task_id.clone()
                && let Err(error) = retry_steps_now(store, previous).await
            {
                tracing::warn!(schedule = %id, %error, "the steps of the previous run could not be retried early");
            }
        }
        RunOutcome::Applied(_) | RunOutcome::Stale => {}
    }
}

/// Ends the backoff of a workflow's steps, and of those of its children. Their retries stand in for the run that was
/// skipped, so the schedule works again within one interval after an outage.
async fn retry_steps_now(store: &dyn Store, workflow: TaskId) -> Result<(), StoreError> {
    let mut seen = HashSet::new();
    let mut workflows = vec![workflow];
    while seen.len() < MAX_CHECKED_STEPS
        && let Some(workflow) = workflows.pop()
    {
        // A workflow is retrying during the backoff of an inline step.
        if store.get(&workflow).await?.is_some_and(|own| own.policy.workflow && own.status == Status::Retrying) {
            store.act(ActionRequest::run_now(workflow.queue().clone(), vec![workflow.clone()])).await?;
        }
        let steps = store.unfinished_steps(&workflow).await?.into_iter().map(|(_, id)| id);
        let budget = MAX_CHECKED_STEPS - seen.len();
        let steps: Vec<_> = steps.filter(|id| seen.insert(id.clone())).take(budget).collect();
        for steps in steps.chunks(BATCH) {
            let mut retrying: BTreeMap<QueueName, Vec<TaskId>> = BTreeMap::new();
            for step in join_boxed(steps.iter().map(|id| store.get(id)).collect::<Vec<_>>()).await {
                let Some(step) = step? else { continue };
                // A compensation or a final step does not stand in for a run, so an early retry would only waste an
                // attempt.
                if step.step_kind == Some(StepKind::Cleanup) {
                    continue;
                }
                if step.policy.workflow {
                    workflows.push(step.id);
                } else if step.status == Status::Retrying {
                    retrying.entry(step.id.queue().clone()).or_default().push(step.id);
                }
            }
            for (queue, ids) in retrying {
                store.act(ActionRequest::run_now(queue, ids)).await?;
            }
        }
    }
    Ok(())
}

/// Computes which runs of a schedule to start now, and its next run.
fn compute(due: &DueSchedule, busy_since: Timestamp) -> Result<ScheduleRun, RecurrenceError> {
    let DueSchedule { schedule, now } = due;
    let spec = &schedule.spec;
    let mut periods = Periods::of(schedule, *now)?;
    let mut run = ScheduleRun::new(schedule);
    if spec.keeps_every_run() {
        // The runs that do not fit into one transition stay due.
        let fitting = (BATCH_BYTES / spec.payload.len().max(1)).clamp(1, MissedRunPolicy::MAX_RUNS);
        for period in Vec::from_iter(periods.take_due().take(fitting)) {
            periods.record(period);
            run.tasks.push(spec.run(period, period.duration()));
            run.latest = Some(period.end);
        }
        run.next = periods.peek().map(|period| period.end);
    } else {
        poll(due, periods.recurrence(), busy_since, &mut run);
        // If the function gets a period later, it owes none from before.
        periods.skip_due();
    }
    Ok(ScheduleRun { progress: Some(periods.to_text()), ..run })
}

/// Merges the due runs of a poller into one.
fn poll(DueSchedule { schedule, now }: &DueSchedule, times: &Recurrence, busy_since: Timestamp, run: &mut ScheduleRun) {
    run.next = match schedule.next_run_at {
        Some(next) if next <= *now => Some(next),
        // The store returns a schedule before its next run if the clock was set back.
        Some(_) => first_run(times, *now, schedule.last_run_at),
        None => first_run(times, schedule.since.min(*now), schedule.last_run_at),
    };
    let Some(first) = run.next.filter(|first| first <= now) else { return };
    let count = runs_between(times, first.minus(Duration::from_millis(1)), *now).take(MAX_COUNTED_RUNS).count();
    let latest = last_run(times, *now);
    run.next = times.next_after(latest);
    if schedule.spec.missed != MissedRunPolicy::Skip || busy_since.since(latest) <= MissedRunPolicy::GRACE_PERIOD {
        run.tasks.push(schedule.spec.run(Period::EACH, run.next.unwrap_or(Timestamp::MAX).since(*now)));
        run.latest = Some(latest);
    }
    run.missed = count.saturating_sub(run.tasks.len()).try_into().unwrap_or(u32::MAX);
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dtq_core::build;
    use dtq_core::types::{OverlapPolicy, Policy, Priority, Schedule, ScheduleOrigin, ScheduleSpec, Timing};

    use super::*;

    const HOUR: i64 = 3_600_000;

    /// An hourly schedule with the next run at 01:00, `minutes` after midnight.
    fn hourly(missed: MissedRunPolicy, overlap: OverlapPolicy, minutes: i64) -> DueSchedule {
        let spec = build!(ScheduleSpec {
            id: "a".parse().unwrap(),
            timing: Timing::Cron { expression: "0 * * * *".into(), zone: "UTC".into() },
            missed,
            overlap,
            task: "a".into(),
            payload: Bytes::new(),
            period_argument: None,
            unique: None,
            priority: Priority::default(),
            group: None,
            on_failure: None,
            metadata: dtq_core::types::Metadata::new(),
            policy: Policy::DEFAULT,
            own_options: None,
        });
        let next = Some(Timestamp::from_millis(HOUR));
        let schedule = build!(Schedule {
            spec,
            origin: ScheduleOrigin::Client,
            revision: 3,
            paused: false,
            declared: true,
            since: Timestamp::default(),
            next_run_at: next,
            last_run_at: None,
            progress: None,
            edits: String::new(),
            last_task_id: None,
            recent_task_ids: Vec::new(),
            enqueued: 0,
            skipped: 0,
        });
        DueSchedule { schedule, now: Timestamp::from_millis(minutes * 60_000) }
    }

    fn computed(due: &DueSchedule) -> (usize, Option<i64>, Option<i64>) {
        let run = compute(due, due.now).unwrap();
        assert_eq!((run.revision, run.from), (due.schedule.revision, due.schedule.next_run_at));
        (run.tasks.len(), run.latest.map(|run| run.as_millis() / HOUR), run.next.map(|next| next.as_millis() / HOUR))
    }

    #[test]
    fn a_run_in_time_starts_one_task_with_every_policy() {
        for missed in [MissedRunPolicy::Skip, MissedRunPolicy::Once, MissedRunPolicy::All] {
            assert_eq!(computed(&hourly(missed, OverlapPolicy::Allow, 60)), (1, Some(1), Some(2)));
            assert_eq!(computed(&hourly(missed, OverlapPolicy::Allow, 61)), (1, Some(1), Some(2)));
        }
    }

    #[test]
    fn the_policy_decides_how_many_missed_runs_start() {
        // At 05:30.
        assert_eq!(computed(&hourly(MissedRunPolicy::Skip, OverlapPolicy::Allow, 330)), (0, None, Some(6)));
        assert_eq!(computed(&hourly(MissedRunPolicy::Once, OverlapPolicy::Allow, 330)), (1, Some(5), Some(6)));
        assert_eq!(computed(&hourly(MissedRunPolicy::All, OverlapPolicy::Allow, 330)), (5, Some(5), Some(6)));
        // At 05:00 the run of that time is not missed.
        assert_eq!(computed(&hourly(MissedRunPolicy::Skip, OverlapPolicy::Allow, 300)), (1, Some(5), Some(6)));
        let year = 365 * 24 * 60;
        assert_eq!(computed(&hourly(MissedRunPolicy::All, OverlapPolicy::Allow, year)).0, MissedRunPolicy::MAX_RUNS);
    }

    #[test]
    fn periods_continue_from_what_an_earlier_format_has_covered() {
        let minutes = |covered_minutes: Option<i64>| {
            let mut due = hourly(MissedRunPolicy::Once, OverlapPolicy::Skip, 200);
            (due.schedule.spec.payload, due.schedule.spec.period_argument) = ("{}".into(), Some("hour".into()));
            due.schedule.progress = covered_minutes.map(|minutes| Timestamp::from_millis(minutes * 60_000).to_string());
            let tasks = compute(&due, due.now).unwrap().tasks.into_iter();
            let periods = tasks.map(|task| Period::in_payload(&task.payload, "hour").unwrap());
            Vec::from_iter(periods.map(|one| [one.start, one.end].map(|time| time.as_millis() / 60_000)))
        };
        assert_eq!(minutes(None), [[0, 60], [60, 120], [120, 180]]);
        // After a run by hand.
        assert_eq!(minutes(Some(90)), [[90, 120], [120, 180]]);
        assert!(minutes(Some(190)).is_empty());
    }

    #[test]
    fn a_schedule_that_an_earlier_format_has_paused_owes_each_period() {
        let mut due = hourly(MissedRunPolicy::All, OverlapPolicy::Skip, 200);
        (due.schedule.since, due.schedule.progress) = (due.now, Some(Timestamp::from_millis(HOUR).to_string()));
        assert_eq!(computed(&due), (2, Some(3), Some(4)));
    }

    #[test]
    fn unreadable_times_stop_a_schedule_only_until_the_next_edit() {
        let mut due = hourly(MissedRunPolicy::All, OverlapPolicy::Skip, 60);
        due.schedule.edits = r#"5 {"cron":{"expression":"0 * * * *","zone":"Mars/Base"}}"#.into();
        assert_eq!(computed(&due), (1, Some(1), Some(2)));
    }

    #[test]
    fn a_run_is_missed_in_an_outage_but_not_behind_other_schedules() {
        let tasks_of_claims = |count, minutes: [i64; 4]| {
            let state = RunState::default();
            minutes.map(|minute| {
                let due = hourly(MissedRunPolicy::Skip, OverlapPolicy::Allow, minute);
                compute(&due, state.busy_since(due.schedule.spec.id.queue(), count, due.now)).unwrap().tasks.len()
            })
        };
        assert_eq!(tasks_of_claims(SCHEDULES_PER_CLAIM, [60, 61, 62, 63]), [1, 1, 1, 1]);
        assert_eq!(tasks_of_claims(SCHEDULES_PER_CLAIM, [60, 61, 63, 64]), [1, 1, 0, 0]);
        assert_eq!(tasks_of_claims(1, [60, 61, 62, 63]), [1, 1, 0, 0]);
    }

    #[test]
    fn large_runs_start_in_several_transitions() {
        let mut due = hourly(MissedRunPolicy::All, OverlapPolicy::Allow, 330);
        due.schedule.spec.payload = vec![0; BATCH_BYTES / 2].into();
        assert_eq!(computed(&due), (2, Some(2), Some(3)));
        let run = compute(&due, due.now).unwrap();
        assert!(fits(&[], &run) && !fits(&[(&due, run.clone())], &run));
    }

    #[test]
    fn a_task_with_the_default_retention_is_kept_until_the_next_run() {
        let hours_kept = |expression: &str, retention| {
            let mut due = hourly(MissedRunPolicy::Once, OverlapPolicy::Allow, 60);
            due.schedule.spec.timing = Timing::Cron { expression: expression.into(), zone: "UTC".into() };
            due.schedule.spec.policy.retention = retention;
            compute(&due, due.now).unwrap().tasks[0].policy.retention.as_secs() / 3600
        };
        let by_default = |expression| hours_kept(expression, Policy::DEFAULT.retention);
        assert_eq!(["* * * * *", "0 1 * * *", "0 1 1 * *"].map(by_default), [1, 24, 7 * 24]);
        assert_eq!(hours_kept("0 1 * * *", Duration::ZERO), 0);
    }

    /// Returns the minute of the next run after the clock was set back to `minute`. The latest run was at 05:00.
    fn next_after_clock_change(timing: &Timing, minute: i64) -> i64 {
        let mut due = hourly(MissedRunPolicy::All, OverlapPolicy::Allow, minute);
        let last = Timestamp::from_millis(5 * HOUR);
        due.schedule.spec.timing = timing.clone();
        due.schedule.last_run_at = Some(last);
        due.schedule.next_run_at = Recurrence::from_timing(timing).unwrap().next_after(last);

        let run = compute(&due, due.now).unwrap();
        assert_eq!((run.tasks.len(), run.missed), (0, 0));
        run.next.unwrap().as_millis() / 60_000
    }

    #[test]
    fn a_small_clock_change_repeats_no_run_and_a_large_one_stops_no_schedule() {
        let cron = |expression: &str| Timing::Cron { expression: expression.into(), zone: "UTC".into() };
        let next_runs =
            |timing: Timing| [300, 299, 295, 294, 240, 120].map(|minute| next_after_clock_change(&timing, minute));
        assert_eq!(next_runs(cron("* * * * *")), [301, 301, 301, 295, 241, 121]);
        assert_eq!(next_runs(cron("0 * * * *")), [360, 360, 360, 360, 360, 180]);
        assert_eq!(next_runs(cron("0 5 * * *")), [29 * 60; 6]);
        assert_eq!(next_runs(Timing::Every(Duration::from_secs(60))), [301, 301, 296, 295, 241, 121]);
    }

    #[test]
    fn the_first_run_is_after_the_creation() {
        let mut fresh = hourly(MissedRunPolicy::All, OverlapPolicy::Allow, 60);
        fresh.schedule.next_run_at = None;
        fresh.schedule.since = Timestamp::from_millis(HOUR);
        assert_eq!(computed(&fresh), (0, None, Some(2)));
    }
}
