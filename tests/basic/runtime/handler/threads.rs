//! Plain functions that hang: they are still running after their attempt ended.

use std::sync::mpsc;
use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Status;
use dtq::types::limits::LimitChanges;
use dtq::{RunningWorker, Worker, WorkerConfig};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, eventually, on_all_stores, promptly};
use tokio::runtime::{Builder, Runtime};

/// A function never runs if it times out before its thread starts, so this leaves time for a busy machine.
const SHORT: Duration = Duration::from_secs(1);

/// Hangs until the test releases it.
#[dtq::task(max_attempts = 1)]
fn hangs(#[state] probe: &Probe) {
    probe.note("hangs");
    tokio::runtime::Handle::current().block_on(probe.gate());
    probe.note("returned");
}

#[dtq::task(queue = "alone", max_attempts = 1, concurrency = 1)]
fn hangs_alone(#[state] probe: &Probe) {
    probe.note("hangs");
    tokio::runtime::Handle::current().block_on(probe.gate());
}

#[dtq::task(batch(size = 2, wait = "10s"), max_attempts = 1, timeout = "1s")]
fn hangs_in_batch(#[state] probe: &Probe, #[each] numbers: Vec<u32>) {
    assert_eq!(numbers.len(), 2);
    probe.note("hangs");
    tokio::runtime::Handle::current().block_on(probe.gate());
}

#[dtq::task]
fn answers(n: u32) -> u32 {
    n
}

#[dtq::task]
async fn answers_async(n: u32) -> u32 {
    n
}

/// Runs until the test opens the gate.
#[dtq::task]
fn computes(#[state] probe: &Probe) {
    probe.note("computes");
    tokio::runtime::Handle::current().block_on(probe.inside(probe.gate()));
}

/// The same in an async task.
#[dtq::task]
async fn waits(#[state] probe: &Probe) {
    probe.note("waits");
    probe.gate().await;
}

/// Like `computes`, in a queue that has only plain functions.
#[dtq::task(queue = "functions")]
fn computes_apart(#[state] probe: &Probe) {
    probe.note("computes");
    tokio::runtime::Handle::current().block_on(probe.inside(probe.gate()));
}

/// A runtime with few threads for blocking functions.
fn small_runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).max_blocking_threads(2).enable_all().build().unwrap()
}

/// Starts a worker on another runtime with its own store.
async fn worker_on(runtime: &Runtime, fixture: &WorkerFixture<'_>, config: WorkerConfig) -> RunningWorker {
    let client = Client::with_store(fixture.w.second_store().await);
    runtime.spawn(Worker::new(client, fixture.app(), config).unwrap().start()).await.unwrap().unwrap()
}

/// Lets functions run longer than their timeout.
async fn hang(fixture: &WorkerFixture<'_>, count: usize) {
    let handles = hangs::enqueue_many((0..count).map(|_| ())).timeout(SHORT).on(&fixture.client).await.unwrap();
    for handle in &handles {
        fixture.reaches(handle, Status::DeadLettered).await;
    }
}

async fn assert_answers(fixture: &WorkerFixture<'_>, handles: &[Handle<u32>]) {
    for handle in handles {
        assert!(handle.result(TIMEOUT).await.is_ok(), "{:?}", fixture.w.get(handle.id()).await);
    }
}

async fn tasks_go_to_a_worker_that_can_run_them(w: &World) {
    let fixture = WorkerFixture::new(w);
    let runtime = small_runtime();
    let stuck = worker_on(&runtime, &fixture, WorkerFixture::config().concurrency(2)).await;
    hang(&fixture, 2).await;
    let handles = answers::enqueue_many(0..4).on(&fixture.client).await.unwrap();
    let free = fixture.worker().await;
    assert_answers(&fixture, &handles).await;
    free.stop().await;
    // Once the functions have returned, their worker runs tasks again.
    fixture.probe.open(2);
    let handles = answers::enqueue_many(0..4).on(&fixture.client).await.unwrap();
    assert_answers(&fixture, &handles).await;
    promptly("the worker stops", runtime.spawn(stuck.stop())).await.unwrap();
    runtime.shutdown_background();
}

async fn a_worker_without_a_usable_slot_is_not_ready_and_reports_why(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture
        .worker_with(
            WorkerFixture::config()
                .concurrency(1)
                .ready_threshold(Duration::from_millis(200))
                .stall_timeout(Duration::from_millis(200)),
        )
        .await;
    let readiness = worker.readiness();
    let becomes = async |ready: bool| {
        eventually(&format!("ready: {ready}"), || async { (readiness.is_ready() == ready).then_some(()) }).await;
    };
    becomes(true).await;
    hang(&fixture, 1).await;
    becomes(false).await;
    let liveness = worker.liveness();
    let is_stalled = || async { liveness.stalled().filter(|doing| doing.contains("hanging functions")) };
    eventually("it is stalled", is_stalled).await;
    let seen = || async { fixture.client.workers().await.unwrap().pop().filter(|worker| worker.stalled.is_some()) };
    let seen = eventually("its heartbeat reports it", seen).await;
    assert_eq!((seen.running, seen.hanging), (1, 1));
    fixture.probe.open(1);
    becomes(true).await;
    eventually("it is alive", || async { liveness.is_alive().then_some(()) }).await;
    worker.stop().await;
}

async fn neither_the_stop_nor_the_end_of_the_program_waits(w: &World) {
    let fixture = WorkerFixture::new(w);
    let runtime = small_runtime();
    let worker = worker_on(&runtime, &fixture, WorkerFixture::config()).await;
    hang(&fixture, 1).await;
    let stopped = promptly("the worker stops", runtime.spawn(worker.stop())).await.unwrap();
    assert!(stopped.drained);
    let (ended, when_ended) = mpsc::channel();
    std::thread::spawn(move || {
        drop(runtime);
        ended.send(()).unwrap();
    });
    eventually("the runtime ends", || async { when_ended.try_recv().ok() }).await;
    assert_eq!(fixture.probe.count("returned"), 0);
}

async fn functions_use_the_threads_of_a_worker_and_other_tasks_the_rest_of_its_slots(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().threads(2)).await;
    let functions = computes::enqueue_many((0..5).map(|_| ())).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("computes", 2).await;
    assert_answers(&fixture, &answers_async::enqueue_many(0..4).on(&fixture.client).await.unwrap()).await;
    fixture.probe.open(5);
    for function in &functions {
        fixture.reaches(function, Status::Succeeded).await;
    }
    assert_eq!(fixture.probe.most_inside(), 2);
    worker.stop().await;
}

/// Each kind of queue has a claim loop, and both share the slots of the worker.
async fn a_queue_of_functions_waits_for_a_free_slot_like_others(w: &World) {
    let fixture = WorkerFixture::new(w);
    let config = || WorkerFixture::config().queues([dtq_tests::queue("default"), dtq_tests::queue("functions")]);
    let busy = fixture.worker_with(config().concurrency(1)).await;
    let first = waits::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("waits", 1).await;
    let function = computes_apart::enqueue().on(&fixture.client).await.unwrap();
    let free = fixture.worker_with(config()).await;
    // If the first worker had claimed the function, it would wait for the task that runs there.
    fixture.probe.wait_for("computes", 1).await;
    fixture.probe.open(2);
    for id in [first.id(), function.id()] {
        fixture.client.handle::<()>(id.clone()).result(TIMEOUT).await.unwrap();
    }
    busy.stop().await;
    free.stop().await;
}

async fn neither_kind_of_queue_starves_the_other(w: &World) {
    let fixture = WorkerFixture::new(w);
    fixture.probe.open(50);
    let functions = computes_apart::enqueue_many((0..50).map(|_| ())).on(&fixture.client).await.unwrap();
    let others = answers_async::enqueue_many(0..500).on(&fixture.client).await.unwrap();
    let config = WorkerFixture::config().queues([dtq_tests::queue("default"), dtq_tests::queue("functions")]);
    let worker = fixture.worker_with(config.concurrency(2).threads(1)).await;
    assert_answers(&fixture, &others).await;
    for function in &functions {
        fixture.reaches(function, Status::Succeeded).await;
    }
    worker.stop().await;
}

async fn a_hanging_function_does_not_block_its_queue(w: &World) {
    let fixture = WorkerFixture::new(w);
    let config = WorkerFixture::config().queues([dtq_tests::queue("functions")]).threads(1);
    let worker = fixture.worker_with(config).await;
    let hanging = hangs::enqueue().queue("functions").timeout(SHORT).on(&fixture.client).await.unwrap();
    fixture.reaches(&hanging, Status::DeadLettered).await;
    let other = computes_apart::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("computes", 1).await;
    fixture.probe.open(2);
    fixture.reaches(&other, Status::Succeeded).await;
    worker.stop().await;
}

async fn a_function_that_must_run_alone_fails_only_when_it_returns(w: &World) {
    let fixture = WorkerFixture::new(w);
    let queues = ["alone", "default"].map(dtq_tests::queue);
    let worker = fixture.worker_with(WorkerFixture::config().queues(queues).threads(1)).await;
    let first = hangs_alone::enqueue().timeout(SHORT).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("hangs", 1).await;
    let second = hangs_alone::enqueue().on(&fixture.client).await.unwrap();

    // The only thread goes to another function once the first one has timed out.
    fixture.reaches(&answers::enqueue(1).on(&fixture.client).await.unwrap(), Status::Succeeded).await;
    assert_eq!((w.record(first.id()).await.status, fixture.probe.count("hangs")), (Status::Running, 1));
    fixture.probe.open(2);
    fixture.reaches(&first, Status::DeadLettered).await;
    fixture.reaches(&second, Status::Succeeded).await;
    worker.stop().await;
}

async fn a_call_or_an_operator_can_make_a_function_run_alone(w: &World) {
    let fixture = WorkerFixture::new(w);
    let queues = ["default", "serial", "limited"].map(dtq_tests::queue);
    fixture.client.queue("serial").set_limits(LimitChanges::new().concurrency(1), "").await.unwrap();
    fixture.client.queue("limited").set_limits(LimitChanges::new().task_concurrency("hangs", 1), "").await.unwrap();
    let worker = fixture.worker_with(WorkerFixture::config().queues(queues).threads(1)).await;

    let call = || hangs::enqueue().timeout(SHORT).on(&fixture.client);
    let mut held = Vec::new();
    for call in [call().unique("k"), call().queue("serial"), call().queue("limited")] {
        held.push(call.await.unwrap());
    }
    for call in [hangs_in_batch::enqueue(1), hangs_in_batch::enqueue(2).unique("k")] {
        held.push(call.on(&fixture.client).await.unwrap());
    }
    fixture.probe.wait_for("hangs", 4).await;
    // This one gets the only thread after the others have timed out.
    fixture.reaches(&call().await.unwrap(), Status::DeadLettered).await;
    for handle in &held {
        assert_eq!(w.status(handle.id()).await, Status::Running);
    }
    fixture.probe.open(5);
    for handle in &held {
        fixture.reaches(handle, Status::DeadLettered).await;
    }
    worker.stop().await;
}

async fn a_heartbeat_reports_the_busy_threads(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(WorkerFixture::config().threads(3)).await;
    let reports = async |busy| {
        let workers = fixture.client.workers().await.unwrap();
        workers.into_iter().find(|worker| (worker.busy_threads, worker.threads) == (busy, 3))
    };
    hangs::enqueue().on(&fixture.client).await.unwrap();
    eventually("one thread is busy", || reports(1)).await;
    fixture.probe.open(1);
    eventually("it is free again", || reports(0)).await;
    worker.stop().await;
}

async fn functions_that_one_worker_cannot_start_are_left_for_another(w: &World) {
    let fixture = WorkerFixture::new(w);
    let config = || WorkerFixture::config().queues([dtq_tests::queue("functions")]).threads(1);
    let one = fixture.worker_with(config()).await;
    let other = fixture.worker_with(config()).await;
    let functions = computes_apart::enqueue_many((0..2).map(|_| ())).on(&fixture.client).await.unwrap();
    // If one of them had claimed both, the second function would wait for the first one.
    fixture.probe.wait_for("computes", 2).await;
    fixture.probe.open(2);
    for function in &functions {
        fixture.reaches(function, Status::Succeeded).await;
    }
    one.stop().await;
    other.stop().await;
}

async fn a_group_limit_of_one_applies_to_one_task_and_during_a_pause(w: &World) {
    let fixture = WorkerFixture::new(w);
    let group = |name| fixture.client.queue("default").group(name);
    group("limited").set_limits(LimitChanges::new().task_concurrency(hangs::DEF.name, 1), "").await.unwrap();
    group("paused").set_limits(LimitChanges::new().concurrency(1), "").await.unwrap();
    let worker = fixture.worker_with(WorkerFixture::config().threads(1)).await;

    let limited = hangs::enqueue().group("limited").timeout(SHORT).on(&fixture.client).await.unwrap();
    let paused = hangs::enqueue().group("paused").timeout(SHORT).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("hangs", 2).await;
    group("paused").pause("").await.unwrap();
    // This one gets the only thread after the others have timed out.
    hang(&fixture, 1).await;
    assert_eq!([w.status(limited.id()).await, w.status(paused.id()).await], [Status::Running; 2]);
    fixture.probe.open(3);
    worker.stop().await;
}

on_all_stores! {
    a_group_limit_of_one_applies_to_one_task_and_during_a_pause,
    functions_use_the_threads_of_a_worker_and_other_tasks_the_rest_of_its_slots,
    functions_that_one_worker_cannot_start_are_left_for_another,
    a_queue_of_functions_waits_for_a_free_slot_like_others,
    a_hanging_function_does_not_block_its_queue,
    a_function_that_must_run_alone_fails_only_when_it_returns,
    a_call_or_an_operator_can_make_a_function_run_alone,
    a_heartbeat_reports_the_busy_threads,
    neither_kind_of_queue_starves_the_other,
    tasks_go_to_a_worker_that_can_run_them,
    a_worker_without_a_usable_slot_is_not_ready_and_reports_why,
    neither_the_stop_nor_the_end_of_the_program_waits,
}
