//! Attempts that exceed their timeout.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::{ErrorKind, Status};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, failures, on_all_stores};

const SHORT: Duration = Duration::from_millis(50);

#[dtq::task(max_attempts = 2, backoff = fixed("10m"))]
async fn waits_at_the_gate(ctx: &Context, #[state] probe: &Probe) -> u32 {
    if ctx.attempt() == 1 {
        let _guard = Noting(probe.clone());
        probe.gate().await;
    }
    ctx.attempt()
}

struct Noting(Probe);

impl Drop for Noting {
    fn drop(&mut self) {
        self.0.note("dropped");
    }
}

/// Runs until its token fires.
#[dtq::task(max_attempts = 1)]
fn blocks_until_cancelled(ctx: &Context, #[state] probe: &Probe) {
    probe.note("blocks");
    while !ctx.is_cancelled() {
        std::thread::sleep(Duration::from_millis(2));
    }
    probe.note("cancelled");
}

#[dtq::task]
async fn next_in_line() -> u32 {
    7
}

async fn an_async_function_is_dropped_at_its_timeout_and_tried_again(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    let handle = waits_at_the_gate::enqueue().timeout(SHORT).on(&fixture.client).await.unwrap();
    let record = fixture.reaches(&handle, Status::Retrying).await;
    assert_eq!(failures(&record), [(1, ErrorKind::Timeout, "ran longer than its timeout of 50ms")]);
    assert_eq!(fixture.probe.count("dropped"), 1);
    let next = next_in_line::enqueue().on(&fixture.client).await.unwrap();
    assert_eq!(next.result(TIMEOUT).await.unwrap(), 7, "the slot is free");
    w.advance(Duration::from_secs(600));
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 2);
    worker.stop().await;
}

async fn a_plain_function_fails_at_its_timeout_and_its_token_fires(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().concurrency(1)).await;
    let handle = blocks_until_cancelled::enqueue().timeout(SHORT).on(&fixture.client).await.unwrap();
    let record = fixture.reaches(&handle, Status::DeadLettered).await;
    assert_eq!(failures(&record)[0].1, ErrorKind::Timeout);
    // A thread cannot be stopped from outside. Without the token it would run for ever and keep the slot.
    fixture.probe.wait_for("cancelled", 1).await;
    let next = next_in_line::enqueue().on(&fixture.client).await.unwrap();
    assert_eq!(next.result(TIMEOUT).await.unwrap(), 7, "the slot is free");
    worker.stop().await;
}

on_all_stores! {
    an_async_function_is_dropped_at_its_timeout_and_tried_again,
    a_plain_function_fails_at_its_timeout_and_its_token_fires,
}
