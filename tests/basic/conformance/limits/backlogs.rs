//! A task neither waits nor pays for a backlog of other tasks.

use dtq::store::BATCH;
use dtq::types::NewTask;
use dtq::types::limits::{LimitChanges, Rate};
use dtq_tests::{World, on_all_stores, task};

async fn assert_starts_at_once(w: &World, name: &str) {
    let id = w.enqueue(task(name)).await;
    let held = w.claim(10).await;
    assert_eq!((held.len(), &held[held.len() - 1].lease.task_id), (2, &id));
}

async fn the_first_claim_reaches_a_task_behind_limited_ones(w: &World) {
    w.set_limits(LimitChanges::new().task_rate("a", Rate::per_day(1))).await;
    w.enqueue_many(3 * BATCH, || task("a")).await;
    assert_starts_at_once(w, "b").await;
    assert_eq!(w.limits().await.throttled(), 3 * BATCH as u64 - 1);
}

async fn it_does_so_if_they_were_enqueued_before_the_first_worker_started(w: &World) {
    w.enqueue_new(vec![dtq_core::build!(NewTask { is_limited: true, ..task("a").build() }); 3 * BATCH]).await;
    assert_eq!(w.limits().await.throttled(), 0, "they wait for a worker");
    w.declare_limit("a", Some(1)).await;
    assert_starts_at_once(w, "b").await;
}

async fn tasks_start_although_their_expected_limit_is_never_declared(w: &World) {
    w.enqueue_new(vec![dtq_core::build!(NewTask { is_limited: true, ..task("a").build() }); 3]).await;
    w.declare_limit("a", None).await;
    assert_eq!(w.claim(10).await.len(), 3);
}

async fn limited_and_other_tasks_start_in_the_order_of_their_enqueue(w: &World) {
    w.declare_limit("a", Some(100)).await;
    let mut ids = Vec::new();
    for name in "abbabaaabbba".chars() {
        ids.push(w.enqueue(task(&name.to_string())).await);
    }
    let held = [w.claim(1).await, w.claim(1).await, w.claim(4).await, w.claim(20).await].concat();
    assert_eq!(Vec::from_iter(held.into_iter().map(|held| held.lease.task_id)), ids);
}

async fn large_payloads_fill_a_claim_and_lose_no_place(w: &World) {
    let large = format!("{:?}", "x".repeat(1 << 20));
    w.declare_limit("limited", Some(100)).await;
    for new_task in [|| task("plain"), || task("limited"), || task("grouped").group("A")] {
        let mut ids = w.enqueue_many(20, new_task).await;
        ids.extend(w.enqueue_new(vec![new_task().payload(large.clone()).build(); 5]).await);
        let mut held = w.claim(BATCH).await;
        assert!((21..25).contains(&held.len()), "{}", held.len());
        for _ in 0..4 {
            held.extend(w.claim(BATCH).await);
        }
        assert_eq!(Vec::from_iter(held.into_iter().map(|held| held.lease.task_id)), ids);
    }
}

on_all_stores! {
    the_first_claim_reaches_a_task_behind_limited_ones,
    it_does_so_if_they_were_enqueued_before_the_first_worker_started,
    tasks_start_although_their_expected_limit_is_never_declared,
    limited_and_other_tasks_start_in_the_order_of_their_enqueue,
    large_payloads_fill_a_claim_and_lose_no_place,
}
