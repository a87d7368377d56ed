//! A worker whose heartbeats arrive, but whose other calls keep failing. `tests/standard/outage/large_replies.rs` has
//! the same fault with real servers.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::Status;
use dtq_tests::{CapturedLog, Probe, SimulatedProcess, WorkerFixture, World, lasting, on_simulated_time};

const SECOND: Duration = Duration::from_secs(1);

/// The size of the largest reply that a faulty worker receives.
const LIMIT: usize = 1400;

/// Returns its attempt.
#[dtq::task]
async fn has_padding(ctx: &Context, #[state] probe: &Probe, _padding: String) -> u32 {
    probe.note("runs");
    ctx.attempt()
}

async fn enqueue_large(fixture: &WorkerFixture<'_>) -> Handle<u32> {
    has_padding::enqueue(" ".repeat(2000)).max_attempts(1).on(&fixture.client).await.unwrap()
}

/// Returns what the workers say that they cannot do.
async fn faults(fixture: &WorkerFixture<'_>) -> Vec<String> {
    fixture.client.workers().await.unwrap().into_iter().filter_map(|worker| worker.stalled).collect()
}

async fn a_healthy_worker_gets_the_tasks_that_another_never_receives(w: &World) {
    let fixture = WorkerFixture::new(w);
    fixture.process().await.lose_replies_above(LIMIT);
    let mut handles = Vec::new();
    for _ in 0..5 {
        handles.push(enqueue_large(&fixture).await);
    }
    lasting(SECOND).await;
    assert_eq!(w.status(handles[0].id()).await, Status::Running);

    fixture.process().await;
    lasting(10 * SECOND).await;
    for handle in handles {
        assert_eq!(handle.result(Duration::ZERO).await.unwrap(), 1);
    }
    lasting(120 * SECOND).await;
    assert_eq!(faults(&fixture).await, ["receive tasks"]);
}

async fn the_only_worker_uses_no_attempt_and_continues_after_its_repair(w: &World) {
    let fixture = WorkerFixture::new(w);
    let worker = fixture.process().await;
    worker.lose_replies_above(LIMIT);
    let handle = enqueue_large(&fixture).await;
    lasting(900 * SECOND).await;
    assert_eq!(faults(&fixture).await, ["receive tasks"]);
    assert!(w.events_of(handle.id()).await.len() < 50, "it claims less and less often");

    worker.reconnect();
    assert_eq!(handle.result(70 * SECOND).await.unwrap(), 1);
    lasting(3 * SECOND).await;
    assert_eq!(faults(&fixture).await, [""; 0]);
}

async fn a_shutdown_releases_the_tasks_that_were_never_received(w: &World) {
    let fixture = WorkerFixture::new(w);
    let faulty = SimulatedProcess::new(w);
    let worker = faulty.worker(fixture.app(), WorkerFixture::defaults()).await;
    faulty.lose_replies_above(LIMIT);
    let handle = enqueue_large(&fixture).await;
    lasting(3 * SECOND).await;
    assert_eq!(w.status(handle.id()).await, Status::Running);
    worker.stop().await;

    fixture.process().await;
    assert_eq!(handle.result(SECOND).await.unwrap(), 1);
}

async fn a_healthy_worker_gets_the_tasks_that_another_cannot_settle(w: &World) {
    let fixture = WorkerFixture::new(w);
    let faulty = fixture.process().await;
    faulty.lose_requests_of("settle");
    let mut handles = Vec::new();
    // The later settlements wait behind the first.
    for runs in 1..=3 {
        handles.push(has_padding::enqueue(String::new()).on(&fixture.client).await.unwrap());
        fixture.probe.wait_for("runs", runs).await;
        lasting(SECOND / 10).await;
    }
    fixture.process().await;
    lasting(25 * SECOND).await;
    for handle in handles {
        assert_eq!(handle.result(Duration::ZERO).await.unwrap(), 2);
    }
    assert_eq!(faults(&fixture).await, ["settle tasks"]);

    faulty.reconnect();
    lasting(20 * SECOND).await;
    assert_eq!(faults(&fixture).await, [""; 0]);
}

#[dtq::task(backoff = fixed("5s"))]
async fn resumes(ctx: &Context) -> Result<u32, TaskError> {
    if ctx.last_checkpoint::<u32>()?.is_some() {
        return Ok(ctx.attempt());
    }
    ctx.checkpoint(&1)?;
    Err("interrupted".into())
}

async fn a_healthy_worker_gets_the_task_whose_checkpoint_another_cannot_read(w: &World) {
    let fixture = WorkerFixture::new(w);
    fixture.process().await.lose_requests_of("get");
    let handle = resumes::enqueue().on(&fixture.client).await.unwrap();
    lasting(6 * SECOND).await;
    assert_eq!(w.status(handle.id()).await, Status::Running);
    fixture.process().await;
    assert_eq!(handle.result(12 * SECOND).await.unwrap(), 2);
}

#[dtq::task]
async fn reports_and_guards(ctx: &Context) -> Result<u32, TaskError> {
    ctx.checkpoint(&1)?;
    ctx.flush().await?;
    ctx.once(ctx.task_id().to_string(), 60 * SECOND, || async { Ok::<_, TaskError>(()) }).await?;
    Ok(ctx.attempt())
}

async fn assert_gives_way_without(w: &World, operation: &'static str) {
    let fixture = WorkerFixture::new(w);
    fixture.process().await.lose_requests_of(operation);
    let handle = reports_and_guards::enqueue().on(&fixture.client).await.unwrap();
    lasting(SECOND).await;
    assert_eq!(w.status(handle.id()).await, Status::Running);
    fixture.process().await;
    assert!(handle.result(300 * SECOND).await.unwrap() > 1);
    lasting(3 * SECOND).await;
    assert_eq!(faults(&fixture).await.len(), 1);
}

async fn a_healthy_worker_gets_the_task_whose_reports_another_cannot_send(w: &World) {
    assert_gives_way_without(w, "report").await;
}

async fn a_healthy_worker_gets_the_task_whose_result_of_once_another_cannot_store(w: &World) {
    assert_gives_way_without(w, "end_once").await;
}

async fn no_worker_gives_way_because_of_an_outage(w: &World) {
    let fixture = WorkerFixture::new(w);
    let log = CapturedLog::start();
    let worker = fixture.process().await;
    for begin in [SimulatedProcess::refuse_connections, SimulatedProcess::lose_requests] {
        for seconds in [1, 3, 6, 11, 60] {
            lasting(10 * SECOND).await;
            begin(&worker);
            let handle = enqueue_large(&fixture).await;
            lasting(seconds * SECOND).await;
            worker.reconnect();
            // A call that has begun during a partition first times out.
            handle.result(7 * SECOND).await.unwrap();
        }
    }
    assert_eq!(log.lines("giving way"), [""; 0]);
}

on_simulated_time! {
    a_healthy_worker_gets_the_tasks_that_another_never_receives,
    the_only_worker_uses_no_attempt_and_continues_after_its_repair,
    a_shutdown_releases_the_tasks_that_were_never_received,
    a_healthy_worker_gets_the_tasks_that_another_cannot_settle,
    a_healthy_worker_gets_the_task_whose_checkpoint_another_cannot_read,
    a_healthy_worker_gets_the_task_whose_reports_another_cannot_send,
    a_healthy_worker_gets_the_task_whose_result_of_once_another_cannot_store,
    no_worker_gives_way_because_of_an_outage,
}
