//! When a worker is ready. `tests/standard/outage/readiness.rs` tests the file for probes.

use std::time::Duration;

use dtq::{Readiness, RunningWorker, WorkerConfig};
use dtq_tests::{CapturedLog, Probe, SimulatedProcess, WorkerFixture, World, lasting, on_simulated_time};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

#[dtq::task]
async fn takes_the_only_slot(#[state] probe: &Probe) {
    probe.note("inside");
    probe.gate().await;
}

/// Starts a worker, and waits until it is ready.
async fn ready_worker(
    fixture: &WorkerFixture<'_>,
    config: WorkerConfig,
) -> (SimulatedProcess, RunningWorker, Readiness) {
    let process = SimulatedProcess::new(fixture.w);
    let worker = process.worker(fixture.app(), config).await;
    let mut readiness = worker.readiness();
    assert_eq!(change_within(&mut readiness, SECOND).await, Some(true));
    (process, worker, readiness)
}

/// Returns the new readiness, or `None` if it does not change in time.
async fn change_within(readiness: &mut Readiness, limit: Duration) -> Option<bool> {
    tokio::time::timeout(limit, readiness.changed()).await.ok().map(Option::unwrap)
}

async fn a_worker_is_ready_from_its_first_claim_to_its_stop(w: &World) {
    let fixture = WorkerFixture::new(w);
    let (process, worker, mut readiness) = ready_worker(&fixture, WorkerFixture::defaults()).await;
    assert!(readiness.is_ready() && worker.readiness().is_ready());
    takes_the_only_slot::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("inside", 1).await;

    let stop = tokio::spawn(process.run(worker.stop()));
    assert_eq!(change_within(&mut readiness, SECOND).await, Some(false));
    assert!(!readiness.is_ready() && !stop.is_finished(), "not ready while it drains");
    fixture.probe.open(1);
    stop.await.unwrap();
    assert_eq!(readiness.changed().await, None);
}

async fn a_worker_whose_slots_are_taken_stays_ready(w: &World) {
    let fixture = WorkerFixture::new(w);
    let (_, _worker, mut readiness) = ready_worker(&fixture, WorkerFixture::defaults().concurrency(1)).await;
    takes_the_only_slot::enqueue().on(&fixture.client).await.unwrap();
    fixture.probe.wait_for("inside", 1).await;
    assert_eq!(change_within(&mut readiness, MINUTE).await, None);
}

async fn a_short_outage_does_not_end_readiness(w: &World) {
    let log = CapturedLog::start();
    let (process, _worker, mut readiness) = ready_worker(&WorkerFixture::new(w), WorkerFixture::defaults()).await;
    process.refuse_connections();
    assert_eq!(change_within(&mut readiness, 7 * SECOND).await, None);
    process.reconnect();
    assert_eq!(change_within(&mut readiness, MINUTE).await, None);
    assert_eq!(["store call failed", "store recovered", "not ready:"].map(|text| log.lines(text).len()), [1, 1, 0]);
}

async fn a_long_outage_ends_readiness_but_not_liveness(w: &World) {
    let (process, worker, mut readiness) = ready_worker(&WorkerFixture::new(w), WorkerFixture::defaults()).await;
    for begin in [SimulatedProcess::refuse_connections, SimulatedProcess::lose_requests] {
        begin(&process);
        assert_eq!(change_within(&mut readiness, 9 * SECOND).await, None);
        // The threshold of ten seconds begins with the next poll.
        assert_eq!(change_within(&mut readiness, 5 * SECOND).await, Some(false));
        assert_eq!(change_within(&mut readiness, 4 * MINUTE).await, None);
        assert!(worker.liveness().is_alive());

        process.reconnect();
        assert_eq!(change_within(&mut readiness, 15 * SECOND).await, Some(true));
        lasting(10 * SECOND).await;
    }
}

on_simulated_time! {
    a_worker_is_ready_from_its_first_claim_to_its_stop,
    a_worker_whose_slots_are_taken_stays_ready,
    a_short_outage_does_not_end_readiness,
    a_long_outage_ends_readiness_but_not_liveness,
}
