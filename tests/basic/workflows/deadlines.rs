//! A worker claims a step after its workflow's deadline, before any worker has resumed the workflow.
//!
//! The workflows are in the queue `default`, and their late steps in `late`. So a test decides which is claimed first.

use dtq::types::Delivery;
use dtq_core::store::Claim;
use dtq_tests::{claim_request, queue, worker};

use super::*;

fn note(what: &str) -> Call<step_note> {
    step_note::enqueue(what.to_owned())
}

fn late(what: &str) -> Call<step_note> {
    note(what).queue("late")
}

/// Runs a workflow until it waits for these steps, and then lets an hour pass without a worker.
async fn pass_deadline<T>(w: &World, fixture: &WorkerFixture<'_>, handle: &Handle<T>, steps: &str) {
    let worker = fixture.worker().await;
    waits_for(handle, steps).await;
    worker.stop().await;
    w.advance(HOUR);
}

/// Runs a worker of some queues until the queue `late` has this many finished tasks.
async fn claim_late_steps(fixture: &WorkerFixture<'_>, queues: &[&str], count: u64) {
    let worker = worker_for(fixture, queues).await;
    let have_ended = async || {
        let stats = fixture.client.queue("late").stats().await.unwrap();
        (stats.cancelled + stats.succeeded >= count).then_some(())
    };
    eventually("the late steps have ended", have_ended).await;
    worker.stop().await;
}

/// Resumes a workflow, and returns the message of its failure.
async fn late_failure<T>(fixture: &WorkerFixture<'_>, handle: &Handle<T>) -> String {
    late_end(fixture, handle, Status::DeadLettered).await
}

async fn late_end<T>(fixture: &WorkerFixture<'_>, handle: &Handle<T>, status: Status) -> String {
    let worker = worker_for(fixture, &["default", "late", "children"]).await;
    let record = fixture.reaches(handle, status).await;
    worker.stop().await;
    record.last_failure().unwrap().message.clone()
}

#[dtq::task(queue = "late", idempotency_key = "parcel-{order}")]
async fn step_dispatch(#[state] probe: &Probe, order: u32) {
    probe.note(format!("ship {order}"));
}

#[dtq::task(timeout = "30m")]
async fn saga_ship_or_refund(flow: &Flow) -> Result<(), TaskError> {
    flow.run(note("charge")).compensate(note("refund")).await?;
    // The function must not get to handle these errors.
    let _ =
        tokio::join!(flow.run(step_dispatch::enqueue(17)).pivot(), flow.run(late("label")).compensate(note("void")));
    Ok(())
}

async fn neither_a_pivot_nor_another_step_starts_after_the_deadline(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = saga_ship_or_refund::enqueue().on(&fixture.client).await.unwrap();
    pass_deadline(w, &fixture, &handle, "step_dispatch, step_note").await;
    claim_late_steps(&fixture, &["late"], 2).await;
    assert_eq!(late_failure(&fixture, &handle).await, "its timeout of 30m has passed");
    assert_eq!(fixture.probe.notes(), ["charge", "refund"]);

    // As after any cancellation by a workflow, the key is free.
    step_dispatch::enqueue(17).on(&fixture.client).await.unwrap();
    claim_late_steps(&fixture, &["late"], 3).await;
    assert_eq!(fixture.probe.count("ship 17"), 1);
}

async fn claim_pivot(w: &World, by: &str) -> Delivery {
    let claim = Claim { worker: worker(by), queue: queue("late"), sweep: true, ..claim_request(1) };
    let pivot = w.claim_with(claim).await.deliveries.remove(0);
    assert_eq!(pivot.task, "step_dispatch");
    pivot
}

async fn a_late_claim_that_is_released_does_not_count_as_a_start(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = saga_ship_or_refund::enqueue().on(&fixture.client).await.unwrap();
    pass_deadline(w, &fixture, &handle, "step_dispatch, step_note").await;
    w.release(&claim_pivot(w, "w2").await).await;

    claim_late_steps(&fixture, &["late"], 2).await;
    late_failure(&fixture, &handle).await;
    assert_eq!(fixture.probe.notes(), ["charge", "refund"]);
}

async fn a_pivot_that_has_lost_its_worker_has_started(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = saga_ship_or_refund::enqueue().on(&fixture.client).await.unwrap();
    let worker = fixture.worker().await;
    waits_for(&handle, "step_dispatch, step_note").await;
    worker.stop().await;
    claim_pivot(w, "w1").await;
    w.advance(HOUR);
    w.release(&claim_pivot(w, "w2").await).await;

    claim_late_steps(&fixture, &["late"], 2).await;
    assert_eq!(["ship 17", "label"].map(|what| fixture.probe.count(what)), [1, 1]);
}

async fn a_step_that_another_caller_needs_starts_after_the_deadline(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = flow_deliver::enqueue().timeout(HOUR / 2).on(&fixture.client).await.unwrap();
    let worker = fixture.worker().await;
    waits_for(&handle, "step_dispatch").await;
    worker.stop().await;
    let patient = flow_deliver::enqueue().on(&fixture.client).await.unwrap();
    pass_deadline(w, &fixture, &patient, "step_dispatch").await;
    claim_late_steps(&fixture, &["late"], 1).await;
    assert_eq!(fixture.probe.notes(), ["ship 17"]);
}

#[dtq::task]
async fn flow_deliver(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(step_dispatch::enqueue(17)).await?)
}

/// Snoozes or fails the first time, and is then due after 40 minutes.
#[dtq::task(queue = "late", backoff = fixed("40m"))]
async fn step_hesitant(#[state] probe: &Probe, what: String, snoozes: bool) -> Result<(), TaskError> {
    probe.note(&what);
    match (probe.count(&what), snoozes) {
        (1, true) => Err(TaskError::snooze(HOUR * 2 / 3)),
        (1, false) => Err("not yet".into()),
        _ => Ok(()),
    }
}

/// Lets this many steps wait until after the deadline, and then claims them before their workflow.
async fn attempt_twice(w: &World, fixture: &WorkerFixture<'_>, count: u64) {
    let worker = worker_for(fixture, &["default", "late"]).await;
    let have_returned = async || {
        let stats = fixture.client.queue("late").stats().await.unwrap();
        (stats.delayed + stats.retrying == count).then_some(())
    };
    eventually("the steps wait for their second attempt", have_returned).await;
    worker.stop().await;
    w.advance(HOUR);
    claim_late_steps(fixture, &["late"], count).await;
}

#[dtq::task(timeout = "30m")]
async fn saga_with_retries(flow: &Flow, snoozes: bool) -> Result<(), TaskError> {
    let step = |what: &str| flow.run(step_hesitant::enqueue(what.to_owned(), snoozes));
    tokio::try_join!(
        step("mail"),
        step("flight").compensate(note("undo flight")),
        step("hotel").compensate_with(|()| note("undo hotel")),
    )?;
    Ok(())
}

async fn assert_only_needed_results_are_retried(w: &World, snoozes: bool) {
    let fixture = WorkerFixture::new(w);
    let handle = saga_with_retries::enqueue(snoozes).on(&fixture.client).await.unwrap();
    attempt_twice(w, &fixture, 3).await;
    late_failure(&fixture, &handle).await;
    let notes = ["mail", "flight", "hotel", "undo flight", "undo hotel"];
    assert_eq!(notes.map(|what| fixture.probe.count(what)), [1, 1, 2, 1, 1]);
}

async fn a_retry_starts_after_the_deadline_only_if_a_compensation_needs_its_result(w: &World) {
    assert_only_needed_results_are_retried(w, false).await;
}

async fn a_snooze_counts_as_a_start(w: &World) {
    assert_only_needed_results_are_retried(w, true).await;
}

#[dtq::task(timeout = "30m")]
async fn saga_shipping_in_time(flow: &Flow) -> Result<(), TaskError> {
    let ship = flow.run(step_hesitant::enqueue("ship".into(), true)).pivot();
    tokio::try_join!(ship, flow.run(late("label").delay(HOUR * 3 / 5)))?;
    flow.run(note("thanks")).await?;
    Ok(())
}

async fn a_pivot_that_has_started_in_time_lifts_the_deadline(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = saga_shipping_in_time::enqueue().on(&fixture.client).await.unwrap();
    attempt_twice(w, &fixture, 2).await;
    let worker = fixture.worker().await;
    handle.result(TIMEOUT).await.unwrap();
    assert_eq!(["ship", "label", "thanks"].map(|what| fixture.probe.count(what)), [2, 1, 1]);
    worker.stop().await;
}

#[dtq::task(queue = "children")]
async fn saga_packing(flow: &Flow) -> Result<(), TaskError> {
    flow.compensate(note("undo child").queue("children"));
    while flow.run(late("pack")).await.is_err() {}
    Ok(())
}

#[dtq::task(timeout = "30m")]
async fn saga_order_with_packing(flow: &Flow) -> Result<(), TaskError> {
    Ok(flow.run(saga_packing::enqueue()).await?)
}

async fn a_child_has_the_deadline_of_its_parent_even_while_that_is_paused(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = saga_order_with_packing::enqueue().on(&fixture.client).await.unwrap();
    let worker = worker_for(&fixture, &["default", "children"]).await;
    waits_for(&handle, "saga_packing").await;
    let child = fixture.client.handle::<()>(task_of_step(&fixture, handle.id(), 0).await);
    waits_for(&child, "step_note").await;
    worker.stop().await;
    fixture.client.queue("default").pause("").await.unwrap();
    w.advance(HOUR);

    assert_eq!(late_end(&fixture, &child, Status::Cancelled).await, "the timeout of its workflow has passed");
    fixture.client.queue("default").resume("").await.unwrap();
    assert_eq!(late_failure(&fixture, &handle).await, "its timeout of 30m has passed");
    assert_eq!(fixture.probe.notes(), ["undo child"]);
}

#[dtq::task(queue = "children", timeout = "45m")]
async fn flow_wrapping(flow: &Flow) -> Result<(), TaskError> {
    flow.run(late("wrap")).await?;
    Ok(())
}

#[dtq::task(timeout = "30m")]
async fn saga_paid_gift(flow: &Flow) -> Result<(), TaskError> {
    tokio::try_join!(flow.run(flow_wrapping::enqueue()), flow.run(note("pay")).pivot())?;
    Ok(())
}

async fn the_pivot_of_a_parent_does_not_lift_the_deadline_of_its_child(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = saga_paid_gift::enqueue().on(&fixture.client).await.unwrap();
    let worker = worker_for(&fixture, &["default", "children"]).await;
    fixture.probe.wait_for("pay", 1).await;
    let child = fixture.client.handle::<()>(task_of_step(&fixture, handle.id(), 0).await);
    waits_for(&child, "step_note").await;
    worker.stop().await;
    w.advance(HOUR);

    claim_late_steps(&fixture, &["late"], 1).await;
    assert_eq!(fixture.probe.notes(), ["pay"]);
}

on_all_stores! {
    neither_a_pivot_nor_another_step_starts_after_the_deadline,
    a_late_claim_that_is_released_does_not_count_as_a_start,
    a_pivot_that_has_lost_its_worker_has_started,
    a_step_that_another_caller_needs_starts_after_the_deadline,
    a_retry_starts_after_the_deadline_only_if_a_compensation_needs_its_result,
    a_snooze_counts_as_a_start,
    the_pivot_of_a_parent_does_not_lift_the_deadline_of_its_child,
    a_pivot_that_has_started_in_time_lifts_the_deadline,
    a_child_has_the_deadline_of_its_parent_even_while_that_is_paused,
}
