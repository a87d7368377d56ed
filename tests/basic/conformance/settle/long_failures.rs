//! Tasks that fail for a long time: how they are measured, and what ends them.

use std::time::Duration;

use dtq::store::Transition;
use dtq::types::{FailureHandler, Status};
use dtq_tests::{LEASE, World, failure, on_all_stores, queue, task};

const HOUR: Duration = Duration::from_secs(3600);

async fn failing_hours(w: &World) -> Option<u64> {
    let since = w.store().queue_status(&queue("default")).await.unwrap().failing_since?;
    Some((w.now().since(since).as_secs() + 60) / 3600)
}

async fn a_failure_counts_across_attempts_and_successors_until_the_task_ends(w: &World) {
    let first = w.running(task("a").latest("k")).await;
    assert_eq!(failing_hours(w).await, None);
    w.retry(&first, HOUR).await;
    w.advance(HOUR);
    let second = w.claim_one().await;
    w.enqueue(task("a").latest("k")).await;
    w.settle(&second, Transition::Retry { delay: HOUR, failure: failure("down") }).await;
    w.advance(HOUR);
    let released = w.claim_one().await;
    w.enqueue(task("a").latest("k")).await;
    w.settle(&released, Transition::Release).await;
    let third = w.claim_one().await;
    assert_eq!(failing_hours(w).await, Some(2));
    w.succeed(&third).await;
    assert_eq!(failing_hours(w).await, None);
}

async fn a_task_whose_worker_was_lost_is_failing_until_it_succeeds(w: &World) {
    w.running(task("a")).await;
    w.advance(2 * LEASE);
    let again = w.claim_one().await;
    assert_eq!(failing_hours(w).await, Some(0));
    w.succeed(&again).await;
    assert_eq!(failing_hours(w).await, None);
}

async fn a_task_that_snoozes_has_stopped_failing(w: &World) {
    w.retry(&w.running(task("a")).await, Duration::ZERO).await;
    w.snooze(&w.claim_one().await, HOUR).await;
    assert_eq!(failing_hours(w).await, None);
}

async fn a_poison_task_crashes_five_workers_whatever_happens_in_between(w: &World) {
    let id = w.enqueue(task("a")).await;
    for _ in 0..2 {
        w.claim_one().await;
        for crashes in 1..5 {
            w.advance(2 * LEASE);
            let reclaimed = w.sweep(1).await.remove(0);
            assert_eq!(reclaimed.suspect, crashes == 4);
            w.retry(&reclaimed, Duration::ZERO).await;
            w.claim_one().await;
        }
        w.advance(2 * LEASE);
        assert!(w.sweep(1).await.is_empty());
        assert_eq!(w.status(&id).await, Status::DeadLettered);
        w.requeue(&id).await;
    }
}

async fn rate_limited_tasks_expire_and_trigger_their_failure_handler(w: &World) {
    let hook = || task("hook").ttl(HOUR).on_failure(FailureHandler::new("give_up", "failed"));
    let first = w.running(hook()).await;
    w.enqueue(hook()).await;
    w.settle(&first, Transition::RateLimited { delay: 2 * HOUR, failure: failure("HTTP 429") }).await;
    w.advance(2 * HOUR);
    assert_eq!(failing_hours(w).await, Some(2));

    let handlers = [w.claim(10).await, w.claim(10).await].concat();
    let errors = handlers.iter().map(|handler| {
        serde_json::from_slice::<serde_json::Value>(&handler.payload).unwrap()["failed"]["error"].take()
    });
    let expected = ["its time to live ended; last error: HTTP 429", "its time to live ended"];
    assert_eq!(
        Vec::from_iter(errors),
        expected.map(|message| serde_json::json!({"kind": "expired", "message": message}))
    );
    assert_eq!(failing_hours(w).await, None);
}

on_all_stores! {
    a_failure_counts_across_attempts_and_successors_until_the_task_ends,
    a_task_whose_worker_was_lost_is_failing_until_it_succeeds,
    a_task_that_snoozes_has_stopped_failing,
    a_poison_task_crashes_five_workers_whatever_happens_in_between,
    rate_limited_tasks_expire_and_trigger_their_failure_handler,
}
