//! Statistics.

use std::time::Duration;

use dtq::store::TaskAction;
use dtq::types::{QueueStats, Status};
use dtq_tests::{DEFAULT, RETENTION, World, on_all_stores, queue, task, with};

async fn a_queue_that_never_was_counts_nothing(w: &World) {
    assert_eq!(w.stats_of("never").await, QueueStats::default());
}

async fn every_status_is_counted(w: &World) {
    for status in Status::ALL {
        let id = w.create_with_status(status).await.id;
        let stats = w.stats_of(id.queue().as_str()).await;
        for other in Status::ALL {
            assert_eq!(stats.of(other), u64::from(other == status), "{status}: {stats:?}");
        }
        assert_eq!(stats.unfinished(), u64::from(!status.is_terminal()));
    }
}

async fn counts_add_up_over_many_tasks(w: &World) {
    w.enqueue_many(20, || task("a")).await;
    w.enqueue_many(4, || task("later").delay(Duration::from_secs(60))).await;
    let deliveries = w.claim(12).await;
    for (n, delivery) in deliveries.iter().enumerate() {
        match n {
            0..5 => w.succeed(delivery).await,
            5..8 => w.fail(delivery).await,
            8..10 => w.retry(delivery, Duration::from_secs(60)).await,
            _ => {}
        }
    }
    let expected = with!(
        QueueStats::default(),
        delayed = 4,
        queued = 8,
        running = 2,
        retrying = 2,
        succeeded = 5,
        dead_lettered = 3,
        dead_letters = 3,
        retries = 2
    );
    assert_eq!(w.stats().await, expected);
}

async fn totals_outlive_the_records(w: &World) {
    for status in Status::ALL.into_iter().filter(|status| status.is_terminal()) {
        w.create_as(status, task("a")).await;
    }
    let before = w.stats().await;
    w.advance(RETENTION * 24 * 40);
    assert!(w.sweep(10).await.is_empty());
    assert_eq!(w.stats().await, with!(before, dead_letters = 0));
    assert_eq!((before.succeeded, before.failed, before.dead_lettered), (1, 1, 1));
    assert_eq!((before.cancelled, before.expired), (1, 1));
}

async fn queues_are_counted_apart(w: &World) {
    w.enqueue(task("a").queue("a")).await;
    let delivery = w.running(task("b").queue("b")).await;
    w.succeed(&delivery).await;
    assert_eq!((w.stats_of("a").await.queued, w.stats_of("a").await.succeeded), (1, 0));
    assert_eq!((w.stats_of("b").await.queued, w.stats_of("b").await.succeeded), (0, 1));
}

async fn every_scheduled_retry_counts(w: &World) {
    let mut delivery = w.running(task("a")).await;
    for _ in 0..3 {
        w.retry(&delivery, Duration::ZERO).await;
        delivery = w.claim_one().await;
    }
    w.fail(&delivery).await;
    assert_eq!(w.stats().await.retries, 3);
}

async fn a_snooze_is_not_counted_as_a_retry(w: &World) {
    let delivery = w.running(task("a")).await;
    w.snooze(&delivery, Duration::ZERO).await;
    assert_eq!(w.stats().await.retries, 0);
}

async fn both_handles_count_alike(w: &World) {
    let second = w.second_store().await;
    w.enqueue_many(5, || task("a")).await;
    let deliveries = w.claim(3).await;
    w.succeed(&deliveries[0]).await;
    assert_eq!(second.queue_status(&queue(DEFAULT)).await.unwrap().stats, w.stats().await);
}

async fn dead_letters_count_while_they_are_listed(w: &World) {
    let mut ids = Vec::new();
    for _ in 0..5 {
        ids.push(w.create_as(Status::DeadLettered, task("a")).await.id);
    }
    for (id, action, left) in [(0, TaskAction::Discard, 4), (0, TaskAction::Purge, 4), (1, TaskAction::Purge, 3)] {
        w.act_on(&ids[id], action).await;
        assert_eq!(w.stats().await.dead_letters, left);
    }
    w.requeue(&ids[2]).await;
    assert_eq!((w.stats().await.dead_letters, w.dead_letters().await.len()), (2, 2));
}

const MINUTE: Duration = Duration::from_secs(60);

/// For how many minutes the oldest ready task has been ready.
async fn oldest(w: &World) -> Option<u64> {
    Some(dtq::Client::with_store(w.store()).queue(DEFAULT).latency().await.unwrap()?.as_secs() / 60)
}

async fn the_oldest_ready_task_may_have_any_priority(w: &World) {
    assert_eq!(oldest(w).await, None);
    let first = w.running(task("a").priority(3)).await;
    assert_eq!(oldest(w).await, None);
    for priority in [3, 9, 0] {
        w.advance(MINUTE);
        w.enqueue(task("a").priority(priority)).await;
    }
    assert_eq!(oldest(w).await, Some(2));
    w.claim(3).await;
    w.retry(&first, Duration::ZERO).await;
    w.claim(0).await;
    w.advance(MINUTE);
    assert_eq!(oldest(w).await, Some(1), "a retry is ready since it became due");
}

async fn the_oldest_ready_task_may_have_been_skipped(w: &World) {
    w.declare_limit("limited", Some(1)).await;
    for name in ["limited", "limited", "free", "free"] {
        w.enqueue(task(name)).await;
        w.advance(MINUTE);
    }
    assert_eq!(w.claim(2).await.len(), 2);
    assert_eq!(oldest(w).await, Some(3));
}

async fn a_rate_limit_does_not_make_a_task_younger(w: &World) {
    w.enqueue_many(2, || task("a").group("7")).await;
    w.advance(5 * MINUTE);
    let failure = dtq::types::Failure::new(dtq::types::ErrorKind::RateLimited, "429");
    for attempt in w.claim(2).await {
        w.settle(&attempt, dtq::store::Transition::RateLimited { delay: MINUTE, failure: failure.clone() }).await;
    }
    w.advance(MINUTE);
    assert_eq!(oldest(w).await, Some(6));
}

async fn tasks_in_a_cooldown_or_a_pause_wait_for_no_worker(w: &World) {
    w.enqueue_many(3, || task("a").group("7")).await;
    let failure = dtq::types::Failure::new(dtq::types::ErrorKind::RateLimited, "429");
    w.settle(&w.claim_one().await, dtq::store::Transition::RateLimited { delay: 10 * MINUTE, failure }).await;
    assert!(w.claim(3).await.is_empty());
    w.advance(5 * MINUTE);
    assert_eq!(oldest(w).await, None);
    w.advance(5 * MINUTE);
    assert_eq!(oldest(w).await, Some(10));
    w.pause(DEFAULT).await;
    assert_eq!(oldest(w).await, None);
}

on_all_stores! {
    a_rate_limit_does_not_make_a_task_younger,
    tasks_in_a_cooldown_or_a_pause_wait_for_no_worker,
    a_queue_that_never_was_counts_nothing,
    every_status_is_counted,
    counts_add_up_over_many_tasks,
    totals_outlive_the_records,
    queues_are_counted_apart,
    every_scheduled_retry_counts,
    a_snooze_is_not_counted_as_a_retry,
    both_handles_count_alike,
    dead_letters_count_while_they_are_listed,
    the_oldest_ready_task_may_have_any_priority,
    the_oldest_ready_task_may_have_been_skipped,
}
