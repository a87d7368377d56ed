//! Processes that are killed while they work, and processes that share one store.

use std::collections::HashSet;
use std::time::Duration;

use dtq::store::Claim;
use dtq::types::Status;
use dtq_tests::{LEASE, Role, StoreClient, World, claim_request, on_all_stores, task, worker};

const MARGIN: Duration = Duration::from_secs(60);

async fn a_killed_producer_loses_nothing_that_was_accepted(w: &World) {
    let mut child = StoreClient::start(w, Role::Produce);
    let mut accepted: Vec<String> = (0..40).map(|_| child.next_report().expect("another task")).collect();
    accepted.extend(child.kill());
    for id in &accepted {
        assert_eq!(w.status(&id.parse().unwrap()).await, Status::Queued);
    }
    // One more may have been stored without a reply to its producer.
    let queued = usize::try_from(w.stats().await.queued).unwrap();
    assert!((accepted.len()..=accepted.len() + 1).contains(&queued), "{queued} queued, {} reported", accepted.len());
    assert_eq!(w.drain(claim_request(128)).await.len(), queued);
}

async fn a_killed_workers_tasks_are_reclaimed(w: &World) {
    let ids = w.enqueue_many(5, || task("a")).await;
    let mut child = StoreClient::start(w, Role::Hold);
    let held: HashSet<_> = (0..3).map(|_| child.next_report().expect("another task")).collect();
    child.kill();
    assert_eq!(held, ids[..3].iter().map(ToString::to_string).collect());
    assert!(w.sweep(10).await.iter().all(|delivery| !delivery.reclaimed), "their leases have not run out");
    w.advance(LEASE + MARGIN);
    let taken = w.claim_with(Claim { worker: worker("w3"), sweep: true, ..claim_request(10) }).await.deliveries;
    let lost: HashSet<_> = taken.iter().map(|delivery| delivery.lease.task_id.to_string()).collect();
    assert!(held.is_subset(&lost));
    assert!(taken.iter().all(|delivery| delivery.lease.attempt == 2));
}

async fn workers_killed_again_and_again_lose_nothing(w: &World) {
    let ids = w.enqueue_many(150, || task("a").max_attempts(100)).await;
    let mut reported = Vec::new();
    for _ in 0..3 {
        let mut child = StoreClient::start(w, Role::Work);
        reported.extend((0..20).map_while(|_| child.next_report()));
        reported.extend(child.kill());
    }
    for id in &reported {
        assert_eq!(w.status(&id.parse().unwrap()).await, Status::Succeeded, "{id} had been settled");
    }
    w.advance(LEASE + MARGIN);
    for delivery in w.drain(Claim { sweep: true, ..claim_request(50) }).await {
        w.succeed(&delivery).await;
    }
    let stats = w.stats().await;
    assert_eq!((usize::try_from(stats.succeeded).unwrap(), stats.unfinished()), (ids.len(), 0));
}

async fn several_processes_run_every_task_once(w: &World) {
    let ids = w.enqueue_many(200, || task("a")).await;
    let children: Vec<_> = (0..4).map(|_| StoreClient::start(w, Role::Work)).collect();
    let mut reported = Vec::new();
    for mut child in children {
        reported.extend(std::iter::from_fn(|| child.next_report()));
    }
    assert_eq!(reported.len(), ids.len());
    assert_eq!(reported.into_iter().collect::<HashSet<_>>(), ids.iter().map(ToString::to_string).collect());
    assert_eq!(w.stats().await.succeeded, 200);
}

on_all_stores! {
    a_killed_producer_loses_nothing_that_was_accepted,
    a_killed_workers_tasks_are_reclaimed,
    workers_killed_again_and_again_lose_nothing,
    several_processes_run_every_task_once,
}
