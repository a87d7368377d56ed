//! Waiting for tasks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dtq::store::{ClaimKind, Store, WaitRequest};
use dtq::types::{QueueName, Status};
use dtq_tests::{DEFAULT, World, eventually, on_all_stores, promptly, queue, task};

const LONG: Duration = Duration::from_secs(60);

async fn wait_for(store: &Arc<dyn Store>, queues: &[&str], timeout: Duration) -> Vec<QueueName> {
    let queues = queues.iter().map(|name| queue(name)).collect();
    store.wait(WaitRequest { kind: ClaimKind::Tasks, queues, timeout, unknown: Vec::new() }).await.unwrap()
}

/// Waits repeatedly, as workers do, until a claim returns a task.
async fn wait_and_claim(store: Arc<dyn Store>, name: &'static str) {
    eventually("a task arrives", || async {
        wait_for(&store, &[name], LONG).await;
        let claim = dtq::store::Claim { queue: queue(name), ..dtq_tests::claim_request(1) };
        store.claim(claim).await.unwrap().deliveries.pop().map(drop)
    })
    .await;
}

async fn an_empty_queue_is_waited_for_until_the_timeout(w: &World) {
    let timeout = Duration::from_millis(100);
    let started = Instant::now();
    let mut calls = 0;
    // It may wake without a task, but not in a tight loop.
    while started.elapsed() < timeout {
        promptly("waiting", wait_for(&w.store(), &[DEFAULT], timeout)).await;
        calls += 1;
    }
    assert!(calls < 20, "it woke {calls} times for nothing");
}

async fn a_ready_task_ends_the_wait_at_once(w: &World) {
    w.enqueue(task("a")).await;
    promptly("waiting for a task that is there", wait_for(&w.store(), &[DEFAULT], LONG)).await;
}

async fn waiting_moves_nothing(w: &World) {
    let id = w.enqueue(task("a")).await;
    let before = (w.snapshot(&id).await, w.events_of(&id).await);
    promptly("waiting", wait_for(&w.store(), &[DEFAULT], LONG)).await;
    assert_eq!((w.snapshot(&id).await, w.events_of(&id).await), before);
    assert_eq!(w.claim_one().await.lease.task_id, id);
}

async fn a_task_enqueued_by_this_handle_wakes_a_waiter(w: &World) {
    let waiter = tokio::spawn(wait_and_claim(w.store(), DEFAULT));
    w.enqueue(task("a")).await;
    promptly("the waiter wakes", waiter).await.unwrap();
}

async fn a_task_enqueued_by_another_handle_wakes_a_waiter(w: &World) {
    let second = w.second_store().await;
    let waiter = tokio::spawn(wait_and_claim(w.store(), DEFAULT));
    second.enqueue(vec![task("a").build()]).await.unwrap();
    promptly("the waiter wakes", waiter).await.unwrap();
}

async fn every_watched_queue_wakes_its_waiter(w: &World) {
    for name in ["a", "b", "c"] {
        let store = w.store();
        let waiter = tokio::spawn(async move {
            loop {
                // The notification of an earlier queue may arrive after its task was claimed.
                let mut notified = wait_for(&store, &["a", "b", "c"], LONG).await;
                notified.retain(|queue| queue.as_str() >= name);
                if !notified.is_empty() {
                    return notified;
                }
            }
        });
        w.enqueue(task("x").queue(name)).await;
        assert_eq!(promptly("the waiter wakes", waiter).await.unwrap(), [queue(name)]);
        w.claim_one_of(name).await;
    }
}

async fn a_busy_queue_does_not_hide_the_others(w: &World) {
    w.enqueue(task("x").queue("b")).await;
    let mut notified = Vec::new();
    for _ in 0..10 {
        w.enqueue(task("x").queue("a")).await;
        notified.extend(promptly("waiting", wait_for(&w.store(), &["a", "b"], LONG)).await);
        w.claim_one_of("a").await;
    }
    assert!(notified.contains(&queue("b")), "{notified:?}");
}

async fn a_task_of_any_priority_wakes_a_waiter(w: &World) {
    for level in 0..=9 {
        let store = w.store();
        let waiter = tokio::spawn(async move { wait_for(&store, &[DEFAULT], LONG).await });
        w.enqueue(task("x").priority(level)).await;
        promptly("the waiter wakes", waiter).await.unwrap();
        w.claim_one().await;
    }
}

async fn a_released_task_wakes_a_waiter(w: &World) {
    let held = w.running(task("a")).await;
    let waiter = tokio::spawn(wait_and_claim(w.second_store().await, DEFAULT));
    w.release(&held).await;
    promptly("the waiter wakes", waiter).await.unwrap();
    assert_eq!(w.status(&held.lease.task_id).await, Status::Running);
}

async fn a_dropped_wait_loses_nothing(w: &World) {
    let store = w.store();
    for _ in 0..5 {
        let waiting = wait_for(&store, &[DEFAULT], LONG);
        assert!(tokio::time::timeout(Duration::from_millis(5), waiting).await.is_err());
    }
    let waiter = tokio::spawn(wait_and_claim(w.store(), DEFAULT));
    let id = w.enqueue(task("a")).await;
    promptly("the waiter wakes", waiter).await.unwrap();
    assert_eq!(w.status(&id).await, Status::Running);
}

async fn one_task_is_enough_for_one_of_two_waiters(w: &World) {
    let waiters = [w.store(), w.second_store().await].map(|store| {
        let store: Arc<dyn Store> = store;
        tokio::spawn(async move {
            wait_for(&store, &[DEFAULT], LONG).await;
            store.claim(dtq_tests::claim_request(1)).await.unwrap().deliveries.len()
        })
    });
    w.enqueue(task("a")).await;
    let [first, second] = waiters;
    let got = promptly("a waiter gets it", async {
        tokio::select! { got = first => got.unwrap(), got = second => got.unwrap() }
    })
    .await;
    // The other one may also have been woken, and may have been faster.
    let running = eventually("it runs", || async { (w.stats().await.running == 1).then_some(1) }).await;
    assert!(got <= running);
}

async fn waiters_of_other_queues_are_not_needed(w: &World) {
    let store = w.store();
    let waiting = wait_for(&store, &["other"], Duration::from_millis(50));
    w.enqueue(task("a")).await;
    promptly("waiting", waiting).await;
    assert_eq!(w.stats().await.queued, 1);
}

async fn two_waiters_get_two_tasks(w: &World) {
    let one = tokio::spawn(wait_and_claim(w.store(), DEFAULT));
    let two = tokio::spawn(wait_and_claim(w.store(), DEFAULT));
    w.enqueue(task("a")).await;
    w.enqueue(task("b")).await;
    promptly("both wake", async { tokio::try_join!(one, two) }).await.unwrap();
    assert_eq!(w.stats().await.running, 2);
}

on_all_stores! {
    an_empty_queue_is_waited_for_until_the_timeout,
    a_ready_task_ends_the_wait_at_once,
    waiting_moves_nothing,
    a_task_enqueued_by_this_handle_wakes_a_waiter,
    a_task_enqueued_by_another_handle_wakes_a_waiter,
    every_watched_queue_wakes_its_waiter,
    a_busy_queue_does_not_hide_the_others,
    a_task_of_any_priority_wakes_a_waiter,
    a_released_task_wakes_a_waiter,
    a_dropped_wait_loses_nothing,
    one_task_is_enough_for_one_of_two_waiters,
    waiters_of_other_queues_are_not_needed,
    two_waiters_get_two_tasks,
}
