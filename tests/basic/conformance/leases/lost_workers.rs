//! The tasks of workers whose leases expire.

use std::time::Duration;

use dtq::store::{BATCH, Claim, Renewal, SettleOutcome, Transition};
use dtq::types::{Delivery, ErrorKind, Status};
use dtq_tests::{LEASE, World, claim_request, info, on_all_stores, queue, task, worker};

const SECOND: Duration = Duration::from_secs(1);

fn sweep_by(name: &str) -> Claim {
    Claim { worker: worker(name), sweep: true, ..claim_request(1) }
}

async fn look(w: &World, name: &str) -> Vec<Delivery> {
    w.claim_with(sweep_by(name)).await.deliveries
}

async fn owned_by(w: &World, name: &str) -> Delivery {
    w.enqueue(task("a")).await;
    look(w, name).await.remove(0)
}

async fn tasks_of_a_dead_worker_are_reclaimed_when_their_leases_end(w: &World) {
    let lost = owned_by(w, "w1").await;
    w.advance(LEASE + SECOND);
    let taken = look(w, "w2").await.remove(0);
    assert_eq!((&taken.lease.task_id, taken.lease.attempt, taken.reclaimed), (&lost.lease.task_id, 2, true));
    assert_eq!(w.settle(&lost, Transition::Succeeded { result: None }).await, SettleOutcome::Stale);
    w.succeed(&taken).await;
}

async fn the_lost_attempt_names_the_worker(w: &World) {
    let lost = owned_by(w, "w1").await;
    w.advance(LEASE + SECOND);
    look(w, "w2").await;
    let failure = w.record(&lost.lease.task_id).await.attempts.remove(0).failure;
    assert_eq!(failure.kind, ErrorKind::WorkerLost);
    assert_eq!(failure.message, "worker w1 died or was paused longer than its lease");
}

/// A worker logs these. The second task has no attempt left, so no worker gets it.
async fn a_claim_reports_the_lost_attempts(w: &World) {
    let again = owned_by(w, "w1").await;
    w.enqueue(task("b").max_attempts(1)).await;
    let ended = look(w, "w1").await.remove(0);
    w.advance(LEASE + SECOND);
    let mut lost = w.claim_with(sweep_by("w2")).await.lost;
    lost.sort_by_key(|attempt| attempt.name.clone());
    let found: Vec<_> = lost.iter().map(|lost| (&lost.task, lost.name.as_str(), lost.attempt, lost.status)).collect();
    let expected =
        [(&again.lease.task_id, "a", 1, Status::Queued), (&ended.lease.task_id, "b", 1, Status::DeadLettered)];
    assert_eq!(found, expected);
    assert!(lost.iter().all(|lost| lost.reason == "worker w1 died or was paused longer than its lease"));
    assert_eq!(w.claim_with(sweep_by("w2")).await.lost, []);
}

async fn missing_heartbeats_end_no_lease(w: &World) {
    w.heartbeat(info("w1"), SECOND).await;
    let held = owned_by(w, "w1").await;
    w.advance(LEASE * 3 / 4);
    assert_eq!(w.client().workers().await.unwrap(), []);
    assert!(look(w, "w2").await.is_empty());
    w.succeed(&held).await;
}

async fn a_worker_that_is_back_before_anybody_looked_keeps_what_it_owns(w: &World) {
    let held = owned_by(w, "w1").await;
    w.advance(LEASE * 2);
    w.store().renew(Renewal { worker: worker("w1"), leases: vec![held.lease.clone()], lease: LEASE }).await.unwrap();
    assert!(look(w, "w2").await.is_empty());
    w.succeed(&held).await;
}

async fn a_claim_reclaims_nothing_after_the_time_until_which_it_may(w: &World) {
    w.enqueue(task("a")).await;
    w.claim_with(Claim { lease: SECOND, ..claim_request(1) }).await;
    owned_by(w, "w2").await;
    let until = w.now().plus(LEASE);
    w.advance(LEASE + SECOND);
    let claim = |reclaim_until| Claim { max: 10, reclaim_until, ..sweep_by("w3") };
    for too_late in [None, Some(until)] {
        assert!(w.claim_with(claim(too_late)).await.deliveries.is_empty(), "{too_late:?}");
    }
    assert_eq!(w.claim_with(claim(Some(until.plus(LEASE)))).await.deliveries.len(), 2);
}

async fn the_lease_is_that_of_the_dead_worker(w: &World) {
    w.enqueue(task("a")).await;
    let patient = Claim { lease: LEASE * 3, ..sweep_by("w1") };
    let held = w.claim_with(patient).await.deliveries.remove(0);
    w.advance(LEASE * 2);
    assert!(look(w, "w2").await.is_empty());
    w.succeed(&held).await;
}

async fn every_queue_is_freed(w: &World) {
    w.enqueue(task("a").queue("other")).await;
    let claim = |name| Claim { queue: queue("other"), ..sweep_by(name) };
    let elsewhere = w.claim_with(claim("w1")).await.deliveries.remove(0);
    let here = owned_by(w, "w1").await;
    w.advance(LEASE + SECOND);
    assert_eq!(look(w, "w2").await[0].lease.task_id, here.lease.task_id);
    assert_eq!(w.claim_with(claim("w2")).await.deliveries[0].lease.task_id, elsewhere.lease.task_id);
}

async fn the_many_tasks_of_a_dead_worker_are_reclaimed_in_steps(w: &World) {
    w.enqueue_many(300, || task("a")).await;
    let claim = |name, max| Claim { max, ..sweep_by(name) };
    for _ in 0..3 {
        w.claim_with(claim("w1", 100)).await;
    }
    w.advance(LEASE + SECOND);
    let mut taken = 0;
    for _ in 0..4 {
        let step = w.claim_with(claim("w2", 100)).await.deliveries;
        assert!(step.len() <= 100 && step.iter().all(|delivery| delivery.lease.attempt == 2));
        taken += step.len();
    }
    assert_eq!(taken, 300);
}

async fn a_full_claim_does_not_end_the_reclaim_of_a_dead_worker(w: &World) {
    w.enqueue_many(2 * BATCH + 1, || task("a")).await;
    let claim = |name| Claim { max: BATCH, ..sweep_by(name) };
    for _ in 0..3 {
        w.claim_with(claim("w1")).await;
    }
    w.advance(LEASE + SECOND);
    let mut taken = 0;
    for _ in 0..3 {
        taken += w.claim_with(claim("w2")).await.deliveries.len();
    }
    assert_eq!(taken, 2 * BATCH + 1);
}

async fn a_survivor_with_long_leases_notices_it_as_soon(w: &World) {
    let lost = owned_by(w, "w1").await;
    let claim = Claim { lease: LEASE * 20, ..sweep_by("w2") };
    let mut taken = Vec::new();
    for _ in 0..8 {
        w.advance(LEASE / 7);
        taken.extend(w.claim_with(claim.clone()).await.deliveries);
    }
    assert_eq!(taken.iter().map(|delivery| &delivery.lease.task_id).collect::<Vec<_>>(), [&lost.lease.task_id]);
}

async fn the_last_attempt_of_a_dead_worker_is_final(w: &World) {
    w.enqueue(task("a").max_attempts(1)).await;
    let lost = look(w, "w1").await.remove(0);
    w.advance(LEASE + SECOND);
    assert!(look(w, "w2").await.is_empty());
    assert_eq!(w.status(&lost.lease.task_id).await, Status::DeadLettered);
    assert_eq!(w.stats().await.running, 0);
}

async fn it_is_noticed_without_a_sweep_within_a_second(w: &World) {
    let lost = owned_by(w, "w1").await;
    w.advance(LEASE + SECOND);
    let claim = Claim { sweep: false, ..sweep_by("w2") };
    w.claim_with(claim.clone()).await;
    w.advance(SECOND);
    let status = w.record(&lost.lease.task_id).await;
    let again = w.claim_with(claim).await.deliveries;
    assert!(status.attempt == 2 || again.len() == 1);
}

async fn a_task_that_a_worker_has_retried_as_a_workflow_has_unlimited_attempts(w: &World) {
    let mut blocked = w.running(task("declared").max_attempts(2)).await;
    blocked.policy = blocked.policy.for_workflow();
    w.retry(&blocked, Duration::ZERO).await;
    assert_eq!(w.record(&blocked.lease.task_id).await.policy, blocked.policy);

    assert_eq!(look(w, "first").await[0].lease.attempt, 2);
    w.advance(LEASE + SECOND);
    assert_eq!(look(w, "second").await[0].lease.attempt, 3);
}

on_all_stores! {
    tasks_of_a_dead_worker_are_reclaimed_when_their_leases_end,
    the_lost_attempt_names_the_worker,
    missing_heartbeats_end_no_lease,
    a_worker_that_is_back_before_anybody_looked_keeps_what_it_owns,
    a_claim_reclaims_nothing_after_the_time_until_which_it_may,
    the_lease_is_that_of_the_dead_worker,
    every_queue_is_freed,
    the_many_tasks_of_a_dead_worker_are_reclaimed_in_steps,
    a_claim_reports_the_lost_attempts,
    a_full_claim_does_not_end_the_reclaim_of_a_dead_worker,
    a_survivor_with_long_leases_notices_it_as_soon,
    the_last_attempt_of_a_dead_worker_is_final,
    it_is_noticed_without_a_sweep_within_a_second,
    a_task_that_a_worker_has_retried_as_a_workflow_has_unlimited_attempts,
}
