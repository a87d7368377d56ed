//! Schedules that are added at run time, and run by workers.

use std::time::Duration;

use dtq::types::Status;
use dtq::types::schedule::{MissedRunPolicy, OverlapPolicy, Schedule, ScheduleId};
use dtq::{NewSchedule, Recurrence, ScheduleError, ScheduleInfo};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, eventually, on_all_stores, task};
use futures_util::future::join_all;

const MINUTE: Duration = Duration::from_secs(60);

#[dtq::task]
async fn chimes(#[state] probe: &Probe, what: String) {
    probe.note(what);
}

#[dtq::task]
async fn chimes_long(#[state] probe: &Probe) {
    probe.note("begins");
    probe.inside(probe.gate()).await;
}

/// Every ten minutes, with a recorded line for each run.
fn every_ten_minutes(what: &str) -> NewSchedule {
    let recurrence = Recurrence::every(MINUTE * 10).unwrap();
    NewSchedule::new("chimes", recurrence, &chimes::enqueue(what.to_owned())).unwrap().overlap(OverlapPolicy::Allow)
}

/// Moves the clock just past a multiple of ten minutes, so that no run becomes due unless the test advances the clock.
fn between_runs(w: &World) -> WorkerFixture<'_> {
    let since_run = Duration::from_millis(w.now().as_millis().unsigned_abs() % 600_000);
    w.advance((MINUTE * 11).saturating_sub(since_run));
    WorkerFixture::new(w)
}

async fn add_schedule(fixture: &WorkerFixture<'_>, schedule: NewSchedule) -> ScheduleId {
    fixture.client.schedules().add(schedule).await.unwrap()
}

async fn schedule_info(fixture: &WorkerFixture<'_>, id: &ScheduleId) -> ScheduleInfo {
    fixture.client.schedules().get(id).await.unwrap().unwrap()
}

/// Waits until a worker has computed the next run, and moves the clock past it.
async fn comes_to(fixture: &WorkerFixture<'_>, id: &ScheduleId, after: Duration) {
    let next =
        || async { schedule_info(fixture, id).await.schedule.next_run_at.filter(|next| *next > fixture.w.now()) };
    let next = eventually("the next run is computed", next).await;
    fixture.w.advance(next.since(fixture.w.now()) + after);
}

async fn each_run_creates_one_task_with_three_workers(w: &World) {
    let fixture = between_runs(w);
    let workers = [fixture.worker().await, fixture.worker().await, fixture.worker().await];
    let id = add_schedule(&fixture, every_ten_minutes("bim")).await;
    for tick in 1..=8 {
        comes_to(&fixture, &id, Duration::from_millis(5)).await;
        fixture.probe.wait_for("bim", tick).await;
    }
    let info = schedule_info(&fixture, &id).await;
    assert_eq!((info.schedule.enqueued, fixture.probe.count("bim")), (8, 8));
    assert_eq!(info.description, "every 10m");
    let last = w.get(&info.schedule.last_task_id.unwrap()).await.unwrap();
    assert_eq!(last.payload.as_ref(), br#"{"what":"bim"}"#);
    join_all(workers.map(dtq::RunningWorker::stop)).await;
}

/// Computes the first run, then lets it and five more pass without a worker.
async fn missed_runs(w: &World, missed: MissedRunPolicy) -> usize {
    let fixture = between_runs(w);
    let worker = fixture.worker().await;
    let id = add_schedule(&fixture, every_ten_minutes("bim").missed(missed)).await;
    let next =
        eventually("the next run is computed", || async { schedule_info(&fixture, &id).await.schedule.next_run_at })
            .await;
    worker.stop().await;
    w.advance(next.since(w.now()) + MINUTE * 55);
    let worker = fixture.worker().await;
    let over = || async { schedule_info(&fixture, &id).await.schedule.next_run_at.filter(|next| *next > w.now()) };
    eventually("the missed runs are handled", over).await;
    let enqueued = usize::try_from(schedule_info(&fixture, &id).await.schedule.enqueued).unwrap();
    fixture.probe.wait_for("bim", enqueued).await;
    worker.stop().await;
    fixture.probe.count("bim")
}

async fn with_missed_skip_missed_runs_create_no_task(w: &World) {
    assert_eq!(missed_runs(w, MissedRunPolicy::Skip).await, 0);
}

async fn one_task_replaces_the_missed_runs(w: &World) {
    assert_eq!(missed_runs(w, MissedRunPolicy::Once).await, 1);
}

async fn with_missed_all_each_missed_run_creates_a_task(w: &World) {
    assert_eq!(missed_runs(w, MissedRunPolicy::All).await, 6);
}

async fn a_run_does_not_wait_for_a_busy_worker(w: &World) {
    let fixture = between_runs(w);
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    let id = add_schedule(&fixture, every_ten_minutes("bim")).await;
    eventually("the next run is computed", || async { schedule_info(&fixture, &id).await.schedule.next_run_at }).await;
    chimes_long::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("begins", 1).await;
    for tick in 1..=3 {
        comes_to(&fixture, &id, Duration::from_millis(5)).await;
        let enqueued = || async { (schedule_info(&fixture, &id).await.schedule.enqueued == tick).then_some(()) };
        eventually("the run starts", enqueued).await;
    }
    assert_eq!(fixture.probe.count("bim"), 0, "no worker has a free slot yet");
    fixture.probe.open(1);
    fixture.probe.wait_for("bim", 3).await;
    worker.stop().await;
}

async fn a_run_is_skipped_while_the_last_task_runs(w: &World) {
    let fixture = between_runs(w);
    let worker = fixture.worker().await;
    let recurrence = Recurrence::cron("*/10 * * * *", "Europe/Berlin").unwrap();
    let schedule = NewSchedule::new("long", recurrence, &chimes_long::enqueue()).unwrap();
    let id = add_schedule(&fixture, schedule).await;
    comes_to(&fixture, &id, Duration::from_millis(5)).await;
    fixture.probe.wait_for("begins", 1).await;
    comes_to(&fixture, &id, Duration::from_millis(5)).await;
    let passed = || async { (schedule_info(&fixture, &id).await.schedule.skipped == 1).then_some(()) };
    eventually("a run is skipped", passed).await;
    let first = fixture.client.handle::<()>(schedule_info(&fixture, &id).await.schedule.last_task_id.unwrap());
    fixture.probe.open(1);
    fixture.reaches(&first, Status::Succeeded).await;
    comes_to(&fixture, &id, Duration::from_millis(5)).await;
    fixture.probe.wait_for("begins", 2).await;
    fixture.probe.open(1);
    worker.stop().await;
}

async fn a_schedule_can_be_set_at_every_start(w: &World) {
    let fixture = between_runs(w);
    let worker = fixture.worker().await;
    let schedules = fixture.client.schedules();
    let starts = join_all(["a", "b", "a", "b"].map(|version| schedules.set(every_ten_minutes(version)))).await;
    assert!(starts.iter().all(Result::is_ok), "{starts:?}");
    let id = schedules.set(every_ten_minutes("old")).await.unwrap();
    eventually("the next run is computed", async || schedule_info(&fixture, &id).await.schedule.next_run_at).await;
    worker.stop().await;

    // A run that becomes due during a restart is not lost.
    w.advance(MINUTE * 10);
    let before = schedule_info(&fixture, &id).await;
    schedules.set(every_ten_minutes("old")).await.unwrap();
    assert_eq!(schedule_info(&fixture, &id).await, before);
    assert_eq!(before.schedule.spec.payload, r#"{"what":"old"}"#);

    schedules.pause(&id).await.unwrap();
    let more_often = NewSchedule::new("chimes", Recurrence::every(MINUTE * 5).unwrap(), &chimes::enqueue("new".into()));
    schedules.set(more_often.unwrap()).await.unwrap();
    assert_eq!(schedule_info(&fixture, &id).await.to_string(), "default:chimes: chimes, every 5m; paused");
}

async fn an_operator_steers_a_schedule(w: &World) {
    let fixture = between_runs(w);
    let worker = fixture.worker().await;
    let schedules = fixture.client.schedules();
    let id = add_schedule(&fixture, every_ten_minutes("old")).await;
    assert!(matches!(schedules.add(every_ten_minutes("other")).await, Err(ScheduleError::Exists(_))));
    schedules.pause(&id).await.unwrap();
    let shown = schedule_info(&fixture, &id).await.to_string();
    assert_eq!(shown, "default:chimes: chimes, every 10m; paused");
    schedules.run_now(&id).await.unwrap().result(TIMEOUT).await.unwrap();
    w.advance(MINUTE * 30);
    assert_eq!(fixture.probe.notes(), ["old"]);
    schedules.change(every_ten_minutes("new")).await.unwrap();
    schedules.resume(&id).await.unwrap();
    comes_to(&fixture, &id, Duration::from_millis(5)).await;
    fixture.probe.wait_for("new", 1).await;
    let listed = schedules.list().await.unwrap();
    assert_eq!(listed.len(), 1);
    assert!(listed[0].next.is_some() && listed[0].to_string().contains("; next 2"), "{}", listed[0]);
    schedules.remove(&id).await.unwrap();
    assert!(schedules.list().await.unwrap().is_empty());
    assert!(matches!(schedules.run_now(&id).await, Err(ScheduleError::NotFound(_))));
    w.advance(MINUTE * 30);
    // This claim would return the due run.
    chimes::enqueue("end".into()).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.probe.notes(), ["old", "new", "end"]);
    worker.stop().await;
}

async fn what_could_not_be_enqueued_is_no_schedule(w: &World) {
    let fixture = between_runs(w);
    let recurrence = Recurrence::every(MINUTE).unwrap();
    let long = chimes::enqueue("x".repeat(2 * 1024 * 1024));
    let schedule = NewSchedule::new("long", recurrence.clone(), &long).unwrap();
    assert!(matches!(fixture.client.schedules().add(schedule).await, Err(ScheduleError::Enqueue(_))));
    let delayed = chimes::enqueue("x".into()).delay(MINUTE);
    assert!(matches!(NewSchedule::new("late", recurrence.clone(), &delayed), Err(ScheduleError::Enqueue(_))));
    assert!(matches!(NewSchedule::new("@", recurrence, &chimes::enqueue("x".into())), Err(ScheduleError::Name(_))));
    assert!(fixture.client.schedules().list().await.unwrap().is_empty());
}

async fn a_schedule_that_is_added_while_all_slots_are_busy_creates_its_tasks(w: &World) {
    let fixture = between_runs(w);
    // The worker claims some tasks in advance.
    for _ in 0..4 {
        chimes_long::enqueue().on(&fixture.client).await.unwrap();
    }
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    fixture.probe.wait_for("begins", 1).await;

    let id = add_schedule(&fixture, every_ten_minutes("bim")).await;
    comes_to(&fixture, &id, Duration::from_millis(5)).await;
    eventually("the run has a task", || async { schedule_info(&fixture, &id).await.schedule.last_task_id }).await;

    fixture.probe.open(4);
    fixture.probe.wait_for("bim", 1).await;
    worker.stop().await;
}

async fn an_interval_continues_after_the_clock_was_ahead(w: &World) {
    let fixture = between_runs(w);
    let worker = fixture.worker().await;
    let recurrence = Recurrence::every(Duration::from_secs(1)).unwrap();
    let id = add_schedule(
        &fixture,
        NewSchedule::new("chimes", recurrence, &chimes::enqueue("bim".to_owned()))
            .unwrap()
            .overlap(OverlapPolicy::Allow),
    )
    .await;
    comes_to(&fixture, &id, 60 * MINUTE).await;
    let is_ahead = |schedule: &Schedule| schedule.last_run_at.is_some_and(|last| w.now().since(last) < 30 * MINUTE);
    let ran_ahead = || async { Some(schedule_info(&fixture, &id).await.schedule).filter(is_ahead) };
    eventually("a run starts while the clock is ahead", ran_ahead).await;

    w.set_back(60 * MINUTE);
    let is_near =
        |schedule: &Schedule| schedule.next_run_at.is_some_and(|next| next.since(w.now()) <= Duration::from_secs(1));
    let corrected = || async { Some(schedule_info(&fixture, &id).await.schedule).filter(is_near) };
    let corrected = eventually("the next run follows the clock", corrected).await;
    w.advance(Duration::from_secs(1));
    fixture.probe.wait_for("bim", usize::try_from(corrected.enqueued).unwrap() + 1).await;
    worker.stop().await;
}

async fn a_cron_run_is_not_repeated_after_the_clock_was_set_back(w: &World) {
    let fixture = between_runs(w);
    let worker = fixture.worker().await;
    let recurrence = Recurrence::cron("30 2 29 2 *", "UTC").unwrap();
    let id =
        add_schedule(&fixture, NewSchedule::new("chimes", recurrence, &chimes::enqueue("bim".to_owned())).unwrap())
            .await;
    comes_to(&fixture, &id, MINUTE).await;
    fixture.probe.wait_for("bim", 1).await;
    worker.stop().await;
    let before = schedule_info(&fixture, &id).await.schedule;

    w.set_back(60 * MINUTE);
    let worker = fixture.worker().await;
    // The claim that delivers this task, or an earlier one, returns the schedule.
    chimes::enqueue("bam".to_owned()).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("bam", 1).await;
    worker.stop().await;
    let after = schedule_info(&fixture, &id).await.schedule;
    assert_ne!(after.revision, before.revision, "the store noticed the step");
    assert_eq!((after.next_run_at, after.enqueued), (before.next_run_at, 1));
}

async fn missed_runs_are_counted(w: &World) {
    let fixture = between_runs(w);
    for (missed, enqueued) in [(MissedRunPolicy::Skip, 0), (MissedRunPolicy::Once, 1), (MissedRunPolicy::All, 6)] {
        let recurrence = Recurrence::every(Duration::from_secs(600)).unwrap();
        let schedule =
            NewSchedule::from_task(missed.as_str(), recurrence, task("runs_late").payload("{}").build()).unwrap();
        let id = fixture.client.schedules().add(schedule.missed(missed)).await.unwrap();
        let schedule = async || fixture.client.schedules().get(&id).await.unwrap().unwrap().schedule;
        let worker = fixture.worker().await;
        let next = eventually("the next run is known", || async { schedule().await.next_run_at }).await;
        worker.stop().await;
        // Six runs are missed.
        w.advance(next.since(w.now()) + Duration::from_secs(55 * 60));
        let worker = fixture.worker().await;
        let over = || async { schedule().await.next_run_at.filter(|next| *next > w.now()) };
        eventually("the missed runs are handled", over).await;
        worker.stop().await;
        let schedule = schedule().await;
        assert_eq!((schedule.enqueued, schedule.skipped), (enqueued, 6 - enqueued), "{missed:?}");
        fixture.client.schedules().remove(&id).await.unwrap();
    }
}

#[dtq::task]
async fn chimes_late(ctx: &dtq::Context, #[state] probe: &Probe) -> Result<(), dtq::TaskError> {
    probe.note("tries");
    if ctx.attempt() == 1 { Err(dtq::TaskError::with_backoff(600 * MINUTE, "it is down")) } else { Ok(()) }
}

#[dtq::task]
async fn chimes_nested(flow: &dtq::Flow, depth: u32) -> Result<(), dtq::StepError> {
    match depth {
        0 => flow.run(chimes_late::enqueue()).await,
        _ => flow.run(chimes_nested::enqueue(depth - 1)).await,
    }
}

async fn a_due_run_retries_the_steps_of_an_unfinished_workflow(w: &World) {
    let fixture = between_runs(w);
    let worker = fixture.worker().await;
    let recurrence = Recurrence::every(MINUTE * 10).unwrap();
    let schedule = NewSchedule::new("chimes", recurrence, &chimes_nested::enqueue(1)).unwrap();
    let refusal = fixture.client.schedules().add(schedule.clone().overlap(OverlapPolicy::Allow)).await.unwrap_err();
    assert!(refusal.to_string().contains("would pile up"), "{refusal}");

    let id = add_schedule(&fixture, schedule).await;
    comes_to(&fixture, &id, Duration::from_millis(5)).await;
    let waits = || async { Some(w.stats().await).filter(|stats| (stats.retrying, stats.waiting) == (1, 2)) };
    eventually("the step waits for its retry", waits).await;
    comes_to(&fixture, &id, Duration::from_millis(5)).await;
    fixture.probe.wait_for("tries", 2).await;
    assert_eq!(schedule_info(&fixture, &id).await.schedule.enqueued, 1);
    worker.stop().await;
}

#[dtq::task(inline)]
async fn chimes_inline(ctx: &dtq::Context, #[state] probe: &Probe) -> Result<(), dtq::TaskError> {
    probe.note("tries");
    if ctx.attempt() == 1 { Err(dtq::TaskError::with_backoff(600 * MINUTE, "it is down")) } else { Ok(()) }
}

#[dtq::task]
async fn chimes_in_one_attempt(flow: &dtq::Flow) -> Result<(), dtq::StepError> {
    flow.run(chimes_inline::enqueue()).await
}

async fn a_due_run_retries_an_inline_step(w: &World) {
    let fixture = between_runs(w);
    let worker = fixture.worker().await;
    let recurrence = Recurrence::every(MINUTE * 10).unwrap();
    let schedule = NewSchedule::new("chimes", recurrence, &chimes_in_one_attempt::enqueue()).unwrap();
    let id = add_schedule(&fixture, schedule).await;
    comes_to(&fixture, &id, Duration::from_millis(5)).await;
    eventually("the step waits for its retry", async || (w.stats().await.retrying == 1).then_some(())).await;
    comes_to(&fixture, &id, Duration::from_millis(5)).await;
    fixture.probe.wait_for("tries", 2).await;
    assert_eq!(schedule_info(&fixture, &id).await.schedule.enqueued, 1);
    worker.stop().await;
}

async fn all_missed_runs_start_even_if_they_need_several_transitions(w: &World) {
    let fixture = between_runs(w);
    let large = "x".repeat(dtq::store::BATCH_BYTES);
    let id = add_schedule(&fixture, every_ten_minutes(&large).missed(MissedRunPolicy::All)).await;
    w.advance(MINUTE * 30);
    let worker = fixture.worker().await;
    fixture.probe.wait_for(&large, 3).await;
    worker.stop().await;
    let schedule = schedule_info(&fixture, &id).await.schedule;
    assert_eq!((schedule.enqueued, schedule.skipped), (3, 0));
}

async fn a_due_run_survives_edits_and_gets_the_new_arguments(w: &World) {
    let fixture = between_runs(w);
    let worker = fixture.worker().await;
    let id = add_schedule(&fixture, every_ten_minutes("bim")).await;
    let planned = eventually("it is planned", async || schedule_info(&fixture, &id).await.schedule.next_run_at).await;
    worker.stop().await;

    w.advance(MINUTE * 10);
    for what in ["bam", "bum"] {
        fixture.client.schedules().set(every_ten_minutes(what)).await.unwrap();
        assert_eq!(schedule_info(&fixture, &id).await.next, Some(planned));
    }
    let worker = fixture.worker().await;
    fixture.probe.wait_for("bum", 1).await;

    // A run that has started is not repeated.
    fixture.client.schedules().set(every_ten_minutes("bim")).await.unwrap();
    let next = eventually("it is planned", async || schedule_info(&fixture, &id).await.schedule.next_run_at).await;
    let schedule = schedule_info(&fixture, &id).await.schedule;
    assert_eq!((next, schedule.enqueued, schedule.skipped), (planned.plus(MINUTE * 10), 1, 0));
    worker.stop().await;
}

on_all_stores! {
    a_due_run_survives_edits_and_gets_the_new_arguments,
    all_missed_runs_start_even_if_they_need_several_transitions,
    a_due_run_retries_the_steps_of_an_unfinished_workflow,
    a_due_run_retries_an_inline_step,
    an_interval_continues_after_the_clock_was_ahead,
    a_cron_run_is_not_repeated_after_the_clock_was_set_back,
    each_run_creates_one_task_with_three_workers,
    with_missed_skip_missed_runs_create_no_task,
    one_task_replaces_the_missed_runs,
    with_missed_all_each_missed_run_creates_a_task,
    a_run_does_not_wait_for_a_busy_worker,
    a_run_is_skipped_while_the_last_task_runs,
    a_schedule_can_be_set_at_every_start,
    an_operator_steers_a_schedule,
    what_could_not_be_enqueued_is_no_schedule,
    a_schedule_that_is_added_while_all_slots_are_busy_creates_its_tasks,
    missed_runs_are_counted,
}
