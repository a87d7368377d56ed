//! The cost of an inline step does not depend on the size of its workflow.

use dtq::prelude::*;
use dtq_tests::{TIMEOUT, WorkerFixture, World};

use super::{ALONE, counted};

#[dtq::task(inline)]
async fn small_part() {}

#[dtq::task]
async fn wide(flow: &Flow, parts: u32) {
    flow.run_many(small_part::enqueue_many((0..parts).map(|_| ()))).await;
}

#[tokio::test]
async fn each_part_of_a_wide_step_allocates_the_same() {
    let _alone = ALONE.lock().await;
    let w = World::in_memory().await;
    let fixture = WorkerFixture::new(&w);
    let worker = fixture.worker().await;
    let bytes_per_part = async |parts| {
        let run = async { wide::enqueue(parts).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap() };
        counted(run).await.bytes_allocated as f64 / f64::from(parts)
    };
    let (few, many) = (bytes_per_part(500).await, bytes_per_part(5000).await);
    assert!(many < 1.3 * few, "{few:.0} bytes for each of few parts, and {many:.0} for each of many");
    worker.stop().await;
}
