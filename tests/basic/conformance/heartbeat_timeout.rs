//! Workers without heartbeats, long before their leases end.

use std::time::Duration;

use dtq::store::{BATCH, Claim, Heartbeat, SettleOutcome, Transition};
use dtq::types::{Delivery, ErrorKind, Status};
use dtq_tests::{DEFAULT, World, claim_request, info, on_both_stores, queue, task, with, worker};

const SECOND: Duration = Duration::from_secs(1);
/// The heartbeat timeout. Leases are ten times as long.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(60);

fn wish(name: &str) -> Claim {
    Claim { worker: worker(name), heartbeat_timeout: HEARTBEAT_TIMEOUT, sweep: true, ..claim_request(1) }
}

async fn look(w: &World, name: &str) -> Vec<Delivery> {
    w.claim_with(wish(name)).await.deliveries
}

async fn held_by(w: &World, name: &str) -> Delivery {
    w.enqueue(task("a")).await;
    look(w, name).await.remove(0)
}

async fn beat(w: &World, name: &str) {
    w.heartbeat(info(name), HEARTBEAT_TIMEOUT).await;
}

/// Lets time pass while these workers send heartbeats.
async fn pass(w: &World, by: Duration, alive: &[&str]) {
    for _ in 0..8 {
        w.advance(by / 8);
        for name in alive {
            beat(w, name).await;
        }
    }
}

async fn tasks_of_a_dead_worker_are_reclaimed_long_before_their_leases_end(w: &World) {
    let lost = held_by(w, "w1").await;
    pass(w, HEARTBEAT_TIMEOUT + SECOND, &["w2"]).await;
    let taken = look(w, "w2").await.remove(0);
    assert_eq!((&taken.lease.task_id, taken.lease.attempt, taken.reclaimed), (&lost.lease.task_id, 2, true));
    assert_eq!(w.settle(&lost, Transition::Succeeded { result: None }).await, SettleOutcome::Stale);
    w.succeed(&taken).await;
}

async fn the_lost_attempt_names_the_worker_and_the_missing_heartbeats(w: &World) {
    let lost = held_by(w, "w1").await;
    pass(w, HEARTBEAT_TIMEOUT + SECOND, &["w2"]).await;
    look(w, "w2").await;
    let failure = w.record(&lost.lease.task_id).await.attempts.remove(0).failure;
    assert_eq!(failure.kind, ErrorKind::WorkerLost);
    assert_eq!(failure.message, "worker w1 died or was cut off: its heartbeats stopped");
}

/// A worker logs these. The second task has no attempt left, so no worker gets it.
async fn a_claim_reports_the_lost_attempts(w: &World) {
    let again = held_by(w, "w1").await;
    w.enqueue(task("b").max_attempts(1)).await;
    let ended = look(w, "w1").await.remove(0);
    pass(w, HEARTBEAT_TIMEOUT + SECOND, &["w2"]).await;
    let mut lost = w.claim_with(wish("w2")).await.lost;
    lost.sort_by_key(|attempt| attempt.name.clone());
    let found: Vec<_> = lost.iter().map(|lost| (&lost.task, lost.name.as_str(), lost.attempt, lost.status)).collect();
    let expected =
        [(&again.lease.task_id, "a", 1, Status::Queued), (&ended.lease.task_id, "b", 1, Status::DeadLettered)];
    assert_eq!(found, expected);
    assert!(lost.iter().all(|lost| lost.reason == "worker w1 died or was cut off: its heartbeats stopped"));
    assert_eq!(w.claim_with(wish("w2")).await.lost, []);
}

async fn a_run_out_lease_names_the_worker_too(w: &World) {
    let lost = w.running(task("a")).await;
    w.advance(dtq_tests::LEASE + SECOND);
    w.sweep(1).await;
    let failure = w.record(&lost.lease.task_id).await.attempts.remove(0).failure;
    assert_eq!(failure.message, "worker w1 died or was paused longer than its lease");
}

async fn a_live_worker_keeps_its_tasks(w: &World) {
    let held = held_by(w, "w1").await;
    pass(w, HEARTBEAT_TIMEOUT * 3, &["w1", "w2"]).await;
    assert!(look(w, "w2").await.is_empty());
    w.succeed(&held).await;
}

async fn a_successful_claim_counts_as_a_heartbeat(w: &World) {
    let first = held_by(w, "w1").await;
    pass(w, HEARTBEAT_TIMEOUT * 3 / 4, &["w2"]).await;
    held_by(w, "w1").await;
    pass(w, HEARTBEAT_TIMEOUT * 3 / 4, &["w2"]).await;
    assert!(look(w, "w2").await.is_empty());
    w.succeed(&first).await;
}

async fn a_worker_that_claims_is_alive(w: &World) {
    held_by(w, "w1").await;
    pass(w, HEARTBEAT_TIMEOUT + SECOND, &["w2"]).await;
    assert!(look(w, "w1").await.is_empty(), "a worker took over from itself");
    assert_eq!(look(w, "w2").await.len(), 1, "but others do not know that");
}

async fn a_worker_that_is_back_before_anybody_looked_keeps_what_it_holds(w: &World) {
    let held = held_by(w, "w1").await;
    pass(w, HEARTBEAT_TIMEOUT * 2, &["w2"]).await;
    beat(w, "w1").await;
    assert!(look(w, "w2").await.is_empty());
    w.succeed(&held).await;
}

async fn a_claim_reclaims_nothing_after_the_time_until_which_it_may(w: &World) {
    // One lease ends, and one worker sends no heartbeats.
    w.enqueue(task("a")).await;
    w.claim_with(Claim { lease: SECOND, ..claim_request(1) }).await;
    held_by(w, "w2").await;
    let now = w.store().heartbeat(Heartbeat::new(info("w3"), HEARTBEAT_TIMEOUT, Vec::new())).await;
    let until = now.expect("heartbeat").plus(HEARTBEAT_TIMEOUT);
    w.advance(HEARTBEAT_TIMEOUT + SECOND);
    let claim = |reclaim_until| Claim { max: 10, reclaim_until, ..wish("w3") };
    for too_late in [None, Some(until)] {
        assert!(w.claim_with(claim(too_late)).await.deliveries.is_empty(), "{too_late:?}");
    }
    assert_eq!(w.claim_with(claim(Some(until.plus(HEARTBEAT_TIMEOUT)))).await.deliveries.len(), 2);
}

async fn the_heartbeat_timeout_is_that_of_the_dead_worker(w: &World) {
    w.enqueue(task("a")).await;
    let patient = Claim { heartbeat_timeout: HEARTBEAT_TIMEOUT * 3, ..wish("w1") };
    let held = w.claim_with(patient).await.deliveries.remove(0);
    pass(w, HEARTBEAT_TIMEOUT * 2, &["w2"]).await;
    assert!(look(w, "w2").await.is_empty());
    w.succeed(&held).await;
}

async fn every_queue_is_freed(w: &World) {
    w.enqueue(task("a").queue("other")).await;
    let claim = |name| Claim { queue: queue("other"), ..wish(name) };
    let elsewhere = w.claim_with(claim("w1")).await.deliveries.remove(0);
    let here = held_by(w, "w1").await;
    for _ in 0..8 {
        w.advance((HEARTBEAT_TIMEOUT + SECOND) / 8);
        w.heartbeat(with!(info("w2"), queues = vec![queue(DEFAULT), queue("other")]), HEARTBEAT_TIMEOUT).await;
    }
    assert_eq!(look(w, "w2").await[0].lease.task_id, here.lease.task_id);
    assert_eq!(w.claim_with(claim("w2")).await.deliveries[0].lease.task_id, elsewhere.lease.task_id);
}

async fn the_many_tasks_of_a_dead_worker_are_reclaimed_in_steps(w: &World) {
    w.enqueue_many(300, || task("a")).await;
    let claim = |name, max| Claim {
        worker: worker(name),
        heartbeat_timeout: HEARTBEAT_TIMEOUT,
        sweep: true,
        ..claim_request(max)
    };
    for _ in 0..3 {
        w.claim_with(claim("w1", 100)).await;
    }
    pass(w, HEARTBEAT_TIMEOUT + SECOND, &["w2"]).await;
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
    let claim = |name| Claim {
        worker: worker(name),
        heartbeat_timeout: HEARTBEAT_TIMEOUT,
        sweep: true,
        ..claim_request(BATCH)
    };
    for _ in 0..3 {
        w.claim_with(claim("w1")).await;
    }
    pass(w, HEARTBEAT_TIMEOUT + SECOND, &["w2"]).await;
    let mut taken = 0;
    for _ in 0..3 {
        taken += w.claim_with(claim("w2")).await.deliveries.len();
    }
    assert_eq!(taken, 2 * BATCH + 1);
}

async fn a_worker_is_alive_in_all_its_queues_even_if_it_rarely_claims(w: &World) {
    let lost = held_by(w, "w1").await;
    for _ in 0..8 {
        w.advance(HEARTBEAT_TIMEOUT / 7);
        w.heartbeat(info("w2"), HEARTBEAT_TIMEOUT).await;
    }
    assert_eq!(look(w, "w2").await[0].lease.task_id, lost.lease.task_id);
}

async fn a_survivor_that_sends_few_heartbeats_notices_it_as_soon(w: &World) {
    let lost = held_by(w, "w1").await;
    let claim = Claim { heartbeat_timeout: HEARTBEAT_TIMEOUT * 20, ..wish("w2") };
    let mut taken = Vec::new();
    for _ in 0..8 {
        w.advance(HEARTBEAT_TIMEOUT / 7);
        taken.extend(w.claim_with(claim.clone()).await.deliveries);
    }
    assert_eq!(taken.iter().map(|delivery| &delivery.lease.task_id).collect::<Vec<_>>(), [&lost.lease.task_id]);
}

async fn the_last_attempt_of_a_dead_worker_is_final(w: &World) {
    w.enqueue(task("a").max_attempts(1)).await;
    let lost = look(w, "w1").await.remove(0);
    pass(w, HEARTBEAT_TIMEOUT + SECOND, &["w2"]).await;
    assert!(look(w, "w2").await.is_empty());
    assert_eq!(w.status(&lost.lease.task_id).await, Status::DeadLettered);
    assert_eq!(w.stats().await.running, 0);
}

async fn it_is_noticed_without_a_sweep_within_a_second(w: &World) {
    let lost = held_by(w, "w1").await;
    pass(w, HEARTBEAT_TIMEOUT + SECOND, &["w2"]).await;
    let claim = Claim { sweep: false, ..wish("w2") };
    w.claim_with(claim.clone()).await;
    w.advance(SECOND);
    let status = w.record(&lost.lease.task_id).await;
    let again = w.claim_with(claim).await.deliveries;
    assert!(status.attempt == 2 || again.len() == 1);
}

/// A worker sends its heartbeats in this way on every topology.
async fn a_heartbeat_in_each_scope_keeps_a_worker_alive_and_registered(w: &World) {
    let held = held_by(w, "w1").await;
    let queues = [queue(DEFAULT), queue("idle")];
    let scopes = w.store().heartbeat_scopes(&queues);
    assert_eq!(scopes.iter().flat_map(|scope| scope.queues.clone()).collect::<Vec<_>>(), queues);
    assert_eq!(scopes.iter().filter(|scope| scope.has_registry).count(), 1);

    for _ in 0..8 {
        w.advance(HEARTBEAT_TIMEOUT / 4);
        let before = w.store().now().await.unwrap();
        for scope in &scopes {
            let heartbeat = Heartbeat {
                worker: worker("w1"),
                ttl: HEARTBEAT_TIMEOUT,
                info: scope.has_registry.then(|| info("w1")),
                queues: scope.queues.clone(),
                holding: scope.queues.iter().filter(|name| **name == queues[0]).cloned().collect(),
            };
            assert!(w.store().heartbeat(heartbeat).await.unwrap() >= before);
        }
    }

    assert!(look(w, "w2").await.is_empty());
    assert_eq!(w.store().workers().await.unwrap().len(), 1);
    w.succeed(&held).await;
}

on_both_stores! {
    a_heartbeat_in_each_scope_keeps_a_worker_alive_and_registered,
    tasks_of_a_dead_worker_are_reclaimed_long_before_their_leases_end,
    the_lost_attempt_names_the_worker_and_the_missing_heartbeats,
    a_run_out_lease_names_the_worker_too,
    a_live_worker_keeps_its_tasks,
    a_successful_claim_counts_as_a_heartbeat,
    a_worker_that_claims_is_alive,
    a_worker_that_is_back_before_anybody_looked_keeps_what_it_holds,
    a_claim_reclaims_nothing_after_the_time_until_which_it_may,
    the_heartbeat_timeout_is_that_of_the_dead_worker,
    every_queue_is_freed,
    the_many_tasks_of_a_dead_worker_are_reclaimed_in_steps,
    a_claim_reports_the_lost_attempts,
    a_full_claim_does_not_end_the_reclaim_of_a_dead_worker,
    a_worker_is_alive_in_all_its_queues_even_if_it_rarely_claims,
    a_survivor_that_sends_few_heartbeats_notices_it_as_soon,
    the_last_attempt_of_a_dead_worker_is_final,
    it_is_noticed_without_a_sweep_within_a_second,
}
