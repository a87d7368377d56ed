//! Notifying workers of cancellation requests.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dtq::store::{ActionRequest, CancellationQuery, Cancellations, Store};
use dtq::types::{Actor, Delivery, TaskId};
use dtq_tests::{DEFAULT, World, on_all_stores, promptly, queue, task};

const LONG: Duration = Duration::from_secs(60);

async fn ask(store: &Arc<dyn Store>, queues: &[&str], after: Option<String>, wait: Duration) -> Cancellations {
    let queues = queues.iter().map(|name| queue(name)).collect();
    store.cancellations(CancellationQuery { queues, after, wait }).await.unwrap()
}

async fn now(w: &World, after: Option<String>) -> Cancellations {
    ask(&w.store(), &[DEFAULT], after, Duration::ZERO).await
}

async fn asked(w: &World) -> Delivery {
    let delivery = w.running(task("a")).await;
    w.cancel(&delivery.lease.task_id).await;
    delivery
}

async fn without_a_request_nothing_is_returned(w: &World) {
    assert!(now(w, None).await.tasks.is_empty());
    let queued = w.enqueue(task("a")).await;
    w.cancel(&queued).await;
    let running = w.running(task("a")).await;
    assert!(now(w, None).await.tasks.is_empty(), "no cancellation was requested: one never ran, one is running");
    w.succeed(&running).await;
}

async fn each_request_is_returned_once_after_a_position(w: &World) {
    let first = asked(w).await;
    let cancellations = now(w, None).await;
    assert_eq!(cancellations.tasks, std::slice::from_ref(&first.lease.task_id));
    w.cancel(&first.lease.task_id).await;
    assert!(now(w, cancellations.next.clone()).await.tasks.is_empty(), "it is not reported again");
    let second = asked(w).await;
    assert_eq!(now(w, cancellations.next).await.tasks, std::slice::from_ref(&second.lease.task_id));
    assert!(now(w, None).await.tasks.contains(&second.lease.task_id), "a new reader gets all of them");
}

async fn the_end_of_one_hides_no_later_one(w: &World) {
    let first = asked(w).await;
    let cancellations = now(w, None).await;
    w.succeed(&first).await;
    let second = asked(w).await;
    assert_eq!(now(w, cancellations.next).await.tasks, [second.lease.task_id]);
}

async fn only_requests_of_the_named_queues_are_returned(w: &World) {
    let here = asked(w).await.lease.task_id;
    let there = w.running(task("a").queue("there")).await.lease.task_id;
    w.cancel(&there).await;
    let cancellations = ask(&w.store(), &["there"], None, Duration::ZERO).await;
    assert_eq!(cancellations.tasks, std::slice::from_ref(&there));
    let mut cancellations = ask(&w.store(), &[DEFAULT, "there"], None, Duration::ZERO).await.tasks;
    cancellations.sort_by_key(|id| id.queue().to_string());
    assert_eq!(cancellations, [here, there]);
}

/// Waits for a request, then cancels through another handle. The wait outlasts the test unless it is woken.
async fn news(w: &World, canceller: Arc<dyn Store>) -> (Vec<TaskId>, TaskId) {
    let id = w.running(task("a")).await.lease.task_id;
    let next = now(w, None).await.next;
    let store = w.store();
    let waits = tokio::spawn(async move { ask(&store, &[DEFAULT, "other"], next, LONG).await.tasks });
    let request = ActionRequest::cancel(&id, false, Actor::new("a test", "x"));
    request.send_one(&*canceller).await.unwrap();
    let cancellations = promptly("the news", waits).await.unwrap();
    (cancellations, id)
}

async fn a_cancellation_by_this_handle_wakes_who_waits(w: &World) {
    let (cancellations, id) = news(w, w.store()).await;
    assert_eq!(cancellations, [id]);
}

async fn a_cancellation_by_another_handle_wakes_who_waits(w: &World) {
    let (cancellations, id) = news(w, w.second_store().await).await;
    assert_eq!(cancellations, [id]);
}

async fn waiting_for_nothing_ends_at_its_time(w: &World) {
    w.running(task("a")).await;
    let began = Instant::now();
    let cancellations = promptly("waiting", ask(&w.store(), &[DEFAULT], None, Duration::from_millis(50))).await;
    assert!(cancellations.tasks.is_empty() && began.elapsed() >= Duration::from_millis(50));
}

/// However many requests there are, the store returns all, or reports that some may be missing.
async fn none_of_many_is_lost_unnoticed(w: &World) {
    const MANY: usize = 1500;
    w.enqueue_many(MANY, || task("a")).await;
    let all = w.drain(dtq_tests::claim_request(128)).await;
    for delivery in &all {
        w.cancel(&delivery.lease.task_id).await;
    }
    let mut seen = 0;
    let mut after = None;
    let mut incomplete = false;
    loop {
        let cancellations = now(w, after).await;
        if cancellations.tasks.is_empty() {
            break;
        }
        seen += cancellations.tasks.len();
        incomplete |= cancellations.incomplete;
        after = cancellations.next;
    }
    assert!(seen == MANY || incomplete, "{seen} of {MANY}");
}

on_all_stores! {
    without_a_request_nothing_is_returned,
    each_request_is_returned_once_after_a_position,
    the_end_of_one_hides_no_later_one,
    only_requests_of_the_named_queues_are_returned,
    a_cancellation_by_this_handle_wakes_who_waits,
    a_cancellation_by_another_handle_wakes_who_waits,
    waiting_for_nothing_ends_at_its_time,
    none_of_many_is_lost_unnoticed,
}
