//! Snoozing: tasks that run again without using an attempt.

use std::time::Duration;

use dtq::store::{ActionOutcome, SettleOutcome, Transition};
use dtq::types::Status;
use dtq::types::event::EventKind;
use dtq_tests::{World, claim_request, on_all_stores, task};

const MINUTE: Duration = Duration::from_secs(60);

async fn a_snoozed_task_is_delayed_until_it_is_due(w: &World) {
    let first = w.running(task("a")).await;
    assert_eq!(w.settle(&first, Transition::Snooze { delay: MINUTE }).await, SettleOutcome::Applied(Status::Delayed));
    let record = w.record(&first.lease.task_id).await;
    assert_eq!((record.status, record.attempt), (Status::Delayed, 1));
    w.assert_passed(record.due_at.unwrap().since(first.claimed_at), MINUTE);
    assert_eq!((w.stats().await.delayed, w.stats().await.running), (1, 0));
    w.advance(MINUTE / 2);
    let claimed = w.claim_with(claim_request(1)).await;
    assert!(claimed.deliveries.is_empty());
    w.assert_left(claimed.next_due, MINUTE / 2);
}

async fn a_snooze_keeps_the_attempt_and_changes_the_token(w: &World) {
    let first = w.running(task("a").payload("[]")).await;
    w.snooze(&first, MINUTE).await;
    w.advance(MINUTE);
    let second = w.claim_one().await;
    assert_eq!((second.lease.attempt, second.reclaimed), (1, false));
    assert_ne!(second.lease.token, first.lease.token);
    assert_eq!(second.payload, first.payload);
}

async fn a_snooze_is_no_failure(w: &World) {
    let first = w.running(task("a")).await;
    w.snooze(&first, MINUTE).await;
    assert_eq!(w.record(&first.lease.task_id).await.attempts, []);
    let stats = w.stats().await;
    assert_eq!((stats.retrying, stats.failed), (0, 0));
}

async fn a_snooze_is_reported_as_scheduled_and_then_queued(w: &World) {
    use EventKind::{Queued, RetryScheduled, Started};
    let first = w.running(task("a")).await;
    w.snooze(&first, MINUTE).await;
    w.advance(MINUTE);
    w.claim_one().await;
    assert_eq!(w.events_of(&first.lease.task_id).await, [Queued, Started, RetryScheduled, Queued, Started]);
}

async fn the_last_attempt_can_be_snoozed_again_and_again(w: &World) {
    let mut delivery = w.running(task("a").max_attempts(1)).await;
    for _ in 0..10 {
        w.snooze(&delivery, MINUTE).await;
        w.advance(MINUTE);
        delivery = w.claim_one().await;
        assert_eq!(delivery.lease.attempt, 1);
    }
    w.succeed(&delivery).await;
}

async fn the_lease_before_a_snooze_is_stale_although_the_attempt_is_the_same(w: &World) {
    let first = w.running(task("a")).await;
    w.snooze(&first, MINUTE).await;
    let late = Transition::Succeeded { result: None };
    assert_eq!(w.settle(&first, late.clone()).await, SettleOutcome::Stale);
    w.advance(MINUTE);
    let second = w.claim_one().await;
    assert_eq!(w.settle(&first, late).await, SettleOutcome::Stale);
    assert_eq!(w.status(&first.lease.task_id).await, Status::Running);
    w.succeed(&second).await;
}

async fn a_snooze_of_no_time_is_ready_at_once(w: &World) {
    let first = w.running(task("a")).await;
    w.snooze(&first, Duration::ZERO).await;
    assert_eq!(w.claim_one().await.lease.task_id, first.lease.task_id);
}

async fn a_snoozed_task_can_be_cancelled(w: &World) {
    let first = w.running(task("a")).await;
    w.snooze(&first, MINUTE).await;
    assert_eq!(w.cancel(&first.lease.task_id).await, ActionOutcome::Done);
    w.advance(MINUTE * 2);
    assert!(w.claim(1).await.is_empty());
    assert_eq!(w.stats().await.delayed, 0);
}

on_all_stores! {
    a_snoozed_task_is_delayed_until_it_is_due,
    a_snooze_keeps_the_attempt_and_changes_the_token,
    a_snooze_is_no_failure,
    a_snooze_is_reported_as_scheduled_and_then_queued,
    the_last_attempt_can_be_snoozed_again_and_again,
    the_lease_before_a_snooze_is_stale_although_the_attempt_is_the_same,
    a_snooze_of_no_time_is_ready_at_once,
    a_snoozed_task_can_be_cancelled,
}
