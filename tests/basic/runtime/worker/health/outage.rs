//! Workers that cannot reach their store, or lose a reply. `tests/standard/outage` has the outages of real stores.

use std::time::Duration;

use dtq::prelude::*;
use dtq::simulation::Fate;
use dtq::types::Status;
use dtq::types::event::EventKind::{Queued, Started, Succeeded};
use dtq_tests::{Probe, SimulatedProcess, TIMEOUT, WorkerFixture, World, lasting, on_simulated_time};
use futures_util::future::join;
use tokio::time::{Instant, timeout};

const SECOND: Duration = Duration::from_secs(1);

/// Twice the default lease.
const OUTAGE: Duration = Duration::from_secs(60);

const HALF: usize = 10;

/// Runs for this number of seconds, and returns its attempt.
#[dtq::task]
async fn spans_an_outage(ctx: &Context, #[state] probe: &Probe, name: String, seconds: u32) -> u32 {
    probe.note(format!("{name} started {}", ctx.attempt()));
    tokio::select! {
        biased;
        () = tokio::time::sleep(seconds * SECOND) => probe.note(format!("{name} ended")),
        () = ctx.cancelled() => probe.note(format!("{name} cancelled")),
    }
    ctx.attempt()
}

/// Starts a worker whose only slot is in use for an hour.
async fn full_worker(fixture: &WorkerFixture<'_>, name: &str) -> SimulatedProcess {
    spans_an_outage::enqueue(name.into(), 3600).on(&fixture.client).await.unwrap();
    let worker = fixture.process_with(WorkerFixture::defaults().concurrency(1)).await;
    fixture.probe.wait_for(&format!("{name} started 1"), 1).await;
    worker
}

/// Cuts off all workers that have free slots, for longer than their leases. Each of their tasks continues and is
/// settled once, although it has only one attempt. Afterwards, they reclaim only the task of a worker that died.
async fn assert_outage_ends_no_attempt(fixture: &WorkerFixture<'_>, count: usize, begin: fn(&SimulatedProcess)) {
    let doomed = full_worker(fixture, "lost").await;
    let mut workers = Vec::new();
    for _ in 0..count {
        // Each worker gets some of the tasks, and has slots left.
        workers.push(fixture.process_with(WorkerFixture::defaults().concurrency(2 * HALF / count + 5)).await);
    }
    // The workers have had enough contact to reclaim tasks.
    lasting(10 * SECOND).await;
    let mut handles = Vec::new();
    for (name, seconds) in [[("during", 20), ("after", 100)]; HALF].concat() {
        handles.push(spans_an_outage::enqueue(name.into(), seconds).max_attempts(1).on(&fixture.client).await.unwrap());
    }
    lasting(SECOND).await;

    workers.iter().for_each(begin);
    doomed.kill();
    lasting(OUTAGE).await;
    assert_eq!((fixture.probe.count("during ended"), fixture.w.stats().await.succeeded), (HALF, 0));
    // One worker is back before the others, whose leases have expired.
    for worker in &workers {
        worker.reconnect();
        lasting(SECOND).await;
    }

    fixture.probe.wait_for("lost started 2", 1).await;
    for handle in &handles {
        assert_eq!(handle.result(OUTAGE).await.unwrap(), 1);
        assert_eq!(fixture.w.events_of(handle.id()).await, [Queued, Started, Succeeded]);
    }
    let notes = ["during started 1", "during ended", "after started 1", "after ended"];
    assert_eq!(notes.map(|note| fixture.probe.count(note)), [HALF; 4], "{:?}", fixture.probe.notes());
}

async fn refused_connections_for_longer_than_leases_end_no_attempt(w: &World) {
    assert_outage_ends_no_attempt(&WorkerFixture::new(w), 2, SimulatedProcess::refuse_connections).await;
}

async fn a_partition_for_longer_than_leases_ends_no_attempt(w: &World) {
    assert_outage_ends_no_attempt(&WorkerFixture::new(w), 2, SimulatedProcess::lose_requests).await;
}

/// The store and another worker work, but that worker has no free slot.
async fn one_worker_that_is_cut_off_for_longer_than_leases_keeps_its_tasks(w: &World) {
    let fixture = WorkerFixture::new(w);
    full_worker(&fixture, "full").await;
    assert_outage_ends_no_attempt(&fixture, 1, SimulatedProcess::refuse_connections).await;
}

async fn assert_lost_reply_costs_no_attempt(w: &World, operation: &'static str) {
    let fixture = WorkerFixture::new(w);
    let task = spans_an_outage::enqueue("task".into(), 1).on(&fixture.client).await.unwrap();
    let worker = SimulatedProcess::new(w);
    worker.lose_next_reply(operation);
    // Without workflows, the first claim is the one that delivers the task.
    let mut app = fixture.app();
    app.only_registered().register::<spans_an_outage>();
    worker.worker(app, WorkerFixture::defaults()).await;

    assert_eq!(task.result(TIMEOUT).await.unwrap(), 1);
    lasting(OUTAGE).await;
    assert_eq!(worker.calls().iter().filter(|call| matches!(call.fate, Fate::ReplyLost(_))).count(), 1);
    assert_eq!(fixture.probe.notes(), ["task started 1", "task ended"]);
    assert_eq!((w.stats().await.succeeded, w.record(task.id()).await.attempts.len()), (1, 0));
}

async fn a_lost_reply_to_a_claim_costs_no_attempt(w: &World) {
    assert_lost_reply_costs_no_attempt(w, "claim").await;
}

async fn a_lost_reply_to_a_settlement_costs_no_attempt(w: &World) {
    assert_lost_reply_costs_no_attempt(w, "settle").await;
}

/// The worker may not reclaim the task until it has had a heartbeat timeout of contact.
async fn a_worker_does_not_spin_on_a_lease_that_it_may_not_reclaim_yet(w: &World) {
    let fixture = WorkerFixture::new(w);
    full_worker(&fixture, "lost").await.kill();
    lasting(OUTAGE).await;

    let worker = fixture.process().await;
    lasting(7 * SECOND).await;
    let claims = worker.calls().iter().filter(|call| call.operation == "claim").count();
    assert!(claims < 100, "{claims} claims");
}

async fn a_worker_claims_nothing_before_it_can_renew_leases(w: &World) {
    let fixture = WorkerFixture::new(w);
    let handle = spans_an_outage::enqueue("first".into(), 1).on(&fixture.client).await.unwrap();
    let process = SimulatedProcess::new(w);
    process.lose_next_reply("heartbeat");
    process.worker(fixture.app(), WorkerFixture::defaults()).await;
    lasting(2 * SECOND).await;
    assert_eq!(w.events_of(handle.id()).await, [Queued]);
    assert_eq!(handle.result(OUTAGE).await.unwrap(), 1);
}

async fn work_continues_within_two_seconds_of_the_end_of_an_outage(w: &World) {
    for outage in [2 * SECOND, 7 * SECOND, OUTAGE] {
        let fixture = WorkerFixture::new(w);
        let worker = fixture.process().await;
        let running = spans_an_outage::enqueue("running".into(), 3600).on(&fixture.client).await.unwrap();
        let ending = spans_an_outage::enqueue("ending".into(), 1).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("ending started 1", 1).await;

        worker.refuse_connections();
        lasting(outage).await;
        running.cancel("").await.unwrap();
        spans_an_outage::enqueue("new".into(), 0).on(&fixture.client).await.unwrap();
        worker.reconnect();
        lasting(2 * SECOND).await;
        assert_eq!(["running cancelled", "new ended"].map(|note| fixture.probe.count(note)), [1, 1], "{outage:?}");
        assert_eq!(w.status(ending.id()).await, Status::Succeeded);
        worker.kill();
    }
}

async fn a_waiter_gets_its_result_within_two_seconds_of_the_end_of_an_outage(w: &World) {
    let fixture = WorkerFixture::new(w);
    fixture.process().await;
    let task = spans_an_outage::enqueue("task".into(), 15).on(&fixture.client).await.unwrap();
    let waiter = SimulatedProcess::new(w);
    let handle = waiter.client.handle::<u32>(task.id().clone());
    let outage = async {
        lasting(SECOND).await;
        waiter.refuse_connections();
        lasting(OUTAGE).await;
        waiter.reconnect();
        Instant::now()
    };
    let (result, back) = join(waiter.run(async move { handle.result(10 * OUTAGE).await }), outage).await;
    assert_eq!(result.unwrap(), 1);
    assert!(back.elapsed() < 2 * SECOND, "{:?}", back.elapsed());
}

async fn an_outage_prolongs_neither_a_wait_nor_a_shutdown(w: &World) {
    for begin in [SimulatedProcess::refuse_connections, SimulatedProcess::lose_requests] {
        let fixture = WorkerFixture::new(w);
        let process = SimulatedProcess::new(w);
        let worker = process.worker(fixture.app(), WorkerFixture::defaults().drain_timeout(SECOND / 2)).await;
        let task = spans_an_outage::enqueue("task".into(), 3600).on(&fixture.client).await.unwrap();
        fixture.probe.wait_for("task started 1", 1).await;
        begin(&process);

        let handle = process.client.handle::<u32>(task.id().clone());
        let wait = process.run(async move { handle.result(SECOND).await });
        assert!(timeout(2 * SECOND, wait).await.unwrap().is_err());
        assert!(!timeout(6 * SECOND, process.run(worker.stop())).await.unwrap().drained);
    }
}

on_simulated_time! {
    work_continues_within_two_seconds_of_the_end_of_an_outage,
    a_waiter_gets_its_result_within_two_seconds_of_the_end_of_an_outage,
    an_outage_prolongs_neither_a_wait_nor_a_shutdown,
    a_worker_claims_nothing_before_it_can_renew_leases,
    refused_connections_for_longer_than_leases_end_no_attempt,
    a_partition_for_longer_than_leases_ends_no_attempt,
    one_worker_that_is_cut_off_for_longer_than_leases_keeps_its_tasks,
    a_lost_reply_to_a_claim_costs_no_attempt,
    a_lost_reply_to_a_settlement_costs_no_attempt,
    a_worker_does_not_spin_on_a_lease_that_it_may_not_reclaim_yet,
}
