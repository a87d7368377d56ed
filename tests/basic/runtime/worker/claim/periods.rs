//! A function that takes a period gets each one: whole, once, and oldest first.

use std::time::Duration;

use dtq::prelude::*;
use dtq::store::Transition;
use dtq::types::limits::LimitChanges;
use dtq::types::schedule::{MissedRunPolicy, OverlapPolicy, Schedule, ScheduleId};
use dtq::types::{ErrorKind, Failure, Status, Timestamp};
use dtq::{Call, NewSchedule, Recurrence, RunningWorker, ScheduleError, Schedules, Task};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, drains, eventually, on_all_stores};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

/// Notes its period, in hours since `zero`. Fails if the test has noted that for its end.
#[dtq::task(backoff = fixed("5m"))]
async fn sums_up(#[state] probe: &Probe, zero: i64, period: Period) -> Result<(), TaskError> {
    #[allow(clippy::cast_precision_loss, reason = "a few days")]
    let [start, end] = [period.start, period.end].map(|time| (time.as_millis() - zero) as f64 / 3_600_000.0);
    probe.inside(tokio::task::yield_now()).await;
    if probe.count("fixed") == 0 && probe.count(&format!("broken at {end}")) > 0 {
        return Err(TaskError::permanent("it is broken"));
    }
    if probe.count("fixed") == 0 && probe.count(&format!("down at {end}")) > 0 {
        return Err(std::io::Error::other("it is down").into());
    }
    probe.note(format!("{start}..{end}"));
    Ok(())
}

#[dtq::task]
async fn sums_up_in_a_step(flow: &Flow, zero: i64, period: Period) -> Result<(), TaskError> {
    Ok(flow.run(sums_up::enqueue(zero, period)).await?)
}

/// An hourly schedule, ten minutes after the hour 0, which is a midnight.
struct Hourly<'w> {
    fixture: WorkerFixture<'w>,
    schedules: Schedules,
    id: ScheduleId,
    zero: Timestamp,
}

impl<'w> Hourly<'w> {
    async fn new(w: &'w World) -> Self {
        Self::of(w, MissedRunPolicy::Once, sums_up::enqueue).await
    }

    async fn of<T: Task>(w: &'w World, missed: MissedRunPolicy, call: fn(i64, Period) -> Call<T>) -> Self {
        let zero = Recurrence::every(HOUR * 24).unwrap().next_after(w.now()).unwrap();
        w.advance(zero.since(w.now()) + HOUR / 6);
        let fixture = WorkerFixture::new(w);
        let schedules = fixture.client.schedules();
        let schedule =
            NewSchedule::new("sums", Recurrence::every(HOUR).unwrap(), &call(zero.as_millis(), Period::EACH));
        let id = schedules.add(schedule.unwrap().missed(missed)).await.unwrap();
        let hourly = Self { fixture, schedules, id, zero };
        hourly.work_after(0).await;
        hourly
    }

    fn with_times(&self, recurrence: Recurrence) -> NewSchedule {
        NewSchedule::new("sums", recurrence, &sums_up::enqueue(self.zero.as_millis(), Period::EACH)).unwrap()
    }

    async fn change_interval(&self, interval: Duration) {
        self.schedules.change(self.with_times(Recurrence::every(interval).unwrap())).await.unwrap();
    }

    async fn stored(&self) -> Schedule {
        self.schedules.get(&self.id).await.unwrap().unwrap().schedule
    }

    /// Lets hours pass without a worker, and then starts one that handles the due runs.
    async fn after(&self, hours: u32) -> RunningWorker {
        self.fixture.w.advance(HOUR * hours);
        let worker = self.fixture.worker().await;
        let is_handled = async || {
            let stored = self.stored().await;
            (stored.paused || stored.next_run_at > Some(self.fixture.w.now())).then_some(())
        };
        eventually("the due runs are handled", is_handled).await;
        worker
    }

    /// Like `after`, until all tasks have ended or wait for a later retry.
    async fn work_after(&self, hours: u32) {
        let w = self.fixture.w;
        let worker = self.after(hours).await;
        let open = async || {
            let stats = w.stats().await;
            stats.unfinished() - stats.retrying
        };
        drains("the runs end", open).await;
        worker.stop().await;
    }

    /// Backfills the periods between two hours.
    async fn backfill(&self, schedules: &Schedules, from: i64, to: i64) -> Vec<TaskId> {
        let [from, to] = [from, to].map(|hour| Timestamp::from_millis(self.zero.as_millis() + hour * 3_600_000));
        schedules.backfill(&self.id, from, to).await.unwrap()
    }

    fn periods(&self) -> Vec<String> {
        self.fixture.probe.notes().into_iter().filter(|note| note.contains("..")).collect()
    }
}

fn hours(starts: impl IntoIterator<Item = i64>) -> Vec<String> {
    starts.into_iter().map(|start| format!("{start}..{}", start + 1)).collect()
}

async fn runs_each_missed_and_paused_period<T: Task>(w: &World, call: fn(i64, Period) -> Call<T>) {
    let hourly = Hourly::of(w, MissedRunPolicy::Once, call).await;
    hourly.fixture.probe.note("broken at 2");
    hourly.work_after(4).await;
    hourly.schedules.pause(&hourly.id).await.unwrap();
    w.advance(HOUR * 6);
    assert_eq!(hourly.schedules.owed(&hourly.id).await.unwrap().len(), 6);
    hourly.schedules.resume(&hourly.id).await.unwrap();
    hourly.work_after(0).await;

    hourly.fixture.probe.note("fixed");
    assert_eq!(hourly.fixture.client.queue("default").dead_letters().requeue("").await.unwrap().done, 1);
    hourly.work_after(0).await;
    assert_eq!(hourly.periods(), hours([0, 2, 3, 4, 5, 6, 7, 8, 9, 1]));
    assert_eq!(hourly.fixture.probe.most_inside(), 1);
}

async fn each_missed_or_paused_period_has_its_own_run(w: &World) {
    runs_each_missed_and_paused_period(w, sums_up::enqueue).await;
}

async fn a_workflow_gets_each_period_too(w: &World) {
    runs_each_missed_and_paused_period(w, sums_up_in_a_step::enqueue).await;
}

async fn a_retry_lets_later_periods_pass_and_then_waits_for_its_turn(w: &World) {
    let hourly = Hourly::new(w).await;
    hourly.fixture.probe.note("down at 1");
    hourly.work_after(3).await;
    assert_eq!((hourly.periods(), w.stats().await.retrying), (hours([1, 2]), 1));

    // The test runs the next period itself, while the retry comes due.
    hourly.backfill(&hourly.schedules, -2, 0).await;
    let running = w.claim_one().await;
    w.client().run_now(&hourly.schedules.recent(&hourly.id).await.unwrap()[2].1.id, "").await.unwrap();
    assert!(w.claim(9).await.is_empty());
    w.succeed(&running).await;
    let retry = w.claim_one().await;
    assert_eq!((Period::in_payload(&retry.payload, "period").unwrap().start, retry.lease.attempt), (hourly.zero, 2));
    w.succeed(&retry).await;
    hourly.work_after(0).await;
    assert_eq!(hourly.periods(), hours([1, 2, -1]));
}

async fn a_snooze_lets_later_periods_pass_and_then_waits_for_its_turn(w: &World) {
    let hourly = Hourly::new(w).await;
    let ids = hourly.backfill(&hourly.schedules, -4, 0).await;
    w.snooze(&w.claim_one().await, MINUTE).await;
    let running = w.claim_one().await;
    w.advance(MINUTE * 2);
    assert!(w.claim(9).await.is_empty());
    w.succeed(&running).await;
    let snoozed = w.claim_one().await;
    assert_eq!((&snoozed.lease.task_id, snoozed.lease.attempt), (&ids[0], 1));
    w.succeed(&snoozed).await;

    // A worker that cannot run it does not change the order.
    let failure = Failure::new(ErrorKind::UnknownTask, "it is too old");
    w.settle(&w.claim_one().await, Transition::Postpone { delay: MINUTE, failure }).await;
    assert!(w.claim(9).await.is_empty());
    w.advance(MINUTE * 2);
    // The earlier period goes first, whichever is due first.
    w.snooze(&w.claim_one().await, MINUTE * 2).await;
    w.snooze(&w.claim_one().await, MINUTE).await;
    w.advance(MINUTE * 3);
    assert_eq!(w.claim_one().await.lease.task_id, ids[2]);
}

async fn with_all_runs_in_order_a_dead_letter_holds_the_later_ones(w: &World) {
    let hourly = Hourly::of(w, MissedRunPolicy::All, sums_up::enqueue).await;
    hourly.fixture.probe.note("broken at 3");
    let worker = hourly.after(130).await;
    let letter = eventually("a run fails", async || w.dead_letters().await.pop()).await;
    assert_eq!((hourly.periods().len(), w.stats().await.waiting), (2, 127));
    hourly.fixture.probe.note("fixed");
    w.requeue(&letter.id).await;
    drains("the runs end", async || w.stats().await.unfinished()).await;
    worker.stop().await;
    assert_eq!((hourly.periods(), hourly.fixture.probe.most_inside()), (hours(0..130), 1));
}

async fn a_run_by_hand_gets_the_last_complete_period(w: &World) {
    let hourly = Hourly::new(w).await;
    hourly.work_after(1).await;
    let refused = hourly.schedules.run_now(&hourly.id).await.unwrap_err();
    assert!(matches!(refused, ScheduleError::HasRun { .. }), "{refused}");
    hourly.schedules.clone().again(true).run_now(&hourly.id).await.unwrap();
    hourly.work_after(0).await;
    hourly.work_after(1).await;
    assert_eq!(hourly.periods(), hours([0, 0, 1]));
}

async fn periods_of_a_pause_that_were_backfilled_or_skipped_do_not_start(w: &World) {
    let hourly = Hourly::new(w).await;
    let Hourly { schedules, id, .. } = &hourly;
    schedules.pause(id).await.unwrap();
    w.advance(HOUR * 4);
    hourly.backfill(schedules, 1, 3).await;
    hourly.work_after(0).await;
    schedules.resume(id).await.unwrap();
    hourly.work_after(0).await;
    assert_eq!(hourly.periods(), hours([1, 2, 0, 3]));

    schedules.pause(id).await.unwrap();
    w.advance(HOUR * 2);
    let skipping = schedules.clone().skip_owed(true);
    skipping.resume(id).await.unwrap();
    assert!(schedules.owed(id).await.unwrap().is_empty());
    // A request that comes twice skips nothing of the active schedule.
    w.advance(HOUR);
    skipping.resume(id).await.unwrap();
    hourly.work_after(0).await;
    assert_eq!((hourly.backfill(schedules, 0, 9).await.len(), hourly.stored().await.skipped), (2, 2));
    hourly.work_after(0).await;
    assert_eq!(hourly.periods(), hours([1, 2, 0, 3, 6, 4, 5]));
}

async fn the_present_does_not_wait_for_a_backfill(w: &World) {
    let hourly = Hourly::new(w).await;
    w.set_limits(LimitChanges::new().concurrency(0)).await;
    assert_eq!(hourly.backfill(&hourly.schedules, -140, 0).await.len(), 140);
    hourly.after(2).await.stop().await;
    hourly.fixture.probe.note("down at -137");
    w.set_limits(LimitChanges::new().concurrency(9)).await;
    hourly.work_after(0).await;
    assert_eq!(hourly.periods(), hours([-140, 0, 1, -139].into_iter().chain(-137..0)));
    assert_eq!(hourly.fixture.probe.most_inside(), 1);
}

async fn with_overlaps_the_present_does_not_wait_for_a_backfill_either(w: &World) {
    let hourly = Hourly::new(w).await;
    let overlapping = hourly.with_times(Recurrence::every(HOUR).unwrap()).overlap(OverlapPolicy::Allow);
    hourly.schedules.change(overlapping).await.unwrap();
    w.set_limits(LimitChanges::new().concurrency(0)).await;
    hourly.backfill(&hourly.schedules, -20, 0).await;
    hourly.after(1).await.stop().await;
    w.set_limits(LimitChanges::new().concurrency(1)).await;
    hourly.work_after(0).await;
    // Lower priorities get one start in eight.
    let periods = hourly.periods();
    assert!(periods.len() == 21 && periods[..2].contains(&"0..1".into()), "{periods:?}");
}

#[dtq::task(ttl = "1s")]
async fn sums_up_soon(zero: i64, period: Period) {
    let _ = (zero, period);
}

async fn no_time_to_live_drops_a_period(w: &World) {
    let hourly = Hourly::of(w, MissedRunPolicy::Once, sums_up_soon::enqueue).await;
    let id = hourly.backfill(&hourly.schedules, -1, 0).await.remove(0);
    assert_eq!(w.record(&id).await.policy.ttl, None);

    let call = sums_up::enqueue(0, Period::EACH).ttl(HOUR);
    let schedule = NewSchedule::new("sums", Recurrence::every(HOUR).unwrap(), &call).unwrap();
    let refused = hourly.schedules.change(schedule).await.unwrap_err().to_string();
    assert!(refused.contains("ttl") && refused.contains("gets every one"), "{refused}");
}

async fn one_request_runs_nothing_twice(w: &World) {
    let hourly = Hourly::new(w).await;
    hourly.work_after(2).await;
    let request = hourly.schedules.clone().again(true).request_id("click");
    let (first, second) = tokio::join!(hourly.backfill(&request, -1, 2), hourly.backfill(&request, -1, 2));
    assert_eq!(first.len() + second.len(), 3);
    assert!(hourly.backfill(&hourly.schedules, -1, 2).await.is_empty());

    for (from, remedy) in [(Duration::ZERO, "begin earlier"), (HOUR * 20_000, "split")] {
        let error = hourly.schedules.backfill(&hourly.id, from, Duration::ZERO).await.unwrap_err();
        assert!(matches!(error, ScheduleError::Range { .. }) && error.to_string().contains(remedy), "{error}");
    }
}

async fn dates_are_days_in_the_zone_of_the_schedule(w: &World) {
    let hourly = Hourly::new(w).await;
    for (cron, zone, [from, to], count, range) in [
        ("0 0 * * *", "America/New_York", ["2024-12-01", "2024-12-08"], 8, "2024-12-01T05/2024-12-09T05"),
        ("0 22 * * *", "America/Los_Angeles", ["2024-12-29", "2024-12-31"], 3, "2024-12-29T06/2025-01-01T06"),
        ("0 0 * * *", "Pacific/Auckland", ["2024-04-07", "2024-04-07"], 1, "2024-04-06T11/2024-04-07T12"),
        ("@hourly", "Europe/Berlin", ["2024-03-31", "2024-03-31"], 23, "2024-03-30T23/2024-03-31T22"),
        ("0 7 * * MON-FRI", "UTC", ["2024-03-04", "2024-03-08"], 5, "2024-03-04T07/2024-03-11T07"),
        ("0 12 * * *", "Europe/Berlin", ["2024-03-31", "2024-03-31"], 1, "2024-03-31T10/2024-04-01T10"),
        ("@monthly", "Europe/Berlin", ["2024-02-03", "2024-02-03"], 1, "2024-01-31T23/2024-02-29T23"),
    ] {
        hourly.schedules.change(hourly.with_times(Recurrence::cron(cron, zone).unwrap())).await.unwrap();
        let [from, to] = [from, to].map(|day| day.parse::<dtq::admin::TimeBound>().unwrap());
        let periods = hourly.schedules.periods(&hourly.id, from, to).await.unwrap();
        let found = Period::new(periods[0].start, periods.last().unwrap().end).to_string().replace(":00:00.000Z", "");
        assert_eq!((periods.len(), &*found), (count, range), "{zone}");
    }
}

async fn new_times_apply_from_the_edit_after_one_bridging_period(w: &World) {
    let hourly = Hourly::new(w).await;
    hourly.change_interval(HOUR * 24).await;
    hourly.work_after(0).await;
    hourly.work_after(15).await;
    hourly.change_interval(HOUR).await;
    hourly.work_after(0).await;
    assert!(hourly.periods().is_empty());
    assert_eq!(hourly.schedules.last_period(&hourly.id).await.unwrap().unwrap().end, hourly.zero);
    hourly.work_after(2).await;

    // The periods that are owed keep the old times, and the pause stays.
    hourly.schedules.pause(&hourly.id).await.unwrap();
    w.advance(HOUR * 2);
    hourly.change_interval(HOUR * 6).await;
    hourly.work_after(11).await;
    assert_eq!(hourly.periods(), ["0..16", "16..17"]);
    hourly.schedules.resume(&hourly.id).await.unwrap();
    hourly.work_after(0).await;
    assert_eq!(hourly.periods()[2..], ["17..18", "18..19", "19..24", "24..30"]);
}

async fn each_edit_applies_from_its_own_time_though_no_worker_has_seen_it(w: &World) {
    let hourly = Hourly::new(w).await;
    for (hours, interval) in [(2, 6), (11, 2), (4, 24), (0, 1)] {
        w.advance(HOUR * hours);
        hourly.change_interval(HOUR * interval).await;
    }
    let next = hourly.schedules.get(&hourly.id).await.unwrap().unwrap().next;
    assert_eq!(next, Some(hourly.zero.plus(HOUR)));
    hourly.work_after(2).await;
    assert_eq!(hourly.periods(), ["0..1", "1..2", "2..6", "6..12", "12..14", "14..16", "16..18", "18..19"]);
    assert_eq!(hourly.stored().await.edits, "");

    // Changes that keep the times do not pile up.
    for zero in 1..4 {
        let call = sums_up::enqueue(zero, Period::EACH);
        hourly
            .schedules
            .change(NewSchedule::new("sums", Recurrence::every(HOUR).unwrap(), &call).unwrap())
            .await
            .unwrap();
    }
    assert_eq!(hourly.stored().await.edits.lines().count(), 1);
}

async fn a_backfill_after_an_edit_fills_each_gap_with_the_periods_of_its_time(w: &World) {
    let hourly = Hourly::new(w).await;
    let Hourly { schedules, id, .. } = &hourly;
    hourly.backfill(schedules, -4, -3).await;
    hourly.work_after(1).await;
    schedules.pause(id).await.unwrap();
    w.advance(HOUR * 3);
    schedules.clone().skip_owed(true).resume(id).await.unwrap();
    hourly.change_interval(HOUR * 3).await;
    hourly.work_after(5).await;
    assert_eq!(hourly.periods(), ["-4..-3", "0..1", "4..6", "6..9"]);

    hourly.backfill(schedules, -9, 9).await;
    hourly.backfill(&schedules.clone().again(true), 3, 6).await;
    hourly.work_after(0).await;
    assert_eq!(hourly.periods()[4..], ["-9..-6", "-6..-4", "-3..0", "1..2", "2..3", "3..4", "3..4", "4..6"]);

    // The oldest times are forgotten.
    for edit in 0..24 {
        hourly.change_interval(HOUR * (1 + edit % 2)).await;
        w.advance(HOUR);
    }
    hourly.work_after(2).await;
    assert_eq!(hourly.stored().await.progress.unwrap().matches("every").count(), 16);
    assert!(schedules.periods(id, hourly.zero, w.now()).await.unwrap().is_empty());
}

async fn a_backfill_does_not_hide_the_outcome_of_the_last_regular_run(w: &World) {
    let hourly = Hourly::new(w).await;
    hourly.fixture.probe.note("broken at 1");
    hourly.work_after(1).await;
    hourly.backfill(&hourly.schedules, -25, 0).await;
    hourly.work_after(0).await;
    let recent = hourly.schedules.recent(&hourly.id).await.unwrap();
    let (period, last) = &recent[0];
    assert_eq!((recent.len(), period.unwrap().start, last.status), (21, hourly.zero, Status::DeadLettered));
    assert_eq!(hourly.stored().await.last_task_id.as_ref(), Some(&last.id));
}

/// Stores a due run as 6c1a6c4b did: with its period in the metadata, and the progress at the start of that.
async fn a_run_of_an_earlier_release_keeps_its_period(w: &World) {
    let hourly = Hourly::new(w).await;
    w.advance(HOUR * 2);
    let mut run = dtq_tests::due_run(&w.due_schedule().await, 1, Duration::ZERO);
    let old = &mut run.tasks[0];
    (old.ordered, old.group, old.payload) = (None, None, format!(r#"{{"zero":{}}}"#, hourly.zero.as_millis()).into());
    old.metadata.insert("dtq.period", Period::new(hourly.zero, hourly.zero.plus(HOUR * 2)).to_string());
    old.metadata.insert("dtq.schedule", "sums");
    old.policy.retention = HOUR * 24;
    run.progress = Some(hourly.zero.to_string());
    let old = w.ran(run).await.remove(0);
    w.retry(&w.claim_one().await, HOUR * 3).await;

    w.advance(HOUR * 2);
    let refused = hourly.schedules.run_now(&hourly.id).await.unwrap_err();
    assert!(matches!(refused, ScheduleError::Unfinished { .. }), "{refused}");
    w.cancel(&old).await;
    let refused = format!("{:?}", w.client().requeue([old.clone()]).send("").await);
    assert!(refused.contains("may have covered"), "{refused}");
    w.client().requeue([old]).force().send("").await.unwrap();
    let worker = hourly.fixture.worker().await;
    hourly.fixture.probe.wait_for("0..2", 1).await;
    worker.stop().await;
    hourly.work_after(1).await;
    assert_eq!(hourly.periods(), ["0..2", "2..3", "3..4", "4..5"]);
}

#[dtq::task(unique(until = "finished"))]
async fn syncs_alone(flow: &Flow) {
    flow.signal(Signal::<()>::new("go")).await;
}

async fn a_unique_workflow_does_not_overlap_the_run_of_a_user(w: &World) {
    let hourly = Hourly::new(w).await;
    let poller = NewSchedule::new("sums", Recurrence::every(HOUR).unwrap(), &syncs_alone::enqueue()).unwrap();
    hourly.schedules.change(poller).await.unwrap();
    let by_user = syncs_alone::enqueue().on(&hourly.fixture.client).await.unwrap();
    let worker = hourly.after(1).await;
    assert!(matches!(hourly.schedules.run_now(&hourly.id).await, Err(ScheduleError::KeyInUse(_))));
    assert!(matches!(hourly.schedules.periods(&hourly.id, HOUR, MINUTE).await, Err(ScheduleError::NoPeriods(_))));
    assert_eq!(hourly.stored().await.enqueued, 0);
    by_user.signal(Signal::new("go"), ()).await.unwrap();
    by_user.result(TIMEOUT).await.unwrap();
    worker.stop().await;

    hourly.after(1).await.stop().await;
    let call = syncs_alone::enqueue().on(&hourly.fixture.client).await.unwrap();
    assert_eq!(Some(call.id()), hourly.stored().await.last_task_id.as_ref());
}

/// Takes an hourly schedule through failures, a pause, a backfill and an edit. `work_after` lets hours pass, and runs
/// the tasks.
async fn eventful_history(
    client: &Client,
    probe: &Probe,
    zero: Timestamp,
    work_after: impl AsyncFn(u32),
) -> Vec<String> {
    let schedules = client.schedules();
    let every = |hours| {
        let call = sums_up::enqueue(zero.as_millis(), Period::EACH);
        NewSchedule::new("sums", Recurrence::every(HOUR * hours).unwrap(), &call).unwrap()
    };
    let id = schedules.set(every(1)).await.unwrap();
    probe.note("broken at 1");
    probe.note("down at 2");
    work_after(3).await;
    schedules.pause(&id).await.unwrap();
    work_after(3).await;
    schedules.backfill(&id, zero.plus(HOUR * 4), zero.plus(HOUR * 5)).await.unwrap();
    schedules.change(every(4)).await.unwrap();
    schedules.resume(&id).await.unwrap();
    probe.note("fixed");
    work_after(6).await;
    let runs = schedules.recent(&id).await.unwrap().into_iter().rev();
    let hour = |time: Timestamp| time.since(zero).as_secs() / 3600;
    runs.map(|(period, task)| format!("{} {}", hour(period.unwrap().end), task.status)).collect()
}

async fn the_test_kit_has_the_same_runs_as_a_worker(w: &World) {
    let hourly = Hourly::new(w).await;
    let (fixture, zero) = (&hourly.fixture, hourly.zero);
    let work_after = async |hours| {
        w.advance(HOUR * hours);
        // This promotes a due retry.
        w.claim(0).await;
        w.advance(MINUTE);
        hourly.work_after(0).await;
    };
    let of_worker = eventful_history(&fixture.client, &fixture.probe, zero, work_after).await;

    let (t, probe) = (TestApp::new(), Probe::default());
    t.state(probe.clone()).start_at(&zero.plus(HOUR / 6).to_string()).start_schedules().await;
    let work_after = async |hours| {
        t.advance(HOUR * hours + MINUTE).await;
        let _ = t.drain().await;
    };
    assert_eq!(eventful_history(t.client(), &probe, zero, work_after).await, of_worker);
    let succeeded = [2, 3, 4, 5, 6, 8, 12].map(|end| format!("{end} succeeded"));
    assert_eq!((&*of_worker[0], &of_worker[1..]), ("1 dead_lettered", &succeeded[..]));
}

/// Through outages, pauses, failures, backfills and edits, the periods that succeed join, and none runs twice.
async fn random_histories_leave_no_gap_and_repeat_nothing(w: &World) {
    let hourly = Hourly::new(w).await;
    let Hourly { schedules, id, .. } = &hourly;
    let mut random = fastrand::Rng::with_seed(119);
    for _ in 0..40 {
        match random.u8(..9) {
            0 | 1 => hourly.work_after(random.u32(..3)).await,
            2 => w.advance(MINUTE * random.u32(..300)),
            3 => schedules.pause(id).await.unwrap(),
            4 => schedules.resume(id).await.unwrap(),
            5 => drop(schedules.backfill(id, w.now().minus(HOUR * random.u32(..9)).max(hourly.zero), w.now()).await),
            6 => {
                let end = w.now().since(hourly.zero).as_secs() / 3600 + 1;
                hourly.fixture.probe.note(format!("{} at {end}", ["broken", "down"][random.usize(..2)]));
            }
            _ => {
                let times = Recurrence::every(MINUTE * [30, 60, 180][random.usize(..3)]).unwrap();
                let overlap = [OverlapPolicy::Skip, OverlapPolicy::Allow][random.usize(..2)];
                schedules.change(hourly.with_times(times).overlap(overlap)).await.unwrap();
            }
        }
    }
    hourly.fixture.probe.note("fixed");
    hourly.fixture.client.queue("default").dead_letters().requeue("").await.unwrap();
    schedules.resume(id).await.unwrap();
    let worker = hourly.after(3).await;
    drains("the runs end", async || w.stats().await.unfinished()).await;
    worker.stop().await;

    let ends = |note: &String| Vec::from_iter(note.split("..").map(|hour| hour.parse::<f64>().unwrap()));
    let mut periods = Vec::from_iter(hourly.periods().iter().map(ends));
    periods.sort_by(|a, b| a[0].total_cmp(&b[0]));
    let joins = periods.windows(2).all(|pair| pair[0][1].total_cmp(&pair[1][0]).is_eq());
    assert!(joins && periods.len() > 10 && periods[0][0].abs() < 0.01, "{periods:?}");
    assert!(schedules.owed(id).await.unwrap().is_empty());
}

on_all_stores! {
    each_missed_or_paused_period_has_its_own_run,
    a_workflow_gets_each_period_too,
    a_retry_lets_later_periods_pass_and_then_waits_for_its_turn,
    a_snooze_lets_later_periods_pass_and_then_waits_for_its_turn,
    with_all_runs_in_order_a_dead_letter_holds_the_later_ones,
    a_run_by_hand_gets_the_last_complete_period,
    periods_of_a_pause_that_were_backfilled_or_skipped_do_not_start,
    the_present_does_not_wait_for_a_backfill,
    with_overlaps_the_present_does_not_wait_for_a_backfill_either,
    no_time_to_live_drops_a_period,
    one_request_runs_nothing_twice,
    dates_are_days_in_the_zone_of_the_schedule,
    new_times_apply_from_the_edit_after_one_bridging_period,
    each_edit_applies_from_its_own_time_though_no_worker_has_seen_it,
    a_backfill_after_an_edit_fills_each_gap_with_the_periods_of_its_time,
    a_backfill_does_not_hide_the_outcome_of_the_last_regular_run,
    a_run_of_an_earlier_release_keeps_its_period,
    a_unique_workflow_does_not_overlap_the_run_of_a_user,
    the_test_kit_has_the_same_runs_as_a_worker,
    random_histories_leave_no_gap_and_repeat_nothing,
}
