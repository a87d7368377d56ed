//! Steps that run inside the attempt of their workflow.

use std::collections::BTreeMap;

use dtq::__private::{Fields, Payload, current_flow};
use dtq::store::{Claim, HistoryCursor};
use dtq::types::event::EventKind;
use dtq::types::limits::LimitChanges;
use dtq::{AttemptOutcome, TaskDef, Update};
use dtq_tests::claim_request;

use super::*;

#[dtq::task(inline)]
async fn inline_note(#[state] probe: &Probe, what: String) -> String {
    probe.note(&what);
    format!("{what}!")
}

/// Returns its id, and does not use its argument.
#[dtq::task(inline)]
async fn inline_id(ctx: &Context, _ballast: String) -> Result<TaskId, TaskError> {
    Ok(ctx.task_id().clone())
}

/// Logs a line, and waits until the test opens the gate.
#[dtq::task(inline, max_attempts = 2)]
async fn inline_wait(ctx: &Context, #[state] probe: &Probe) -> Result<u32, TaskError> {
    ctx.log(format!("attempt {}", ctx.attempt()));
    ctx.flush().await?;
    probe.note("waits");
    tokio::select! {
        () = probe.inside(probe.gate()) => Ok(ctx.attempt()),
        () = ctx.cancelled() => {
            probe.note("cancelled");
            Err("interrupted".into())
        }
    }
}

/// Ignores its cancellation.
#[dtq::task(inline)]
async fn inline_stubborn(#[state] probe: &Probe) -> String {
    probe.note("stubborn");
    probe.gate().await;
    "booking".to_owned()
}

/// Fails in its first `failures` attempts, unless the test has noted "repaired".
#[dtq::task(inline, max_attempts = 3, backoff = fixed("1h"))]
async fn inline_flaky(ctx: &Context, #[state] probe: &Probe, failures: u32) -> Result<u32, TaskError> {
    probe.note(format!("attempt {}", ctx.attempt()));
    ctx.log(format!("text {}", ctx.attempt()));
    if ctx.attempt() <= failures && probe.count("repaired") == 0 { Err("not yet".into()) } else { Ok(ctx.attempt()) }
}

#[dtq::task(inline, timeout = "10ms", max_attempts = 1)]
async fn inline_hang() {
    std::future::pending::<()>().await;
}

async fn stored_history<T>(w: &World, handle: &Handle<T>) -> (u64, String) {
    let history = w.store().history(handle.id(), &HistoryCursor::default()).await.unwrap();
    (history.writes, serde_json::to_string(&history.entries).unwrap())
}

/// Returns the text of each inline step, as a page would show it at the end.
async fn page<T: serde::de::DeserializeOwned + Send + 'static>(handle: &Handle<T>) -> Vec<String> {
    let mut texts: BTreeMap<TaskId, (u64, String)> = BTreeMap::new();
    let mut updates = handle.watch();
    while let Some(update) = updates.next().await {
        let Update::Log(line) = update else { continue };
        let Some(step) = line.step else { continue };
        let (_, text) = texts.entry(step.id).or_insert((line.position, String::new()));
        *text = if line.is_first { line.text } else { format!("{text}{}", line.text) };
    }
    BTreeMap::from_iter(texts.into_values()).into_values().collect()
}

#[dtq::task]
async fn flow_inline_chain(flow: &Flow, steps: u32, bytes: usize) -> Result<Vec<TaskId>, TaskError> {
    let mut ids = Vec::new();
    for _ in 0..steps {
        ids.push(flow.run(inline_id::enqueue("x".repeat(bytes))).await?);
    }
    Ok(ids)
}

async fn a_step_costs_one_write_and_stores_no_arguments(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_inline_chain::enqueue(3, 1100 << 10).on(&fixture.client).await.unwrap();
    let mut ids = handle.result(TIMEOUT).await.unwrap();
    let (writes, history) = stored_history(w, &handle).await;
    assert_eq!((writes, w.stats().await.succeeded), (1 + 3, 1));
    assert!(!history.contains("xxx"), "{history}");

    let shown = steps(&fixture, handle.id()).await;
    assert!(shown.iter().all(|step| step.is_inline && step.state == HistoryEventState::Done && step.task.is_none()));
    assert_eq!(shown[1].value, Some(format!("\"{}\"", ids[1])));
    assert!(w.get(&ids[0]).await.is_none());
    ids.push(handle.id().clone());
    assert_eq!(std::collections::BTreeSet::from_iter(ids).len(), 4);
    worker.stop().await;
}

#[dtq::task(retention = "1d")]
async fn flow_inline_flaky(flow: &Flow, failures: u32) -> Result<u32, TaskError> {
    flow.run(inline_note::enqueue("before".into())).await?;
    Ok(flow.run(inline_flaky::enqueue(failures)).await?)
}

async fn a_backoff_waits_in_the_store_and_the_page_keeps_the_last_attempt(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_inline_flaky::enqueue(2).on(&fixture.client).await.unwrap();
    let record = fixture.reaches(&handle, Status::Retrying).await;
    assert_eq!(record.last_failure().unwrap().message, "step `inline_flaky`: not yet");
    let step = steps(&fixture, handle.id()).await.remove(1);
    assert!(step.state == HistoryEventState::Open && step.due_at <= record.due_at);
    assert!(step.due_at.unwrap() >= w.now().plus(HOUR / 2));

    assert_eq!(fixture.runs_out(&handle).await.status, Status::Succeeded);
    assert_eq!(fixture.probe.notes(), ["before", "attempt 1", "attempt 2", "attempt 3"]);
    let attempts = steps(&fixture, handle.id()).await.remove(1).attempts;
    let failures = Vec::from_iter(attempts.iter().map(|attempt| (attempt.number, attempt.failure.message.as_str())));
    assert_eq!(failures, [(1, "not yet"), (2, "not yet")]);
    assert_eq!(page(&handle).await, ["text 3"]);
    worker.stop().await;
}

async fn an_operator_can_end_a_backoff(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_inline_flaky::enqueue(1).on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::Retrying).await;
    assert_eq!(fixture.client.run_now(handle.id(), "").await.unwrap(), ActionOutcome::Done);
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 2);

    let awaits_signal = flow_inline_flaky_race::enqueue(7200, true).on(&fixture.client).await.unwrap();
    fixture.reaches(&awaits_signal, Status::Retrying).await;
    assert_eq!(fixture.client.run_now(awaits_signal.id(), "").await.unwrap(), ActionOutcome::Done);
    assert_eq!(awaits_signal.result(TIMEOUT).await.unwrap(), "step");
    worker.stop().await;
}

#[dtq::task]
async fn flow_inline_flaky_race(flow: &Flow, seconds: u64, awaits_signal: bool) -> String {
    let signal = async { if awaits_signal { flow.signal(GO).await } else { flow.sleep(2 * HOUR).await } };
    dtq::select! {
        _ = flow.run(inline_flaky::enqueue(1)) => "step".into(),
        () = flow.sleep(Duration::from_secs(seconds)) => "timer".into(),
        () = signal => "signal".into(),
    }
}

async fn a_backoff_delays_neither_a_timer_nor_a_signal_nor_a_cancellation(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let start = async |seconds, signal| flow_inline_flaky_race::enqueue(seconds, signal).on(&fixture.client).await;
    let timed = start(600, false).await.unwrap();
    let signalled = start(7200, true).await.unwrap();
    let cancelled = start(7200, false).await.unwrap();
    for handle in [&timed, &signalled, &cancelled] {
        fixture.reaches(handle, Status::Retrying).await;
    }
    // A signal that the workflow does not await must not end the backoff.
    signalled.signal(Signal::<()>::new("other"), ()).await.unwrap();
    let record = fixture.reaches(&signalled, Status::Retrying).await;
    assert_eq!((record.attempt, record.attempts.len()), (1, 1));
    signalled.signal(GO, ()).await.unwrap();
    assert_eq!(signalled.result(TIMEOUT).await.unwrap(), "signal");
    cancelled.cancel("").await.unwrap();
    fixture.reaches(&cancelled, Status::Cancelled).await;
    w.advance(HOUR / 4);
    assert_eq!(timed.result(TIMEOUT).await.unwrap(), "timer");
    assert_eq!(fixture.probe.notes(), ["attempt 1"; 3]);
    worker.stop().await;
}

async fn the_last_error_reaches_the_function_and_a_requeue_repeats_only_that_step(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_inline_flaky::enqueue(3).on(&fixture.client).await.unwrap();
    let record = fixture.runs_out(&handle).await;
    assert!(record.status == Status::DeadLettered && record.last_failure().unwrap().message.contains("not yet"));
    assert_eq!(page(&handle).await, [""]);

    fixture.probe.note("repaired");
    requeue(&fixture).await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 1);
    assert_eq!(fixture.probe.notes()[3..], ["attempt 3", "repaired", "attempt 1"]);

    assert_eq!(outcome(requeue_of(&fixture, &handle).include_succeeded().force()).await, ActionOutcome::Done);
    fixture.probe.wait_for("before", 2).await;
    worker.stop().await;
}

#[dtq::task]
async fn flow_inline_timeout(flow: &Flow) -> String {
    flow.run(inline_hang::enqueue()).await.unwrap_err().message
}

async fn a_step_has_its_timeout(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_inline_timeout::enqueue().on(&fixture.client).await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), "ran longer than its timeout of 10ms");
    worker.stop().await;
}

#[dtq::task]
async fn flow_inline_wide(flow: &Flow, parts: usize) -> Result<u32, TaskError> {
    let queued = async {
        flow.run(step_note::enqueue("queued".into())).await?;
        flow.run(inline_note::enqueue("after".into())).await
    };
    let (many, after) = tokio::join!(flow.run_many(inline_wait::enqueue_many(vec![(); parts])), queued);
    after?;
    Ok(many.into_iter().sum::<Result<u32, _>>()?)
}

async fn steps_run_side_by_side_with_each_other_and_with_queued_ones(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_inline_wide::enqueue(3).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("waits", 3).await;
    fixture.probe.wait_for("after", 1).await;
    fixture.probe.open(3);
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 3);

    let mut updates = handle.watch();
    let mut announced = Vec::new();
    while let Some(update) = updates.next().await {
        if let Update::Step(step) = update {
            announced.push((step.task, fixture.client.handle::<String>(step.id).result(TIMEOUT).await.unwrap()));
        }
    }
    assert_eq!(announced, [("step_note".to_owned(), "queued!".to_owned())]);
    worker.stop().await;
}

#[dtq::task(ttl = "1h", retention = "1d")]
async fn flow_inline_woken(flow: &Flow) -> Result<u32, TaskError> {
    flow.sleep(2 * HOUR).await;
    Ok(flow.run(inline_wait::enqueue()).await?)
}

#[dtq::task]
async fn flow_sleeper(flow: &Flow) {
    flow.sleep(3 * HOUR).await;
}

async fn workflows_that_wake_at_once_share_the_slots_and_delay_no_timer(w: &World) {
    // More than a worker resumes at once.
    const COUNT: usize = 150;
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handles = flow_inline_woken::enqueue_many([(); COUNT]).on(&fixture.client).await.unwrap();
    let sleeper = flow_sleeper::enqueue().on(&fixture.client).await.unwrap();
    eventually("all sleep", async || (w.stats().await.waiting == COUNT as u64 + 1).then_some(())).await;
    worker.stop().await;
    w.advance(2 * HOUR);
    let worker = fixture.worker().await;
    let are_in_the_store = async || {
        let stats = w.stats().await;
        ((stats.running, stats.queued) == (8, COUNT as u64 - 8) && fixture.probe.now_inside() == 8).then_some(())
    };
    eventually("the others wait for a slot", are_in_the_store).await;

    w.advance(HOUR);
    sleeper.result(TIMEOUT).await.unwrap();
    let waiting = fixture.client.queue("default").tasks().status(Status::Queued).list(1).await.unwrap().remove(0).id;
    fixture.client.cancel(&waiting, "").await.unwrap();
    fixture.reaches(&fixture.client.handle::<u32>(waiting.clone()), Status::Cancelled).await;

    fixture.probe.open(COUNT);
    for handle in handles.iter().filter(|handle| *handle.id() != waiting) {
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), 1);
    }
    assert_eq!((fixture.probe.most_inside(), fixture.probe.count("waits")), (8, COUNT - 1));
    worker.stop().await;
}

async fn the_limit_of_a_queue_applies_after_a_wait(w: &World) {
    let fixture = WorkerFixture::new(w);
    fixture.client.queue("default").set_limits(LimitChanges::new().concurrency(1), "").await.unwrap();
    let worker = fixture.worker().await;
    flow_inline_woken::enqueue_many([(); 3]).on(&fixture.client).await.unwrap();
    eventually("all sleep", async || (w.stats().await.waiting == 3).then_some(())).await;
    w.advance(2 * HOUR);
    fixture.probe.wait_for("waits", 1).await;
    eventually("the others are queued", async || (w.stats().await.queued == 2).then_some(())).await;
    fixture.probe.open(3);
    eventually("all succeed", async || (w.stats().await.succeeded == 3).then_some(())).await;
    assert_eq!(fixture.probe.most_inside(), 1);
    worker.stop().await;
}

/// Counts the minutes until its step has ended. The first sleep makes it give up its slot.
#[dtq::task(retention = "1d")]
async fn flow_inline_ticking(flow: &Flow, most: u32) -> String {
    flow.sleep(HOUR).await;
    let mut step = std::pin::pin!(flow.run(inline_note::enqueue("step".into())));
    for _ in 0..most {
        dtq::select! {
            _ = &mut step => return "step".into(),
            () = flow.signal(GO) => return "signal".into(),
            () = flow.sleep(Duration::from_secs(60)) => {}
        }
    }
    "timer".into()
}

#[dtq::task]
async fn step_occupy(#[state] probe: &Probe) {
    probe.note("occupies");
    probe.gate().await;
}

async fn a_workflow_that_waits_for_a_slot_keeps_its_timers_signals_timeout_and_turn(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    let start = async |most, timeout| flow_inline_ticking::enqueue(most).timeout(timeout).on(&fixture.client).await;
    let timed = start(1, 2 * HOUR).await.unwrap();
    let late = start(100, HOUR + Duration::from_secs(30)).await.unwrap();
    let signalled = start(100, 2 * HOUR).await.unwrap();
    let ticking = start(100, 2 * HOUR).await.unwrap();
    eventually("all sleep", async || (w.stats().await.waiting == 4).then_some(())).await;
    step_occupy::enqueue().timeout(3 * HOUR).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("occupies", 1).await;
    w.advance(HOUR);
    eventually("all are queued", async || {
        let stats = w.stats().await;
        let have_yielded = stored_history(w, &ticking).await.0 == 2 && (stats.queued, stats.running) == (4, 1);
        have_yielded.then_some(())
    })
    .await;
    let step = steps(&fixture, ticking.id()).await.remove(0);
    assert_eq!((step.is_inline, step.waits_for.as_deref()), (true, Some("a slot")));
    step_note::enqueue("later".into()).on(&fixture.client).await.unwrap();

    signalled.signal(GO, ()).await.unwrap();
    assert_eq!(signalled.result(TIMEOUT).await.unwrap(), "signal");
    w.advance(Duration::from_secs(60));
    assert_eq!(timed.result(TIMEOUT).await.unwrap(), "timer");
    fixture.reaches(&late, Status::DeadLettered).await;
    eventually("it has ticked", async || (stored_history(w, &ticking).await.0 == 3).then_some(())).await;
    fixture.reaches(&ticking, Status::Queued).await;
    // It has gone to the end again. Further events must wait, so its next start is the one with a slot.
    let starts =
        async || w.events_of(ticking.id()).await.into_iter().filter(|kind| *kind == EventKind::Started).count();
    let starts_before = starts().await;
    w.advance(Duration::from_secs(30));
    let last = step_note::enqueue("last".into()).on(&fixture.client).await.unwrap();
    ticking.signal(Signal::<()>::new("other"), ()).await.unwrap();

    fixture.probe.open(1);
    assert_eq!(ticking.result(TIMEOUT).await.unwrap(), "step");
    last.result(TIMEOUT).await.unwrap();
    assert_eq!(starts().await, starts_before + 1);
    assert_eq!(fixture.probe.notes(), ["occupies", "step", "later", "last"]);
    worker.stop().await;
}

#[dtq::task(inline)]
async fn inline_once(ctx: &Context, gives_up: bool) -> Result<bool, TaskError> {
    let begun = tokio::sync::Notify::new();
    let work = || async {
        begun.notify_one();
        if gives_up { std::future::pending().await } else { Ok::<_, TaskError>(true) }
    };
    tokio::select! {
        done = ctx.once("key", HOUR, work) => Ok(done?),
        () = begun.notified(), if gives_up => Ok(false),
    }
}

#[dtq::task]
async fn flow_inline_once(flow: &Flow, gives_up: bool) -> Result<(), TaskError> {
    if !flow.run(inline_once::enqueue(gives_up)).await? {
        flow.run(inline_wait::enqueue()).await?;
    }
    Ok(())
}

async fn a_step_that_drops_once_releases_the_key_while_its_workflow_runs(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    flow_inline_once::enqueue(true).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("waits", 1).await;
    flow_inline_once::enqueue(false).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    fixture.probe.open(1);
    worker.stop().await;
}

#[dtq::task]
async fn flow_inline_race(flow: &Flow, millis: u64) -> String {
    flow.finally(step_note::enqueue("finally".into()));
    dtq::select! {
        _ = flow.run(inline_wait::enqueue()) => "step".to_owned(),
        () = flow.signal(GO) => "signal".to_owned(),
        () = flow.sleep(Duration::from_millis(millis)) => "timer".to_owned(),
    }
}

async fn a_signal_or_a_timer_wins_against_a_running_step(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for (round, winner) in [(1, "signal"), (2, "timer")] {
        let handle = flow_inline_race::enqueue(60_000).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("waits", round).await;
        if winner == "signal" {
            handle.signal(GO, ()).await.unwrap();
        } else {
            w.advance(Duration::from_secs(60));
        }
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), winner);
        assert_eq!(states(&fixture, &handle, HistoryEventKind::Step).await, [HistoryEventState::Cancelled]);
        assert_eq!(page(&handle).await, [""]);
    }
    assert_eq!(fixture.probe.notes(), ["waits", "cancelled", "finally"].repeat(2));
    worker.stop().await;
}

#[dtq::task]
async fn flow_inline_polling(flow: &Flow, reads_signal: bool) -> Result<bool, TaskError> {
    flow.run(inline_stubborn::enqueue()).await?;
    Ok(reads_signal && flow.try_signal(GO).await.is_some())
}

async fn a_signal_during_a_step_is_seen_after_it_and_repeats_nothing(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    for (round, reads_signal) in [(1, true), (2, false)] {
        let handle = flow_inline_polling::enqueue(reads_signal).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("stubborn", round).await;
        handle.signal(GO, ()).await.unwrap();
        fixture.probe.open(1);
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), reads_signal);
    }
    assert_eq!(fixture.probe.count("stubborn"), 2);
    worker.stop().await;
}

#[dtq::task(retention = "1d")]
async fn flow_inline_wait(flow: &Flow) -> Result<u32, TaskError> {
    flow.run(inline_note::enqueue("before".into())).await?;
    let attempt = flow.run(inline_wait::enqueue()).await?;
    flow.run(inline_note::enqueue("after".into())).await?;
    Ok(attempt)
}

#[dtq::task]
async fn flow_inline_booking(flow: &Flow) -> Result<(), TaskError> {
    let booking = flow.run(inline_stubborn::enqueue()).await?;
    flow.compensate(inline_note::enqueue(format!("undo {booking}")));
    flow.run(inline_note::enqueue("after".into())).await?;
    Ok(())
}

async fn a_cancellation_reaches_a_step_and_keeps_a_late_result(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_inline_wait::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("waits", 1).await;
    handle.cancel("no longer needed").await.unwrap();
    fixture.reaches(&handle, Status::Cancelled).await;

    let handle = flow_inline_booking::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("stubborn", 1).await;
    handle.cancel("no longer needed").await.unwrap();
    fixture.probe.open(1);
    fixture.reaches(&handle, Status::Cancelled).await;
    assert_eq!(fixture.probe.notes(), ["before", "waits", "cancelled", "stubborn", "undo booking"]);
    worker.stop().await;
}

async fn the_deadline_stops_a_step(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_inline_wait::enqueue().timeout(Duration::from_secs(2)).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("waits", 1).await;
    w.advance(Duration::from_secs(2));
    let record = fixture.reaches(&handle, Status::DeadLettered).await;
    assert_eq!(record.last_failure().unwrap().message, "its timeout of 2s has passed");
    assert_eq!(fixture.probe.notes(), ["before", "waits", "cancelled"]);
    worker.stop().await;
}

#[dtq::task]
async fn flow_clock(flow: &Flow) -> i64 {
    flow.now().as_millis()
}

async fn a_workflow_knows_the_time_although_middleware_has_delayed_it(w: &World) {
    let fixture = WorkerFixture::new(w);
    let (mut app, probe) = (fixture.app(), fixture.probe.clone());
    app.middleware(move |_, next: dtq::Next| {
        let probe = probe.clone();
        async move {
            probe.note("delayed");
            probe.gate().await;
            next.run().await
        }
    });
    let worker = Worker::new(fixture.client.clone(), app, WorkerFixture::config()).unwrap().start().await.unwrap();
    let handle = flow_clock::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("delayed", 1).await;
    dtq_tests::lasting(Duration::from_millis(50)).await;
    w.advance(Duration::from_secs(1));
    let released_at = w.now().as_millis();
    fixture.probe.open(1);
    assert!(handle.result(TIMEOUT).await.unwrap() >= released_at);
    worker.stop().await;
}

async fn a_shutdown_drains_a_step_and_starts_no_further_one(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_inline_wait::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("waits", 1).await;
    let (report, ()) = tokio::join!(biased; worker.stop(), async { fixture.probe.open(1) });
    assert!(report.drained);
    assert_eq!(fixture.probe.notes(), ["before", "waits"]);

    let worker = fixture.worker().await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 1);
    assert_eq!(fixture.probe.notes(), ["before", "waits", "after"]);
    worker.stop().await;
}

async fn a_step_that_a_shutdown_cuts_off_keeps_its_attempt(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().drain_timeout(Duration::from_millis(1))).await;
    let handle = flow_inline_wait::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("waits", 1).await;
    worker.stop().await;

    let worker = fixture.worker().await;
    fixture.probe.open(1);
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 1);
    assert_eq!((fixture.probe.count("before"), page(&handle).await), (1, vec!["attempt 1".to_owned()]));
    worker.stop().await;
}

async fn a_lost_lease_uses_an_attempt_of_the_running_step(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = flow_inline_wait::enqueue().on(&fixture.client).await.unwrap();
    let mut workers = Vec::new();
    for round in 1..=2 {
        let mut config = WorkerFixture::config().lease(Duration::from_secs(3));
        config.heartbeat = Duration::from_millis(200);
        workers.push(fixture.worker_with(config).await);
        fixture.probe.wait_for("waits", round).await;
        // The store takes the workflow back, as if the worker had been paused. A renewal may be faster.
        let unknown = vec!["flow_inline_wait".to_owned()];
        let reclaim = Claim { unknown, sweep: true, worker: dtq_tests::worker("other"), ..claim_request(1) };
        let is_reclaimed = async || {
            w.advance(Duration::from_secs(4));
            w.store().claim(reclaim.clone()).await.unwrap();
            (w.record(handle.id()).await.crashes as usize >= round).then_some(())
        };
        eventually("the workflow is reclaimed", is_reclaimed).await;
        fixture.probe.wait_for("cancelled", round).await;
    }
    assert!(dead_letter(&fixture, &handle).await.contains("its worker was lost"));
    let attempts = steps(&fixture, handle.id()).await.remove(1).attempts;
    assert!(
        attempts
            .iter()
            .map(|attempt| (attempt.number, attempt.failure.kind))
            .eq([1, 2].map(|n| (n, ErrorKind::WorkerLost)))
    );
    assert_eq!((fixture.probe.count("before"), page(&handle).await), (1, vec![String::new()]));
    for worker in workers {
        worker.stop().await;
    }
}

#[dtq::task(inline, max_attempts = 1)]
async fn inline_only_once(#[state] probe: &Probe) {
    probe.note("once");
    probe.gate().await;
}

#[dtq::task]
async fn flow_only_once(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(inline_only_once::enqueue()).await?)
}

async fn a_lost_attempt_counts_although_the_next_worker_writes_nothing(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = flow_only_once::enqueue().on(&fixture.client).await.unwrap();
    // This worker acts as if it had crashed.
    let mut config = WorkerFixture::config().concurrency(1).lease(HOUR);
    config.heartbeat = HOUR;
    config.poll = HOUR;
    let lost = fixture.worker_with(config).await;
    fixture.probe.wait_for("once", 1).await;

    // Its successor is blocked, as after a change without a patch.
    w.advance(2 * HOUR);
    let reclaim = Claim { sweep: true, worker: dtq_tests::worker("other"), ..claim_request(1) };
    let is_reclaimed = async || {
        w.advance(Duration::from_secs(4));
        if let Some(delivery) = w.store().claim(reclaim.clone()).await.unwrap().deliveries.pop() {
            w.retry(&delivery, Duration::ZERO).await;
        }
        // The first worker needs no slot to resume it, and may be faster.
        let record = w.record(handle.id()).await;
        (record.crashes > 0 || record.status.is_terminal()).then_some(())
    };
    eventually("the workflow is reclaimed", is_reclaimed).await;

    let worker = fixture.worker().await;
    assert!(dead_letter(&fixture, &handle).await.contains("its worker was lost"));
    assert_eq!(fixture.probe.count("once"), 1);
    fixture.probe.open(1);
    lost.stop().await;
    worker.stop().await;
}

async fn steps_that_may_have_crashed_their_worker_run_one_at_a_time(w: &World) {
    let fixture = WorkerFixture::new(w);
    flow_inline_wait::enqueue_many([(); 3]).on(&fixture.client).await.unwrap();
    // This worker acts as if it had crashed: it has no free slot, and renews no lease during the test.
    let mut config = WorkerFixture::config().concurrency(3).lease(HOUR);
    config.heartbeat = HOUR;
    let lost = fixture.worker_with(config).await;
    fixture.probe.wait_for("waits", 3).await;
    w.advance(2 * HOUR);
    let unknown = vec!["flow_inline_wait".to_owned()];
    let reclaim = Claim { unknown, sweep: true, worker: dtq_tests::worker("other"), ..claim_request(1) };
    let are_reclaimed = async || {
        w.advance(Duration::from_secs(4));
        w.store().claim(reclaim.clone()).await.unwrap();
        (w.stats().await.running == 0).then_some(())
    };
    eventually("the workflows are reclaimed", are_reclaimed).await;
    let worker = fixture.worker().await;

    // Each step has one attempt left.
    fixture.probe.wait_for("waits", 4).await;
    eventually("the others wait", async || (w.stats().await.waiting == 2).then_some(())).await;
    assert_eq!(fixture.probe.count("waits"), 4);
    // The three attempts that have lost their leases also wait at the gate.
    fixture.probe.open(6);
    let all_succeed = async || {
        w.advance(Duration::from_millis(20));
        (w.stats().await.succeeded == 3).then_some(())
    };
    eventually("all succeed", all_succeed).await;
    lost.stop().await;
    worker.stop().await;
}

#[dtq::task]
async fn flow_inline_endless(flow: &Flow, round: u32) -> Result<(), TaskError> {
    for _ in 0..if round == 0 { 2 } else { u32::MAX } {
        flow.run(inline_note::enqueue(format!("round {round}"))).await?;
    }
    flow.continue_as_new(flow_inline_endless::enqueue(round + 1)).await
}

async fn a_pause_stops_an_endless_chain(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_inline_endless::enqueue(0).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("round 1", 3).await;
    fixture.client.queue("default").pause("").await.unwrap();
    fixture.reaches(&handle, Status::Waiting).await;
    assert_eq!(fixture.probe.count("round 0"), 2);
    worker.stop().await;
}

#[dtq::task]
async fn flow_inline_refused(flow: &Flow, feature: String) -> Result<String, TaskError> {
    flow.run(inline_note::enqueue("before".into())).await?;
    let call = inline_note::enqueue("refused".into());
    Ok(match feature.as_str() {
        "a delay" => flow.run(call.delay(HOUR)).await,
        "a key" => flow.run(call.idempotency_key("k")).await,
        "`.queue(..)`" => flow.run(call.queue("other")).await,
        _ => flow.run(call).pivot().await,
    }?)
}

async fn what_needs_a_queue_blocks_the_workflow_and_repeats_nothing(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let features = ["a delay", "a key", "`.queue(..)`", "a compensation or a pivot"];
    for feature in features {
        let handle = flow_inline_refused::enqueue(feature.into()).on(&fixture.client).await.unwrap();
        let reason = blocked(&handle).await;
        assert!(reason.contains(&format!("is inline, but {feature} needs a task in a queue")), "{reason}");
        assert_eq!(states(&fixture, &handle, HistoryEventKind::Step).await, [HistoryEventState::Done]);
    }
    assert_eq!(fixture.probe.notes(), ["before"; 4]);
    worker.stop().await;
}

#[dtq::task(inline)]
async fn inline_finishes_anyway(ctx: &Context) {
    ctx.log("whole");
    ctx.cancelled().await;
}

#[dtq::task]
async fn flow_inline_blocked_meanwhile(flow: &Flow) {
    let step = flow.run(inline_finishes_anyway::enqueue());
    flow.signal(GO).await;
    let _ = tokio::join!(step, flow.run(inline_note::enqueue("refused".into()).delay(HOUR)));
}

#[dtq::task]
async fn flow_inline_late(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(inline_finishes_anyway::enqueue()).await?)
}

async fn a_result_that_the_deadline_has_cut_short_does_not_complete_the_workflow(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let timeout = Duration::from_secs(2);
    let handle = flow_inline_late::enqueue().timeout(timeout).on(&fixture.client).await.unwrap();
    eventually("the step runs", async || log(&handle).await.pop()).await;
    w.advance(timeout);
    fixture.reaches(&handle, Status::DeadLettered).await;
    worker.stop().await;
}

async fn a_step_that_succeeds_while_its_workflow_is_stopped_keeps_its_text(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker().await;
    let handle = flow_inline_blocked_meanwhile::enqueue().on(&fixture.client).await.unwrap();
    eventually("the step runs", async || log(&handle).await.pop()).await;
    handle.signal(GO, ()).await.unwrap();
    blocked(&handle).await;
    assert_eq!(states(&fixture, &handle, HistoryEventKind::Step).await, [HistoryEventState::Done]);
    assert_eq!(log(&handle).await, ["whole"]);
    worker.stop().await;
}

/// A step that fails in its first attempt, in a version with or without the option. It is not registered at link time.
struct Toggled<const INLINE: bool>;

/// A workflow with three such steps.
struct Toggling<const INLINE: bool>;

macro_rules! task_without_arguments {
    ($name:ident, |$def:ident| $options:expr) => {
        impl<const INLINE: bool> Task for $name<INLINE> {
            type Output = ();
            const DEF: TaskDef = {
                let mut $def = TaskDef::new(stringify!($name));
                $options;
                $def
            };

            fn write(&self, _: &mut Fields) -> Result<(), serde_json::Error> {
                Ok(())
            }

            fn read(_: &mut Payload<'_>) -> Result<Self, serde_json::Error> {
                Ok(Self)
            }
        }
    };
}

task_without_arguments!(Toggled, |def| def.inline = INLINE);
task_without_arguments!(Toggling, |def| def.workflow = true);

impl<const INLINE: bool> dtq::StepTask for Toggled<INLINE> {}

impl<const INLINE: bool> dtq::Implementation for Toggled<INLINE> {
    type Task = Self;

    async fn handler(ctx: Context, _: Self) -> AttemptOutcome {
        if ctx.attempt() == 1 {
            TaskError::with_backoff(HOUR / 4, "not yet").into()
        } else {
            AttemptOutcome::Succeeded(None)
        }
    }
}

impl<const INLINE: bool> dtq::Implementation for Toggling<INLINE> {
    type Task = Self;

    async fn handler(_: Context, _: Self) -> AttemptOutcome {
        for _ in 0..3 {
            current_flow().run(Call::new(Toggled::<INLINE>)).await.unwrap();
        }
        AttemptOutcome::Succeeded(None)
    }
}

async fn deploy<const INLINE: bool>(fixture: &WorkerFixture<'_>) -> RunningWorker {
    let mut app = fixture.app();
    app.only_registered().register::<Toggling<INLINE>>().register::<Toggled<INLINE>>();
    Worker::new(fixture.client.clone(), app, WorkerFixture::config()).unwrap().start().await.unwrap()
}

async fn the_option_can_be_added_and_removed_while_a_step_is_retrying(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = Call::new(Toggling::<false>).on(&fixture.client).await.unwrap();
    let is_retrying = async |step: usize| {
        let event = steps(&fixture, handle.id()).await.into_iter().nth(step)?;
        (w.stats().await.retrying == 1 && event.task.is_some() || event.due_at.is_some()).then_some(())
    };
    let worker = deploy::<false>(&fixture).await;
    eventually("the queued step is retrying", async || is_retrying(0).await).await;
    worker.stop().await;

    w.advance(HOUR / 4);
    let worker = deploy::<true>(&fixture).await;
    eventually("the inline step is retrying", async || is_retrying(1).await).await;
    worker.stop().await;

    let worker = deploy::<false>(&fixture).await;
    let ends = async || {
        w.advance(Duration::from_secs(60));
        (w.status(handle.id()).await == Status::Succeeded).then_some(())
    };
    eventually("the workflow ends", ends).await;
    let kinds = steps(&fixture, handle.id()).await.into_iter().map(|step| (step.is_inline, step.task.is_some()));
    assert_eq!(Vec::from_iter(kinds), [(false, true), (true, true), (false, true)]);
    worker.stop().await;
}

on_all_stores! {
    a_step_costs_one_write_and_stores_no_arguments,
    a_backoff_waits_in_the_store_and_the_page_keeps_the_last_attempt,
    an_operator_can_end_a_backoff,
    a_workflow_that_waits_for_a_slot_keeps_its_timers_signals_timeout_and_turn,
    the_limit_of_a_queue_applies_after_a_wait,
    a_step_that_drops_once_releases_the_key_while_its_workflow_runs,
    a_result_that_the_deadline_has_cut_short_does_not_complete_the_workflow,
    a_step_that_succeeds_while_its_workflow_is_stopped_keeps_its_text,
    a_backoff_delays_neither_a_timer_nor_a_signal_nor_a_cancellation,
    the_last_error_reaches_the_function_and_a_requeue_repeats_only_that_step,
    a_step_has_its_timeout,
    steps_run_side_by_side_with_each_other_and_with_queued_ones,
    workflows_that_wake_at_once_share_the_slots_and_delay_no_timer,
    a_signal_or_a_timer_wins_against_a_running_step,
    a_signal_during_a_step_is_seen_after_it_and_repeats_nothing,
    a_cancellation_reaches_a_step_and_keeps_a_late_result,
    the_deadline_stops_a_step,
    a_lost_attempt_counts_although_the_next_worker_writes_nothing,
    steps_that_may_have_crashed_their_worker_run_one_at_a_time,
    a_workflow_knows_the_time_although_middleware_has_delayed_it,
    a_shutdown_drains_a_step_and_starts_no_further_one,
    a_step_that_a_shutdown_cuts_off_keeps_its_attempt,
    a_lost_lease_uses_an_attempt_of_the_running_step,
    a_pause_stops_an_endless_chain,
    what_needs_a_queue_blocks_the_workflow_and_repeats_nothing,
    the_option_can_be_added_and_removed_while_a_step_is_retrying,
}
