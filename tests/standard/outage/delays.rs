//! Delays that are longer than a lease: a waiting task has no lease, so it cannot be lost or run twice.

use std::time::Duration;

use dtq::Handle;
use dtq::types::{Status, Timestamp};
use dtq_tests::{ProgramFixture, TIMEOUT, World, eventually, on_both_stores, task};
use futures_util::future::join_all;

/// The lease in these tests. All delays are longer.
const LEASE: [&str; 2] = ["--lease", "500ms"];

async fn waits_longer_than_a_lease_end_once_though_a_worker_is_killed(w: &World) {
    let fixture = ProgramFixture::new(w);
    let mut workers = vec![fixture.worker(&LEASE).await, fixture.worker(&LEASE).await, fixture.worker(&LEASE).await];
    let payload = |n: u64| serde_json::json!({ "folder": fixture.folder.path(), "n": n, "millis": 1 }).to_string();
    // The calls share round trips, so that all tasks are enqueued long before the first retry.
    let nap = |n| task("nap").payload(payload(n)).delay(Duration::from_secs(4)).build();
    let delayed: Vec<Handle<u64>> = join_all((0..50).map(|n| fixture.send(nap(n)))).await;
    let failing: Vec<Handle<()>> = join_all((0..50).map(|_| fixture.enqueue_with("fails_slowly", 2))).await;
    let stats = || async { fixture.client.queue("default").stats().await.unwrap() };
    eventually("all wait", || async { (stats().await.retrying == 50).then_some(()) }).await;
    assert_eq!(stats().await.running, 0, "no worker has a waiting task");
    // One worker stops, and another one starts.
    drop(workers.pop());
    workers.push(fixture.worker(&LEASE).await);
    for (n, handle) in (0..).zip(&delayed) {
        assert_eq!(handle.result(TIMEOUT).await.unwrap(), n);
        let record = handle.record().await.unwrap().unwrap();
        assert_eq!((record.attempt, fixture.count(&format!("ran {n}"))), (1, 1));
        assert_waited(record.enqueued_at, record.finished_at.unwrap(), 4000);
    }
    for handle in &failing {
        let record = eventually("it fails permanently", || async {
            handle.record().await.unwrap().filter(|record| record.status == Status::DeadLettered)
        })
        .await;
        assert_eq!(record.attempts.len(), 2, "{record:?}");
        assert_waited(record.attempts[0].ended_at, record.attempts[1].started_at, 3000);
    }
    assert_eq!((fixture.count("attempt 1"), fixture.count("attempt 2")), (50, 50));
}

/// Asserts the minimum time between two instants.
fn assert_waited(from: Timestamp, to: Timestamp, millis: i64) {
    let waited = to.as_millis() - from.as_millis();
    // The clock of Redis advances within one call: the time of an enqueue may be after the start of its delay.
    assert!(waited >= millis - 100, "{waited} ms");
}

on_both_stores! {
    waits_longer_than_a_lease_end_once_though_a_worker_is_killed,
}
