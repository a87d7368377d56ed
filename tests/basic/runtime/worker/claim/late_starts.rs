//! Limits apply when a function starts, even if it cannot start as soon as its task is ready.

use std::time::Duration;

use dtq::prelude::*;
use dtq::store::Transition;
use dtq::types::Status;
use dtq::types::limits::{LimitChanges, Rate};
use dtq::{RunningWorker, WorkerConfig};
use dtq_tests::{
    DEFAULT, Probe, TIMEOUT, WorkerFixture, World, drains, eventually, failure, on_all_stores, queue, task,
};

const MINUTE: Duration = Duration::from_secs(60);

#[dtq::task]
fn occupies_a_thread(#[state] probe: &Probe) {
    probe.note("occupied");
    tokio::runtime::Handle::current().block_on(probe.gate());
}

#[dtq::task(queue = "late-rate", rate = "1/m")]
fn function_with_a_rate(#[state] probe: &Probe) {
    probe.note("started");
}

#[dtq::task(queue = "late-group", group = "{tenant}", group_rate = "1/m")]
fn function_with_a_group_rate(#[state] probe: &Probe, tenant: u32) {
    assert_eq!(tenant, 7);
    probe.note("started");
}

#[dtq::task]
fn function_without_a_rate(#[state] probe: &Probe) {
    probe.note("started");
}

#[dtq::task(batch(size = 2, wait = "1h"))]
fn function_with_a_batch(#[state] probe: &Probe, #[each] numbers: Vec<u32>) {
    probe.note(format!("batch of {}", numbers.len()));
}

#[dtq::task(queue = "late-rate")]
async fn async_beside_a_rate() {}

#[dtq::task(queue = "late-group")]
async fn async_beside_a_group() {}

#[dtq::task(queue = "late-functions")]
fn function_in_its_own_queue(#[state] probe: &Probe) {
    probe.note("occupied");
    tokio::runtime::Handle::current().block_on(probe.gate());
}

/// Starts a worker whose two threads are busy until the gate opens.
async fn busy_worker(fixture: &WorkerFixture<'_>, config: WorkerConfig, name: &str) -> RunningWorker {
    occupies_a_thread::enqueue_many([(), ()]).queue(name).on(&fixture.client).await.unwrap();
    let worker = fixture.worker_with(config.queues([queue(name)]).concurrency(32).threads(2)).await;
    fixture.probe.wait_for("occupied", 2).await;
    worker
}

/// Runs an async task, which shows that the worker has claimed from the queue.
async fn run_async_task(fixture: &WorkerFixture<'_>, name: &str) {
    async_beside_a_rate::enqueue().queue(name).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
}

/// Lets four minutes pass while the threads are busy. Of 13 functions with a rate of one a minute, only one starts
/// then.
async fn assert_even_starts(fixture: &WorkerFixture<'_>, name: &str) {
    for _ in 0..4 {
        run_async_task(fixture, name).await;
        fixture.w.advance(MINUTE);
    }
    assert_eq!(fixture.w.stats_of(name).await.queued, 13, "no function is claimed without a thread");
    fixture.probe.open(2);
    for started in 1..=2 {
        fixture.probe.wait_for("started", started).await;
        assert_eq!(fixture.w.stats_of(name).await.queued, 13 - started as u64);
        fixture.w.advance(MINUTE);
    }
}

async fn a_rate_holds_while_the_threads_are_busy(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = busy_worker(&fixture, WorkerFixture::config(), "late-rate").await;
    function_with_a_rate::enqueue_many([(); 13]).on(&fixture.client).await.unwrap();
    assert_even_starts(&fixture, "late-rate").await;
    worker.stop().await;
}

async fn a_group_rate_holds_while_the_threads_are_busy(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = busy_worker(&fixture, WorkerFixture::config(), "late-group").await;
    function_with_a_group_rate::enqueue_many([7; 13]).on(&fixture.client).await.unwrap();
    assert_even_starts(&fixture, "late-group").await;
    worker.stop().await;
}

/// No task declares this queue, so the worker does not expect plain functions in it.
async fn a_queue_rate_holds_while_the_threads_are_busy(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = busy_worker(&fixture, WorkerFixture::config(), "undeclared").await;
    let rate = LimitChanges::new().rate(Rate::per_minute(1));
    fixture.client.queue("undeclared").set_limits(rate, "to test it").await.unwrap();
    function_without_a_rate::enqueue_many([(); 13]).queue("undeclared").on(&fixture.client).await.unwrap();
    assert_even_starts(&fixture, "undeclared").await;
    worker.stop().await;
}

async fn functions_without_a_thread_can_be_purged_and_expire(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = busy_worker(&fixture, WorkerFixture::config(), DEFAULT).await;
    function_without_a_rate::enqueue().on(&fixture.client).await.unwrap();
    function_with_a_batch::enqueue_many([1, 2]).on(&fixture.client).await.unwrap();
    run_async_task(&fixture, DEFAULT).await;
    assert_eq!(w.cancel_backlog().await, 3);

    let expiring = function_without_a_rate::enqueue().ttl(MINUTE).on(&fixture.client).await.unwrap();
    run_async_task(&fixture, DEFAULT).await;
    w.advance(MINUTE);
    fixture.probe.open(2);
    fixture.reaches(&expiring, Status::Expired).await;
    assert_eq!(fixture.probe.notes(), ["occupied"; 2]);
    worker.stop().await;
}

async fn a_free_thread_wakes_the_worker(w: &World) {
    let fixture = WorkerFixture::new(w);
    // Without polls, one missing wake-up stops the worker. The heartbeat interval also limits the poll interval.
    let mut config = WorkerFixture::config().heartbeat(60 * MINUTE);
    config.poll = 60 * MINUTE;
    let worker = busy_worker(&fixture, config, DEFAULT).await;
    function_without_a_rate::enqueue_many([(); 300]).on(&fixture.client).await.unwrap();
    run_async_task(&fixture, DEFAULT).await;
    assert_eq!(w.stats().await.queued, 300);
    fixture.probe.open(1);
    drains("waiting functions", async || 300 - fixture.probe.count("started") as u64).await;
    fixture.probe.open(1);
    worker.stop().await;
}

async fn functions_without_a_thread_go_to_another_worker(w: &World) {
    let fixture = WorkerFixture::new(w);
    let busy = busy_worker(&fixture, WorkerFixture::config(), DEFAULT).await;
    function_without_a_rate::enqueue_many([(); 5]).on(&fixture.client).await.unwrap();
    run_async_task(&fixture, DEFAULT).await;
    let free = fixture.worker().await;
    fixture.probe.wait_for("started", 5).await;
    fixture.probe.open(2);
    busy.stop().await;
    free.stop().await;
}

async fn a_queue_of_functions_does_not_starve_the_functions_of_another_queue(w: &World) {
    let fixture = WorkerFixture::new(w);
    function_in_its_own_queue::enqueue_many([(); 10]).on(&fixture.client).await.unwrap();
    let worker =
        fixture.worker_with(WorkerFixture::config().queues([queue(DEFAULT), queue("late-functions")]).threads(1)).await;
    fixture.probe.wait_for("occupied", 1).await;
    function_without_a_rate::enqueue().on(&fixture.client).await.unwrap();
    // The second one is claimed after the request for a thread.
    run_async_task(&fixture, DEFAULT).await;
    run_async_task(&fixture, DEFAULT).await;
    fixture.probe.open(2);
    fixture.probe.wait_for("started", 1).await;
    fixture.probe.open(8);
    worker.stop().await;
}

/// Starts when a second task arrives.
#[dtq::task(batch(size = 2, wait = "1h"))]
async fn collects_a_pair(#[state] probe: &Probe, #[each] numbers: Vec<u32>) {
    probe.note(format!("{numbers:?}"));
}

/// Starts a worker, and lets it collect the first task of a pair.
async fn collecting(fixture: &WorkerFixture<'_>, call: Call<collects_a_pair>) -> (RunningWorker, Handle<()>) {
    let worker = fixture.worker().await;
    let handle = call.on(&fixture.client).await.unwrap();
    fixture.reaches(&handle, Status::Running).await;
    (worker, handle)
}

async fn a_task_expires_while_its_batch_is_collected(w: &World) {
    let fixture = WorkerFixture::new(w);
    let (worker, first) = collecting(&fixture, collects_a_pair::enqueue(1).ttl(MINUTE)).await;
    w.advance(MINUTE);
    collects_a_pair::enqueue(2).on(&fixture.client).await.unwrap().result(TIMEOUT).await.unwrap();
    fixture.reaches(&first, Status::Expired).await;
    assert_eq!(fixture.probe.notes(), ["[2]"]);
    worker.stop().await;
}

async fn a_purge_reaches_a_batch_that_is_collected_and_no_running_task(w: &World) {
    let fixture = WorkerFixture::new(w);
    let (worker, first) = collecting(&fixture, collects_a_pair::enqueue(1)).await;
    let running = occupies_a_thread::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("occupied", 1).await;
    let is_defined = || async { w.store().definitions(Some("collects_a_pair")).await.unwrap().pop_first() };
    eventually("the worker has stored its definitions", is_defined).await;

    let report = w.tasks().backlog().cancel("not needed").await.unwrap();
    assert_eq!((report.done, report.requested), (0, 1));
    fixture.reaches(&first, Status::Cancelled).await;
    fixture.probe.open(1);
    running.result(TIMEOUT).await.unwrap();
    assert_eq!(fixture.probe.notes(), ["occupied"]);
    worker.stop().await;
}

/// Runs until the gate opens.
#[dtq::task(batch(size = 2, wait = "1h"))]
fn pair_on_a_thread(#[state] probe: &Probe, #[each] numbers: Vec<u32>) {
    drop(numbers);
    probe.note("started");
    tokio::runtime::Handle::current().block_on(probe.gate());
}

/// Lets a worker claim two batches for its only thread, and calls `stop` while the second one waits. That batch starts
/// only after the queue is resumed, and uses no attempt.
async fn assert_waiting_batch_is_released(w: &World, stop: impl AsyncFnOnce()) {
    let fixture = WorkerFixture::new(w);
    let handles = pair_on_a_thread::enqueue_many(0..4).on(&fixture.client).await.unwrap();
    let worker = fixture.worker_with(WorkerFixture::config().threads(1)).await;
    fixture.probe.wait_for("started", 1).await;
    assert_eq!(w.stats().await.running, 4);
    stop().await;
    fixture.probe.open(2);
    let released = || async { Some(w.stats().await).filter(|stats| stats.running == 0) };
    assert_eq!(eventually("no task runs", released).await.succeeded, 2);
    assert_eq!(fixture.probe.count("started"), 1);

    w.resume(DEFAULT).await;
    for handle in &handles {
        assert_eq!(fixture.reaches(handle, Status::Succeeded).await.attempt, 1);
    }
    worker.stop().await;
}

async fn a_pause_stops_a_batch_that_waits(w: &World) {
    assert_waiting_batch_is_released(w, async || assert!(w.pause(DEFAULT).await)).await;
}

async fn a_cooldown_stops_a_batch_that_waits(w: &World) {
    assert_waiting_batch_is_released(w, async || {
        let refused = w.running(task("pair_on_a_thread")).await;
        w.settle(&refused, Transition::RateLimited { delay: 60 * MINUTE, failure: failure("too many calls") }).await;
        w.cancel(&refused.lease.task_id).await;
    })
    .await;
}

on_all_stores! {
    a_rate_holds_while_the_threads_are_busy,
    a_group_rate_holds_while_the_threads_are_busy,
    a_queue_rate_holds_while_the_threads_are_busy,
    functions_without_a_thread_can_be_purged_and_expire,
    a_free_thread_wakes_the_worker,
    functions_without_a_thread_go_to_another_worker,
    a_queue_of_functions_does_not_starve_the_functions_of_another_queue,
    a_task_expires_while_its_batch_is_collected,
    a_purge_reaches_a_batch_that_is_collected_and_no_running_task,
    a_pause_stops_a_batch_that_waits,
    a_cooldown_stops_a_batch_that_waits,
}
