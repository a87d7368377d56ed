//! A worker keeps the records of succeeded tasks within their size limit.

use std::time::Duration;

use dtq::types::Status;
use dtq_tests::{WorkerFixture, World, eventually, lasting, on_all_stores, on_simulated_time};

#[dtq::task]
async fn takes_text(text: String) -> usize {
    text.len()
}

async fn the_oldest_records_are_pruned(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().retention_size(35_000)).await;
    let mut handles = Vec::new();
    for _ in 0..10 {
        let handle = takes_text::enqueue("x".repeat(10_000)).on(&fixture.client).await.unwrap();
        fixture.reaches(&handle, Status::Succeeded).await;
        handles.push(handle);
    }

    // New records stay for a few seconds.
    w.advance(Duration::from_secs(10));
    let kept = || async { w.tasks().status(Status::Succeeded).list(10).await.unwrap() };
    let kept = eventually("three records are left", || async { Some(kept().await).filter(|ids| ids.len() == 3) }).await;
    assert!(kept.iter().any(|task| task.id == *handles[9].id()));
    worker.stop().await;
}

async fn an_idle_queue_is_pruned(w: &World) {
    let fixture = WorkerFixture::new(w);
    for _ in 0..10 {
        let handle = takes_text::enqueue("x".repeat(10_000)).on(&fixture.client).await.unwrap();
        w.cancel(handle.id()).await;
    }
    fixture.process_with(WorkerFixture::defaults().retention_size(35_000)).await;
    lasting(Duration::from_secs(310)).await;
    assert_eq!(w.tasks().status(Status::Cancelled).list(10).await.unwrap().len(), 3);
}

on_all_stores! {
    the_oldest_records_are_pruned,
}

on_simulated_time! {
    an_idle_queue_is_pruned,
}
