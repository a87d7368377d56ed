//! Ordered groups with workers, and the options that contradict an order.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Status;
use dtq::{NewSchedule, Recurrence, WorkerConfig};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, on_all_stores, queue};

/// The second event fails once, and the third snoozes once.
#[dtq::task(queue = "ordered", group = "{customer}", ordered, backoff = fixed("1h"))]
async fn in_order(ctx: &Context, #[state] probe: &Probe, customer: u32, event: u32) -> Result<u32, TaskError> {
    let note = format!("{customer}:{event}");
    probe.note(&note);
    match event {
        2 if ctx.attempt() == 1 => Err("the endpoint is down".into()),
        3 if probe.count(&note) == 1 => Err(TaskError::snooze(Duration::from_secs(3600))),
        _ => Ok(event),
    }
}

#[dtq::task(queue = "ordered", group = "all", ordered(name = "all"))]
async fn in_order_at_gate(#[state] probe: &Probe, event: u32) {
    probe.note(event.to_string());
    probe.gate().await;
}

#[dtq::task(
    queue = "ordered",
    group = "all",
    ordered(name = "all", on_dead_letter = "release"),
    concurrency = 5,
    idempotency_key = "{event}"
)]
async fn ordered_step(#[state] probe: &Probe, event: u32) -> Result<u32, TaskError> {
    probe.inside(tokio::task::yield_now()).await;
    probe.note(event.to_string());
    if event == 3 { Err(TaskError::permanent("rejected")) } else { Ok(event) }
}

#[dtq::task]
async fn calls_ordered_steps(flow: &Flow) -> usize {
    flow.run_many(ordered_step::enqueue_many(1..=5)).await.iter().flatten().count()
}

fn config() -> WorkerConfig {
    WorkerFixture::config().queues(["default", "ordered"].map(queue))
}

async fn a_retry_and_a_snooze_keep_the_order_and_stop_no_other_group(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(config()).await;
    let handles = in_order::enqueue_many((1..=4).map(|event| (7, event))).on(&fixture.client).await.unwrap();
    fixture.reaches(&handles[1], Status::Retrying).await;
    in_order::enqueue(8, 1).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    for handle in &handles {
        fixture.runs_out(handle).await;
    }
    assert_eq!(fixture.probe.notes(), ["7:1", "7:2", "8:1", "7:2", "7:3", "7:3", "7:4"]);
    worker.stop().await;
}

async fn a_shutdown_past_the_drain_timeout_keeps_the_order(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handles = in_order_at_gate::enqueue_many(1..=3).on(&fixture.client).await.unwrap();
    let old = fixture.worker_with(config().drain_timeout(Duration::ZERO)).await;
    fixture.probe.wait_for("1", 1).await;
    old.stop().await;
    fixture.reaches(&handles[0], Status::Queued).await;

    fixture.probe.open(3);
    let new = fixture.worker_with(config()).await;
    handles[2].result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.probe.notes(), ["1", "1", "2", "3"]);
    new.stop().await;
}

async fn the_steps_of_a_workflow_run_in_order(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(config()).await;
    let flow = calls_ordered_steps::enqueue().on(&fixture.client).await.unwrap();
    assert_eq!(flow.result(TIMEOUT).await.unwrap(), 4);
    assert_eq!(fixture.probe.notes(), ["1", "2", "3", "4", "5"]);
    assert_eq!(fixture.probe.most_inside(), 1);
    worker.stop().await;
}

async fn options_that_contradict_the_order_are_rejected(w: &World) {
    let call = || in_order_at_gate::enqueue(1);
    for (call, remedy) in [
        (call().delay(Duration::from_secs(1)), "delay another task that enqueues this one"),
        (call().at(w.now()), "delay another task that enqueues this one"),
        (call().priority(9), "cannot overtake"),
        (call().queue("other"), "only one queue"),
        (call().unique("u"), "set `unique_mode`"),
        (call().dead_letter(false), "keep dead letters"),
    ] {
        let error = call.on(&w.client()).await.unwrap_err().to_string();
        assert!(error.contains(remedy), "{error}");
    }
    let error = NewSchedule::new("hourly", Recurrence::every(Duration::from_secs(3600)).unwrap(), &call()).unwrap_err();
    assert!(error.to_string().contains("schedule a task that enqueues this one"), "{error}");
    assert_eq!(w.stats_of("ordered").await.unfinished(), 0);
}

on_all_stores! {
    a_retry_and_a_snooze_keep_the_order_and_stop_no_other_group,
    a_shutdown_past_the_drain_timeout_keeps_the_order,
    the_steps_of_a_workflow_run_in_order,
    options_that_contradict_the_order_are_rejected,
}
