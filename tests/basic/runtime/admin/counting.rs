//! Counts of tasks while workers change them.

use dtq::TaskError;
use dtq_tests::{Probe, WorkerFixture, World, on_all_stores};

#[dtq::task]
async fn relays_work(#[state] probe: &Probe, left: u32) -> Result<(), TaskError> {
    match left.checked_sub(1) {
        Some(left) => _ = relays_work::enqueue(left).await?,
        None => probe.note("last"),
    }
    Ok(())
}

async fn work_that_is_handed_on_is_counted(w: &World) {
    let fixture = WorkerFixture::new(w);
    relays_work::enqueue(150).meta("batch", "c").on(&fixture.client).await.unwrap();
    let worker = fixture.worker().await;
    while fixture.client.tasks().meta("batch", "c").unfinished().count().await.unwrap() > 0 {}
    assert_eq!(fixture.probe.count("last"), 1);
    worker.stop().await;
}

on_all_stores!(work_that_is_handed_on_is_counted);
