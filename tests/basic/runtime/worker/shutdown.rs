//! `stop`: running tasks may end, and the others are released.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Status;
use dtq::types::event::EventKind;
use dtq_tests::{
    Probe, SimulatedProcess, TIMEOUT, WorkerFixture, World, eventually, on_all_stores, on_simulated_time, promptly,
};

#[dtq::task]
async fn ends_when_let(ctx: &Context, #[state] probe: &Probe) -> u32 {
    probe.note("runs");
    probe.gate().await;
    ctx.attempt()
}

#[dtq::task]
fn blocks_until_the_shutdown(ctx: &Context, #[state] probe: &Probe) -> u32 {
    if probe.count("runs") == 0 {
        probe.note("runs");
        while !ctx.is_cancelled() {
            std::thread::sleep(Duration::from_millis(2));
        }
        probe.note("cancelled");
    }
    ctx.attempt()
}

async fn stopping_waits_for_what_runs_and_fetches_nothing_new(w: &World) {
    let fixture = WorkerFixture::new(w);
    let running = ends_when_let::enqueue().on(&fixture.client).await.unwrap();
    let worker = fixture.worker_with(WorkerFixture::config().drain_timeout(TIMEOUT)).await;
    fixture.probe.wait_for("runs", 1).await;
    let stop = tokio::spawn(worker.stop());
    // `stop` sets the token first. A task that arrives now must stay in the queue.
    tokio::task::yield_now().await;
    eventually("the worker fetches no more", || async {
        let probe = ends_when_let::enqueue().on(&fixture.client).await.unwrap();
        let look = probe.result(Duration::from_millis(50)).await;
        assert!(look.is_err());
        (probe.status().await.unwrap() == Some(Status::Queued)).then_some(())
    })
    .await;
    assert!(!stop.is_finished());
    fixture.probe.open(10);
    let stopped = promptly("the worker stops", stop).await.unwrap();
    assert!(stopped.drained);
    assert_eq!(running.status().await.unwrap(), Some(Status::Succeeded), "it was settled before `stop` returned");
    assert_eq!(running.result(TIMEOUT).await.unwrap(), 1);
    assert!(w.stats().await.queued > 0);
}

async fn what_does_not_end_in_time_is_released_and_run_by_another_with_the_same_attempt(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = ends_when_let::enqueue().max_attempts(1).on(&fixture.client).await.unwrap();
    let worker = fixture.worker_with(WorkerFixture::config().drain_timeout(Duration::from_millis(100))).await;
    fixture.probe.wait_for("runs", 1).await;
    assert!(!worker.stop().await.drained);
    let record = w.record(handle.id()).await;
    assert_eq!((record.status, record.attempt, record.attempts.len()), (Status::Queued, 1, 0));
    assert_eq!(w.events_of(handle.id()).await.last(), Some(&EventKind::Released));
    fixture.probe.open(1);
    let other = fixture.worker().await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 1);
    other.stop().await;
}

async fn a_plain_function_that_does_not_end_in_time_is_cancelled_and_released(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = blocks_until_the_shutdown::enqueue().on(&fixture.client).await.unwrap();
    let worker = fixture.worker_with(WorkerFixture::config().drain_timeout(Duration::from_millis(100))).await;
    fixture.probe.wait_for("runs", 1).await;
    assert!(!worker.stop().await.drained);
    assert_eq!(w.status(handle.id()).await, Status::Queued);
    fixture.probe.wait_for("cancelled", 1).await;
    let other = fixture.worker().await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 1);
    other.stop().await;
}

async fn an_idle_worker_stops_at_once(w: &World) {
    let fixture = WorkerFixture::new(w);
    let mut config = WorkerFixture::config().drain_timeout(Duration::MAX);
    config.poll = Duration::from_secs(60);
    config.heartbeat = config.poll;
    let worker = fixture.worker_with(config).await;
    eventually("it is listed", || async { (fixture.client.workers().await.unwrap().len() == 1).then_some(()) }).await;
    assert!(promptly("the stop", worker.stop()).await.drained);
}

/// The shutdown begins before, during and after the first claim.
async fn the_tasks_of_a_pending_claim_are_released(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = ends_when_let::enqueue().on(&fixture.client).await.unwrap();
    for millis in 0..30 {
        let process = SimulatedProcess::new(w);
        let worker = process.worker(fixture.app(), WorkerFixture::defaults().drain_timeout(Duration::ZERO)).await;
        tokio::time::sleep(Duration::from_millis(millis)).await;
        process.run(worker.stop()).await;
        assert_eq!(w.status(handle.id()).await, Status::Queued, "after {millis} ms");
    }
    assert!(fixture.probe.count("runs") > 0);
}

on_simulated_time! {
    the_tasks_of_a_pending_claim_are_released,
}

on_all_stores! {
    stopping_waits_for_what_runs_and_fetches_nothing_new,
    what_does_not_end_in_time_is_released_and_run_by_another_with_the_same_attempt,
    a_plain_function_that_does_not_end_in_time_is_cancelled_and_released,
    an_idle_worker_stops_at_once,
}
