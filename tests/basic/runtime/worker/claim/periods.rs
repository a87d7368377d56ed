//! The periods of a schedule's runs leave no gap.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Status;
use dtq::types::schedule::{MissedRunPolicy, Schedule, ScheduleId};
use dtq::{ActionOutcome, Call, NewSchedule, Recurrence, RunningWorker, ScheduleError, Task};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, eventually, on_all_stores};

const HOUR: Duration = Duration::from_secs(3600);

/// Notes its period, in hours since `zero`. Fails if the test has noted that it is broken for that end.
#[dtq::task(retention = "0s")]
async fn sums_up(ctx: &Context, #[state] probe: &Probe, zero: i64) -> Result<(), TaskError> {
    let period = ctx.period()?;
    let [start, end] = [period.start, period.end].map(|time| (time.as_millis() - zero) / 3_600_000);
    if probe.count(&format!("broken at {end}")) > probe.count("fixed") {
        return Err(TaskError::permanent("it is broken"));
    }
    probe.inside(tokio::task::yield_now()).await;
    probe.note(format!("{start}..{end}"));
    Ok(())
}

#[dtq::task]
async fn sums_up_in_a_step(flow: &Flow, zero: i64) -> Result<(), TaskError> {
    flow.period()?;
    Ok(flow.run(sums_up::enqueue(zero)).await?)
}

/// An hourly schedule, ten minutes after the hour 0.
struct Hourly<'w> {
    fixture: WorkerFixture<'w>,
    id: ScheduleId,
}

impl<'w> Hourly<'w> {
    async fn new<T: Task>(w: &'w World, missed: MissedRunPolicy, call: fn(i64) -> Call<T>) -> Self {
        let recurrence = Recurrence::every(HOUR).unwrap();
        let zero = recurrence.next_after(w.now()).unwrap();
        w.advance(zero.since(w.now()) + HOUR / 6);
        let fixture = WorkerFixture::new(w);
        let schedule = NewSchedule::new("sums", recurrence, &call(zero.as_millis())).unwrap().missed(missed);
        let id = fixture.client.schedules().add(schedule).await.unwrap();
        Self { fixture, id }
    }

    async fn stored(&self) -> Schedule {
        self.fixture.client.schedules().get(&self.id).await.unwrap().unwrap().schedule
    }

    /// Lets hours pass without a worker, and then starts one that handles the due runs.
    async fn after(&self, hours: u32) -> RunningWorker {
        self.fixture.w.advance(HOUR * hours);
        let worker = self.fixture.worker().await;
        let is_handled = async || self.stored().await.next_run_at.filter(|next| *next > self.fixture.w.now());
        eventually("the due runs are handled", is_handled).await;
        worker
    }

    /// Like `after`, until all tasks have ended.
    async fn work_after(&self, hours: u32) {
        let worker = self.after(hours).await;
        dtq_tests::drains("the runs end", async || self.fixture.w.stats().await.unfinished()).await;
        worker.stop().await;
    }

    fn periods(&self) -> Vec<String> {
        self.fixture.probe.notes().into_iter().filter(|note| note.contains("..")).collect()
    }
}

async fn covers_missed_failed_and_paused_runs<T: Task>(w: &World, call: fn(i64) -> Call<T>) {
    let hourly = Hourly::new(w, MissedRunPolicy::Once, call).await;
    for end in [1, 6] {
        hourly.fixture.probe.note(format!("broken at {end}"));
    }
    for hours in [1, 1, 3, 1, 1] {
        hourly.work_after(hours).await;
    }
    let schedules = hourly.fixture.client.schedules();
    schedules.pause(&hourly.id).await.unwrap();
    w.advance(HOUR * 2);
    schedules.resume(&hourly.id).await.unwrap();
    hourly.work_after(1).await;
    assert_eq!(hourly.periods(), ["0..2", "2..5", "5..7", "7..10"]);
}

async fn a_run_covers_those_that_were_missed_have_failed_or_were_paused(w: &World) {
    covers_missed_failed_and_paused_runs(w, sums_up::enqueue).await;
}

async fn a_workflow_and_its_steps_have_a_period(w: &World) {
    covers_missed_failed_and_paused_runs(w, sums_up_in_a_step::enqueue).await;
}

async fn runs_do_not_pile_up_behind_a_backlog(w: &World) {
    let hourly = Hourly::new(w, MissedRunPolicy::Once, sums_up::enqueue).await;
    let limit = |count| dtq::types::limits::LimitChanges::new().concurrency(count);
    w.set_limits(limit(0)).await;
    for _ in 0..3 {
        hourly.after(1).await.stop().await;
    }
    assert_eq!(w.stats().await.unfinished(), 1);
    w.set_limits(limit(9)).await;
    hourly.work_after(0).await;
    hourly.work_after(1).await;
    assert_eq!(hourly.periods(), ["0..1", "1..4"]);
}

async fn every_period_runs_once_and_in_order(w: &World) {
    let hourly = Hourly::new(w, MissedRunPolicy::All, sums_up::enqueue).await;
    hourly.fixture.probe.note("broken at 3");
    let worker = hourly.after(130).await;
    let letter = eventually("a run fails", async || w.dead_letters().await.pop()).await;
    assert_eq!((hourly.periods().len(), w.stats().await.waiting), (2, 127));
    hourly.fixture.probe.note("fixed");
    w.requeue(&letter.id).await;
    dtq_tests::drains("the runs end", async || w.stats().await.unfinished()).await;
    worker.stop().await;

    let schedules = hourly.fixture.client.schedules();
    schedules.pause(&hourly.id).await.unwrap();
    w.advance(HOUR * 2);
    schedules.resume(&hourly.id).await.unwrap();
    hourly.work_after(0).await;
    assert_eq!(hourly.periods(), Vec::from_iter((0..132).map(|start| format!("{start}..{}", start + 1))));
    assert_eq!(hourly.fixture.probe.most_inside(), 1);
}

async fn a_backfill_repeats_past_periods_and_leaves_the_next_one(w: &World) {
    let hourly = Hourly::new(w, MissedRunPolicy::Once, sums_up::enqueue).await;
    hourly.work_after(3).await;
    let schedules = hourly.fixture.client.schedules();
    let tasks = schedules.backfill(&hourly.id, HOUR * 5, HOUR * 2).await.unwrap();
    assert_eq!((tasks.len(), w.status(&tasks[1]).await), (3, Status::Waiting));
    hourly.work_after(0).await;
    hourly.work_after(1).await;
    assert_eq!(hourly.periods(), ["0..3", "-2..-1", "-1..0", "0..1", "3..4"]);

    for (from, remedy) in [(Duration::ZERO, "widen"), (HOUR * 20_000, "split")] {
        let error = schedules.backfill(&hourly.id, from, Duration::ZERO).await.unwrap_err();
        assert!(matches!(error, ScheduleError::Range { .. }) && error.to_string().contains(remedy), "{error}");
    }
    assert_eq!(schedules.backfill(&hourly.id, HOUR * 200, Duration::ZERO).await.unwrap().len(), 200);
    let overlapping = [
        schedules.run_now(&hourly.id).await.err(),
        schedules.backfill(&hourly.id, HOUR * 2, Duration::ZERO).await.err(),
    ];
    assert!(overlapping.iter().all(|error| matches!(error, Some(ScheduleError::Unfinished { .. }))), "{overlapping:?}");
}

async fn a_failed_run_needs_force_once_a_later_one_covers_it(w: &World) {
    let hourly = Hourly::new(w, MissedRunPolicy::Once, sums_up::enqueue).await;
    hourly.fixture.probe.note("broken at 1");
    hourly.work_after(0).await;
    hourly.work_after(1).await;
    let failed = hourly.stored().await.last_task_id.unwrap();
    let requeue = || hourly.fixture.client.requeue([failed.clone()]);
    assert_eq!(requeue().send("").await.unwrap(), [ActionOutcome::Done]);
    hourly.work_after(0).await;

    hourly.work_after(1).await;
    assert_eq!(hourly.periods(), ["0..2"]);
    assert!(matches!(requeue().send("").await.unwrap()[..], [ActionOutcome::NeedsForce(_)]));
    let dead_letters = hourly.fixture.client.queue("default").dead_letters();
    assert_eq!(dead_letters.requeue("").await.unwrap().done, 0);
    assert_eq!(requeue().force().send("").await.unwrap(), [ActionOutcome::Done]);
}

async fn a_run_by_hand_covers_the_time_until_now(w: &World) {
    let hourly = Hourly::new(w, MissedRunPolicy::Once, sums_up_in_a_step::enqueue).await;
    let worker = hourly.after(0).await;
    let run = hourly.fixture.client.schedules().run_now(&hourly.id).await.unwrap();
    run.result(TIMEOUT).await.unwrap();
    worker.stop().await;
    let period = dtq::Period::of(&w.record(run.id()).await.metadata).unwrap();
    assert!(period.duration() >= HOUR / 6, "{period}");
    assert_eq!(hourly.stored().await.covered_until, Some(period.end));
}

on_all_stores! {
    a_run_covers_those_that_were_missed_have_failed_or_were_paused,
    a_workflow_and_its_steps_have_a_period,
    runs_do_not_pile_up_behind_a_backlog,
    every_period_runs_once_and_in_order,
    a_backfill_repeats_past_periods_and_leaves_the_next_one,
    a_failed_run_needs_force_once_a_later_one_covers_it,
    a_run_by_hand_covers_the_time_until_now,
}
