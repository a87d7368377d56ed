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

#[dtq::task]
async fn logs_a_lot(ctx: &dtq::Context) {
    for _ in 0..10 {
        ctx.log("x".repeat(1000));
    }
}

/// Runs tasks whose logs take 10 kB each, and returns how many records are left after a time.
async fn records_left(w: &World, tasks: usize, time: Duration) -> u64 {
    let fixture = WorkerFixture::new(w);
    fixture.process_with(WorkerFixture::defaults().retention_size(35_000)).await;
    logs_a_lot::enqueue_many(vec![(); tasks]).on(&fixture.client).await.unwrap();
    lasting(time).await;
    assert_eq!(w.stats().await.succeeded, tasks as u64);
    w.tasks().status(Status::Succeeded).count().await.unwrap()
}

async fn small_tasks_with_large_logs_are_pruned_within_seconds(w: &World) {
    assert_eq!(records_left(w, 5, Duration::from_secs(8)).await, 3);
}

async fn new_records_may_exceed_the_limit(w: &World) {
    assert_eq!(records_left(w, 5, Duration::from_secs(4)).await, 5);
}

async fn a_surge_of_new_records_is_pruned_sooner(w: &World) {
    assert_eq!(records_left(w, 20, Duration::from_secs(4)).await, 3);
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
    small_tasks_with_large_logs_are_pruned_within_seconds,
    new_records_may_exceed_the_limit,
    a_surge_of_new_records_is_pruned_sooner,
    an_idle_queue_is_pruned,
}
