//! Runs of a schedule that a person asks for: one now, or those of a past range.

use dtq_core::internal::times::TimeBound;
use dtq_core::schedule::{Recurrence, last_run, period_start, runs_between};
use dtq_core::store::{BATCH, BATCH_BYTES, RunOutcome, ScheduleQuery, ScheduleRun};
use dtq_core::types::{
    MissedRunPolicy, NewTask, OverlapPolicy, Period, Schedule, ScheduleId, Status, TaskId, Timestamp,
};

use super::current_options::CurrentOptions;
use super::schedules::MAX_TRIES;
use super::{Handle, ScheduleError, Schedules};

/// A schedule with the current options of its task, and the store's time.
struct Current {
    schedule: Schedule,
    recurrence: Recurrence,
    now: Timestamp,
}

impl Schedules {
    /// The maximum number of runs in one [backfill](Self::backfill).
    pub const MAX_BACKFILL: usize = 10_000;

    /// Enqueues the schedule's task now, even if the schedule is paused. Its [`Period`] ends now. The time of the next
    /// run does not change.
    ///
    /// With `missed = "all"`, the task waits for an unfinished run instead of being refused.
    ///
    /// # Errors
    /// Returns [`ScheduleError::NotFound`] if there is no such schedule, [`ScheduleError::Unfinished`] if the task
    /// would overlap the last one, [`ScheduleError::Busy`] if concurrent changes keep interfering, or
    /// [`ScheduleError::Store`] if the store fails.
    pub async fn run_now(&self, id: &ScheduleId) -> Result<Handle<serde_json::Value>, ScheduleError> {
        let run = |Current { schedule, recurrence, now }: &Current| {
            let period = Period::new(period_start(schedule, recurrence, *now, *now), *now);
            let next_run = recurrence.next_after(*now).unwrap_or(Timestamp::MAX).since(*now);
            (vec![schedule.spec.run(period, next_run)], Some(schedule.spec.covered_after(period)))
        };
        let task = self.request(id, None, run).await?.pop().ok_or_else(|| ScheduleError::Busy(id.clone()))?;
        Ok(Handle::created(self.client.clone(), task))
    }

    /// Returns the periods that [`backfill`](Self::backfill) would run: one for each scheduled time after `from`, up to
    /// and including `to`. Times in the future are left out.
    ///
    /// # Errors
    /// Returns [`ScheduleError::NotFound`] if there is no such schedule, [`ScheduleError::Range`] unless there are 1 to
    /// [`Self::MAX_BACKFILL`] periods, or [`ScheduleError::Store`] if the store fails.
    pub async fn periods(
        &self,
        id: &ScheduleId,
        from: impl Into<TimeBound>,
        to: impl Into<TimeBound>,
    ) -> Result<Vec<Period>, ScheduleError> {
        let (from, to) = (from.into(), to.into());
        let Current { recurrence, now, .. } = self.current(id).await?;
        let (from, to) = (from.resolve(now), to.resolve(now).min(now));
        let mut start = last_run(&recurrence, from.min(now));
        let ends = runs_between(&recurrence, from, to).take(Self::MAX_BACKFILL + 1);
        let periods = Vec::from_iter(ends.map(|end| Period::new(std::mem::replace(&mut start, end), end)));
        if periods.is_empty() || periods.len() > Self::MAX_BACKFILL {
            return Err(ScheduleError::Range { id: id.clone(), is_empty: periods.is_empty() });
        }
        Ok(periods)
    }

    /// Runs the [`periods`](Self::periods) of a past range again, and returns the ids of their tasks.
    ///
    /// Unless the schedule allows overlaps, they run one at a time and in order, before its next run. One that fails
    /// holds the others only with `missed = "all"`. They do not change the period of the next regular run.
    ///
    /// # Errors
    /// The same as for [`periods`](Self::periods) and [`run_now`](Self::run_now). After an error of the store, the
    /// first periods may have been enqueued.
    pub async fn backfill(
        &self,
        id: &ScheduleId,
        from: impl Into<TimeBound>,
        to: impl Into<TimeBound>,
    ) -> Result<Vec<TaskId>, ScheduleError> {
        let periods = self.periods(id, from, to).await?;
        let mut ids = Vec::new();
        while let Some(rest) = periods.get(ids.len()..).filter(|rest| !rest.is_empty()) {
            let batch = |Current { schedule: Schedule { spec, .. }, .. }: &Current| {
                let fitting = (BATCH_BYTES / spec.payload.len().max(1)).clamp(1, BATCH);
                (rest.iter().take(fitting).map(|period| spec.backfill(*period)).collect(), None)
            };
            ids.extend(self.request(id, ids.last(), batch).await?);
        }
        Ok(ids)
    }

    async fn current(&self, id: &ScheduleId) -> Result<Current, ScheduleError> {
        let store = self.client.store();
        let mut found = store.schedules(id.queue(), ScheduleQuery::Named(id.name().to_owned())).await?;
        let mut schedule = found.schedules.pop().ok_or_else(|| ScheduleError::NotFound(id.clone()))?;
        if let Some(current) = CurrentOptions::stored(&**store, &schedule.spec.task).await? {
            current.apply_to(&mut schedule.spec);
        }
        Ok(Current { recurrence: Recurrence::from_timing(&schedule.spec.timing)?, schedule, now: found.now })
    }

    /// Refuses tasks that would neither wait for the schedule's last one nor supersede it. Two runs could otherwise
    /// process the same period.
    async fn check_overlap(&self, schedule: &Schedule, tasks: &[NewTask]) -> Result<(), ScheduleError> {
        let Schedule { spec, last_task_id, .. } = schedule;
        let skips = spec.overlap == OverlapPolicy::Skip && spec.missed != MissedRunPolicy::All;
        let Some(last) = last_task_id.as_ref().filter(|_| skips) else { return Ok(()) };
        let supersedes = !spec.policy.workflow && tasks.iter().all(|task| task.schedule.is_some());
        match self.client.store().get(last).await?.map(|record| record.status) {
            Some(Status::Retrying) if supersedes => Ok(()),
            Some(status) if !status.is_terminal() => {
                Err(ScheduleError::Unfinished { id: spec.id.clone(), task: last.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Enqueues the tasks that `plan` returns, with the new [`Schedule::covered_until`]. `previous` is the last task
    /// of the same backfill.
    async fn request(
        &self,
        id: &ScheduleId,
        previous: Option<&TaskId>,
        plan: impl Fn(&Current) -> (Vec<NewTask>, Option<Timestamp>),
    ) -> Result<Vec<TaskId>, ScheduleError> {
        for _ in 0..MAX_TRIES {
            let current = self.current(id).await?;
            let (tasks, covered_until) = plan(&current);
            if previous.is_none() {
                self.check_overlap(&current.schedule, &tasks).await?;
            }
            let run = ScheduleRun {
                id: id.clone(),
                revision: current.schedule.revision,
                from: current.schedule.next_run_at,
                next: None,
                latest: None,
                missed: 0,
                tasks,
                covered_until,
                overlap: current.schedule.spec.overlap,
                requested_by: Some(self.client.actor(&*self.reason)),
            };
            if let Some(RunOutcome::Applied(ids)) =
                self.client.store().run_schedules(id.queue(), vec![run]).await?.pop()
            {
                return Ok(ids);
            }
        }
        Err(ScheduleError::Busy(id.clone()))
    }
}
