//! Cancelling tasks.

use dtq::store::{ActionOutcome, ActionRequest};
use std::time::Duration;

use dtq::prelude::*;
use dtq::types::event::EventKind;
use dtq::types::{ErrorKind, Status};
use dtq::{ResultError, WorkerConfig};
use dtq_tests::{Probe, TIMEOUT, WorkerFixture, World, eventually, lasting, on_all_stores, on_simulated_time};

/// Waits for its token, then ends in the given way.
#[dtq::task(max_attempts = 3)]
async fn listens(ctx: &Context, #[state] probe: &Probe, how: String) -> Result<String, TaskError> {
    probe.note("runs");
    ctx.cancelled().await;
    probe.note("cancelled");
    match how.as_str() {
        "finish" => Ok("finished all the same".into()),
        "fail" => Err(TaskError::new("gave up")),
        _ => std::future::pending().await,
    }
}

#[dtq::task]
fn listens_plainly(ctx: &Context, #[state] probe: &Probe) {
    probe.note("runs");
    while !ctx.is_cancelled() {
        std::thread::sleep(Duration::from_millis(2));
    }
    probe.note("cancelled");
}

/// Never ends by itself. A thread cannot be stopped.
#[dtq::task]
fn ignores_plainly(#[state] probe: &Probe) -> u32 {
    probe.note("runs");
    tokio::runtime::Handle::current().block_on(probe.gate());
    probe.note("continues");
    7
}

/// The lease lasts a day, so the worker does not learn of a cancellation by renewing it.
fn short_grace() -> WorkerConfig {
    WorkerFixture::config().cancel_grace(Duration::from_millis(100))
}

async fn a_queued_task_is_cancelled_at_once_and_never_runs(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = listens::enqueue("finish".into()).on(&fixture.client).await.unwrap();
    assert_eq!(handle.cancel("not needed").await.unwrap(), ActionOutcome::Done);
    let worker = fixture.worker().await;
    let error = handle.result(TIMEOUT).await.unwrap_err();
    assert!(matches!(error, ResultError::NotSucceeded { status: Status::Cancelled, .. }), "{error:?}");
    assert_eq!(handle.cancel("again").await.unwrap(), ActionOutcome::InvalidStatus(Status::Cancelled));
    worker.stop().await;
    assert!(fixture.probe.notes().is_empty());
}

/// Cancels a running task, and returns its final status.
async fn call_off(fixture: &WorkerFixture<'_>, how: &str) -> Status {
    let handle = listens::enqueue(how.into()).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("runs", 1).await;
    assert_eq!(handle.cancel("not needed").await.unwrap(), ActionOutcome::Requested);
    fixture.probe.wait_for("cancelled", 1).await;
    let ended = handle.result(TIMEOUT).await;
    let record = fixture.w.record(handle.id()).await;
    assert_eq!(ended.is_ok(), record.status == Status::Succeeded);
    assert_eq!(record.attempt, 1);
    record.status
}

async fn a_running_task_that_obeys_with_an_error_is_cancelled(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(short_grace()).await;
    assert_eq!(call_off(&fixture, "fail").await, Status::Cancelled);
    assert!(w.dead_letters().await.is_empty());
    worker.stop().await;
}

async fn a_running_task_that_finishes_all_the_same_has_succeeded(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(short_grace()).await;
    assert_eq!(call_off(&fixture, "finish").await, Status::Succeeded);
    worker.stop().await;
}

async fn a_running_task_that_does_not_obey_is_dropped_after_the_grace(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(short_grace()).await;
    assert_eq!(call_off(&fixture, "ignore").await, Status::Cancelled);
    assert!(worker.stop().await.drained);
}

async fn the_token_of_a_plain_function_fires_too(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(short_grace()).await;
    let handle = listens_plainly::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("runs", 1).await;
    handle.cancel("not needed").await.unwrap();
    fixture.probe.wait_for("cancelled", 1).await;
    handle.result(TIMEOUT).await.expect("it returned without an error");
    assert!(!w.events_of(handle.id()).await.contains(&EventKind::Cancelled));
    worker.stop().await;
}

/// The client of another process cancels it, so the worker's own store is not notified within its process.
async fn a_running_task_is_cancelled_from_another_node(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(short_grace()).await;
    let elsewhere = Client::with_store(w.second_store().await);
    for round in 1..=10 {
        let handle = listens::enqueue("fail".into()).on(&elsewhere).await.unwrap();
        fixture.probe.wait_for("runs", round).await;
        assert_eq!(handle.cancel("not needed").await.unwrap(), ActionOutcome::Requested);
        fixture.probe.wait_for("cancelled", round).await;
        let error = handle.result(TIMEOUT).await.unwrap_err();
        assert_eq!((error.status(), error.kind()), (Some(Status::Cancelled), Some(ErrorKind::Cancelled)));
        assert_eq!(error.failure().unwrap().message, "not needed");
    }
    worker.stop().await;
}

async fn a_running_task_is_cancelled_within_a_quarter_of_a_second(w: &World) {
    let fixture = WorkerFixture::new(w);
    fixture.process().await;
    for round in 1..=10 {
        let handle = listens::enqueue("fail".into()).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("runs", round).await;
        handle.cancel("not needed").await.unwrap();
        lasting(Duration::from_millis(250)).await;
        assert_eq!(fixture.probe.count("cancelled"), round);
    }
}

/// The store reports the task as running, but its worker may not have received it yet.
async fn a_task_that_is_cancelled_during_its_delivery_stops(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(short_grace()).await;
    let elsewhere = w.second_store().await;
    for round in 1..=30 {
        let handle = listens::enqueue("fail".into()).on(&fixture.client).await.unwrap();
        let actor = dtq::types::Actor::new("a test", "not needed");
        let request = ActionRequest::cancel(handle.id(), false, actor);
        let outcome = eventually("it runs", || async {
            let record = elsewhere.get(handle.id()).await.unwrap()?;
            if record.status != Status::Running {
                return None;
            }
            Some(request.clone().send_one(&*elsewhere).await.unwrap())
        });
        assert_eq!(outcome.await, ActionOutcome::Requested, "round {round}");
        fixture.reaches(&handle, Status::Cancelled).await;
    }
    worker.stop().await;
}

/// Tasks that start after an idle time are cancelled, too, and all that were cancelled at the same time.
async fn all_tasks_that_are_cancelled_at_once_stop(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(short_grace().concurrency(50)).await;
    for round in 1..=2 {
        let handles = listens::enqueue_many((0..50).map(|_| "fail".into())).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("runs", round * 50).await;
        for handle in &handles {
            handle.cancel("not needed").await.unwrap();
        }
        fixture.probe.wait_for("cancelled", round * 50).await;
        for handle in handles {
            assert_eq!(fixture.reaches(&handle, Status::Cancelled).await.attempt, 1);
        }
    }
    worker.stop().await;
}

async fn a_plain_function_that_does_not_obey_runs_on_and_its_result_is_discarded(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.worker_with(short_grace().concurrency(2)).await;
    let handle = ignores_plainly::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("runs", 1).await;
    handle.cancel("not needed").await.unwrap();
    assert_eq!(handle.result(TIMEOUT).await.unwrap_err().status(), Some(Status::Cancelled));
    // That task keeps its slot, and leaves the other one to other tasks.
    let next = listens::enqueue("finish".into()).on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("runs", 2).await;
    let before = w.snapshot(handle.id()).await.record;
    fixture.probe.open(1);
    fixture.probe.wait_for("continues", 1).await;
    next.cancel("enough").await.unwrap();
    next.result(TIMEOUT).await.unwrap();
    assert_eq!(w.snapshot(handle.id()).await.record, before, "what it returned is nowhere");
    worker.stop().await;
}

on_simulated_time! {
    a_running_task_is_cancelled_within_a_quarter_of_a_second,
}

on_all_stores! {
    a_running_task_is_cancelled_from_another_node,
    a_task_that_is_cancelled_during_its_delivery_stops,
    all_tasks_that_are_cancelled_at_once_stop,
    a_plain_function_that_does_not_obey_runs_on_and_its_result_is_discarded,
    a_queued_task_is_cancelled_at_once_and_never_runs,
    a_running_task_that_obeys_with_an_error_is_cancelled,
    a_running_task_that_finishes_all_the_same_has_succeeded,
    a_running_task_that_does_not_obey_is_dropped_after_the_grace,
    the_token_of_a_plain_function_fires_too,
}

#[cfg(feature = "standard")]
mod redis_only {
    use dtq_tests::Monitor;

    use super::*;

    /// Waiting for cancellations costs an idle worker no commands, and a worker with running tasks one command every
    /// ten seconds.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn watching_for_cancellations_costs_an_idle_worker_nothing() {
        let w = World::redis().await;
        let fixture = WorkerFixture::new(&w);
        let worker = fixture.worker_with(short_grace()).await;
        let mut monitor = Monitor::start(w.server());
        let mut reads = || monitor.seen(w.server()).iter().filter(|command| command.starts_with("\"XREAD\"")).count();
        let idle = fixture.client.clone();
        eventually("the worker lives", || async { (!idle.workers().await.unwrap().is_empty()).then_some(()) }).await;
        lasting(Duration::from_secs(1)).await;
        assert_eq!(reads(), 0);
        let handle = listens::enqueue("finish".into()).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("runs", 1).await;
        let readers = || w.server().command::<String>(&["CLIENT", "LIST"]).matches("cmd=xread").count();
        eventually("the worker waits for cancellations", || async { (readers() > 0).then_some(()) }).await;
        lasting(Duration::from_secs(1)).await;
        assert_eq!(readers(), 1);
        assert_eq!(reads(), 1);
        handle.cancel("enough").await.unwrap();
        handle.result(TIMEOUT).await.unwrap();
        worker.stop().await;
    }
}
