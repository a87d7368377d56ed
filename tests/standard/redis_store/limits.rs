//! The keys of limits. Queues without limits have no overhead.

use std::time::Duration;

use dtq::store::{Claim, Transition};
use dtq::types::limits::LimitChanges;
use dtq_tests::{DEFAULT, Monitor, RETENTION, World, claim_request, task, worker};

/// Keys of limits.
fn of_limits(w: &World) -> Vec<String> {
    let parts = [":limits", ":groups:", ":round_robin:", ":permits:", ":parked:", ":eligible"];
    w.server().keys().into_iter().filter(|key| parts.iter().any(|part| key.contains(part))).collect()
}

#[tokio::test]
async fn raw_keys_nothing_of_limits_is_left_when_they_are_lifted_and_all_is_done() {
    let w = World::redis().await;
    w.set_limits(LimitChanges::new().depth(1000).concurrency(5).task_concurrency("a", 2)).await;
    w.pause(DEFAULT).await;
    for retention in [Duration::ZERO, RETENTION] {
        w.enqueue_many(10, || task("a").retention(retention)).await;
        w.enqueue_many(10, || task("b").retention(retention)).await;
    }
    w.resume(DEFAULT).await;
    let mut held = w.drain(claim_request(10)).await;
    assert_eq!(held.len(), 5);
    assert!(of_limits(&w).iter().any(|key| key.ends_with(":permits:a")));
    w.set_limits(
        LimitChanges::new().no_depth().no_concurrency().no_task_concurrency("a").task_concurrency_as_declared("a"),
    )
    .await;
    while let Some(one) = held.pop() {
        w.settle(&one, Transition::Succeeded { result: None }).await;
        held.extend(w.claim(10).await);
    }
    assert_eq!(w.stats().await.unfinished(), 0);
    assert_eq!(of_limits(&w), [""; 0]);
}

/// The commands for one task in a queue without limits.
async fn life(w: &World) -> Vec<String> {
    let mut monitor = Monitor::start(w.server());
    w.enqueue_many(3, || task("a")).await;
    for delivery in w.claim(3).await {
        w.settle(&delivery, Transition::Succeeded { result: None }).await;
    }
    let seen = monitor.seen(w.server());
    seen.into_iter().filter(|line| !line.starts_with("\"FCALL")).collect()
}

#[tokio::test]
async fn raw_keys_a_queue_without_limits_pays_nothing_for_them() {
    let w = World::redis().await;
    life(&w).await;
    let seen = life(&w).await;
    assert!(seen.len() > 10, "{seen:?}");
    // One more key for a command that is sent anyway, once for an enqueue and once for a claim.
    let (reads, rest): (Vec<_>, Vec<_>) = seen.iter().partition(|line| line.starts_with("\"MGET\""));
    assert_eq!(reads.len(), 2, "{reads:?}");
    let speaks =
        |line: &&&String| [":limits", ":permits:", ":parked:", ":eligible"].iter().any(|part| line.contains(part));
    assert_eq!(rest.iter().find(speaks), None);
}

#[tokio::test]
async fn raw_keys_limits_hold_when_the_consumer_group_is_lost() {
    let w = World::redis().await;
    w.set_limits(LimitChanges::new().task_concurrency("a", 2)).await;
    w.enqueue_many(6, || task("a")).await;
    let held = w.drain(claim_request(10)).await;
    assert_eq!(held.len(), 2);
    let _: i64 = w.server().command(&["XGROUP", "DESTROY", "dtq:{default}:p25", "workers"]);
    // Both are redelivered and keep their slots. The others are skipped again.
    let again = w.drain(Claim { worker: worker("w2"), sweep: true, ..claim_request(10) }).await;
    let ids = |all: &[dtq::types::Delivery]| all.iter().map(|one| one.lease.task_id.clone()).collect::<Vec<_>>();
    assert_eq!(ids(&again), ids(&held));
    let limits = w.limits().await.tasks;
    assert_eq!((limits[0].running, limits[0].throttled), (2, 4));
    let mut running = again;
    let mut done = 0;
    while let Some(one) = running.pop() {
        w.succeed(&one).await;
        done += 1;
        running.extend(w.claim(10).await);
        assert!(running.len() <= 2);
    }
    assert_eq!((done, w.stats().await.unfinished()), (6, 0));
}

#[tokio::test]
async fn raw_keys_what_an_operator_removed_takes_no_place() {
    let w = World::redis().await;
    w.set_limits(LimitChanges::new().task_concurrency("a", 1)).await;
    for _ in 0..4 {
        w.enqueue(task("a")).await;
    }
    let held = w.claim(10).await;
    let stream = "dtq:{default}:p25";
    let entries: Vec<(String, Vec<String>)> = w.server().command(&["XRANGE", stream, "-", "+"]);
    assert_eq!(entries.len(), 4);
    let _: i64 = w.server().command(&["XDEL", stream, &entries[1].0, &entries[2].0]);
    w.succeed(&held[0]).await;
    let next = w.claim(10).await;
    assert_eq!(next.len(), 1, "the last of the four");
    assert!(next[0].lease.task_id.to_string().ends_with(&entries[3].0));
    assert_eq!(w.limits().await.tasks[0].throttled, 0);
}

#[tokio::test]
async fn large_tasks_that_stayed_parked_are_claimed_a_few_at_a_time() {
    let w = World::redis().await;
    w.enqueue_new(vec![task("a").group("A").payload("7".repeat(200_000)).build(); 20]).await;
    assert!(w.drain(Claim { unknown: vec!["a".into()], ..claim_request(20) }).await.is_empty());
    assert_eq!(w.claim(20).await.len(), 3);
}

#[tokio::test]
async fn raw_keys_tasks_return_to_a_lane_that_was_deleted() {
    let w = World::redis().await;
    w.enqueue_many(200, || task("a").group("A")).await;
    assert_eq!(w.server().command::<u64>(&["DEL", "dtq:{default}:parked:a 5 A"]), 1);
    assert!(w.claim(10).await.is_empty());
    assert_eq!(w.drain(Claim { sweep: true, ..claim_request(100) }).await.len(), 200);
}
