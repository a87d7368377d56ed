//! What a person asks of a schedule's runs: one now, those of a past range, or none for the periods that it owes.

use dtq_core::internal::canonical::text_hash;
use dtq_core::internal::ids::unique_id;
use dtq_core::internal::join_boxed;
use dtq_core::internal::times::TimeBound;
use dtq_core::schedule::Periods;
use dtq_core::store::{BATCH, BATCH_BYTES, RunOutcome, ScheduleQuery, ScheduleRun, Store, StoreError};
use dtq_core::types::{OverlapPolicy, Period, Record, Schedule, ScheduleId, Status, TaskId, Timestamp};

use super::current_options::CurrentOptions;
use super::schedules::MAX_TRIES;
use super::{Handle, ScheduleError, Schedules};

/// A schedule with the current options of its task, and the store's time.
struct Current {
    schedule: Schedule,
    periods: Periods,
    now: Timestamp,
    /// See [`migrate_progress`].
    awaited: Option<TaskId>,
}

impl Current {
    fn last_period(&self) -> Option<Period> {
        self.schedule.spec.period_argument.as_ref().and_then(|_| self.periods.last_complete())
    }
}

/// In 6c1a6c4b, only a success has moved the progress, and runs were in no order. So the periods continue after the
/// last such run, unless it has ended without a result or a dead letter. Returns that run while it is unfinished.
pub(crate) async fn migrate_progress(store: &dyn Store, schedule: &mut Schedule) -> Result<Option<TaskId>, StoreError> {
    if let Some(covered) = schedule.progress.as_deref().and_then(Timestamp::parse)
        && let Some(last) = schedule.last_task_id.as_ref().filter(|_| schedule.spec.period_argument.is_some())
        && let Some(last) = store.get(last).await?
        && let Some(period) = Period::in_metadata(&last.metadata).filter(|own| (own.start..own.end).contains(&covered))
    {
        if !last.status.is_terminal() {
            return Ok(Some(last.id));
        }
        if last.status == Status::Succeeded || last.status == Status::DeadLettered && last.discarded_at.is_none() {
            schedule.progress = Some(period.end.to_string());
        }
    }
    Ok(None)
}

impl Schedules {
    /// The maximum number of runs in one [backfill](Self::backfill).
    pub const MAX_BACKFILL: usize = 10_000;

    /// Lets the following calls run periods that have already had a task. By default, those are skipped.
    #[must_use]
    pub fn again(self, again: bool) -> Self {
        Self { again, ..self }
    }

    /// Lets [`resume`](Self::resume) skip the periods that a paused schedule [owes](Self::owed). A backfill can still
    /// run them.
    #[must_use]
    pub fn skip_owed(self, skip_owed: bool) -> Self {
        Self { skip_owed, ..self }
    }

    /// Makes a [backfill](Self::backfill) safe to repeat, even with [`again`](Self::again): calls with the same id
    /// and range enqueue each period once. A schedule remembers its last eight ids.
    #[must_use]
    pub fn request_id(self, id: impl Into<String>) -> Self {
        Self { request_id: Some(id.into()), ..self }
    }

    /// Enqueues the schedule's task now, even if the schedule is paused. The time of the next run does not change.
    ///
    /// A task with a [`Period`] gets the [last complete one](Self::last_period), as in a backfill.
    ///
    /// # Errors
    /// Returns [`ScheduleError::NotFound`] if there is no such schedule, [`ScheduleError::HasRun`] if that period has
    /// had a task, [`ScheduleError::Unfinished`] or [`ScheduleError::KeyInUse`] if the task would overlap another one,
    /// [`ScheduleError::Busy`] if concurrent changes keep interfering, or [`ScheduleError::Store`] if the store fails.
    pub async fn run_now(&self, id: &ScheduleId) -> Result<Handle<serde_json::Value>, ScheduleError> {
        let current = self.current(id).await?;
        let task = if let Some(period) = current.last_period() {
            let local_end = current.periods.recurrence().local_time(period.end);
            let task = self.backfill(id, period.start, period.end).await?.pop();
            task.ok_or_else(|| ScheduleError::HasRun { id: id.clone(), period, local_end })?
        } else {
            self.check_overlap(&current.schedule).await?;
            let plan = |Current { schedule, periods, now, .. }: &mut Current, run: &mut ScheduleRun| {
                let interval = periods.recurrence().next_after(*now).unwrap_or(Timestamp::MAX).since(*now);
                run.tasks.push(schedule.spec.run(Period::EACH, interval));
                true
            };
            self.request(id, plan).await?.pop().ok_or_else(|| ScheduleError::KeyInUse(id.clone()))?
        };
        Ok(Handle::created(self.client.clone(), task))
    }

    /// Returns the latest period that has ended, or `None` if the task takes no [`Period`].
    ///
    /// # Errors
    /// Returns [`ScheduleError::NotFound`] if there is no such schedule, or [`ScheduleError::Store`] if the store
    /// fails.
    pub async fn last_period(&self, id: &ScheduleId) -> Result<Option<Period>, ScheduleError> {
        Ok(self.current(id).await?.last_period())
    }

    /// Returns the periods that [`backfill`](Self::backfill) would run: those that have ended, lie mostly within the
    /// range, and have not had a task. Dates are days in the schedule's zone, and both count.
    ///
    /// They have the times that the schedule had then, and those from before it began have its current ones.
    ///
    /// # Errors
    /// Returns [`ScheduleError::NotFound`] if there is no such schedule, [`ScheduleError::NoPeriods`] if its task takes
    /// no [`Period`], [`ScheduleError::Range`] unless the range has 1 to [`Self::MAX_BACKFILL`] periods, or
    /// [`ScheduleError::Store`] if the store fails.
    pub async fn periods(
        &self,
        id: &ScheduleId,
        from: impl Into<TimeBound>,
        to: impl Into<TimeBound>,
    ) -> Result<Vec<Period>, ScheduleError> {
        let (from, to) = (from.into(), to.into());
        let Current { schedule, periods, .. } = self.current(id).await?;
        if schedule.spec.period_argument.is_none() {
            return Err(ScheduleError::NoPeriods(id.clone()));
        }
        let all = Vec::from_iter(periods.within(from, to).take(Self::MAX_BACKFILL + 1));
        if all.is_empty() || all.len() > Self::MAX_BACKFILL {
            return Err(ScheduleError::Range { id: id.clone(), is_empty: all.is_empty() });
        }
        Ok(if self.again { all } else { all.into_iter().flat_map(|period| periods.missing(period)).collect() })
    }

    /// Enqueues a task for each of the [`periods`](Self::periods) of a past range, and returns their ids.
    ///
    /// Unless the schedule allows overlaps, they run one at a time and oldest first. Regular runs go before them, and
    /// one that fails does not hold the others.
    ///
    /// # Errors
    /// The same as for [`periods`](Self::periods), and [`ScheduleError::Busy`] if concurrent changes keep interfering.
    /// After an error, the first periods may have been enqueued.
    pub async fn backfill(
        &self,
        id: &ScheduleId,
        from: impl Into<TimeBound>,
        to: impl Into<TimeBound>,
    ) -> Result<Vec<TaskId>, ScheduleError> {
        let wanted = self.periods(id, from, to).await?;
        let request = self.request_id.clone().unwrap_or_else(|| unique_id().to_string());
        let request = serde_json::json!([request, wanted.first(), wanted.last()]).to_string();
        let request = format!("{:x}", text_hash(request.as_bytes()));
        let next_batch = |Current { schedule: Schedule { spec, .. }, periods, .. }: &mut Current,
                          run: &mut ScheduleRun| {
            let done_until = periods.request(&request);
            let open = wanted
                .iter()
                .filter(|own| Some(own.end) > done_until && (self.again || periods.missing(**own).eq([**own])));
            for period in Vec::from_iter(open.take((BATCH_BYTES / spec.payload.len().max(1)).clamp(1, BATCH)).copied())
            {
                periods.record(period);
                periods.record_request(&request, period.end);
                run.tasks.push(spec.backfill(period));
            }
            run.is_backfill = true;
            !run.tasks.is_empty()
        };
        let mut ids = Vec::new();
        loop {
            match self.request(id, next_batch).await? {
                batch if batch.is_empty() => return Ok(ids),
                batch => ids.extend(batch),
            }
        }
    }

    /// Returns the periods that have ended without a task, as during a pause, up to [`Self::MAX_BACKFILL`] of them.
    /// They start as soon as the schedule is active.
    ///
    /// # Errors
    /// The same as for [`last_period`](Self::last_period).
    pub async fn owed(&self, id: &ScheduleId) -> Result<Vec<Period>, ScheduleError> {
        let Current { schedule, mut periods, .. } = self.current(id).await?;
        Ok(periods.take_due().take(if schedule.spec.keeps_every_run() { Self::MAX_BACKFILL } else { 0 }).collect())
    }

    /// Passes the periods that a paused schedule owes.
    pub(super) async fn pass_owed(&self, id: &ScheduleId) -> Result<(), ScheduleError> {
        let skip = |Current { schedule, periods, .. }: &mut Current, run: &mut ScheduleRun| {
            run.missed = periods.take_due().take(Self::MAX_BACKFILL).count().try_into().unwrap_or(u32::MAX);
            periods.skip_due();
            run.missed > 0 && schedule.paused && schedule.spec.keeps_every_run()
        };
        self.request(id, skip).await.map(drop)
    }

    /// Returns the records of a schedule's latest tasks that are still stored, each with its period. The latest period
    /// comes first.
    ///
    /// # Errors
    /// The same as for [`last_period`](Self::last_period).
    pub async fn recent(&self, id: &ScheduleId) -> Result<Vec<(Option<Period>, Record)>, ScheduleError> {
        let Schedule { spec, recent_task_ids: mut ids, last_task_id, .. } = self.current(id).await?.schedule;
        // A large backfill must not hide the last regular run.
        ids.extend(last_task_id.filter(|last| !ids.contains(last)));
        let mut runs = Vec::new();
        for record in join_boxed(Vec::from_iter(ids.iter().map(|id| self.client.store().get(id)))).await {
            let Some(record) = record? else { continue };
            let period = spec.period_argument.as_ref().and_then(|name| Period::in_payload(&record.payload, name));
            runs.push((period, record));
        }
        runs.sort_by_key(|(period, _)| std::cmp::Reverse(*period));
        Ok(runs)
    }

    async fn current(&self, id: &ScheduleId) -> Result<Current, ScheduleError> {
        let store = &**self.client.store();
        let mut found = store.schedules(id.queue(), ScheduleQuery::Named(id.name().to_owned())).await?;
        let mut schedule = found.schedules.pop().ok_or_else(|| ScheduleError::NotFound(id.clone()))?;
        if let Some(current) = CurrentOptions::stored(store, &schedule.spec.task).await? {
            current.apply_to(&mut schedule.spec);
        }
        let awaited = migrate_progress(store, &mut schedule).await?;
        Ok(Current { periods: Periods::of(&schedule, found.now)?, schedule, now: found.now, awaited })
    }

    /// Refuses a run that would neither wait for the schedule's last one nor supersede it.
    async fn check_overlap(&self, Schedule { spec, last_task_id, .. }: &Schedule) -> Result<(), ScheduleError> {
        let skips = spec.overlap == OverlapPolicy::Skip && !spec.keeps_every_run();
        let Some(last) = last_task_id.as_ref().filter(|_| skips) else { return Ok(()) };
        match self.client.store().get(last).await?.map(|record| record.status) {
            Some(Status::Retrying) if !spec.policy.workflow => Ok(()),
            Some(status) if !status.is_terminal() => {
                Err(ScheduleError::Unfinished { id: spec.id.clone(), task: last.clone() })
            }
            _ => Ok(()),
        }
    }

    /// Applies the run that `plan` fills in, unless that returns false. Returns the ids of the new tasks.
    async fn request(
        &self,
        id: &ScheduleId,
        plan: impl Fn(&mut Current, &mut ScheduleRun) -> bool,
    ) -> Result<Vec<TaskId>, ScheduleError> {
        for _ in 0..MAX_TRIES {
            let mut current = self.current(id).await?;
            if let Some(task) = current.awaited {
                return Err(ScheduleError::Unfinished { id: id.clone(), task });
            }
            let mut run = ScheduleRun::new(&current.schedule);
            if !plan(&mut current, &mut run) {
                return Ok(Vec::new());
            }
            run.progress = Some(current.periods.to_text());
            run.requested_by = Some(self.client.actor(&*self.reason));
            match self.client.store().run_schedules(id.queue(), vec![run]).await?.pop() {
                Some(RunOutcome::Applied(ids)) => return Ok(ids),
                Some(RunOutcome::Skipped) => return Ok(Vec::new()),
                Some(RunOutcome::Stale) | None => {}
            }
        }
        Err(ScheduleError::Busy(id.clone()))
    }
}
