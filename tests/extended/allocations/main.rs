//! Allocations of this process per task, and copies of large arguments. The counts do not depend on the machine, so
//! only a change of the code can raise them. Explain a higher count in the commit message.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]

mod workflows;

use std::alloc::System;
use std::sync::atomic::{AtomicU64, Ordering};

use dtq::{App, Client, Worker, WorkerConfig};
use dtq_tests::{World, eventually, queue};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, Stats, StatsAlloc};
use tokio::sync::Mutex;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Each test holds this lock, because the allocations of a parallel test would be counted.
static ALONE: Mutex<()> = Mutex::const_new(());

static RUNS: AtomicU64 = AtomicU64::new(0);

#[dtq::task(queue = "allocations", retention = "0s")]
async fn allocates_nothing(n: u32, text: String) {
    drop((n, text));
    RUNS.fetch_add(1, Ordering::Relaxed);
}

/// The allocations of a future, including those of other threads in the meantime.
async fn counted(work: impl Future<Output = ()>) -> Stats {
    let region = Region::new(ALLOCATOR);
    work.await;
    region.change()
}

/// Enqueues tasks one at a time.
async fn enqueue_singly(client: &Client, tasks: u32, text: &str) {
    for n in 0..tasks {
        allocates_nothing::enqueue(n, text.to_owned()).on(client).await.unwrap();
    }
}

async fn enqueue_many(client: &Client, tasks: u32, text: &str) {
    allocates_nothing::enqueue_many((0..tasks).map(|n| (n, text.to_owned()))).on(client).await.unwrap();
}

async fn drain(client: &Client, concurrency: usize) {
    let goal = RUNS.load(Ordering::Relaxed) + client.queue("allocations").stats().await.unwrap().unfinished();
    let mut app = App::new();
    app.register::<allocates_nothing>().only_registered();
    let config = WorkerConfig::new().concurrency(concurrency).queues([queue("allocations")]);
    let worker = Worker::new(client.clone(), app, config).unwrap().start().await.unwrap();
    // Polling the store would allocate, and more often on a slower machine.
    eventually("all have run", || async { (RUNS.load(Ordering::Relaxed) >= goal).then_some(()) }).await;
    worker.stop().await;
}

/// The counted steps.
const STEPS: [&str; 3] = ["enqueue", "enqueue_many", "run"];

/// Allocations per task, including reallocations. One string for each call is allocated by the test.
async fn allocations(client: &Client) -> [f64; 3] {
    const FEW: u32 = 500;
    const TASKS: u32 = 12_800;
    let text = "x".repeat(150);
    // The first calls warm up connections and caches.
    enqueue_singly(client, FEW, &text).await;
    enqueue_many(client, TASKS, &text).await;
    drain(client, 512).await;
    let singly = counted(enqueue_singly(client, FEW, &text)).await;
    drain(client, 512).await;
    let many = counted(enqueue_many(client, TASKS, &text)).await;
    let run = counted(drain(client, 512)).await;
    let per = |stats: Stats, tasks: u32| (stats.allocations + stats.reallocations) as f64 / f64::from(tasks);
    [per(singly, FEW), per(many, TASKS), per(run, TASKS)]
}

/// How many times the size of large arguments is allocated per task. One of them is the string passed to the call; in a
/// run, another is the string passed to the function.
async fn copies(client: &Client) -> [f64; 3] {
    const LARGE: usize = 512 * 1024;
    const TASKS: u32 = 16;
    let text = "x".repeat(LARGE);
    enqueue_many(client, 2 * TASKS, &text).await;
    // One after the other, because replies with many tasks would need larger buffers.
    drain(client, 1).await;
    let singly = counted(enqueue_singly(client, TASKS, &text)).await;
    drain(client, 1).await;
    let many = counted(enqueue_many(client, TASKS, &text)).await;
    let run = counted(drain(client, 1)).await;
    [singly, many, run].map(|stats| stats.bytes_allocated as f64 / f64::from(TASKS) / LARGE as f64)
}

fn assert_within(what: &str, found: [f64; 3], recorded: [f64; 3]) {
    eprintln!("{what}: {found:.2?}, recorded {recorded:?}");
    for ((found, recorded), step) in found.into_iter().zip(recorded).zip(STEPS) {
        assert!(
            found <= recorded,
            "{what}, {step}: {found:.2} a task, {recorded} recorded. Something on the hot path allocates more than \
             before: fix it, or raise the number here and say why in the commit."
        );
    }
}

#[tokio::test]
async fn a_task_allocates_little() {
    let _alone = ALONE.lock().await;
    let redis = World::redis().await;
    let sqlite = World::sqlite().await;
    let [redis, sqlite] = [&redis, &sqlite].map(|world| Client::with_store(world.store()));
    assert_within("allocations on Redis", allocations(&redis).await, [35.5, 3.5, 19.5]);
    assert_within("allocations on SQLite", allocations(&sqlite).await, [46.0, 3.4, 23.2]);
    assert_within("copies on Redis", copies(&redis).await, [4.2, 4.2, 2.3]);
    assert_within("copies on SQLite", copies(&sqlite).await, [2.2, 2.2, 3.2]);
}
